/** The targets of CNAME records in allowed answers. A client that has cached such a record asks only for its target. */
import { LRUCache } from 'lru-cache'
import type { Timed } from './message.ts'

/** The limits of one endpoint. */
export const limits = {
  targets: 1_024,
  /** The shortest time for which a target is remembered. */
  holdMs: 5_000,
} as const

/** A target, the name of a DNS entry that it inherits, and the Unix time until which it does. */
export type AliasLine = readonly [endpoint: string, target: string, pattern: string, endMs: number]

/** The targets of all endpoints. */
export class Aliases {
  /** By endpoint, target and pattern. */
  readonly #ends = new Map<string, LRUCache<string, Map<string, number>>>()
  readonly #save: (lines: readonly AliasLine[]) => void

  constructor(save: (lines: readonly AliasLine[]) => void) {
    this.#save = save
  }

  /** Lets the targets in an answer inherit the entries of its question. */
  add(endpoint: string, patterns: readonly string[], targets: readonly Timed[]): void {
    const nowMs = Date.now()
    const lines = targets.flatMap(({ text, ttlS }) => {
      const keepMs = Math.max(ttlS * 1000, limits.holdMs)
      const ends = this.#ends.get(endpoint)?.get(text)
      // The margin saves a write for each repeated lookup.
      const endMs = nowMs + Math.ceil(keepMs * 1.1)
      return patterns
        .filter((pattern) => (ends?.get(pattern) ?? 0) < nowMs + keepMs)
        .map((pattern): AliasLine => [endpoint, text, pattern, endMs])
    })
    for (const line of lines) this.put(line)
    this.#save(lines)
  }

  /** Adds a line without saving it. */
  put([endpoint, target, pattern, endMs]: AliasLine): void {
    // Unlike `max`, this allocates nothing in advance.
    const targets =
      this.#ends.get(endpoint) ??
      new LRUCache<string, Map<string, number>>({
        maxSize: limits.targets,
        sizeCalculation: () => 1,
      })
    const ends = targets.get(target) ?? new Map<string, number>()
    ends.set(pattern, Math.max(endMs, ends.get(pattern) ?? 0))
    this.#ends.set(endpoint, targets.set(target, ends))
  }

  /** Returns the names of the entries that a name inherits now. A list may have lost them since. */
  patternsOf(endpoint: string, name: string): readonly string[] {
    const ends = this.#ends.get(endpoint)?.peek(name) ?? []
    return [...ends].flatMap(([pattern, endMs]) => (endMs > Date.now() ? pattern : []))
  }

  endpoints(): Iterable<string> {
    return this.#ends.keys()
  }

  /** Returns whether the endpoint had any targets. */
  forget(endpoint: string): boolean {
    return this.#ends.delete(endpoint)
  }

  /** Returns the lines that have not ended, the least recently used first. */
  lines(): readonly AliasLine[] {
    const all = [...this.#ends].flatMap(([endpoint, targets]) =>
      [...targets.entries()]
        .reverse()
        .flatMap(([target, ends]) =>
          [...ends].map(([pattern, endMs]): AliasLine => [endpoint, target, pattern, endMs]),
        ),
    )
    return all.filter(([, , , endMs]) => endMs > Date.now())
  }
}

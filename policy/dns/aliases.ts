/**
 * The names that allowed answers have pointed to. A client that has cached a CNAME record asks only for its target, and
 * a server confirms the name in a PTR record with a lookup.
 */
import type { Timed } from './message.ts'

/** The limits of one endpoint. */
export const limits = {
  targets: 1_024,
  /** The targets that one eviction removes. */
  batch: 128,
  /** The shortest time for which a target is remembered. */
  holdMs: 5_000,
} as const

/** A target, the name of a DNS entry that it inherits, and the Unix time until which it does. */
export type AliasLine = readonly [endpoint: string, target: string, pattern: string, endMs: number]

/** The ends of a target, by pattern. */
type Ends = Map<string, number>

/** The targets of all endpoints. */
export class Aliases {
  /** By endpoint and target. */
  readonly #ends = new Map<string, Map<string, Ends>>()
  readonly #save: (lines: readonly AliasLine[]) => void

  constructor(save: (lines: readonly AliasLine[]) => void) {
    this.#save = save
  }

  /** Lets the targets in an answer inherit the entries of its question. Returns false if valid ones have made room. */
  add(endpoint: string, patterns: readonly string[], targets: readonly Timed[]): boolean {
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
    const hadRoom = lines.map((line) => this.put(line))
    this.#save(lines)
    return !hadRoom.includes(false)
  }

  /** Adds a line without saving it. The result is that of `add`. */
  put([endpoint, target, pattern, endMs]: AliasLine): boolean {
    const targets = this.#ends.get(endpoint) ?? new Map<string, Ends>()
    const hasRoom = targets.size < limits.targets || targets.has(target) || makeRoom(targets)
    const ends: Ends = targets.get(target) ?? new Map()
    ends.set(pattern, Math.max(endMs, ends.get(pattern) ?? 0))
    this.#ends.set(endpoint, targets.set(target, ends))
    return hasRoom
  }

  /** Returns the names of the entries that a name inherits now. A list may have lost them since. */
  patternsOf(endpoint: string, name: string): readonly string[] {
    const ends = this.#ends.get(endpoint)?.get(name) ?? []
    return [...ends].flatMap(([pattern, endMs]) => (endMs > Date.now() ? pattern : []))
  }

  endpoints(): Iterable<string> {
    return this.#ends.keys()
  }

  /** Returns whether the endpoint had any targets. */
  forget(endpoint: string): boolean {
    return this.#ends.delete(endpoint)
  }

  /** Returns the lines that have not ended. */
  lines(): readonly AliasLine[] {
    const all = [...this.#ends].flatMap(([endpoint, targets]) =>
      [...targets].flatMap(([target, ends]) =>
        [...ends].map(([pattern, endMs]): AliasLine => [endpoint, target, pattern, endMs]),
      ),
    )
    return all.filter(([, , , endMs]) => endMs > Date.now())
  }
}

/** Removes the targets that have ended, and returns whether there were any. Otherwise the busiest entry loses some. */
function makeRoom(targets: Map<string, Ends>): boolean {
  const endOf = (ends: Ends) => Math.max(...ends.values())
  const counts = new Map<string, number>()
  for (const [target, ends] of targets)
    if (endOf(ends) <= Date.now()) targets.delete(target)
    else for (const pattern of ends.keys()) counts.set(pattern, (counts.get(pattern) ?? 0) + 1)
  if (targets.size < limits.targets) return true
  const ranked = [...targets].map(([target, ends]) => {
    const weight = Math.min(...[...ends.keys()].map((pattern) => counts.get(pattern) ?? 0))
    return { target, weight, endMs: endOf(ends) }
  })
  ranked.sort((a, b) => b.weight - a.weight || a.endMs - b.endMs)
  for (const { target } of ranked.slice(0, limits.batch)) targets.delete(target)
  return false
}

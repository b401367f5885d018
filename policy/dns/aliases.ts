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
  /** Beyond this number of origins, a target gets only the names of entries, and not those of further questions. */
  origins: 16,
  /** The shortest time for which a target is remembered. */
  holdMs: 5_000,
} as const

/**
 * A target, its origin, and the Unix time until which it inherits the entries that match that origin. An origin is the
 * name of a question or of an entry, so a target survives a change of the list.
 */
export type AliasLine = readonly [endpoint: string, target: string, origin: string, endMs: number]

/** The ends of a target, by origin. */
type Ends = Map<string, number>

/** The targets of all endpoints. */
export class Aliases {
  /** By endpoint and target. */
  readonly #ends = new Map<string, Map<string, Ends>>()
  readonly #save: (lines: readonly AliasLine[]) => void

  constructor(save: (lines: readonly AliasLine[]) => void) {
    this.#save = save
  }

  /** Gives the targets in an answer their origins. Returns false if valid ones have made room. */
  add(
    endpoint: string,
    patterns: readonly string[],
    targets: readonly Timed[],
    asked: readonly string[] = [],
  ): boolean {
    const nowMs = Date.now()
    const lines = targets.flatMap(({ text, ttlS }) => {
      const keepMs = Math.max(ttlS * 1000, limits.holdMs)
      const ends = this.#ends.get(endpoint)?.get(text)
      // The margin saves a write for each repeated lookup.
      const endMs = nowMs + Math.ceil(keepMs * 1.1)
      const names = asked.filter((name) => ends?.has(name) || (ends?.size ?? 0) < limits.origins)
      return [...new Set([...patterns, ...names])]
        .filter((origin) => (ends?.get(origin) ?? 0) < nowMs + keepMs)
        .map((origin): AliasLine => [endpoint, text, origin, endMs])
    })
    const hadRoom = lines.map((line) => this.put(line))
    this.#save(lines)
    return !hadRoom.includes(false)
  }

  /** Adds a line without saving it. The result is that of `add`. */
  put([endpoint, target, origin, endMs]: AliasLine): boolean {
    const targets = this.#ends.get(endpoint) ?? new Map<string, Ends>()
    const hasRoom = targets.size < limits.targets || targets.has(target) || makeRoom(targets)
    const ends: Ends = targets.get(target) ?? new Map()
    for (const [old, oldMs] of ends) if (oldMs <= Date.now()) ends.delete(old)
    ends.set(origin, Math.max(endMs, ends.get(origin) ?? 0))
    this.#ends.set(endpoint, targets.set(target, ends))
    return hasRoom
  }

  /** Returns the origins that a name has now. A list may have lost their entries since. */
  originsOf(endpoint: string, name: string): readonly string[] {
    const ends = this.#ends.get(endpoint)?.get(name) ?? []
    return [...ends].flatMap(([origin, endMs]) => (endMs > Date.now() ? origin : []))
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
        [...ends].map(([origin, endMs]): AliasLine => [endpoint, target, origin, endMs]),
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
    else for (const origin of ends.keys()) counts.set(origin, (counts.get(origin) ?? 0) + 1)
  if (targets.size < limits.targets) return true
  const ranked = [...targets].map(([target, ends]) => {
    const weight = Math.max(...[...ends.keys()].map((origin) => counts.get(origin) ?? 0))
    return { target, weight, endMs: endOf(ends) }
  })
  ranked.sort((a, b) => b.weight - a.weight || a.endMs - b.endMs)
  for (const { target } of ranked.slice(0, limits.batch)) targets.delete(target)
  return false
}

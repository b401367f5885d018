/** The users of a shared resource that have the most of it, or have recently reached their bound. */

const limits = {
  /** The time for which a port is reported. */
  reportMs: 60_000,
  ports: 256,
} as const

/** Remembers ports by their vport, id or number. */
export class Offenders<Port> {
  readonly #lastMs = new Map<Port, number>()

  note(port: Port, nowMs: number): void {
    if (this.#lastMs.size >= limits.ports) this.list(nowMs)
    if (this.#lastMs.size < limits.ports || this.#lastMs.has(port)) this.#lastMs.set(port, nowMs)
  }

  list(nowMs: number): readonly Port[] {
    for (const [port, lastMs] of this.#lastMs)
      if (nowMs - lastMs >= limits.reportMs) this.#lastMs.delete(port)
    return [...this.#lastMs.keys()]
  }
}

/** Returns the largest group that has more than `above` members. */
export function largest<Key, Group extends { readonly size: number }>(
  groups: ReadonlyMap<Key, Group>,
  above: number,
): readonly [Key, Group] | undefined {
  let found: readonly [Key, Group] | undefined
  for (const one of groups) if (one[1].size > (found?.[1].size ?? above)) found = one
  return found
}

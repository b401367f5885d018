/** The users of a shared resource that have the most of it, or have recently reached their bound. */

const limits = {
  /** The time for which a port is reported. */
  reportMs: 60_000,
  /** As many as a host can have. */
  ports: 4_096,
} as const

/** Remembers ports by their vport, id or number. */
export class Offenders<Port> {
  readonly #tolerated: number
  /** The events of each port since `sinceMs`, which is the time of the last one once they are too many. */
  readonly #events = new Map<Port, { sinceMs: number; count: number }>()

  /** `tolerated` is the number of events in a minute that does no harm. */
  constructor(tolerated = 0) {
    this.#tolerated = tolerated
  }

  note(port: Port, nowMs: number): void {
    const known = this.#events.get(port)
    if (known !== undefined && nowMs - known.sinceMs < limits.reportMs) {
      if (++known.count > this.#tolerated) known.sinceMs = nowMs
      return
    }
    this.#events.delete(port)
    this.#events.set(port, { sinceMs: nowMs, count: 1 })
    if (this.#events.size > limits.ports)
      this.#events.delete(this.#events.keys().next().value ?? port)
  }

  list(nowMs: number): readonly Port[] {
    for (const [port, { sinceMs }] of this.#events)
      if (nowMs - sinceMs >= limits.reportMs) this.#events.delete(port)
    return [...this.#events]
      .filter(([, { count }]) => count > this.#tolerated)
      .map(([port]) => port)
  }
}

/** Returns the largest group that has more than `above` members. */
export function largest<Key, Group extends { readonly size: number }>(
  groups: ReadonlyMap<Key, Group>,
  above: number,
): readonly [Key, Group] | undefined {
  let found: readonly [Key, Group] | undefined
  for (const group of groups) if (group[1].size > (found?.[1].size ?? above)) found = group
  return found
}

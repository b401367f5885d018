/** The containers that have recently had too many hellos that no server has acknowledged. */
import type { Problem } from '../../problems/index.ts'

/** The time for which a reached limit is reported. */
const reportMs = 60_000

/** Counts the dropped packets of each port. */
export class Refusals {
  readonly #now: () => number
  readonly #ports = new Map<string, { count: number; lastMs: number }>()

  constructor(now: () => number) {
    this.#now = now
  }

  note(port: string): void {
    const count = (this.#ports.get(port)?.count ?? 0) + 1
    this.#ports.set(port, { count, lastMs: this.#now() })
  }

  /** Forgets the ports whose last refusal is old. */
  tick(): void {
    for (const [port, { lastMs }] of this.#ports)
      if (this.#now() - lastMs >= reportMs) this.#ports.delete(port)
  }

  problems(): readonly Problem[] {
    return [...this.#ports].map(([port, { count }]) => ({ code: 'tls-limit', port, count }))
  }
}

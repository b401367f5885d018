/**
 * The ports between Docker's CreateEndpoint and Join. They carry no packet yet, and Join gives them the lists of their
 * labels, which would replace all flows that were prepared before.
 */
import type { Change } from '../../topology/store/store.ts'

/** A port is prepared after this time even without a Join. */
export const limits = { waitMs: 2_000 } as const

/** The ports that wait. */
export class JoiningPorts {
  readonly #now: () => number
  readonly #release: (port: string) => void
  readonly #untilMs = new Map<string, number>()

  /** `release` receives each port that waits no longer. */
  constructor(now: () => number, release: (port: string) => void) {
    this.#now = now
    this.#release = release
  }

  get isWaiting(): boolean {
    return this.#untilMs.size > 0
  }

  has(port: string): boolean {
    return this.#untilMs.has(port)
  }

  /** `local` has the ports that are bound on this host. */
  follow(changes: readonly Change[], local: ReadonlyMap<string, unknown>): void {
    for (const { kind, id, before, value } of changes) {
      if (kind !== 'endpoint') continue
      const isJoining = value?.interface !== undefined && (value.sandbox ?? value.cni) === undefined
      if (isJoining && before === undefined && local.has(id))
        this.#untilMs.set(id, this.#now() + limits.waitMs)
      else if (this.#untilMs.delete(id)) this.#release(id)
    }
  }

  /** Ends the waits that last until a time. */
  expire(ms = this.#now()): void {
    for (const [id, untilMs] of this.#untilMs)
      if (untilMs <= ms && this.#untilMs.delete(id)) this.#release(id)
  }
}

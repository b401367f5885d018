/** The recent gaps in the history of allowed connections. */
import type { FlowGap } from '../../api/inspect-view.ts'
import type { Clock } from '../../runtime/clock.ts'
import type { Gap } from '../connection.ts'

/** The time for which the history counts as incomplete after a gap. */
const keptMs = 300_000

/** The gaps of the last minutes. */
export class Gaps {
  readonly #clock: Clock
  /** The oldest gap comes first. */
  readonly #gaps = new Map<string, { readonly gap: FlowGap; readonly endMs: number }>()

  constructor(clock: Clock) {
    this.#clock = clock
  }

  add({ of, reason }: Gap, container: string | undefined): void {
    // The sensor keeps recording while the worker restarts.
    if (of !== 'denials' && reason !== 'agent-down') this.note(reason, container)
  }

  note(code: Gap['reason'] | 'too-many-names', container: string | undefined): void {
    const gap = { code, ...(container !== undefined && { container }) }
    const key = JSON.stringify(gap)
    this.#expire()
    this.#gaps.delete(key)
    this.#gaps.set(key, { gap, endMs: this.#clock.now() + keptMs })
  }

  list(): readonly FlowGap[] {
    this.#expire()
    return [...this.#gaps.values()].map(({ gap }) => gap)
  }

  #expire(): void {
    for (const [key, { endMs }] of this.#gaps) {
      if (endMs > this.#clock.now()) break
      this.#gaps.delete(key)
    }
  }
}

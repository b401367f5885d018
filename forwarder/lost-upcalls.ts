/** Detection of upcalls that were lost before the agent could handle them. */
import type { DatapathCounters } from '../datapath/datapath.ts'
import type { Problem } from '../problems/index.ts'
import type { VirtualTopology } from '../simulator/compile/virtual-topology.ts'

const limits = {
  /** The time for which a loss is reported. */
  reportMs: 60_000,
  /** The number of ports that the problem names. */
  ports: 5,
} as const

/** Turns the datapath's counters into a status problem. */
export class LostUpcalls {
  /** The counters before the current series of losses. */
  #before: Pick<DatapathCounters, 'lost' | 'lostByPort'> | undefined
  #lost = 0
  #lastMs = Number.NEGATIVE_INFINITY

  /** Ignores the losses so far, which include those while no agent ran. */
  reset(counters: DatapathCounters): void {
    this.#before = counters
    this.#lost = counters.lost
  }

  /** Returns the current problem, if any. */
  problems(
    counters: DatapathCounters,
    topology: Pick<VirtualTopology, 'portOf' | 'tunnelOf'>,
    nowMs: number,
  ): readonly Problem[] {
    const before = this.#before
    if (before === undefined) return []
    if (counters.lost > this.#lost) this.#lastMs = nowMs
    this.#lost = counters.lost
    if (nowMs - this.#lastMs >= limits.reportMs) {
      this.#before = counters
      return []
    }
    const ports = [...(counters.lostByPort ?? [])]
      .map(([vport, lost]) => ({ vport, lost: lost - (before.lostByPort?.get(vport) ?? 0) }))
      .filter(({ lost }) => lost > 0)
      .sort((a, b) => b.lost - a.lost)
      .slice(0, limits.ports)
      .flatMap(({ vport }) => topology.portOf(vport)?.id ?? topology.tunnelOf(vport)?.name ?? [])
    return [{ code: 'upcalls-lost', count: counters.lost - before.lost, ports }]
  }
}

/**
 * The flows that no prediction covers, such as those of a connection to a VIP. After a change has removed one, it is
 * simulated and installed again, so that an idle connection does not need the agent for its next packet.
 */
import type { Datapath, FlowId, FlowMatch } from '../../datapath/datapath.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate } from '../../simulator/simulate.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'
import type { FlowInstaller } from '../flow/installer.ts'
import { covers } from '../flow/masks.ts'
import { isTcpOpening } from '../observe/denials.ts'
import { predictAgain } from './predict.ts'

const limits = {
  /** The flows that can wait. Further ones return with their next packet. */
  waiting: 16_384,
  slice: 64,
} as const

/** The effects that only refresh what the agent already knows. */
const harmless: ReadonlySet<string> = new Set(['useState', 'learnNeighbor', 'learnNeighbor6'])

/** The dependencies of the renewal. */
export interface RenewalDependencies {
  readonly datapath: Datapath
  readonly topology: VirtualTopology
  readonly flows: FlowInstaller
  readonly sim: Simulation
}

/** The removed flows that wait for their renewal. */
export class FlowRenewal {
  readonly #dependencies: RenewalDependencies
  #waiting: FlowMatch[] = []

  constructor(dependencies: RenewalDependencies) {
    this.#dependencies = dependencies
  }

  get hasWork(): boolean {
    return this.#waiting.length > 0
  }

  /** Runs a change of the topology. The flows that the end of a connection removes need no renewal. */
  during(change: () => void): void {
    const { flows } = this.#dependencies
    flows.onRemove = this.#note
    try {
      change()
    } finally {
      flows.onRemove = undefined
    }
  }

  step(): void {
    const { topology, flows, sim } = this.#dependencies
    for (const removed of this.#waiting.splice(0, limits.slice)) {
      const predicted = predictAgain(topology, removed, [], sim)
      const isForwarded = predicted
        ? predicted.actions !== undefined
        : simulate(topology, removed.key, sim) === 'forward' && sim.delivered
      if (!isForwarded) continue
      const { key, mask, guard, actions } = { key: removed.key, mask: sim.mask, ...predicted }
      const { tags, tagCount, sources, context, effects, traces } = sim
      // A SYN fails every reply check, and only its upcall makes the agent count the denials.
      const isDenial = sim.check !== undefined && isTcpOpening(key, mask)
      const isCounted = isDenial || (sim.isObserved && predicted === undefined)
      const needsAgent = isCounted || context.unkeyed || traces.length + context.missed.length > 0
      // The key has only the bits of its mask, so with other bits the result is that of a packet that never existed.
      if (
        needsAgent ||
        !covers(removed.mask, mask) ||
        !effects.every(({ kind }) => harmless.has(kind))
      )
        continue
      flows.install({
        key,
        mask,
        guard,
        actions: actions ?? flowActions(sim),
        tags,
        tagCount,
        sources,
        endsMs: undefined,
      })
    }
  }

  readonly #note = (id: FlowId): void => {
    const flow =
      this.#waiting.length < limits.waiting ? this.#dependencies.datapath.read?.(id) : undefined
    if (flow === undefined || flow.actions?.length === 0) return
    this.#waiting.push({ key: flow.key.slice(), mask: flow.mask, guard: flow.guard })
  }
}

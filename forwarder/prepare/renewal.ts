/**
 * The flows that a change affects. A prepared one is predicted again and replaced at once, so its packets do not wait
 * for the search of its task. Any other flow, such as that of a connection to a VIP, is removed, and is simulated and
 * installed again later, so that an idle connection does not need the agent for its next packet.
 */
import type { Datapath, FlowId, FlowMatch } from '../../datapath/datapath.ts'
import { type Action, innerActions } from '../../packet/action.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate } from '../../simulator/simulate.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { flowActions } from '../flow/actions.ts'
import type { FlowInstaller, NewFlow } from '../flow/installer.ts'
import { covers } from '../flow/masks.ts'
import { isTcpOpening } from '../observe/denials.ts'
import { predictAgain, predictPlain } from './predict.ts'

const limits = {
  /** The flows that can wait. Further ones return with their next packet. */
  waiting: 16_384,
  slice: 64,
  /** The prepared flows that one change replaces. That delays the change, so further ones wait for their tasks. */
  successors: 16_384,
  /** The number of those after which only flows that have carried a packet are replaced. */
  unusedSuccessors: 2_048,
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

  /** A change can happen while the forwarder's simulation is in use. */
  readonly #sim = new Simulation()
  #successors = 0

  constructor(dependencies: RenewalDependencies) {
    this.#sim.admits = dependencies.sim.admits
    this.#dependencies = dependencies
  }

  get hasWork(): boolean {
    return this.#waiting.length > 0
  }

  /** Runs a change of the topology. The flows that the end of a connection removes need no renewal. */
  during(change: () => void): void {
    const { flows } = this.#dependencies
    flows.onRemove = this.#note
    flows.successorOf = this.#successorOf
    this.#successors = 0
    try {
      change()
    } finally {
      flows.onRemove = undefined
      flows.successorOf = undefined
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

  readonly #successorOf = (id: FlowId): NewFlow | undefined => {
    const { datapath, topology } = this.#dependencies
    const sim = this.#sim
    if (this.#successors >= limits.successors) return undefined
    if (this.#successors >= limits.unusedSuccessors && !datapath.stats(id)?.packets)
      return undefined
    this.#successors++
    const old = datapath.read?.(id)
    if (old?.actions === undefined) return undefined
    const guarded = predictAgain(topology, old, old.actions, sim)
    const { key, mask, guard, actions, tags } = guarded ?? predictPlain(topology, old.key, sim)
    if (actions === undefined || sim.sources.length > 0 || !covers(old.mask, mask)) return undefined
    if (premisesOf(actions) !== premisesOf(old.actions)) return undefined
    const dependencies = { tags, tagCount: tags.length, sources: [], endsMs: undefined }
    return { key, mask: guarded ? mask : old.mask, guard, actions, ...dependencies }
  }

  readonly #note = (id: FlowId): void => {
    const flow =
      this.#waiting.length < limits.waiting ? this.#dependencies.datapath.read?.(id) : undefined
    if (flow === undefined || flow.actions?.length === 0) return
    this.#waiting.push({ key: flow.key.slice(), mask: flow.mask, guard: flow.guard })
  }
}

/**
 * Returns what a successor must share with its flow. A new reply check closes something, and the agent must see those
 * packets to report them. A pool of another size is not in the datapath yet.
 */
function premisesOf(actions: readonly Action[]): string {
  return actions
    .map((action) => {
      if (action.kind === 'checkReply') return `reply ${action.zone};`
      if (action.kind === 'ct' && action.pool) return `pool ${action.pool.id} ${action.pool.bits};`
      return innerActions(action).map(premisesOf).join('')
    })
    .join('')
}

/**
 * Protection of container interfaces that are in the datapath but have no binding. The store may lack them by
 * mistake, for example if it is outdated or a different one. Their ports, meters, tunnels and flows are
 * therefore preserved until they are bound again or the reconciler (driver/reconcile/reconciler.ts) removes
 * them.
 */

import type { Datapath, InstalledFlow, Vport } from '../datapath/datapath.ts'
import { isVethName } from '../names/interface-name.ts'
import type { FlowKey } from '../packet/flow-key.ts'
import { inPort } from '../packet/key-fields.ts'
import { outputsTo } from './flow/actions.ts'
import type { FlowTable } from './flow/table.ts'

/** The container vports without a binding. */
export class UnknownVports {
  readonly #datapath: Datapath
  /** The flows that this agent manages. They never belong to these vports. */
  readonly #own: FlowTable
  readonly #vports = new Set<number>()

  constructor(datapath: Datapath, own: FlowTable) {
    this.#datapath = datapath
    this.#own = own
  }

  get size(): number {
    return this.#vports.size
  }

  /** Selects the container interfaces among unbound vports. Returns whether there are any. */
  find(ports: readonly Vport[]): boolean {
    for (const { number, name } of ports) if (isVethName(name, 'datapath')) this.#vports.add(number)
    return this.#vports.size > 0
  }

  /** Returns whether a packet comes from one of these vports, for which there is no topology. */
  sends(key: FlowKey): boolean {
    return this.#vports.size > 0 && this.#vports.has(inPort(key))
  }

  /** Returns whether a flow is from or to one of these vports. */
  has(flow: InstalledFlow): boolean {
    return this.#vports.size > 0 && touches(flow, this.#vports)
  }

  /**
   * Releases the vports that were removed, with their flows, and those that are now bound. Returns the flows
   * of the latter for adoption.
   */
  release(isBound: (vport: number) => boolean): ReadonlySet<number> {
    const none = new Set<number>()
    if (this.#vports.size === 0) return none
    const present = new Set(this.#datapath.ports().map(({ number }) => number))
    const gone = new Set([...this.#vports].filter((vport) => !present.has(vport)))
    const bound = new Set([...this.#vports].filter((vport) => !gone.has(vport) && isBound(vport)))
    if (gone.size + bound.size === 0) return none
    for (const vport of [...gone, ...bound]) this.#vports.delete(vport)
    const theirs = [...this.#datapath.flows()].filter(({ id }) => !this.#own.has(id))
    for (const flow of theirs) if (touches(flow, gone)) this.#datapath.remove(flow.id)
    return new Set(theirs.filter((flow) => touches(flow, bound)).map(({ id }) => id))
  }
}

function touches({ key, actions }: InstalledFlow, vports: ReadonlySet<number>): boolean {
  return vports.has(inPort(key)) || (actions !== undefined && outputsTo(actions, vports))
}

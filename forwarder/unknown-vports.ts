/**
 * Links of containers in the datapath that no binding names. The store may lack them by mistake (it
 * is another one, or an old one), so what an agent before has set up for them stays: ports, meters,
 * tunnels, and the flows from and to them. They are left alone until the store knows them, or their
 * links are removed by whoever judges that (driver/reconcile/reconciler.ts).
 */

import type { Datapath, InstalledFlow, Vport } from '../datapath/datapath.ts'
import { type Action, innerActions } from '../packet/action.ts'
import type { FlowKey } from '../packet/flow-key.ts'
import { inPort } from '../packet/key-fields.ts'
import type { FlowTable } from './flow/table.ts'

export class UnknownVports {
  readonly #datapath: Datapath
  /** The flows that this agent answers for, which are none of theirs. */
  readonly #own: FlowTable
  readonly #vports = new Set<number>()

  constructor(datapath: Datapath, own: FlowTable) {
    this.#datapath = datapath
    this.#own = own
  }

  get size(): number {
    return this.#vports.size
  }

  /** Finds them among ports that no binding names; says whether there are any. */
  find(ports: readonly Vport[]): boolean {
    for (const { number, name } of ports)
      if (/^mn[0-9a-f]{11}$/.test(name)) this.#vports.add(number)
    return this.#vports.size > 0
  }

  /** Whether a packet comes from one of them: nobody knows where it may go. */
  sends(key: FlowKey): boolean {
    return this.#vports.size > 0 && this.#vports.has(inPort(key))
  }

  /** Whether a flow is from or to one of them. */
  has(flow: InstalledFlow): boolean {
    return this.#vports.size > 0 && touches(flow, this.#vports)
  }

  /**
   * Lets go of those whose link has gone, with their flows, and of those that are bound now.
   * Returns the flows of these, for the agent to judge.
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
  return vports.has(inPort(key)) || (actions !== undefined && leadsTo(actions, vports))
}

function leadsTo(actions: readonly Action[], vports: ReadonlySet<number>): boolean {
  return actions.some((action) =>
    action.kind === 'output'
      ? vports.has(action.port)
      : innerActions(action).some((inner) => leadsTo(inner, vports)),
  )
}

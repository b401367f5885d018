/** Packet output through the datapath. */

import { type Datapath, DatapathError, type Offload } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { word } from '../packet/flow-key.ts'
import { inPortWord, tcpFlags } from '../packet/key-fields.ts'
import { tcpSyn } from '../packet/tcp.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'
import { actionsOf, branches, fragmentPacket, halves } from './flow/actions.ts'
import type { PacketContext } from './packet-context.ts'
import { splitTracking } from './reply-check.ts'
import { forgetTranslation } from './untranslate.ts'

/** Executes actions on packets, and splits action lists that the datapath cannot execute at once. */
export class Executor {
  readonly #datapath: Datapath
  #failures = 0

  constructor(datapath: Datapath) {
    this.#datapath = datapath
  }

  /** The number of packets that the datapath failed to execute. */
  get failures(): number {
    return this.#failures
  }

  /** Sends a packet as its simulation specifies. */
  forward(sim: Simulation, current: PacketContext): void {
    const packet = sim.context.quotes.rewrite(current.packet)
    // The agent has checked the packet's server name. Only the datapath can begin the check of a new connection.
    const isChecked = sim.inspection?.names !== undefined && (tcpFlags(current.key) & tcpSyn) === 0
    let actions = isChecked ? actionsOf(sim).map(withoutNames) : actionsOf(sim)
    if (packet !== current.packet) {
      // Connection tracking must see the packet as it was received.
      const [first, rest] = splitTracking(actions)
      this.execute(current.packet, current.offload, word(current.key, inPortWord), first)
      actions = rest
    }
    if (!sim.context.unkeyed) this.#send(sim, current, packet, actions)
    else
      for (const list of this.#listsOf(sim, packet, actions)) this.#send(sim, current, packet, list)
  }

  /** Converts actions that no flow could perform into lists that the datapath can execute. */
  #listsOf(
    { effects }: Simulation,
    packet: Uint8Array,
    actions: readonly Action[],
  ): readonly (readonly Action[])[] {
    const stale = effects.find((effect) => effect.kind === 'forgetConnection')
    if (stale === undefined) return branches(actions)
    const undo = forgetTranslation(this.#datapath.connections, packet, stale.zone)
    return undo === undefined ? [] : [[...undo, ...actions]]
  }

  #send(
    { length, lengthMax }: Simulation,
    { key, offload }: PacketContext,
    packet: Uint8Array,
    actions: readonly Action[],
  ): void {
    if (length <= lengthMax || lengthMax === 0)
      this.execute(packet, offload, word(key, inPortWord), actions)
    else
      for (const fragment of fragmentPacket(packet, offload, lengthMax))
        this.execute(fragment, undefined, word(key, inPortWord), actions)
  }

  execute(
    packet: Uint8Array,
    offload: Offload | undefined,
    inPort: number,
    actions: readonly Action[],
  ): void {
    if (actions.length === 0) return
    try {
      this.#datapath.execute(packet, offload, inPort, actions)
    } catch (error) {
      if (!(error instanceof DatapathError)) throw error
      const pieces = error.code === 'E2BIG' ? halves(actions) : []
      if (pieces.length === 0) this.#failures++
      for (const piece of pieces) this.execute(packet, offload, inPort, piece)
    }
  }
}

function withoutNames(action: Action): Action {
  if (action.kind !== 'track') return action
  const { names: _, ...unchecked } = action
  return unchecked
}

/** Construction and splitting of flow actions, including the handling of oversized packets. */
import { type Offload, pendingChecksumOf, segmentSizeOf } from '../../datapath/datapath.ts'
import { type Action, innerActions } from '../../packet/action.ts'
import { fragmentFrame, ipLength } from '../../packet/fragment.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'

/** The number of outputs per piece when a flood is too long for the datapath. */
export const outputsPerPiece = 32
/** The size of an Ethernet header. `checkPacketLength` does not count a VLAN tag. */
const headerSize = 14
/** The upcall for oversized packets. */
const tooLong: readonly Action[] = Object.freeze([Object.freeze({ kind: 'userspace', reason: 1 })])

/** Returns the actions of the flow for a simulation. */
export function flowActions(sim: Simulation): readonly Action[] {
  const actions = actionsOf(sim)
  return sim.lengthMax === 0 ? actions : limitLength(actions, sim.lengthMax, tooLong)
}

/** Returns a simulation's actions as an immutable list. */
export function actionsOf({ lists, actions, actionCount }: Simulation): readonly Action[] {
  return lists.listOf(actions, actionCount)
}

/** Returns actions that apply `lessEqual` to IP packets of up to `mtu` bytes, and `greater` to longer ones. */
export function limitLength(
  lessEqual: readonly Action[],
  mtu: number,
  greater: readonly Action[],
): Action[] {
  return [{ kind: 'checkPacketLength', length: mtu + headerSize, greater, lessEqual }]
}

/** Returns whether actions depend on the packet length. */
export function hasLengthLimit(actions: readonly Action[]): boolean {
  return actions[0]?.kind === 'checkPacketLength'
}

/** Splits a long action list. Each piece starts with the rewrites that precede it. */
export function pieces(actions: readonly Action[]): Action[][] {
  const list: Action[][] = []
  let rewrites: Action[] = []
  let piece: Action[] = []
  let outputs = 0
  for (const action of actions) {
    piece.push(action)
    if (action.kind !== 'output') {
      rewrites = [...rewrites, action]
      continue
    }
    if (++outputs < outputsPerPiece) continue
    list.push(piece)
    piece = [...rewrites]
    outputs = 0
  }
  if (outputs > 0) list.push(piece)
  return list
}

/** Splits a list after each `recirculate`, which ends a list. The remainder sees the packet as it was before `ct`. */
export function branches(actions: readonly Action[]): readonly (readonly Action[])[] {
  const end = actions.findIndex(({ kind }) => kind === 'recirculate') + 1
  if (end === 0 || end === actions.length) return [actions]
  const first = actions.slice(0, end)
  const rewrites = first.filter(({ kind }) => kind.startsWith('set') || kind.endsWith('Vlan'))
  return [first, ...branches([...rewrites, ...actions.slice(end)])]
}

/** Returns whether a list contains a recirculation. */
export function recirculates(actions: readonly Action[]): boolean {
  return actions.some((one) => one.kind === 'recirculate' || innerActions(one).some(recirculates))
}

/** Returns the length of the longest IP packet after segmentation offload. */
export function lengthOf(packet: Uint8Array, offload: Offload | undefined): number {
  return ipLength(packet, offload === undefined ? 0 : segmentSizeOf(offload))
}

/** Fragments a packet to at most `mtu` bytes. */
export function fragmentPacket(
  packet: Uint8Array,
  offload: Offload | undefined,
  mtu: number,
): readonly Uint8Array[] {
  return fragmentFrame(packet, mtu, offload && pendingChecksumOf(offload)) ?? []
}

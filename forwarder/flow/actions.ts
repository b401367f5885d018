/** Construction and splitting of flow actions, including the handling of oversized packets. */
import { type Offload, pendingChecksumOf, segmentSizeOf } from '../../datapath/datapath.ts'
import { type Action, innerActions } from '../../packet/action.ts'
import { fragmentFrame, ipLength } from '../../packet/fragment.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'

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

/**
 * Splits a list between its outputs into two halves, or returns nothing if it has only one output. The second
 * half starts with the rewrites of the first that are still in effect.
 */
export function halves(actions: readonly Action[]): readonly (readonly Action[])[] {
  const outputs = actions.flatMap(({ kind }, index) => (kind === 'output' ? [index] : []))
  const middle = outputs[Math.floor(outputs.length / 2) - 1]
  if (middle === undefined) return []
  const first = actions.slice(0, middle + 1)
  const rewrites: Action[] = []
  for (const action of first) {
    const { kind } = action
    const last = rewrites.at(-1)?.kind
    if (kind === 'popVlan' && last === 'pushVlan') rewrites.pop()
    else if (kind === last && kind.startsWith('set')) rewrites[rewrites.length - 1] = action
    else if (kind.startsWith('set') || kind.endsWith('Vlan')) rewrites.push(action)
  }
  return [first, [...rewrites, ...actions.slice(middle + 1)]]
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
  return actions.some(
    (action) => action.kind === 'recirculate' || innerActions(action).some(recirculates),
  )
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

/** Returns whether any action, also a nested one, outputs to one of the vports. */
export function outputsTo(actions: readonly Action[], vports: ReadonlySet<number>): boolean {
  return actions.some((action) =>
    action.kind === 'output'
      ? vports.has(action.port)
      : innerActions(action).some((inner) => outputsTo(inner, vports)),
  )
}

/**
 * A walk in several passes. Where the datapath keeps a translation, a simulation cannot know what the
 * packet becomes: it ends with `ct` and `recirculate`, and another one goes on from that waypoint with the
 * packet as the datapath has left it. No pass reads a connection's ports, so their flows serve all.
 */
import type { CtAction } from '../packet/ct.ts'
import { fields, readField } from '../packet/flow-key.ts'
import type { VirtualPort } from './device/device.ts'
import type { Waypoint } from './state/waypoints.ts'
import type { Zone } from './state/zones.ts'
import { portTag, waypointsTag } from './table/tag.ts'
import type { Simulation } from './walk/simulation.ts'

/** Finds the ports of a waypoint. */
export interface PathFinder {
  readonly ports: ReadonlyMap<string, VirtualPort>
}

const hash = Object.freeze({ kind: 'hash' })

/** Whether the translations of a zone are the datapath's to make, for this walk. */
export function isInDatapath(sim: Simulation, zone: Zone): boolean {
  return zone.isInDatapath && mayRecirculate(sim)
}

/** For a walk that would: false where flow state is to stand in. */
export function mayRecirculate(sim: Simulation): boolean {
  if (sim.isWhole) sim.standsInForDatapath = true
  return !sim.isWhole
}

/** Ends this pass: the datapath does `ct`, and the walk goes on at `step`. Of a VIP it hashes, too. */
export function recirculate(
  sim: Simulation,
  zone: Zone,
  step: Waypoint['step'],
  ct: CtAction,
  vip = '',
): undefined {
  const { context, tunnels } = sim
  const path = context.pathTo(sim.devices)
  const id = zone.zones.waypoints.numberOf({
    step,
    ct,
    path,
    generated: context.generated,
    tunnels,
    vip,
  })
  sim.tag(waypointsTag)
  if (id === undefined) return sim.drop('waypoints-exhausted')
  sim.steps?.push({ code: ct.commit ? 'ct-commit' : 'ct-lookup' })
  sim.recirculate(vip === '' ? [ct] : [ct, hash], id)
  return undefined
}

/** Puts a walk where a waypoint is. False when it cannot go on from there. */
export function returnTo(sim: Simulation, { ports }: PathFinder, waypoint: Waypoint): boolean {
  const { context } = sim
  sim.see(fields.recirculation)
  sim.tag(waypointsTag)
  for (const [devices, ids] of waypoint.path.entries()) {
    const [inPort, outPort] = ids.map((id) => ports.get(id))
    for (const id of ids) if (id !== '') sim.tag(ports.get(id)?.tag ?? portTag(id))
    if (ids.some((id) => id !== '' && !ports.has(id))) return false
    context.enter(devices, inPort)
    context.frame.outPort = outPort
    sim.devices = devices
  }
  sim.tunnels = waypoint.tunnels
  context.generated = waypoint.generated
  return true
}

/** Whether the last `ct` has said one of these `ctStates`. */
export function hasState(sim: Simulation, bits: number): boolean {
  sim.seeBits(fields.ctState.word, bits << fields.ctState.shift)
  return (readField(sim.received, 'ctState') & bits) !== 0
}

/** Whose limit a new connection counts against: that of the container's or machine's port that sent it. */
export function ownerOf({ context }: Simulation): Pick<CtAction, 'owner'> {
  const port = context.firstPort
  return port?.kind === 'bridge' && port.output !== undefined ? { owner: port.zone.tracked } : {}
}

/**
 * The packet's connection is led where it may not go any more. The agent has the datapath forget it, gives
 * the packet its first ends back, and sends it through the actions so far and `again`.
 */
export function renew(sim: Simulation, { ct }: Waypoint, again: () => void): undefined {
  sim.steps?.push({ code: 'ct-stale' })
  sim.context.unkeyed = true
  sim.effects.push({ kind: 'forgetConnection', zone: ct.zone })
  again()
  return undefined
}

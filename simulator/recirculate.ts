/**
 * Simulation in several passes. If the datapath performs NAT, a simulation cannot know the translated packet.
 * It ends with `ct` and `recirculate`, and another simulation resumes at that waypoint with the translated
 * packet. No pass matches the ports of a connection, so the flows serve all connections.
 */
import type { CtAction } from '../packet/ct.ts'
import { fields, readField } from '../packet/flow-key.ts'
import type { VirtualPort } from './device/device.ts'
import type { Waypoint } from './state/waypoints.ts'
import type { Zone } from './state/zones.ts'
import { portTag, waypointsTag } from './table/tag.ts'
import type { Simulation } from './walk/simulation.ts'

/** Looks up the ports of a waypoint. */
export interface PathFinder {
  readonly ports: ReadonlyMap<string, VirtualPort>
}

/** Returns whether the datapath performs the NAT of a zone in this simulation. */
export function isInDatapath(sim: Simulation, zone: Zone): boolean {
  return zone.isInDatapath && mayRecirculate(sim)
}

/** Returns whether the simulation may recirculate. If not, records that flow state substitutes for the datapath. */
function mayRecirculate(sim: Simulation): boolean {
  if (sim.simulatesFullPath) sim.substitutesForDatapath = true
  return !sim.simulatesFullPath
}

/** Ends this pass. The datapath executes `ct`, and the simulation resumes at `step`. */
export function recirculate(
  sim: Simulation,
  zone: Zone,
  step: Waypoint['step'],
  ct: CtAction,
  more: Partial<Waypoint> = {},
): undefined {
  const { context, tunnels } = sim
  const path = context.pathTo(sim.devices)
  const id = zone.zones.waypoints.numberOf({
    step,
    ct,
    path,
    generated: context.generated,
    tunnels,
    vip: '',
    ...more,
  })
  sim.tag(waypointsTag)
  if (id === undefined) return sim.drop('waypoints-exhausted')
  sim.steps?.push({ code: ct.commit ? 'ct-commit' : 'ct-lookup' })
  sim.recirculate([ct], id)
  return undefined
}

/** Restores the path of a waypoint. Returns false if one of its ports no longer exists. */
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
  sim.fromHost = waypoint.fromHost
  context.generated = waypoint.generated
  return true
}

/** Returns whether the last `ct` action set any of the given `ctStates`. */
export function hasState(sim: Simulation, bits: number): boolean {
  sim.seeBits(fields.ctState.word, bits << fields.ctState.shift)
  return (readField(sim.received, 'ctState') & bits) !== 0
}

/** Returns the zone whose limit a new connection counts against: that of the sending workload's port. */
export function ownerOf({ context }: Simulation): Pick<CtAction, 'owner'> {
  const port = context.firstPort
  return port?.kind === 'bridge' && port.output !== undefined ? { owner: port.zone.tracked } : {}
}

/**
 * Handles a connection whose NAT target is no longer valid. The agent deletes it from the datapath, restores
 * the packet's original tuple, and executes the actions so far followed by those of `again`.
 */
export function renew(sim: Simulation, { ct }: Waypoint, again: () => void): undefined {
  sim.steps?.push({ code: 'ct-stale' })
  sim.context.unkeyed = true
  sim.effects.push({ kind: 'forgetConnection', zone: ct.zone })
  again()
  return undefined
}

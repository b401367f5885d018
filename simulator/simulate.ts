/**
 * Walks one packet through the topology. Devices say where it goes next; this loop takes it there.
 *
 *   vport ─ port → device → port ─ peer port → device → … → port ─ vport
 */

import { type FlowKey, isRecirculated, readField, word } from '../packet/flow-key.ts'
import { inPortWord, tunnelSrc, vlanTci } from '../packet/key-fields.ts'
import { floodExterior, simulateBridge } from './bridge.ts'
import type { VirtualBridgePort, VirtualPort, VirtualRouterPort } from './device/device.ts'
import { takesDhcp } from './dhcp.ts'
import { enterDevice, leaveDevice, passIn, passOut, vlanZone } from './filter.ts'
import { type MetadataFinder, takesMetadata } from './metadata.ts'
import { mirrorAt } from './mirror.ts'
import { exitPort, leavePort } from './port.ts'
import { findSpoofing } from './port-security.ts'
import { markIn, meterIn } from './qos.ts'
import { type PathFinder, returnTo } from './recirculate.ts'
import { resumeRouter, simulateRouter } from './router.ts'
import { fromDaemon, isForDaemon } from './speaker.ts'
import type { Waypoint } from './state/waypoints.ts'
import type { Zones } from './state/zones.ts'
import { vportTag } from './table/tag.ts'
import { noteTraces } from './trace.ts'
import { floodPeers, receiveFromTunnel, type TunnelFinder } from './tunnel.ts'
import { resumeUplink } from './uplink.ts'
import { enterVlan, floodScope, isReached } from './vlan.ts'
import { isForStationsOnly, isServedHere, receiveFromVtep } from './vtep.ts'
import { limits } from './walk/frame.ts'
import type { flood, OutcomeKind } from './walk/outcome.ts'
import type { Simulation } from './walk/simulation.ts'

/** Finds the port that a packet has come in by. */
export interface PortFinder extends TunnelFinder, MetadataFinder, PathFinder {
  readonly zones: Pick<Zones, 'waypoints'>
  ingressOf(key: FlowKey): VirtualPort | undefined
  /** The port that the routing daemon behind a vport speaks for. */
  portOfDaemon(vport: number): VirtualRouterPort | undefined
}

/** Simulates the packet of `key`, as received; all it leads to is in `sim`. */
export function simulate(topology: PortFinder, key: FlowKey, sim: Simulation): OutcomeKind {
  if (isRecirculated(key)) return simulateRecirculated(topology, key, undefined, sim)
  start(sim, key)
  const port = topology.ingressOf(key)
  if (port !== undefined) {
    if (!takesMetadata(sim, topology, port)) arrive(sim, port)
  } else if (!receiveFromTunnel(sim, topology, depart))
    enterUnbound(sim, topology.portOfDaemon(word(key, inPortWord)))
  return finish(sim)
}

/** The same of a recirculated packet, from its waypoint on; `unreachable` as for `simulateAgain`. */
export function simulateRecirculated(
  topology: PortFinder,
  key: FlowKey,
  unreachable: Simulation['unreachable'],
  sim: Simulation,
): OutcomeKind {
  sim.startAgain(key)
  sim.redirection.port = undefined
  sim.unreachable = unreachable
  const waypoint = topology.zones.waypoints.at(readField(key, 'recirculation'))
  if (waypoint !== undefined && returnTo(sim, topology, waypoint)) resume(sim, waypoint)
  else {
    sim.context.unkeyed = true
    sim.drop('path-changed')
  }
  return finish(sim)
}

function resume(sim: Simulation, waypoint: Waypoint): void {
  const { inPort, outPort } = sim.context.frame
  const [way] = waypoint.step.split(':')
  if (way === 'out') {
    const hasPassed = outPort !== undefined && resumeUplink(sim, outPort, way, waypoint)
    const next = hasPassed ? exitPort(sim, outPort) : undefined
    if (next !== undefined) walk(sim, next)
  } else if (way === 'in') {
    if (inPort === undefined || !resumeUplink(sim, inPort, way, waypoint)) return
    sim.isLedIn = typeof waypoint.ct.nat === 'object'
    sim.devices--
    walk(sim, inPort, true)
  } else if (inPort?.kind === 'router') {
    sim.context.frame.outPort = undefined
    const egress = resumeRouter(sim, inPort, waypoint)
    if (egress !== undefined) depart(sim, egress)
    else if (sim.redirection.port !== undefined) divert(sim)
  }
}

/** The vport is no port's: it may be that of a routing daemon. */
function enterUnbound(sim: Simulation, port: VirtualRouterPort | undefined): void {
  sim.tag(vportTag(word(sim.key, inPortWord)))
  if (port === undefined) sim.drop('vport-unbound')
  else {
    const next = fromDaemon(sim, port)
    if (next !== undefined) walk(sim, next)
  }
}

/** Simulates a packet that a device made itself, from where it leaves by `port`. */
export function simulateGenerated(port: VirtualPort, key: FlowKey, sim: Simulation): OutcomeKind {
  start(sim, key)
  sim.context.generated = true
  depart(sim, port)
  return finish(sim)
}

/**
 * The same as `simulate`, with next hop `unreachable` taken as silent: for a packet that waited.
 */
export function simulateAgain(
  from: VirtualPort,
  generated: boolean,
  key: FlowKey,
  unreachable: Simulation['unreachable'],
  sim: Simulation,
): OutcomeKind {
  start(sim, key)
  sim.unreachable = unreachable
  sim.context.generated = generated
  if (generated) depart(sim, from)
  else arrive(sim, from)
  return finish(sim)
}

/**
 * What a port of another host does with a packet that this one has sent there: its own chain. True
 * when that lets it pass.
 */
export function simulateArrival(port: VirtualPort, key: FlowKey, sim: Simulation): boolean {
  start(sim, key)
  sim.context.enter(sim.devices, undefined)
  sim.context.frame.outPort = port
  return port.outbound === undefined || passOut(sim, port, port.outbound)
}

function start(sim: Simulation, key: FlowKey): void {
  sim.start(key)
  sim.redirection.port = undefined
}

function finish(sim: Simulation): OutcomeKind {
  if (sim.actionCount === 0 && sim.reason === '' && sim.missing === undefined)
    sim.drop('no-egress-port')
  return sim.outcome
}

/** Walks from the port that received the packet. One that is only traced has come by no tunnel. */
function arrive(sim: Simulation, port: VirtualPort): void {
  if (port.vtep !== undefined && tunnelSrc(sim.key) !== 0) receiveFromVtep(sim, port, port.vtep)
  walk(sim, port)
}

/** Walks on from where a packet leaves by a port. */
function depart(sim: Simulation, egress: VirtualPort): void {
  const next = leavePort(sim, egress)
  if (next !== undefined) walk(sim, next)
  else if (sim.redirection.port !== undefined) divert(sim)
}

/** Walks on from where a chain has redirected the packet to. */
function divert(sim: Simulation): void {
  const { port, isInward } = sim.redirection
  sim.redirection.port = undefined
  if (port === undefined) return
  sim.steps?.push({ code: isInward ? 'redirect-in' : 'redirect-out', port: port.id })
  const next = isInward ? port : exitPort(sim, port)
  if (next !== undefined) walk(sim, next, isInward)
}

/** `isPast` says that the packet comes in past the port's own chain. */
function walk(sim: Simulation, start: VirtualPort, isPast = false): void {
  let port: VirtualPort | undefined = start
  let isFiltered = isPast
  // Stands for its device, too. A port that is reached over a link shares the tag of its peer,
  // which the packet has left by.
  sim.tag(port.tag)
  while (port !== undefined) {
    if (++sim.devices > limits.devices || ++sim.visits > limits.steps) {
      sim.looped = true
      sim.drop('device-loop')
      return
    }
    sim.steps?.push({ code: 'enter', port: port.id, device: port.kind })
    sim.context.enter(sim.devices, port)
    if (!isFiltered && !(serve(sim, port) && filterIn(sim, port))) break
    if (isFiltered && sim.isLedIn && sim.visits === 1) sim.context.frame.dstRewritten = true
    isFiltered = false
    if (port.mirrors !== undefined && port.adminUp) mirrorAt(sim, port, 'postIn')
    if (port.kind === 'bridge') markIn(sim, port)
    sim.context.frame.isChanged = false
    const egress: VirtualPort | typeof flood | undefined =
      port.kind === 'router' ? simulateRouter(sim, port) : enterBridge(sim, port)
    if (egress?.kind === 'flood') {
      if (port.kind === 'bridge') floodFrom(sim, port)
      return
    }
    port = egress && leavePort(sim, egress)
  }
  if (sim.redirection.port !== undefined) divert(sim)
}

/** Port security and the chain of the port that a packet comes in by. */
function filterIn(sim: Simulation, port: VirtualPort): boolean {
  if (!port.adminUp) return true
  if (port.mirrors !== undefined) mirrorAt(sim, port, 'preIn')
  if (port.kind === 'bridge' && (port.container ?? port.machine?.sources) !== undefined) {
    sim.seeVlan()
    const isTagged = port.container === undefined && vlanTci(sim.work) !== 0
    // A trunk's chain hands tagged frames to other ports, which check them themselves.
    if (isTagged && port.inbound !== undefined && !passIn(sim, port, port.inbound)) return false
    const violation = isTagged ? 'vm-tagged' : findSpoofing(sim, port)
    if (violation !== undefined) {
      sim.drop(violation)
      return false
    }
  }
  return port.inbound === undefined || passIn(sim, port, port.inbound)
}

/** What a port does before any chain: traces, the meter, DHCP. False when the packet is taken. */
function serve(sim: Simulation, port: VirtualPort): boolean {
  const device = port.kind === 'bridge' ? port.bridge : port.router
  if (port.traces !== undefined) noteTraces(sim, port, port.traces)
  if (device.traces !== undefined) noteTraces(sim, port, device.traces)
  if (port.meter !== undefined) meterIn(sim, port.meter)
  if (port.kind === 'router')
    return port.speaker === undefined || !isForDaemon(sim, port, port.speaker)
  if (port.peer !== undefined && port.machine === undefined) return true
  const { dhcp } = port.bridge
  return dhcp === undefined || isForStationsOnly(sim, port) || !takesDhcp(sim, port, dhcp)
}

function enterBridge(sim: Simulation, port: VirtualBridgePort) {
  if (!port.adminUp) return sim.drop('port-down')
  const { bridge } = port
  if (!bridge.adminUp) return sim.drop('bridge-down')
  if (!enterVlan(sim, port) || !enterDevice(sim, bridge, vlanZone(sim, bridge.zone, bridge)))
    return undefined
  const egress = simulateBridge(sim, port)
  if (egress === undefined) return undefined
  if (egress.kind === 'flood') return leaveDevice(sim, bridge, undefined) ? egress : undefined
  if (!isServedHere(sim, port, egress)) sim.drop('vtep-other-host')
  else if (leaveDevice(sim, bridge, egress)) return egress
  sim.tag(egress.tag)
  return undefined
}

/** Copies to all ports: first the exterior ones, then one walk for each interior one. */
function floodFrom(sim: Simulation, ingress: VirtualBridgePort): void {
  floodExterior(sim, ingress.bridge, ingress, depart)
  if (isForStationsOnly(sim, ingress)) return
  floodPeers(sim, ingress)
  if (sim.looped || sim.missing !== undefined) return
  const { devices } = sim
  const scope = floodScope(sim, ingress.bridge)
  for (const port of ingress.bridge.ports) {
    if (port === ingress || port.peer === undefined || !port.adminUp) continue
    if (!isReached(port, scope)) continue
    sim.save()
    depart(sim, port)
    if (sim.looped || sim.missing !== undefined) return
    sim.restore(devices)
  }
}

/**
 * The main loop of a simulation. Each device selects an egress port, and the loop follows it to the next
 * device.
 *
 *  vport ─ port → device → port ─ peer port → device → … → port ─ vport
 */

import { type FlowKey, isRecirculated, readField, word } from '../packet/flow-key.ts'
import { inPortWord, tunnelSrc, vlanTci } from '../packet/key-fields.ts'
import { resumeToMember } from './balancer/member-host.ts'
import { isHealthCheck } from './balancer/probe.ts'
import { floodExterior, simulateBridge } from './bridge/bridge.ts'
import { enterVlan, floodScope, isReached } from './bridge/vlan.ts'
import { observeServerName } from './chain/server-name.ts'
import type { VirtualBridgePort, VirtualPort, VirtualRouterPort } from './device/device.ts'
import type { Origins } from './device/origins.ts'
import { enterDevice, leaveDevice, passIn, passOut, vlanZone } from './port/filter.ts'
import { mirrorAt } from './port/mirror.ts'
import { exitPort, leavePort } from './port/port.ts'
import { findSpoofing } from './port/port-security.ts'
import { markIn, meterIn } from './port/qos.ts'
import { type PathFinder, returnTo } from './recirculate.ts'
import { resumeRouter, simulateRouter } from './router/router.ts'
import { fromDaemon, isForDaemon } from './router/speaker.ts'
import { resumeUplink } from './router/uplink.ts'
import { takesDhcp } from './service/dhcp.ts'
import { type DnsProxyFinder, leaveProxy, takesDns } from './service/dns-proxy.ts'
import { type MetadataFinder, takesMetadata } from './service/metadata.ts'
import type { Waypoint } from './state/waypoints.ts'
import { vportTag } from './table/tag.ts'
import { noteTraces } from './trace.ts'
import { floodPeers, receiveFromTunnel, type TunnelFinder } from './tunnel/tunnel.ts'
import { isForLocalEndpointsOnly, isServedHere, receiveFromVtep } from './tunnel/vtep.ts'
import { limits } from './walk/frame.ts'
import type { flood, OutcomeKind } from './walk/outcome.ts'
import type { Simulation } from './walk/simulation.ts'

/** Looks up the ingress port of a packet. */
export interface PortFinder extends TunnelFinder, MetadataFinder, DnsProxyFinder, PathFinder {
  readonly origins: Origins
  ingressOf(key: FlowKey): VirtualPort | undefined
  /** Returns the router port whose routing daemon is behind a vport. */
  portOfDaemon(vport: number): VirtualRouterPort | undefined
}

/** Simulates a received packet. The results are left in `sim`. */
export function simulate(topology: PortFinder, key: FlowKey, sim: Simulation): OutcomeKind {
  if (isRecirculated(key)) return simulateRecirculated(topology, key, undefined, sim)
  start(sim, key)
  const port = topology.ingressOf(key)
  if (port !== undefined) {
    if (!takesMetadata(sim, topology, port) && !takesDns(sim, topology, port))
      arrive(sim, topology, port)
  } else if (!receiveFromTunnel(sim, topology, depart))
    enterUnbound(sim, topology.portOfDaemon(word(key, inPortWord)))
  return finish(sim)
}

/** Simulates a recirculated packet from its waypoint. `unreachable` is as for `simulateAgain`. */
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
  if (waypoint !== undefined && returnTo(sim, topology, waypoint)) {
    const sender = topology.ingressOf(key)
    const isShared = sim.devices > 0 && sim.context.restoreFirstPort(sender)
    resume(sim, waypoint, topology.origins)
    if (isShared && word(sim.mask, inPortWord) !== 0)
      sim.tag(sender?.tag ?? vportTag(word(key, inPortWord)))
  } else {
    sim.context.unkeyed = true
    sim.drop('path-changed')
  }
  return finish(sim)
}

function resume(sim: Simulation, waypoint: Waypoint, origins: Origins): void {
  const { inPort, outPort } = sim.context.frame
  const [direction] = waypoint.step.split(':')
  if (direction === 'out') {
    const hasPassed = outPort !== undefined && resumeUplink(sim, outPort, direction, waypoint)
    const next = hasPassed ? exitPort(sim, outPort) : undefined
    if (next !== undefined) walk(sim, next)
  } else if (direction === 'in') {
    if (inPort === undefined || !resumeUplink(sim, inPort, direction, waypoint)) return
    sim.hasIngressDnat = typeof waypoint.ct.nat === 'object'
    sim.devices--
    walk(sim, inPort, true)
  } else if (direction === 'member') {
    if (outPort !== undefined && resumeToMember(sim, waypoint)) depart(sim, outPort)
  } else if (inPort?.kind === 'router') {
    sim.context.frame.outPort = undefined
    const egress = resumeRouter(sim, inPort, waypoint, origins)
    if (egress !== undefined) depart(sim, egress)
    else if (sim.redirection.port !== undefined) divert(sim)
  }
}

/** Handles a vport that is bound to no port. It may belong to a routing daemon. */
function enterUnbound(sim: Simulation, port: VirtualRouterPort | undefined): void {
  sim.tag(vportTag(word(sim.key, inPortWord)))
  if (port === undefined) sim.drop('vport-unbound')
  else {
    const next = fromDaemon(sim, port)
    if (next !== undefined) walk(sim, next)
  }
}

/** Simulates a packet that a device has generated, starting at its egress port. */
export function simulateGenerated(port: VirtualPort, key: FlowKey, sim: Simulation): OutcomeKind {
  start(sim, key)
  generate(sim, port)
  return finish(sim)
}

/** Simulates a parked packet again. `unreachable` is a next hop that has failed to resolve. */
export function simulateAgain(
  topology: DnsProxyFinder,
  from: VirtualPort,
  generated: boolean,
  key: FlowKey,
  unreachable: Simulation['unreachable'],
  sim: Simulation,
): OutcomeKind {
  start(sim, key)
  sim.unreachable = unreachable
  if (generated) generate(sim, from)
  else arrive(sim, topology, from)
  return finish(sim)
}

/** Applies the outbound chain of a remote port, as its host would. Returns whether the packet passes. */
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

function generate(sim: Simulation, port: VirtualPort): void {
  sim.context.generated = true
  sim.context.isHealthCheck = isHealthCheck(port, sim.key)
  depart(sim, port)
}

function finish(sim: Simulation): OutcomeKind {
  if (sim.actionCount === 0 && sim.reason === '' && sim.missing === undefined)
    sim.drop('no-egress-port')
  return sim.outcome
}

/** Simulates from the ingress port. A traced packet has no tunnel source, even at a VTEP port. */
function arrive(sim: Simulation, topology: DnsProxyFinder, port: VirtualPort): void {
  if (port === topology.dnsClients.proxy) {
    const container = leaveProxy(sim, topology, port)
    if (container !== undefined) walk(sim, container, true)
    return
  }
  if (port.vtep !== undefined && tunnelSrc(sim.key) !== 0) receiveFromVtep(sim, port, port.vtep)
  walk(sim, port)
}

/** Continues the simulation at an egress port. */
function depart(sim: Simulation, egress: VirtualPort): void {
  const next = leavePort(sim, egress)
  if (next !== undefined) walk(sim, next)
  else if (sim.redirection.port !== undefined) divert(sim)
}

/** Continues the simulation at the target of a redirect rule. */
function divert(sim: Simulation): void {
  const { port, isInward } = sim.redirection
  sim.redirection.port = undefined
  if (port === undefined) return
  sim.steps?.push({ code: isInward ? 'redirect-in' : 'redirect-out', port: port.id })
  const next = isInward ? port : exitPort(sim, port)
  if (next !== undefined) walk(sim, next, isInward)
}

/** Follows the packet from device to device. `isPast` skips the inbound chain of the first port. */
function walk(sim: Simulation, start: VirtualPort, isPast = false): void {
  let port: VirtualPort | undefined = start
  let isFiltered = isPast
  // A port's tag also covers its device. Linked ports share a tag, so later ingress ports are already tagged.
  sim.tag(port.tag)
  while (port !== undefined) {
    if (++sim.devices > limits.devices || ++sim.visits > limits.visits) {
      sim.looped = true
      sim.drop('device-loop')
      return
    }
    sim.steps?.push({ code: 'enter', port: port.id, device: port.kind })
    sim.context.enter(sim.devices, port)
    if (!isFiltered && !(serve(sim, port) && filterIn(sim, port))) break
    if (isFiltered && sim.hasIngressDnat && sim.visits === 1) sim.context.frame.dstRewritten = true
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

/** Applies port security and the inbound chain of the ingress port. */
function filterIn(sim: Simulation, port: VirtualPort): boolean {
  if (!port.adminUp) return true
  if (port.mirrors !== undefined) mirrorAt(sim, port, 'preIn')
  if (port.kind === 'bridge' && (port.container ?? port.vm?.sources) !== undefined) {
    sim.seeVlan()
    const isTagged = port.container === undefined && vlanTci(sim.work) !== 0
    // A trunk's chain redirects tagged frames to other ports, which validate them.
    if (isTagged && port.inbound !== undefined && !passIn(sim, port, port.inbound)) return false
    const violation = isTagged ? 'vm-tagged' : findSpoofing(sim, port)
    if (violation !== undefined) {
      sim.drop(violation)
      return false
    }
  }
  if (port.inbound !== undefined && !passIn(sim, port, port.inbound)) return false
  if (port.kind === 'bridge' && port.tls?.isPassive === true) observeServerName(sim, port, port.tls)
  return true
}

/**
 * Applies trace requests, the meter, DHCP and BGP, which precede all chains. Returns false if one takes the
 * packet.
 */
function serve(sim: Simulation, port: VirtualPort): boolean {
  const device = port.kind === 'bridge' ? port.bridge : port.router
  if (port.traces !== undefined) noteTraces(sim, port, port.traces)
  if (device.traces !== undefined) noteTraces(sim, port, device.traces)
  if (port.meter !== undefined) meterIn(sim, port.meter)
  if (port.kind === 'router')
    return port.speaker === undefined || !isForDaemon(sim, port, port.speaker)
  if (port.peer !== undefined && port.vm === undefined) return true
  const { dhcp } = port.bridge
  return dhcp === undefined || isForLocalEndpointsOnly(sim, port) || !takesDhcp(sim, port, dhcp)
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

/** Floods a frame: first to the exterior ports, and then through each interior port in turn. */
function floodFrom(sim: Simulation, ingress: VirtualBridgePort): void {
  floodExterior(sim, ingress.bridge, ingress, depart)
  if (isForLocalEndpointsOnly(sim, ingress)) return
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

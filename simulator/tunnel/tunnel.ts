/**
 * Tunneled traffic between hosts.
 *
 *  host A: port ▷ … ▷ bridge ─ header: key of p ═ tunnel ═ host B: p's chain ▷ p
 *
 * The sending host simulates the whole path, except for the egress port's chain and mirrors, which the
 * receiving host applies. A flood is sent once to each host with ports in its scope, and that host replicates
 * it.
 */

import { word } from '../../packet/flow-key.ts'
import { ethSrcHighWord, ethSrcLow, inPort, tunnelId, tunnelSrc } from '../../packet/key-fields.ts'
import { receiveDirect, receiveReply, receiveRequest } from '../balancer/member-host.ts'
import { floodExterior, noteFlood } from '../bridge/bridge.ts'
import { floodScope, isReached, isVlanAware } from '../bridge/vlan.ts'
import type { VirtualBridge, VirtualBridgePort, VirtualPort } from '../device/device.ts'
import type { TunnelEnd } from '../device/remote.ts'
import { type Errand, errands, floodBit, keysOf, readKey, returnKey } from '../device/tunnel-key.ts'
import { ref } from '../explain/step.ts'
import { exitPort } from '../port/port.ts'
import type { PathFinder } from '../recirculate.ts'
import { fitsTunnel } from '../router/link-mtu.ts'
import { toDaemon } from '../router/speaker.ts'
import type { Zones } from '../state/zones.ts'
import { tunnelKeyTag, tunnelSourceTag, vniTag, vportTag } from '../table/tag.ts'
import { noteTraces } from '../trace.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isReplicated, isServedHere, sendToVtep } from './vtep.ts'

/** Looks up tunnels and tunnel keys. */
export interface TunnelFinder extends PathFinder {
  readonly zones: Zones
  tunnelOf(vport: number): TunnelEnd | undefined
  /** Returns the local port that has a tunnel key. */
  portOfKey(key: number): VirtualPort | undefined
}

type Depart = (sim: Simulation, port: VirtualPort) => void

/**
 * Sends one copy of a flood to each other host with ports in its scope. Two cases need one copy per port
 * instead: the host of a remote ingress port, to which a rule redirected the frame, and the proxies of other
 * VTEPs if the sending VTEP replicates floods itself.
 */
export function floodPeers(sim: Simulation, ingress: VirtualBridgePort): void {
  const { bridge } = ingress
  const scope = floodScope(sim, bridge)
  let reached: Set<string> | undefined
  for (const port of bridge.ports) {
    const { remote } = port
    if (remote?.path === undefined || remote.flood === undefined || remote.tunnel === undefined)
      continue
    if (!port.adminUp || port.peer !== undefined || !isReached(port, scope)) continue
    const { host, flood, tunnel, path } = remote
    if (host === ingress.remote?.host || isReplicated(sim, ingress)) {
      if (port === ingress || !isServedHere(sim, ingress, port) || !fitsTunnel(sim, port, path))
        continue
      sim.steps?.push({ code: 'flood-remote-port', bridge: ref(bridge), host, port: port.id })
      sim.send(host, tunnel, path.output, errands.deliver)
      continue
    }
    reached ??= new Set()
    if (reached.has(host)) continue
    reached.add(host)
    sim.steps?.push({ code: 'flood-remote-host', bridge: ref(bridge), host })
    if (fitsTunnel(sim, port, path)) sim.send(host, flood, path.output, errands.deliver)
  }
}

/** Runs `send` with tunneling disabled, for packets that every host generates for its local endpoints. */
export function stayHere(sim: Simulation, send: () => unknown): void {
  sim.staysHere = true
  try {
    send()
  } finally {
    sim.staysHere = false
  }
}

/** Handles a packet from a tunnel. Returns false if the ingress vport is not a tunnel. */
export function receiveFromTunnel(sim: Simulation, tunnels: TunnelFinder, depart: Depart): boolean {
  const vport = inPort(sim.key)
  const tunnel = tunnels.tunnelOf(vport)
  if (tunnel === undefined) return false
  sim.tag(vportTag(vport))
  sim.seeTunnel()
  const id = tunnelId(sim.key)
  const source = tunnelSrc(sim.key)
  const host = tunnel.hosts.get(source)
  sim.tag(tunnelSourceTag(tunnel.name, source))
  if (host === undefined) {
    sim.tag(vniTag(id))
    sim.drop('tunnel-unknown-source')
  } else if (id === returnKey) receiveReply(sim, tunnels)
  else receiveForPort(sim, tunnels, host, depart)
  return true
}

function receiveForPort(
  sim: Simulation,
  tunnels: TunnelFinder,
  host: string,
  depart: Depart,
): void {
  const id = tunnelId(sim.key)
  const key = (id & ~floodBit) >>> 0
  sim.tag(tunnelKeyTag(key))
  let port = tunnels.portOfKey(key)
  let errand: Errand = errands.deliver
  if (port === undefined) {
    for (const variant of keysOf(key)) sim.tag(tunnelKeyTag(variant))
    const found = readKey(key, (own) => tunnels.portOfKey(own))
    if (found === undefined) {
      sim.drop('tunnel-unknown-key')
      return
    }
    port = found.port
    errand = found.errand
  }
  sim.tunnels = errand === errands.again ? 2 : 1
  sim.fromHost = host
  const isBalanced = id !== key && (errand === errands.past || errand === errands.copy)
  if (id === key || isBalanced) {
    sim.steps?.push({ code: 'tunnel-input', host, key: key ^ errand, port: port.id })
    traceArrival(sim, port)
    sim.tag(port.tag)
    // A linked port has a key only through the binding of a routing daemon.
    if (port.kind === 'router' && port.peer !== undefined) toDaemon(sim, port)
    else if (isBalanced && port.kind === 'bridge') {
      const link = receiveRequest(sim, port, host, errand === errands.copy)
      if (link !== undefined) depart(sim, link)
    } else if (errand === errands.past) exitPort(sim, port)
    else if (errand === errands.copy) exitCopy(sim, port)
    else if (receiveDirect(sim, port, host)) depart(sim, port)
  } else if (port.kind !== 'bridge') sim.drop('tunnel-flood-not-bridge')
  else {
    sim.steps?.push({ code: 'flood-input', host, bridge: ref(port.bridge) })
    sim.tag(port.tag)
    if (port.bridge.traces !== undefined) noteTraces(sim, port, port.bridge.traces)
    seeScope(sim, port.bridge)
    noteFlood(sim, port)
    floodExterior(sim, port.bridge, undefined, depart)
  }
}

/** Delivers a mirrored copy, which bypasses chains and mirrors. */
function exitCopy(sim: Simulation, port: VirtualPort): void {
  if (port.adminUp && port.vtep !== undefined) sendToVtep(sim, port, port.vtep)
  else if (!port.adminUp || port.output === undefined) sim.drop('mirror-port-inactive')
  else sim.output(port.output)
}

/** Applies the trace requests of the port, its device and the preceding router to the rest of the path. */
function traceArrival(sim: Simulation, port: VirtualPort): void {
  const { traces } = port.kind === 'bridge' ? port.bridge : port.router
  if (port.traces !== undefined) noteTraces(sim, port, port.traces)
  if (traces !== undefined) noteTraces(sim, port, traces)
  if (port.kind === 'router') return
  for (const before of port.bridge.routerPorts) {
    const passed = before.router.traces
    if (passed === undefined) continue
    sim.seeEthSrc()
    if (before.macHigh === word(sim.work, ethSrcHighWord) && before.macLow === ethSrcLow(sim.work))
      noteTraces(sim, port, passed)
  }
}

/** Matches the fields that determine the scope of a flood. On the originating host, the bridge matches them. */
function seeScope(sim: Simulation, bridge: VirtualBridge): void {
  if (!isVlanAware(bridge)) return
  sim.seeVlan()
  sim.seeEthDst()
}

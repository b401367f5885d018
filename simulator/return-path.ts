/**
 * Answers leave by the port that the question came in by, also where another way out is better: the
 * chains of that port, which translated the question or keep others out, must see them.
 *
 *   client ─▶ uplink (chains) ─▶ router ─▶ container
 *   client ◀─ uplink (chains) ◀─ router ◀─ container       although the default route is a peer's
 *
 * Nothing is remembered while the way back is the same by the routes alone. It is this host's ports
 * that count; a port without chains is as good as any other.
 */

import { protoTcp } from '../packet/extract.ts'
import { flagsWord, ipDst, ipSrc, tcpFlags } from '../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../packet/tcp.ts'
import type { VirtualRoute, VirtualRouterPort } from './device/device.ts'
import { ref } from './explain/step.ts'
import { keyKinds, StateEntry } from './state/entry.ts'
import { swapPorts } from './state/tuple.ts'
import type { RouteObserver } from './table/route-table.ts'
import type { Simulation } from './walk/simulation.ts'

/** The route that a packet takes where `route` is the best one. */
export function wayOf(
  sim: Simulation,
  ingress: VirtualRouterPort,
  route: VirtualRoute,
): VirtualRoute {
  const { exits, routes } = ingress.router
  if (sim.context.frame.balance !== undefined) return route
  if (exits.ports.has(ingress) && !isInside(ingress)) {
    if (route.port !== ingress && isKeeper(ingress)) remember(sim, ingress)
    return route
  }
  if (route.gateway === undefined) return route
  sim.tag(exits.tag)
  for (const port of exits.ports.keys()) {
    if (port === route.port || !isKeeper(port)) continue
    sim.tag(port.tag)
    if (!isAnswer(sim, port)) continue
    const own = routes.lookupBy(port, ipSrc(sim.work), ipDst(sim.work), sim) ?? nextHopOf(sim, port)
    if (own === undefined) continue
    sim.steps?.push({ code: 'return-path', router: ref(ingress.router), port: port.id })
    return own
  }
  return route
}

/**
 * Where the port's default route has given way to another's, its next hop still led the question
 * in.
 */
function nextHopOf(sim: Simulation, port: VirtualRouterPort): VirtualRoute | undefined {
  sim.tag(port.router.exits.hopTag)
  if (!port.routesUp) return undefined
  for (const route of port.routes) if (route.gateway !== undefined) return route
  return undefined
}

/** Whether a port is a network's, although something behind its machines has routes by it. */
function isInside({ peer, inbound }: VirtualRouterPort): boolean {
  return peer?.kind === 'bridge' && inbound === undefined
}

/** Whether a port of this host has chains that must see both directions. */
function isKeeper({ inbound, remote }: VirtualRouterPort): boolean {
  return inbound !== undefined && remote === undefined
}

/** Keeps the connection of a packet whose answers would leave by another port. */
function remember(sim: Simulation, ingress: VirtualRouterPort): void {
  const { work, context } = sim
  const { routes } = ingress.router
  const back = routes.lookup(ipDst(work), ipSrc(work), reversed(sim), [ingress.id])
  if (back?.port === ingress) return
  within(sim, ingress, () => {
    const found = context.seeTuple(sim, work, false)
    if (found !== 'plain') return
    const { zone, protocol, src, dst, ports } = context
    const key = context.find(sim, keyKinds.track)
    if (key !== undefined) context.use(sim, key, found)
    else if (zone !== undefined && !zone.state.isFull && isQuestion(sim)) {
      const there = { kind: keyKinds.track, src, dst, ports }
      const back = { kind: keyKinds.track, src: dst, dst: src, ports: swapPorts(ports) }
      context.add(sim, new StateEntry(zone.number, protocol, there, back))
    }
  })
}

/**
 * Whether the packet read last begins a connection, or belongs to one that the port has translated.
 * The answers to what a machine has sent by another port come in as they like, and change nothing.
 */
function isQuestion(sim: Simulation): boolean {
  const { protocol, src, dst, ports, preferred } = sim.context
  // A flow left by an earlier agent began long ago.
  if (protocol !== protoTcp || preferred !== undefined || sim.isLedIn) return true
  sim.seeBits(flagsWord, tcpSyn | tcpAck)
  if ((tcpFlags(sim.work) & (tcpSyn | tcpAck)) === tcpSyn) return true
  return sim.context.look(sim, keyKinds.reverseDnat, dst, src, swapPorts(ports)) !== undefined
}

/** Reads the packet as its answer: one's source is the other's destination. */
function reversed(sim: Simulation): RouteObserver {
  return {
    seeIpSrc: (bits) => sim.seeIpDst(bits),
    seeIpDst: (bits) => sim.seeIpSrc(bits),
    tag: (tag) => sim.tag(tag),
    hash: () => sim.hash(),
  }
}

/** Whether a packet answers one that came in by a port, as the port's zone knows. */
function isAnswer(sim: Simulation, port: VirtualRouterPort): boolean {
  const { context, work } = sim
  return within(sim, port, () => {
    const found = context.seeTuple(sim, work, false)
    const key = found === 'none' ? undefined : context.find(sim, keyKinds.track)
    if (key === undefined || key.isForward) return false
    context.use(sim, key, found)
    return true
  })
}

/** Looks into a port's zone while the router's chains are under way in their own. */
function within<T>({ context }: Simulation, port: VirtualRouterPort, look: () => T): T {
  const { zone } = context
  context.zone = port.zone
  const result = look()
  // Keep the port's zone if there was none: the walk rests on its state.
  if (zone !== undefined) context.zone = zone
  return result
}

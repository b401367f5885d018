/**
 * Symmetric routing of replies. A reply leaves through the port that received the request, even if another
 * route is better, because that port's chains must see it to reverse NAT or to track the connection.
 *
 *   client ─▶ uplink (chains) ─▶ router ─▶ container
 *   client ◀─ uplink (chains) ◀─ router ◀─ container       although the default route is a peer's
 *
 * No state is needed if the routing table already selects that port. Only this host's ports with chains are
 * considered.
 */

import { protoTcp } from '../../packet/extract.ts'
import { flagsWord, ipDst, ipSrc, tcpFlags } from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualRoute, VirtualRouterPort } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import { keyKinds, StateEntry } from '../state/entry.ts'
import { swapPorts } from '../state/tuple.ts'
import type { RouteObserver } from '../table/route-table.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Returns the route to use: the return path for a reply, and otherwise `route`, which is the best route. */
export function routeWithReturnPath(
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
    if (!isReply(sim, port)) continue
    const own = routes.lookupBy(port, ipSrc(sim.work), ipDst(sim.work), sim) ?? nextHopOf(sim, port)
    if (own === undefined) continue
    sim.steps?.push({ code: 'return-path', router: ref(ingress.router), port: port.id })
    return own
  }
  return route
}

/** Returns any gateway route of the port. The request came from that gateway even if its default route has lost. */
function nextHopOf(sim: Simulation, port: VirtualRouterPort): VirtualRoute | undefined {
  sim.tag(port.router.exits.hopTag)
  if (!port.routesUp) return undefined
  for (const route of port.routes) if (route.gateway !== undefined) return route
  return undefined
}

/** Returns whether a port faces an internal network, even though routes point to gateways there. */
function isInside({ peer, inbound }: VirtualRouterPort): boolean {
  return peer?.kind === 'bridge' && inbound === undefined
}

/** Returns whether a local port has chains that must see both directions. */
function isKeeper({ inbound, remote }: VirtualRouterPort): boolean {
  return inbound !== undefined && remote === undefined
}

/** Tracks the packet's connection if its replies would otherwise leave through another port. */
function remember(sim: Simulation, ingress: VirtualRouterPort): void {
  const { work, context } = sim
  const { routes } = ingress.router
  const observer = reversed(sim)
  const back = routes.lookup(ipDst(work), ipSrc(work), observer, [ingress.id])
  // The host uses the gateway address, whose local route another route overrides.
  const beyond = back?.action === 'local' ? routes.beyond(back, ipDst(work), observer) : back
  if (beyond?.port === ingress) return
  within(sim, ingress, () => {
    const found = context.seeTuple(sim, work, false)
    if (found !== 'plain') return
    const { zone, protocol, src, dst, ports } = context
    const key = context.find(sim, keyKinds.track)
    if (key !== undefined) context.use(sim, key, found)
    else if (zone !== undefined && !zone.state.isFull && isRequest(sim)) {
      const there = { kind: keyKinds.track, src, dst, ports }
      const back = { kind: keyKinds.track, src: dst, dst: src, ports: swapPorts(ports) }
      context.add(sim, new StateEntry(zone.number, protocol, there, back))
    }
  })
}

/**
 * Returns whether the packet opens a connection or belongs to one that the port has translated. Replies to
 * connections that left through another port may arrive anywhere and create no state.
 */
function isRequest(sim: Simulation): boolean {
  const { protocol, src, dst, ports, preferred } = sim.context
  // The connection of an adopted flow was opened earlier.
  if (protocol !== protoTcp || preferred !== undefined || sim.hasIngressDnat) return true
  sim.seeBits(flagsWord, tcpSyn | tcpAck)
  if ((tcpFlags(sim.work) & (tcpSyn | tcpAck)) === tcpSyn) return true
  return sim.context.lookup(sim, keyKinds.reverseDnat, dst, src, swapPorts(ports)) !== undefined
}

/** Returns an observer for a reverse route lookup, which swaps source and destination. */
function reversed(sim: Simulation): RouteObserver {
  return {
    seeIpSrc: (bits) => sim.seeIpDst(bits),
    seeIpDst: (bits) => sim.seeIpSrc(bits),
    tag: (tag) => sim.tag(tag),
    hash: () => sim.hash(),
    guard: { dst: sim.guard?.src },
  }
}

/** Returns whether the packet is a reply on a connection that entered through `port`. */
function isReply(sim: Simulation, port: VirtualRouterPort): boolean {
  const { context, work } = sim
  return within(sim, port, () => {
    const found = context.seeTuple(sim, work, false)
    const key = found === 'none' ? undefined : context.find(sim, keyKinds.track)
    if (key === undefined || key.isForward) return false
    context.use(sim, key, found)
    return true
  })
}

/** Runs `look` in a port's zone, and then restores the zone of the router's chains. */
function within<T>({ context }: Simulation, port: VirtualRouterPort, look: () => T): T {
  const { zone } = context
  context.zone = port.zone
  const result = look()
  // Without a previous zone, the port's zone stays set, because the simulation depends on its state.
  if (zone !== undefined) context.zone = zone
  return result
}

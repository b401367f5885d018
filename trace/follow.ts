/**
 * Following of a connection to its end. The simulator traces each leg through virtual devices together with its
 * reply. The host's connection tracking reverses its own NAT, so the legs are independent of each other.
 *
 *   container ─▶ devices ─▶ uplink ─▶ host ─▶ uplink ─▶ devices ─▶ container
 *                                       └──▶ the host itself, or an external network
 */

import type { RoundTrip, RoundTripSettings } from '../forwarder/observe/round-trip.ts'
import { desiredState } from '../gateway/host/desired.ts'
import type { Forwarded } from '../gateway/host/forward/chain.ts'
import {
  findPortMapping,
  type HostPacket,
  type HostTrace,
  traceHost,
  translate,
} from '../gateway/host/trace.ts'
import { hostCidr, isIpv6, isWithin } from '../topology/cidr.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import { isAbsent } from '../topology/member-view.ts'
import type { Endpoint, ObjectOf, PoolMember } from '../topology/model.ts'
import { siblingsOf } from '../topology/referrers.ts'
import { isOfDnsProxy } from '../topology/service-port.ts'
import type { Reader } from '../topology/store/store.ts'
import { indexed } from '../values/cache.ts'
import { type DenyReason, withIngressEntry } from './deny-reason.ts'
import type { TraceDependencies } from './dependencies.ts'
import { portOfAddress } from './endpoint.ts'
import { findMacs, tracePacketOf } from './packet.ts'
import { type AtHost, type AtPort, denied, emptyPath, type Path, withUnchecked } from './path.ts'
import { findReplyDenial, findRequestDenial, separateRouters } from './verdict.ts'

/** The limits of a trace. */
export const limits = {
  /** The number of legs. Only NAT rules that send a packet back to the host can exceed it. */
  legs: 8,
  /** The number of pool members whose paths are followed. */
  members: 64,
} as const

/** Returns the paths of a connection from a place, after the legs of `before`. */
export function follow(
  dependencies: TraceDependencies,
  at: AtPort | AtHost,
  before = emptyPath,
): Promise<Path[]> {
  if (before.legs.length >= limits.legs)
    return Promise.resolve([denied(before, { code: 'other', reason: 'device-loop' })])
  return at.kind === 'port'
    ? followPort(dependencies, at, before)
    : followHost(dependencies, at, before)
}

async function followPort(
  dependencies: TraceDependencies,
  at: AtPort,
  before: Path,
): Promise<Path[]> {
  const { protocol, src, dst, srcPort, dstPort } = at.packet
  const { dstMac, hasGateway } = findMacs(dependencies.reader, at.port, src, dst)
  if (dstMac === undefined)
    return hasGateway || isOnLink(dependencies.reader, at.port, dst)
      ? [withUnchecked(before, { code: 'unresolved', address: dst })]
      : [denied(before, noRouteFrom(dependencies.reader, at.port, dst))]
  const packet = tracePacketOf(dependencies.reader, at.port, {
    protocol,
    src: { address: src, port: srcPort },
    dst: { address: dst, port: dstPort },
  })
  const first = await dependencies.roundTrip(at.port, packet)
  const paths: Path[] = []
  for (const member of [undefined, ...(first.otherMembers ?? [])].slice(0, limits.members)) {
    const retrace = (options: RoundTripSettings) =>
      dependencies.roundTrip(at.port, packet, { member, ...options })
    const trip = member === undefined ? first : await retrace({})
    const replyFrom = findReplyPort(dependencies, trip)
    const routed = replyFrom === undefined ? trip : await retrace({ replyFrom })
    paths.push(...(await continueTrip(dependencies, at, routed, before)))
  }
  return paths
}

/** Returns the paths of a connection whose leg from `at` has been simulated. */
export async function continueTrip(
  dependencies: TraceDependencies,
  at: AtPort,
  trip: RoundTrip,
  before = emptyPath,
): Promise<Path[]> {
  const { reader } = dependencies
  const { there, receiver, received } = trip
  const path: Path = { ...before, legs: [...before.legs, { ...at, trip }] }
  const cause = findRequestDenial(reader, trip)
  // The server's list sees the port after the DNAT of an uplink or a VIP.
  const arrived = { ...at.packet, dstPort: received?.dstPort ?? trip.endPort ?? 0 }
  if (cause !== undefined) return [denied(path, withIngressEntry(cause, arrived))]
  if (there.outcome === 'consumed') return [path]
  if (receiver === undefined || received === undefined)
    return [endUnresolved(reader, path, trip, at.packet.dst)]
  if (trip.path?.isSilent === true)
    return [{ ...path, failure: { code: 'tunnel-down', host: trip.path.host } }]
  const packet = { ...received, protocol: at.packet.protocol }
  const sender = reader.get('binding', at.port)?.host ?? dependencies.hostId
  const uplink = reader.get('uplink', receiver)
  // The simulator routes through this host's uplinks, whereas the sender's host would use its own.
  if (uplink !== undefined && (sender !== dependencies.hostId || uplink.host !== sender))
    return [
      withUnchecked(path, {
        code: 'other-host',
        host: sender === dependencies.hostId ? uplink.host : sender,
      }),
    ]
  const paths =
    uplink === undefined
      ? [deliver(dependencies, withHosts(dependencies, path, sender, receiver), receiver, packet)]
      : await follow(
          dependencies,
          { kind: 'host', host: uplink.host, ingress: uplink.interface, packet },
          path,
        )
  return paths.map((path) =>
    path.failure === undefined ? checkReply(dependencies, path, at, trip) : path,
  )
}

/** Returns the pool member that a leg has selected. */
export function memberOf(reader: Reader, { there }: RoundTrip): PoolMember | undefined {
  const [member] = there.typedSteps.flatMap((step) =>
    step.code === 'balance-new' || step.code === 'balance-existing' ? step.member : [],
  )
  return reader.get('poolMember', member)
}

/** Ends a path whose next hop has no MAC address. Behind a VIP, that is the member's. */
function endUnresolved(reader: Reader, path: Path, trip: RoundTrip, dst: string): Path {
  const member = memberOf(reader, trip)
  const address = member?.address ?? dst
  return member !== undefined && isAbsent(reader, member)
    ? denied(path, { code: 'member-absent', address })
    : withUnchecked(path, { code: 'unresolved', address })
}

/** Only this host's own tunnels are probed. */
function withHosts(
  { reader, hostId }: TraceDependencies,
  path: Path,
  sender: string,
  receiver: string,
): Path {
  const host = reader.get('binding', receiver)?.host ?? hostId
  const isElsewhere = sender !== hostId && host !== hostId && sender !== host
  return isElsewhere ? withUnchecked(path, { code: 'other-host', host: sender }) : path
}

/** Ends a path at a port. A local container's kernel shows whether it accepts the packet and can reply. */
function deliver(
  dependencies: TraceDependencies,
  before: Path,
  receiver: string,
  { src, dst }: HostPacket,
): Path {
  const { reader } = dependencies
  const path = { ...before, receiver }
  const endpoint = reader.get('endpoint', receiver)
  if (endpoint === undefined)
    return isOfDnsProxy(receiver) || portOfAddress(reader, dst, receiver) === receiver
      ? path
      : withUnchecked(path, { code: 'behind-port', port: receiver })
  const inbound = dependencies.containerRoute(endpoint, { dst, src, isInbound: true })
  if (inbound === undefined) return assumeRoutes(reader, path, endpoint, { src, dst })
  if (inbound.kind === 'none') return denied(path, { code: 'container-drops', port: receiver, src })
  if (inbound.kind !== 'local') return withUnchecked(path, { code: 'behind-port', port: receiver })
  const reply = dependencies.containerRoute(endpoint, { dst: src, src: dst })
  if (reply?.kind === 'foreign')
    return withUnchecked(path, {
      code: 'container-interface',
      port: receiver,
      interface: reply.interface,
    })
  if (reply === undefined || reply.kind === 'endpoint') return path
  return { ...path, failure: { code: 'reply-denied', cause: noRouteFrom(reader, receiver, src) } }
}

/** Handles a receiver whose routes cannot be read. Docker's own routes are assumed if they are unambiguous. */
function assumeRoutes(
  reader: Reader,
  path: Path,
  endpoint: Endpoint,
  { src, dst }: Pick<HostPacket, 'src' | 'dst'>,
): Path {
  const { id: port } = endpoint
  if (!addressesOfEndpoint(endpoint).includes(dst))
    return withUnchecked(path, { code: 'behind-port', port })
  return hasKnownRoute(reader, endpoint, src)
    ? path
    : withUnchecked(path, { code: 'container-routes', port })
}

/** Returns whether a container sends packets for `dst` through `endpoint`, judging by the store alone. */
export function hasKnownRoute(reader: Reader, endpoint: Endpoint, dst: string): boolean {
  if (isOnLink(reader, endpoint.id, dst)) return true
  const hasDockerGateway = reader.get('network', endpoint.network)?.gatewayMode === 'docker'
  return !hasDockerGateway && siblingsOf(reader, endpoint).length === 0
}

function isOnLink(reader: Reader, port: string, address: string): boolean {
  const endpoint = reader.get('endpoint', port)
  if (endpoint === undefined) return true
  return [endpoint.address, endpoint.address6].some(
    (cidr) => cidr !== undefined && isWithin(address, cidr),
  )
}

/** Returns the reason for which a container has no route to an address. */
export function noRouteFrom(reader: Reader, port: string, address: string): DenyReason {
  const network = reader.get('network', reader.get('endpoint', port)?.network)
  if (network?.internal === true) return { code: 'other', reason: 'internal-network' }
  return { code: 'container-no-route', port, address }
}

/** Returns the options for the reply of a container that routes it through another of its endpoints. */
function findReplyPort(
  dependencies: TraceDependencies,
  { receiver = '', received }: RoundTrip,
): RoundTripSettings['replyFrom'] {
  const endpoint = dependencies.reader.get('endpoint', receiver)
  if (endpoint === undefined || received === undefined) return undefined
  const route = dependencies.containerRoute(endpoint, { dst: received.src, src: received.dst })
  if (route?.kind !== 'endpoint' || route.endpoint.id === receiver) return undefined
  const { id: port, mac: srcMac } = route.endpoint
  const { dstMac } = findMacs(dependencies.reader, port, received.dst, received.src)
  return dstMac === undefined ? undefined : { port, srcMac, dstMac }
}

/** Adds the result of a leg's reply to a path whose request has passed. */
function checkReply(
  { reader, hostId }: TraceDependencies,
  path: Path,
  at: AtPort,
  trip: RoundTrip,
): Path {
  // The traced reply is not the real one if the container sends it through an unknown interface.
  if (
    path.unchecked.some(
      (gap) => gap.code.startsWith('container-') && 'port' in gap && gap.port === trip.receiver,
    )
  )
    return path
  const { back, returned } = trip
  const cause = findReplyDenial(reader, trip)
  if (cause !== undefined) return { ...path, failure: { code: 'reply-denied', cause } }
  if (back?.outcome === 'park')
    return withUnchecked(path, { code: 'unresolved', address: at.packet.src })
  // Only the host of an uplink has the state that returns replies to it.
  const isLocal = (reader.get('uplink', at.port)?.host ?? hostId) === hostId
  if (returned === undefined || !isLocal) return path
  const { src, dst } = returned.tuple
  if (returned.port === at.port && src === at.packet.dst && dst === at.packet.src) return path
  const misrouted = { code: 'reply-misrouted', port: returned.port, src } as const
  return { ...path, failure: { code: 'reply-denied', cause: misrouted } }
}

async function followHost(
  dependencies: TraceDependencies,
  at: AtHost,
  before: Path,
): Promise<Path[]> {
  if (at.host !== dependencies.hostId) return followOtherHost(dependencies, at, before)
  const trace = traceHost(dependencies.host(), at.packet, at.ingress)
  const { outcome } = trace
  let path: Path = { ...before, legs: [...before.legs, { ...at, trace }] }
  if (outcome.kind === 'drop' || outcome.kind === 'no-route')
    return [denied(path, explainDrop(dependencies.reader, path, at, outcome))]
  const forwarded = forwardedOf(at, trace)
  const family = isIpv6(at.packet.dst) ? 6 : 4
  const finding = await dependencies.firewall(
    { family, kind: forwarded ? 'forwarded' : 'local' },
    forwarded,
  )
  if (finding?.kind === 'drop') return [denied(path, { code: 'firewall', chain: finding.chain })]
  if (finding !== undefined)
    path = withUnchecked(path, { code: 'firewall', reason: finding.reason })
  if (outcome.kind === 'local') return [path]
  const { packet } = outcome
  if (outcome.kind === 'uplink')
    return follow(dependencies, { kind: 'port', port: outcome.uplink.id, packet }, path)
  const other = hostOfAddress(dependencies.reader, packet.dst, dependencies.hostId)
  return other === undefined
    ? [withUnchecked(path, { code: 'external', host: at.host, interface: outcome.egress })]
    : follow(dependencies, { kind: 'host', host: other, ingress: '', packet }, path)
}

/** The store has the published ports of another host, but not its routes or its firewall. */
async function followOtherHost(
  dependencies: TraceDependencies,
  at: AtHost,
  before: Path,
): Promise<Path[]> {
  const path = withUnchecked(before, { code: 'other-host', host: at.host })
  const state = desiredState(dependencies.reader, at.host)
  const mapping = findPortMapping(state, at.packet)
  const uplink = state.uplinks.find((uplink) => uplink.interface === mapping?.interface)
  if (mapping === undefined || uplink === undefined) return [path]
  const packet = translate(mapping, at.packet)
  const leg = { ...at, trace: { mapping, outcome: { kind: 'uplink', uplink, packet } } } as const
  return follow(
    dependencies,
    { kind: 'port', port: uplink.id, packet },
    { ...path, legs: [...path.legs, leg] },
  )
}

const withAddress = indexed(({ interfaces = [] }: ObjectOf<'host'>) =>
  interfaces.flatMap(({ addresses }) => addresses.map((cidr) => cidr.split('/')[0])),
)

/** Returns the id of a host other than `except` that has an address. Private bridge addresses recur on all hosts. */
export function hostOfAddress(
  reader: Reader,
  address: string,
  except?: string,
): string | undefined {
  const owners = withAddress(reader.list('host'), address)
  return owners.length === 1 && owners[0]?.id !== except ? owners[0]?.id : undefined
}

/** Describes the packet for the forward hook. Returns undefined if the host does not forward it. */
function forwardedOf(
  { ingress, packet: sent }: AtHost,
  { mapping, outcome }: HostTrace,
): Forwarded | undefined {
  if (ingress === undefined || !('packet' in outcome)) return undefined
  const { protocol, dst, dstPort } = outcome.packet
  const isV6 = isIpv6(dst)
  return {
    family: isV6 ? 6 : 4,
    in: ingress,
    out: outcome.kind === 'uplink' ? outcome.uplink.interface : outcome.egress,
    source: hostCidr(sent.src),
    destination: hostCidr(dst),
    protocol: isV6 && protocol === 'icmp' ? 'ipv6-icmp' : protocol,
    port: dstPort,
    states: mapping === undefined ? ['new'] : ['new', 'dnat'],
  }
}

function explainDrop(
  reader: Reader,
  { legs: [first] }: Path,
  { packet }: AtHost,
  outcome: HostTrace['outcome'] & { readonly kind: 'drop' | 'no-route' },
): DenyReason {
  if (outcome.kind === 'no-route')
    return { code: 'host-no-route', address: packet.dst, error: outcome.error }
  const client = first?.kind === 'port' ? reader.get('endpoint', first.port) : undefined
  const server = reader
    .list('endpoint')
    .filter((endpoint) => addressesOfEndpoint(endpoint).includes(packet.dst))
  const separate =
    outcome.rule === 'unpublished-port' && client !== undefined && server.length === 1
      ? separateRouters(reader, [client], server)
      : undefined
  return separate ?? { code: 'host-rule', rule: outcome.rule, interface: outcome.egress }
}

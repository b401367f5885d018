/** The conversion of connections to lines with names and a verdict. */

import type { FlowContainer } from '../api/inspect-view.ts'
import { isWorkerDown } from '../core/worker/down.ts'
import type { ConnectionRoute } from '../forwarder/observe/report.ts'
import type { RoundTrip } from '../forwarder/observe/round-trip.ts'
import { displayName, type Names } from '../names/names.ts'
import { protoIcmpv6, protoTcp } from '../packet/extract.ts'
import {
  type AllowingEntry,
  allowingEntries,
  coversService,
  entriesText,
  findUnopened,
  listNetworkOf,
} from '../policy/decision.ts'
import { reversedAddress } from '../policy/dns/reverse.ts'
import type { RecentContainers } from '../policy/recent.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import type { Vip } from '../topology/model.ts'
import { matchesName, parseEntry } from '../topology/policy/entry.ts'
import { policyInForce } from '../topology/policy/in-force.ts'
import { storedListOf } from '../topology/policy/stored.ts'
import { siblingsOf } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import { denyingLists, withSecondList } from '../trace/both-lists.ts'
import {
  type DenyReason,
  findDenyReason,
  findGroupReason,
  findProxyReason,
  protocolName,
} from '../trace/deny-reason.ts'
import type { TraceDependencies } from '../trace/dependencies.ts'
import { continueTrip, follow, hasKnownRoute } from '../trace/follow.ts'
import { TracePacketError } from '../trace/packet.ts'
import type { AtPort, Path, PathFailure } from '../trace/path.ts'
import { decisivePath, failureText, findReplyDenial, findRequestDenial } from '../trace/verdict.ts'
import { hasCode } from '../values/error.ts'
import type { Connection } from './connection.ts'
import type { DeniedLookup } from './denied-lookups.ts'
import type { FlowLine } from './history/history.ts'
import type { PeerNames } from './peer-name.ts'

/** A line without its counter and times. */
export type Description = Omit<FlowLine, 'packets' | 'first' | 'last'>

/** The sources of names. */
export interface Naming {
  readonly reader: Reader
  readonly names: Names
  readonly peers: PeerNames
  readonly recent?: RecentContainers | undefined
  /** Describes the container of an endpoint, also shortly after its end. */
  readonly containerOf?: (endpoint: string) => FlowContainer | undefined
}

/** The endpoints whose names a line has. */
export type Endpoints = Readonly<Record<'from' | 'to', string | undefined>>

/** Returns the fields that still name the ends of a line after their containers have gone. */
export function containerFields(
  { containerOf }: Naming,
  { from, to }: Endpoints,
): Pick<FlowLine, 'fromContainer' | 'toContainer'> {
  const fromContainer = from ? containerOf?.(from) : undefined
  const toContainer = to ? containerOf?.(to) : undefined
  return { ...(fromContainer && { fromContainer }), ...(toContainer && { toContainer }) }
}

/** The source port of a traced request. No list depends on it. */
const tracedPort = 40_000

/** Describes a connection by what this host's datapath has decided. */
export async function describeVerdict(
  naming: Naming,
  dependencies: TraceDependencies,
  connection: Connection,
): Promise<Description> {
  const { reader, names, peers, recent } = naming
  const { client, server, protocol, port, verdict, hello, dnsNames } = connection
  const service = {
    dst: server.address,
    protocol: protocol === 0 ? '' : protocolName(protocol),
    port,
  }
  const ends = {
    from: peers.nameOf(client, server),
    to: peers.nameOf(server, client),
    ...containerFields(naming, {
      from: peers.endpointOf(client, server),
      to: peers.endpointOf(server, client),
    }),
    src: client.address,
    ...service,
    ...peers.vipFieldsOf(server, client, service),
  }
  const byProxy = findProxyReason(connection.proxyVerdict ?? 'allowed', port)
  if (byProxy !== undefined)
    return {
      ...ends,
      verdict: verdict === 'observed' ? 'observed' : 'refused',
      ...causeOf({ code: 'request-denied', cause: byProxy }, names),
    }
  if (connection.cause === undefined) return { ...ends, verdict: 'passed', cause: '' }
  const { reason, by, isReply } = connection.cause
  const code = isReply === true ? 'reply-denied' : 'request-denied'
  const cause: DenyReason =
    reason === 'server-name' && server.address !== ''
      ? { code: reason, name: hello?.name ?? '' }
      : findDenyReason(reader, reason, by)
  const isEgress = isReply !== true && cause.code === 'policy' && cause.direction === 'egress'
  const endpoint = isEgress ? recent?.endpoint(client.port) : undefined
  const expired = recent?.expiredNames(client.port, server.address)
  const unopened = endpoint && findUnopened(reader, endpoint, dnsNames, service, expired)
  const details = {
    ...(unopened && { unopened }),
    ...(endpoint && listNetworkOf(reader, endpoint)),
  }
  const failure = { code, cause: { ...cause, ...details } } as const
  return {
    ...ends,
    verdict: verdict === 'observed' ? 'observed' : 'refused',
    ...causeOf(await withBothLists(dependencies, connection, failure), names),
  }
}

/** Adds the second list to a denial. The denial remains true without it, if the client or the worker has gone. */
async function withBothLists(
  dependencies: TraceDependencies,
  {
    client,
    server,
    port: dstPort,
    protocol: number,
  }: Pick<Connection, 'client' | 'server' | 'port' | 'protocol'>,
  failure: PathFailure,
): Promise<PathFailure> {
  const protocol = number === protoIcmpv6 ? 'icmp' : protocolName(number)
  // Aggregated records, later fragments and other protocols have no packet to trace.
  if (failure.code !== 'request-denied' || (protocol !== 'icmp' && dstPort === 0)) return failure
  const start = {
    kind: 'port',
    port: client.port,
    packet: { protocol, src: client.address, dst: server.address, srcPort: tracedPort, dstPort },
  } as const
  try {
    return { ...failure, cause: await withSecondList(dependencies, start, failure.cause) }
  } catch (error) {
    if (error instanceof TracePacketError || hasCode(error, 'REFUSED') || isWorkerDown(error))
      return failure
    throw error
  }
}

/** Describes queries that the DNS proxy has denied. */
export function describeLookup(naming: Naming, lookup: DeniedLookup): Description {
  const { reader, names, recent } = naming
  const endpoint = recent?.endpoint(lookup.endpoint)
  const { peer } = lookup
  const reversed = reversedAddress(lookup.name)
  const cause: DenyReason =
    peer === undefined
      ? ((endpoint && findGroupReason(reader, endpoint, 'outbound')) ?? {
          code: 'policy',
          direction: 'egress',
        })
      : { code: 'peer-not-found', name: peer.name, network: peer.network }
  return {
    from: displayName(lookup.endpoint, names),
    to: reversed === undefined ? lookup.name || 'other names' : `the name of ${reversed}`,
    ...containerFields(naming, { from: lookup.endpoint, to: undefined }),
    src: (endpoint && addressesOfEndpoint(endpoint)[0]) ?? '',
    dst: '',
    protocol: 'dns',
    port: 0,
    verdict: lookup.isObserved ? 'observed' : 'refused',
    ...causeOf({ code: 'request-denied', cause }, names),
    ...(lookup.name !== '' && (peer ?? reversed) === undefined && { dnsNames: [lookup.name] }),
  }
}

/** The description of a forwarded connection. */
export interface RouteDescription {
  readonly line: Description
  /** The places at which the host returns its packets to the datapath. */
  readonly laterLegs: readonly AtPort[]
  /** The entries that have allowed its first packet. */
  readonly entries: readonly AllowingEntry[]
  readonly endpoints: Endpoints
  /** The port that receives its packets, also behind a VIP. */
  readonly receiver: string | undefined
}

/** Describes a connection that this host's datapath has forwarded. The host or another host may still deny it. */
export async function describeRoute(
  naming: Naming,
  dependencies: TraceDependencies,
  route: ConnectionRoute,
): Promise<RouteDescription> {
  const { reader, names, peers } = naming
  const { from: port, sent, trip } = route
  const paths = await followFurther(dependencies, route)
  const first =
    paths.length === 0 ? findFailure(reader, route) : commonFailure(paths, sent.protocol)
  const request = {
    client: { port, address: sent.src },
    server: { port: '', address: sent.dst },
    protocol: sent.protocol,
    port: sent.dstPort,
  }
  const failure = first && (await withBothLists(dependencies, request, first))
  const legs = paths[0]?.legs ?? []
  const laterLegs = legs.slice(1).filter((leg) => leg.kind === 'port')
  const vip = [trip, ...laterLegs.map((leg) => leg.trip)].flatMap(
    (trip) => findVip(reader, trip, sent.dst) ?? [],
  )[0]
  // The host or the uplink may translate a published port. The server's own address and port are the same for both.
  const server = vip
    ? { dst: vip.address, dstPort: vip.port || portAt(vip, sent) }
    : (trip.received ?? sent)
  const { dst, dstPort } = reader.get('uplink', port) === undefined ? sent : server
  const from = request.client
  const { receiver } = laterLegs.at(-1)?.trip ?? trip
  const end = legs.findLast((leg) => leg.kind === 'host')?.trace.outcome.kind
  const to = { port: reader.get('uplink', receiver) ? '' : (receiver ?? ''), address: dst }
  const named = vip === undefined ? peers.nameOf(to, from) : peers.nameOfVip(vip)
  const entries = allowingEntries(reader, [trip, ...laterLegs.map((leg) => leg.trip)])
  const line: Description = {
    from: peers.nameOf(from, to),
    to: end === 'local' ? 'host' : end === 'external' ? dst : named,
    src: sent.src,
    dst,
    protocol: protocolName(sent.protocol),
    port: dstPort,
    ...(failure === undefined
      ? { verdict: 'passed', cause: '', ...allowingFields(entries) }
      : { verdict: 'refused', ...causeOf(failure, names) }),
  }
  // The denial of a reply has no ingress port, and has the addresses from before or after a tenant's NAT.
  const places = laterLegs.flatMap((leg) => [
    leg,
    { ...leg, port: '' },
    {
      ...leg,
      port: '',
      packet: { ...leg.packet, ...leg.trip.received, protocol: leg.packet.protocol },
    },
  ])
  const endpoints = {
    from: peers.endpointOf(from, to),
    to: vip === undefined && line.to === named ? peers.endpointOf(to, from) : undefined,
  }
  const containers = containerFields(naming, endpoints)
  return { line: { ...line, ...containers }, endpoints, receiver, entries, laterLegs: places }
}

function allowingFields(
  entries: readonly AllowingEntry[],
): Pick<FlowLine, 'allowedBy' | 'allowingEntries'> {
  if (entries.length === 0) return {}
  return {
    allowedBy: entriesText(entries),
    allowingEntries: entries.map(({ direction, entry }) => ({ direction, entry })),
  }
}

/**
 * Gives an allowed line the egress entry of its server name. The `entries` of its route are those of a SYN, which the
 * entry of any name of the address lets pass.
 */
export function withEntryOfName(
  { reader, recent }: Naming,
  client: string,
  line: Description,
  entries: readonly AllowingEntry[],
): Description {
  const { allowedBy, allowingEntries, ...rest } = line
  const { serverName, verdict, port } = line
  if (serverName === undefined || verdict !== 'passed') return line
  const hasName = (text: string) => matchesName(text.replace(/[:/].*/, ''), serverName)
  const isRight = ({ direction, entry }: AllowingEntry) =>
    direction === 'egress' && (hasName(entry) || parseEntry(entry, direction).peer.kind !== 'dns')
  if (entries.some(isRight)) return line
  const endpoint = recent?.endpoint(client)
  const entry = policyInForce(reader, endpoint)?.egress?.find(
    (text) => hasName(text) && coversService(parseEntry(text, 'egress'), 'tcp', port),
  )
  const ingress = entries.filter(({ direction }) => direction === 'ingress')
  if (endpoint === undefined || entry === undefined) return { ...rest, ...allowingFields(ingress) }
  const storedList = storedListOf(reader, endpoint, 'egress')(entry)
  const egress = { direction: 'egress', entry, ...(storedList && { storedList }) } as const
  return { ...rest, ...allowingFields([egress, ...ingress]) }
}

/** Returns the port that a request has at a VIP for all ports. A request to a host has the published port instead. */
function portAt(vip: Vip, { dst, dstPort }: { dst: string; dstPort: number }): number {
  if (dst === vip.address) return dstPort
  return vip.published?.find(({ hostPort }) => hostPort === dstPort)?.port ?? dstPort
}

/** Returns the VIP that has balanced a request. Only a new connection's step names it. */
function findVip(reader: Reader, { there, received }: RoundTrip, dst: string): Vip | undefined {
  const step = there.typedSteps.find(
    (step) => step.code === 'balance-new' || step.code === 'balance-existing',
  )
  if (step?.code !== 'balance-existing') return step && reader.get('vip', step.vip.id)
  const pool = reader.get('poolMember', step.member)?.pool
  const vips = reader
    .list('vip')
    .filter((vip) => vip.pool === pool && vip.protocol === protocolName(received?.protocol ?? 0))
  return vips.find(({ address }) => address === dst) ?? vips[0]
}

/** Follows a connection beyond what the simulator knows. The result is empty if there is nothing to add. */
async function followFurther(
  dependencies: TraceDependencies,
  { from, sent, trip }: ConnectionRoute,
): Promise<readonly Path[]> {
  const { reader } = dependencies
  const protocol = sent.protocol === protoIcmpv6 ? 'icmp' : protocolName(sent.protocol)
  const start = { kind: 'port', port: from, packet: { ...sent, protocol } } as const
  const server = reader.get('endpoint', trip.receiver)
  // A server with several networks may send its reply through another one.
  if (
    server?.host === dependencies.hostId &&
    protocol === 'tcp' &&
    reader.get('port', from) !== undefined
  )
    return siblingsOf(reader, server).length > 0 ? follow(dependencies, start) : []
  if (reader.get('uplink', trip.receiver) === undefined) return []
  // This host's denials record a reply that is dropped on this leg.
  const request = {
    ...trip,
    back: undefined,
    backArrival: undefined,
    backResolution: undefined,
    returned: undefined,
  }
  return continueTrip(dependencies, start, request)
}

/** A connection to a pool counts as denied only if every member denies it. */
function commonFailure(paths: readonly Path[], protocol: number): PathFailure | undefined {
  const failures = paths.map(({ failure }) =>
    failure?.code === 'reply-denied' && protocol !== protoTcp ? undefined : failure,
  )
  return failures.includes(undefined) ? undefined : decisivePath(paths)?.failure
}

function findFailure(
  reader: Reader,
  { from, sent, trip }: ConnectionRoute,
): PathFailure | undefined {
  const cause = findRequestDenial(reader, trip)
  if (cause !== undefined) return { code: 'request-denied', cause }
  if (trip.path?.isSilent === true) return { code: 'tunnel-down', host: trip.path.host }
  // Only TCP needs a reply. The state that admits it to a remote client exists only on the client's host.
  const server = reader.get('endpoint', trip.receiver)
  // The simulated reply is not the real one if the server has another network for it.
  if (server !== undefined && !hasKnownRoute(reader, server, trip.received?.src ?? ''))
    return undefined
  const reply =
    sent.protocol === protoTcp && from !== '' ? findReplyDenial(reader, trip) : undefined
  return reply && { code: 'reply-denied', cause: reply }
}

function causeOf(
  failure: PathFailure,
  names: Names,
): Pick<FlowLine, 'cause' | 'causeCode' | 'deniedBy' | 'ingressEntry' | 'isExpired'> {
  const cause = failureText(failure, names)
  if (failure.code === 'tunnel-down') return { cause, causeCode: failure.code }
  // No entry for the request would allow its denied replies.
  const deniedBy = failure.code === 'request-denied' ? denyingLists(failure.cause) : []
  const ingressEntry = failure.cause.code === 'policy' && failure.cause.ingressEntry
  const isExpired = failure.cause.code === 'policy' && failure.cause.unopened?.expired !== undefined
  return {
    cause,
    causeCode: failure.cause.code === 'other' ? failure.cause.reason : failure.cause.code,
    ...(deniedBy.length > 0 && { deniedBy }),
    ...(ingressEntry && { ingressEntry }),
    ...(isExpired && { isExpired }),
  }
}

/**
 * The first packet of `midonet trace FROM TO`, and the place at which it starts. Besides the names of endpoint.ts,
 * either end can be `outside`, `host` or a container of another network driver. The destination can also be a host
 * by name or a DNS name, and can have a port: `db:5432`, `dns:53/udp`, `m2:8080`, `:8080`.
 */

import { type DockerContainer, DockerError } from '../driver/engine/docker.ts'
import { type DesiredPortMapping, desiredState } from '../gateway/host/desired.ts'
import { proxyTarget } from '../gateway/host/proxy-target.ts'
import type { HostPacket } from '../gateway/host/trace.ts'
import type { Lookups } from '../policy/dns/lookups.ts'
import { addressOf, canonicalAddress, isIpv6, isLoopback, parseAddress } from '../topology/cidr.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import type { Endpoint, Host } from '../topology/model.ts'
import { isServed, judgeProxied } from '../topology/port-proxy.ts'
import { everyAddress, scopeOf } from '../topology/published.ts'
import { siblingsOf } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import { findProxyReason } from './deny-reason.ts'
import type { TraceDependencies } from './dependencies.ts'
import { denyLookup, dnsNameOf } from './dns-name.ts'
import {
  checkOneProject,
  findEnds,
  type NameSources,
  type TraceEnd,
  unknownName,
} from './endpoint.ts'
import { hasKnownRoute, hostOfAddress, noRouteFrom } from './follow.ts'
import { TracePacketError } from './packet.ts'
import {
  type AtHost,
  type AtPort,
  clientPort,
  denied,
  emptyPath,
  type Path,
  withUnchecked,
} from './path.ts'
import { findVipAnywhere, resolveVip } from './vip-name.ts'

/** An external address of each family. RFC 5737 and RFC 3849 reserve them for documentation. */
const outsideAddresses = ['203.0.113.1', '2001:db8:ffff::1'] as const

/** The containers that a trace can name. */
export interface Directory extends NameSources {
  /** Looks up a local container that has no MidoNet endpoint. */
  findOther(name: string): Promise<DockerContainer | 'stopped' | undefined>
  readonly lookups?: Pick<Lookups, 'namesOf' | 'expiredNamesOf' | 'resolvedBy'> | undefined
}

/** A request to be followed. */
export interface PathRequest {
  readonly packet: HostPacket
  /** Undefined if the packet does not leave its sender. `before` then has the result. */
  readonly start: AtPort | AtHost | undefined
  readonly before: Path
  /** The endpoints of the source and of the destination, if they were specified by name. */
  readonly clients: readonly Endpoint[]
  readonly servers: readonly Endpoint[]
  /** Present if the destination is a DNS name. `client` is the endpoint that looks it up. */
  readonly dnsName?: { readonly name: string; readonly client: string; readonly isAssumed: boolean }
}

/** A resolved source or destination. */
interface Party {
  readonly kind: 'named' | 'address' | 'outside' | 'host' | 'other-driver'
  readonly ends: readonly TraceEnd[]
  readonly dnsName?: Omit<NonNullable<PathRequest['dnsName']>, 'client'>
}

interface Service {
  readonly protocol: string
  readonly port: number
}

/** Resolves both ends. @throws TracePacketError with a remedy */
export async function requestOf(
  dependencies: TraceDependencies,
  directory: Directory,
  ends: { readonly from: string; readonly to: string },
): Promise<PathRequest> {
  const { reader } = dependencies
  const client = splitService(reader, directory, ends.from)
  const source = await findSource(dependencies, directory, client.name)
  const { name, service } = splitService(reader, directory, ends.to)
  const target = await findDestination(dependencies, directory, name, service, source)
  const isExternal = (party: Party) => party.kind === 'other-driver' || party.kind === 'outside'
  if (isExternal(source) && isExternal(target))
    throw new TracePacketError(`neither ${ends.from} nor ${name} is on a MidoNet network`)
  if (source.ends.every(({ port }) => port === undefined) && source.kind === 'named')
    throw new TracePacketError(`${ends.from} is a VIP; specify a client as the source`)
  const pair = choosePair(dependencies, source, target)
  if (pair === undefined)
    throw new TracePacketError(
      `${ends.from} and ${name || 'the host'} are the same endpoint, or have no addresses of the same family`,
    )
  const { end, src, dst } = pair
  const packet = {
    protocol: service.protocol,
    src,
    dst,
    srcPort: service.port && (client.service.port || clientPort),
    dstPort: service.port,
  }
  const endpointsOf = ({ kind, ends: all }: Party) =>
    kind === 'named' ? all.flatMap(({ port = '' }) => reader.get('endpoint', port) ?? []) : []
  const parties = { clients: endpointsOf(source), servers: endpointsOf(target) }
  if (end.port !== undefined) {
    const start = startAtPort(dependencies, end.port, packet, source)
    return { ...parties, ...start, ...judgeName(reader, target, start, end.port) }
  }
  if (source.kind === 'outside' && parties.servers.length > 0)
    throw new TracePacketError(adviceFor(name, parties.servers, service))
  return { ...parties, ...startAtHost(dependencies, source, end, packet) }
}

/** Applies the DNS proxy's decision about a name that the container has not resolved. */
function judgeName(
  reader: Reader,
  { dnsName }: Party,
  { start }: Start,
  port: string,
): Partial<PathRequest> {
  if (dnsName === undefined) return {}
  const client = start?.kind === 'port' ? start.port : port
  const endpoint = dnsName.isAssumed ? reader.get('endpoint', client) : undefined
  // If the container's routes are unknown, it may send the query through another network, without this list.
  const isKnown =
    endpoint?.usesDnsProxy && (start?.kind === 'port' || siblingsOf(reader, endpoint).length === 0)
  const before = isKnown ? denyLookup(reader, endpoint, dnsName.name) : undefined
  return { dnsName: { ...dnsName, client }, ...(before && { start: undefined, before }) }
}

/** Resolves a DNS name as the source has resolved it. Only the users of the DNS proxy have known lookups. */
function findDnsName(
  { reader }: TraceDependencies,
  { lookups, names }: Directory,
  text: string,
  source: Party,
): Party | undefined {
  const name = dnsNameOf(text)
  const clients = source.ends.flatMap(({ port = '' }) => reader.get('endpoint', port) ?? [])
  if (name === undefined || clients.length === 0) return undefined
  // Each replica has its own lookups, and the trace may start at any of them.
  const isOneContainer = new Set(clients.map(({ id }) => names.get(id))).size === 1
  const addresses = (isOneContainer ? clients : [])
    .flatMap(({ id }) => lookups?.resolvedBy(id) ?? [])
    .filter((resolved) => resolved.name === name)
    .toSorted((a, b) => b.expiresMs - a.expiresMs)
    .map(({ address }) => address)
  const isAssumed = addresses.length === 0
  return {
    ...partyOf('address', isAssumed ? outsideAddresses : addresses),
    dnsName: { name, isAssumed },
  }
}

/** Splits `name:port/protocol`. Without a port, the request is an ICMP echo. */
function splitService(
  reader: Reader,
  directory: Directory,
  text: string,
): { name: string; service: Service } {
  const echo = { protocol: 'icmp', port: 0 }
  if (findEnds(reader, text, directory, 'destination').length > 0)
    return { name: text, service: echo }
  if (/^[a-z]+:\/\//i.test(text))
    throw new TracePacketError(
      `${text} is a URL; specify a container or an address with a port, such as web:80`,
    )
  const match = /^(?:\[([^\]]+)\]|(.*?))(?::(\d+)(?:\/(\w+))?)?$/.exec(text)
  const name = match?.[1] ?? match?.[2] ?? text
  const port = match?.[3]
  const protocol = match?.[4]?.toLowerCase() ?? 'tcp'
  if (port === undefined) return { name, service: echo }
  if (Number(port) < 1 || Number(port) > 65_535)
    throw new TracePacketError(`${port} is not a valid port; use 1 to 65535`)
  if (!['tcp', 'udp', 'sctp'].includes(protocol))
    throw new TracePacketError(
      `${protocol} is not a valid protocol; use tcp, udp or sctp, or omit the port for ICMP`,
    )
  return { name, service: { protocol, port: Number(port) } }
}

function partyOf(kind: Party['kind'], addresses: readonly string[], network?: string): Party {
  return { kind, ends: [{ port: undefined, network, addresses }] }
}

async function findSource(
  dependencies: TraceDependencies,
  directory: Directory,
  name: string,
): Promise<Party> {
  if (name === 'outside') return partyOf('outside', outsideAddresses)
  const ends = findEnds(dependencies.reader, name, directory, 'source')
  if (parseAddress(name) === undefined) {
    if (ends.length > 0) return { kind: 'named', ends }
    // The kernel selects the host's source address later.
    return name === 'host'
      ? partyOf('host', [everyAddress, '::'])
      : findOther(dependencies, directory, name)
  }
  if (ends.length > 1)
    throw new TracePacketError(`several containers have the address ${name}; specify a name`)
  const address = canonicalAddress(name)
  if (ends[0]?.port !== undefined) return { kind: 'address', ends }
  return partyOf(
    dependencies.host().route({ dst: address }).kind === 'local' ? 'host' : 'outside',
    [address],
  )
}

async function findDestination(
  dependencies: TraceDependencies,
  directory: Directory,
  name: string,
  service: Service,
  source: Party,
): Promise<Party> {
  const { reader, hostId } = dependencies
  const resolved = resolveVip(reader, name, directory, source.ends)
  const vips = name.includes('/') ? findVipAnywhere(reader, name) : resolved
  if (vips.length > 0) return { kind: 'named', ends: vips }
  const ends = name === '' ? [] : findEnds(reader, name, directory, 'destination')
  checkOneProject(reader, name, directory, source.ends)
  if (ends.length > 0) return { kind: parseAddress(name) === undefined ? 'named' : 'address', ends }
  if (name === 'outside') return partyOf('outside', outsideAddresses)
  const isLocal = name === 'host' || name === 'localhost'
  const hosts = reader
    .list('host')
    .filter(({ id, name: own }) => (isLocal ? id === hostId : ['', own, id].includes(name)))
    .toSorted((a, b) => Number(b.id === hostId) - Number(a.id === hostId))
  for (const host of hosts) {
    const mappings = desiredState(reader, host.id).portMappings.filter(
      ({ protocol, hostPort }) => protocol === service.protocol && hostPort === service.port,
    )
    if (mappings.length > 0 || name !== '')
      return partyOf('host', addressesOfHost(dependencies, host, mappings))
  }
  const distant = findVipAnywhere(reader, name)
  if (distant.length > 0) return { kind: 'named', ends: distant }
  const byDns = findDnsName(dependencies, directory, name, source)
  // The name of a container may have dots too.
  if (byDns !== undefined && !(await isOtherContainer(directory, name))) return byDns
  if (name !== '') return findOther(dependencies, directory, name)
  throw new TracePacketError(
    `no container publishes ${service.protocol} port ${service.port}; midonet ps lists the published ports`,
  )
}

/** The trace of a DNS name works without Docker. Its output shows that the name was taken for a DNS name. */
async function isOtherContainer(directory: Directory, name: string): Promise<boolean> {
  try {
    return (await directory.findOther(name)) !== undefined
  } catch (error) {
    if (error instanceof DockerError) return false
    throw error
  }
}

/** Returns the addresses at which a host serves a port: those of its mappings, or else its external addresses. */
function addressesOfHost(
  dependencies: TraceDependencies,
  host: Host,
  mappings: readonly DesiredPortMapping[],
): readonly string[] {
  const routed = outsideAddresses.flatMap((dst) => {
    const route = host.id === dependencies.hostId ? dependencies.host().route({ dst }) : undefined
    return (route?.kind === 'unicast' ? route.source : undefined) ?? []
  })
  const tunnels = dependencies.reader
    .list('zoneMember')
    .flatMap((member) => (member.host === host.id ? member.address : []))
  const listed = (host.interfaces ?? []).flatMap(({ addresses }) => addresses.map(addressOf))
  const all = [
    ...routed,
    ...tunnels,
    ...listed.filter((address) => !isLoopback(address) && !address.startsWith('fe80:')),
  ]
  if (mappings.length === 0) return all
  const served = mappings.flatMap(({ protocol, hostAddress = everyAddress, address, address6 }) => {
    const { address: one, ipv6 } = scopeOf(hostAddress)
    const hasIpv6 = address6 !== undefined || (ipv6 && protocol === 'tcp')
    return one === undefined
      ? all.filter((own) => (isIpv6(own) ? hasIpv6 : address !== undefined))
      : [one]
  })
  return served.toSorted((a, b) => Number(isLoopback(a)) - Number(isLoopback(b)))
}

async function findOther(
  { reader }: TraceDependencies,
  directory: Directory,
  name: string,
): Promise<Party> {
  const container = await directory.findOther(name)
  if (container === undefined) throw unknownName(reader, name, directory)
  if (container === 'stopped') throw new TracePacketError(`container ${name} is not running`)
  const ends = container.endpoints
    .filter(({ addresses }) => addresses.length > 0)
    .map(({ networkName: network, addresses }) => ({ port: undefined, network, addresses }))
  if (ends.length > 0) return { kind: 'other-driver', ends }
  throw new TracePacketError(
    `container ${name} has no address of its own; for --network host, specify host instead`,
  )
}

/** Selects the closest pair of addresses of the same family, preferring one network and then one router. */
function choosePair({ reader, hostId, hosts }: TraceDependencies, source: Party, target: Party) {
  // Each host has its own object for a multi-host network.
  const bridgeOf = ({ network }: TraceEnd) => reader.get('network', network)?.bridge ?? network
  // Among containers of one name, the user most likely means one that DNS prefers, and then the local one.
  const remoteness = ({ port = '' }: TraceEnd) =>
    (hosts?.isPassedOver(port) ? 4 : 0) +
    Number((reader.get('endpoint', port)?.host ?? hostId) !== hostId)
  const routerOf = ({ network = '' }: TraceEnd) => reader.get('network', network)?.router
  const pairs = source.ends.flatMap((end) =>
    target.ends.flatMap((other) =>
      other.addresses.flatMap((dst) => {
        const src = end.addresses.find((address) => isIpv6(address) === isIpv6(dst))
        const isSame = end.port !== undefined && end.port === other.port
        if (src === undefined || isSame) return []
        const isSameNetwork = end.network !== undefined && bridgeOf(end) === bridgeOf(other)
        const isJoined = routerOf(end) !== undefined && routerOf(end) === routerOf(other)
        const distance = isSameNetwork ? 0 : isJoined ? 1 : 2
        return [{ end, src, dst, distance, remote: 2 * remoteness(end) + remoteness(other) }]
      }),
    ),
  )
  return pairs.toSorted((a, b) => a.distance - b.distance || a.remote - b.remote)[0]
}

type Start = Pick<PathRequest, 'packet' | 'start' | 'before'>

/** A container's routing table selects the endpoint that sends the packet. */
function startAtPort(
  dependencies: TraceDependencies,
  port: string,
  sent: HostPacket,
  source: Party,
): Start {
  const { reader } = dependencies
  const endpoint = reader.get('endpoint', port)
  const stop = (before: Path) => ({ packet: sent, start: undefined, before })
  const startAt = (id: string, packet: HostPacket) =>
    ({ packet, start: { kind: 'port', port: id, packet }, before: emptyPath }) as const
  if (isLoopback(sent.dst)) return stop(denied(emptyPath, { code: 'loopback', address: sent.dst }))
  if (endpoint === undefined) return startAt(port, sent)
  const isBound = source.kind === 'address'
  const route = dependencies.containerRoute(endpoint, {
    dst: sent.dst,
    src: isBound ? sent.src : undefined,
  })
  switch (route?.kind) {
    case undefined:
      return hasKnownRoute(reader, endpoint, sent.dst)
        ? startAt(port, sent)
        : stop(withUnchecked(emptyPath, { code: 'container-routes', port }))
    case 'none':
      return stop(denied(emptyPath, noRouteFrom(reader, port, sent.dst)))
    case 'local':
      return stop({ ...emptyPath, receiver: port })
    case 'foreign':
      return stop(
        withUnchecked(emptyPath, { code: 'container-interface', port, interface: route.interface }),
      )
    case 'endpoint': {
      const own = addressesOfEndpoint(route.endpoint).find(
        (address) => isIpv6(address) === isIpv6(sent.dst),
      )
      const src = isBound ? sent.src : (route.source ?? own ?? sent.src)
      return startAt(route.endpoint.id, { ...sent, src })
    }
  }
}

/** The host's route back to a client shows the interface on which the client's packets arrive. */
function startAtHost(
  dependencies: TraceDependencies,
  source: Party,
  end: TraceEnd,
  sent: HostPacket,
): Start {
  const { kind } = source
  const { network = '' } = end
  const { route } = dependencies.host()
  const here = { kind: 'host', host: dependencies.hostId } as const
  const proxied = startAtProxy(dependencies, source, end, sent)
  if (proxied !== undefined) return proxied
  if (kind === 'host') {
    const decision = route({ dst: sent.dst })
    const selected = (decision.kind === 'unicast' ? decision.source : undefined) ?? sent.dst
    const packet = [everyAddress, '::'].includes(sent.src) ? { ...sent, src: selected } : sent
    return { packet, start: { ...here, ingress: undefined, packet }, before: emptyPath }
  }
  if (isLoopback(sent.dst))
    return {
      packet: sent,
      start: undefined,
      before: denied(emptyPath, { code: 'loopback', address: sent.dst }),
    }
  const back = route({ dst: sent.src })
  const isForThisHost = route({ dst: sent.dst }).kind === 'local'
  const other =
    kind === 'outside' && !isForThisHost
      ? hostOfAddress(dependencies.reader, sent.dst, dependencies.hostId)
      : undefined
  if (other !== undefined)
    return {
      packet: sent,
      start: { kind: 'host', host: other, ingress: '', packet: sent },
      before: emptyPath,
    }
  if (back.kind !== 'unicast') {
    const cause = { code: 'host-no-route', address: sent.src, error: 'ENETUNREACH' } as const
    return {
      packet: sent,
      start: undefined,
      before: { ...emptyPath, failure: { code: 'reply-denied', cause } },
    }
  }
  const before =
    kind === 'other-driver'
      ? withUnchecked(emptyPath, { code: 'other-driver', network })
      : emptyPath
  return { packet: sent, start: { ...here, ingress: back.link.name, packet: sent }, before }
}

/** Returns the start of the connection that the agent's proxy opens for a client, or the proxy's denial. */
function startAtProxy(
  dependencies: TraceDependencies,
  source: Party,
  end: TraceEnd,
  sent: HostPacket,
): Start | undefined {
  const { reader } = dependencies
  const { route, state } = dependencies.host()
  const isFromHost = source.kind === 'host'
  if (sent.protocol !== 'tcp' || (isLoopback(sent.dst) && !isFromHost)) return undefined
  const target = proxyTarget(reader, state, sent.dst, sent.dstPort)
  const server = reader.get('endpoint', target?.endpoint)
  if (target === undefined || server === undefined) return undefined
  if (route({ dst: sent.dst }).kind !== 'local') return undefined
  const { containerPort } = target
  const verdict = isLoopback(sent.dst) ? 'allowed' : judgeProxied(reader, server, containerPort)
  const cause = isServed(verdict) ? undefined : findProxyReason(verdict, containerPort)
  if (cause !== undefined)
    return { packet: sent, start: undefined, before: denied(emptyPath, cause) }
  const packet = { ...sent, src: everyAddress, dst: target.host, dstPort: target.port }
  const start = startAtHost(dependencies, { ...source, kind: 'host' }, end, packet)
  if (isFromHost) return start
  const reason = "the client connects to the agent's proxy, through the IPv6 input chain"
  return { ...start, before: withUnchecked(start.before, { code: 'firewall', reason }) }
}

/** Returns a sentence that explains how to trace from outside to a container. */
function adviceFor(name: string, servers: readonly Endpoint[], service: Service): string {
  const published = servers.flatMap(({ publications }) => publications)
  const meant = published.find(({ port }) => port === service.port) ?? published[0]
  if (meant === undefined)
    return `${name} publishes no port, so it is unreachable from outside; publish one with docker run -p`
  const command = `midonet trace outside :${meant.hostPort}${meant.protocol === 'tcp' ? '' : `/${meant.protocol}`}`
  return `${name} is reachable from outside only through a published port; try ${command}`
}

/** Resolution of a name in a trace: a container, a Swarm service, a VIP, a port, an interface or an IP address. */

import type { Selector } from '../driver/container/select.ts'
import { closest } from '../text/typing.ts'
import { canonicalAddress, formatAddress, parseAddress } from '../topology/cidr.ts'
import { addressesOfEndpoint } from '../topology/endpoint.ts'
import { groupBy } from '../topology/group-by.ts'
import type { BridgePort, Endpoint, Port } from '../topology/model.ts'
import type { Reader } from '../topology/store/store.ts'
import { dnsNameOf } from './dns-name.ts'
import { findLearned, findTracePort, TracePacketError } from './packet.ts'

/** One attachment of a target. A container on two networks has two. */
export interface TraceEnd {
  /** The ingress port of its packets. Undefined for a VIP and for an external address. */
  readonly port: string | undefined
  readonly network: string | undefined
  /** The addresses without prefix lengths, IPv4 first. */
  readonly addresses: readonly string[]
}

/** The container names of all hosts by endpoint id. */
export type ContainerNames = ReadonlyMap<string, string>

/** The sources of names. */
export interface NameSources {
  readonly names: ContainerNames
  readonly selector: Pick<Selector, 'find' | 'suggestions' | 'serviceOf'>
}

/** Resolves a name. As a destination, a service means its VIPs. The result is empty if the name is unknown. */
export function findEnds(
  reader: Reader,
  name: string,
  { names, selector }: NameSources,
  role: 'source' | 'destination',
): readonly TraceEnd[] {
  const address = parseAddress(name)
  if (address !== undefined) return endsOfAddress(reader, formatAddress(address))
  const endpoints = reader.list('endpoint')
  const called = endpoints.filter(({ id }) => names.get(id) === name)
  if (called.length > 0) return called.map(endOf)
  const tasks = endpoints.filter(({ id }) => names.get(id)?.startsWith(`${name}.`) === true)
  if (tasks.length > 0) return role === 'source' ? tasks.map(endOf) : endsOfService(reader, tasks)
  const vip = reader.list('vip').find((vip) => vip.name === name)
  if (vip !== undefined) return [{ port: undefined, network: undefined, addresses: [vip.address] }]
  try {
    const port = reader.get('port', findTracePort(reader, name, []))
    if (port !== undefined) return [endOfPort(reader, port)]
  } catch (error) {
    if (!(error instanceof TracePacketError)) throw error
  }
  return endsOfAlias(reader, name, selector, role)
}

/** Resolves a service or an alias, also as `ALIAS.NETWORK`. */
function endsOfAlias(
  reader: Reader,
  name: string,
  selector: NameSources['selector'],
  role: 'source' | 'destination',
): readonly TraceEnd[] {
  if (['host', 'localhost', 'outside'].includes(name)) return []
  const { endpoints: found = [], containers = [], note } = selector.find(name, ['service']) ?? {}
  if (role === 'source' && note !== undefined) throw new TracePacketError(note)
  // The source decides which of several destinations is meant, but nothing decides between sources.
  const bridgeOf = ({ network }: Endpoint) => reader.get('network', network)?.bridge
  const isOneService = [...groupBy(found, (match) => bridgeOf(match) ?? '').values()].some(
    ({ length }) => length === containers.length,
  )
  if (role === 'destination' || isOneService || found.length === 0) return found.map(endOf)
  throw new TracePacketError(
    `containers on several networks have the alias ${name}; specify one of ${containers.slice(0, 5).join(', ')}`,
  )
}

/**
 * Rejects a destination that is a service of several projects, unless only one of them is on the source's networks.
 * @throws TracePacketError
 */
export function checkOneProject(
  reader: Reader,
  name: string,
  { selector }: NameSources,
  source: readonly TraceEnd[],
): void {
  const { endpoints = [], note } = selector.find(name, ['container', 'service']) ?? {}
  if (note === undefined) return
  const bridgeOf = (network = '') => reader.get('network', network)?.bridge
  const bridges = source.map(({ network }) => bridgeOf(network))
  const neighbors = endpoints.filter(({ network }) => bridges.includes(bridgeOf(network)))
  const projects = new Set(neighbors.map((endpoint) => selector.serviceOf(endpoint)?.project))
  if (projects.size !== 1) throw new TracePacketError(note)
}

/** Returns the VIPs of a service, or its tasks if it has none. */
function endsOfService(reader: Reader, tasks: readonly Endpoint[]): readonly TraceEnd[] {
  const ends = tasks.map(endOf)
  const own = new Set(ends.flatMap(({ addresses }) => addresses))
  const pools = new Set(
    reader.list('poolMember').flatMap(({ pool, address }) => (own.has(address) ? [pool] : [])),
  )
  const vips = new Set(
    reader.list('vip').flatMap(({ pool, address }) => (pools.has(pool) ? [address] : [])),
  )
  if (vips.size === 0) return ends
  const [network] = ends.map((end) => end.network)
  return [...vips].map((address) => ({ port: undefined, network, addresses: [address] }))
}

/** Different tenants may use the same address, so it can have several ends. */
function endsOfAddress(reader: Reader, address: string): readonly TraceEnd[] {
  const endpoints = reader
    .list('endpoint')
    .filter((endpoint) => addressesOfEndpoint(endpoint).includes(address))
  if (endpoints.length > 0)
    return endpoints.map((endpoint) => ({ ...endOf(endpoint), addresses: [address] }))
  return [{ port: portOfAddress(reader, address), network: undefined, addresses: [address] }]
}

/** Returns a bridge port that has an address behind it, preferably `likely`. */
export function portOfAddress(
  reader: Reader,
  address: string,
  likely?: string,
): string | undefined {
  const listed = reader
    .list('port')
    .flatMap((port) =>
      port.kind === 'bridge' && addressesBehind(port).includes(address) ? [port.id] : [],
    )
  const all = [...listed, ...findLearned(reader, address).map(({ port }) => port)]
  return all.find((id) => id === likely) ?? all[0]
}

function endOf(endpoint: Endpoint): TraceEnd {
  return { port: endpoint.id, network: endpoint.network, addresses: addressesOfEndpoint(endpoint) }
}

function endOfPort(reader: Reader, port: Port): TraceEnd {
  const endpoint = reader.get('endpoint', port.id)
  if (endpoint !== undefined) return endOf(endpoint)
  const addresses =
    port.kind === 'router'
      ? [...port.addresses, ...(port.addresses6 ?? [])].flatMap((cidr) => cidr.split('/')[0] ?? [])
      : addressesBehind(port)
  return { port: port.id, network: undefined, addresses }
}

function addressesBehind({ stations = [] }: BridgePort): readonly string[] {
  const all = stations.flatMap(({ addresses, addresses6 = [] }) => [...addresses, ...addresses6])
  return all.map(canonicalAddress)
}

/** Returns the error for a name that `findEnds` does not know. */
export function unknownName(
  reader: Reader,
  name: string,
  { selector }: NameSources,
): TracePacketError {
  const labels = reader.list('balancerPool').flatMap(({ label }) => label?.name ?? [])
  if (labels.includes(name))
    return new TracePacketError(`${name} is a VIP; specify a client as the source`)
  const all = [
    ...selector.suggestions(),
    ...labels,
    ...reader.list('vip').flatMap((vip) => vip.name ?? []),
  ]
  const kind = selector.find(name, ['network', 'project'])?.kind
  if (kind) return new TracePacketError(`${name} is a ${kind}; specify one of its containers`)
  const suggestion = closest(name, [...all.filter((other) => other !== name), 'outside', 'host'])
  const remedy =
    dnsNameOf(name) === undefined
      ? 'midonet ps lists the containers'
      : 'a DNS name is valid only as the destination of a container on a MidoNet network, so specify its address'
  const hint = suggestion === undefined ? remedy : `did you mean ${suggestion}?`
  return new TracePacketError(
    `no running container, service, port or address is named ${name}; ${hint}`,
  )
}

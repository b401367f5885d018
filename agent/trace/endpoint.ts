/**
 * Resolution of trace endpoints: a container, a Swarm service, a port, an interface or an IP address, each
 * with an optional transport port (`web:80`, `dns:53/udp`).
 */

import { closest } from '../../text/typing.ts'
import { canonicalAddress, formatAddress, parseAddress } from '../../topology/cidr.ts'
import type { BridgePort, Endpoint, Port } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { findLearned, findTracePort, TracePacketError } from './packet.ts'

/** The protocols that an endpoint can specify. */
export type TraceProtocol = 'tcp' | 'udp'

/** One attachment of a target. A container on two networks has two. */
export interface TraceEnd {
  /** The ingress port of its packets. Undefined for a VIP and for an external address. */
  readonly port: string | undefined
  readonly network: string | undefined
  /** The addresses without prefix lengths, IPv4 first. */
  readonly addresses: readonly string[]
}

/** A resolved source or destination. */
export interface TraceTarget {
  /** The name as typed, without the port. */
  readonly name: string
  readonly service: { readonly port: number; readonly protocol: TraceProtocol } | undefined
  readonly ends: readonly TraceEnd[]
}

/** The container names of all hosts by endpoint id. */
export type ContainerNames = ReadonlyMap<string, string>

/** Resolves a name. @throws TracePacketError with a suggestion if it is unknown */
export function findTraceTarget(reader: Reader, text: string, names: ContainerNames): TraceTarget {
  const whole = findEnds(reader, text, names)
  if (whole.length > 0) return { name: text, service: undefined, ends: whole }
  const match = /^(?:\[([^\]]+)\]|(.+?))(?::(\d{1,5})(?:\/(tcp|udp))?)?$/i.exec(text)
  const name = match?.[1] ?? match?.[2] ?? text
  const port = Number(match?.[3] ?? 0)
  const protocol = match?.[4]?.toLowerCase() === 'udp' ? 'udp' : 'tcp'
  const ends = findEnds(reader, name, names)
  if (ends.length === 0) throw new TracePacketError(unknown(reader, name, names))
  if (match?.[3] === undefined) return { name, service: undefined, ends }
  if (port < 1 || port > 65_535)
    throw new TracePacketError(`${match[3]} is not a valid port; use 1 to 65535`)
  return { name, service: { port, protocol }, ends }
}

function findEnds(reader: Reader, name: string, names: ContainerNames): readonly TraceEnd[] {
  const address = parseAddress(name)
  if (address !== undefined) return endsOfAddress(reader, formatAddress(address))
  const endpoints = reader.list('endpoint')
  const called = endpoints.filter(({ id }) => names.get(id) === name)
  if (called.length > 0) return called.map(endOf)
  const tasks = endpoints.filter(({ id }) => names.get(id)?.startsWith(`${name}.`) === true)
  if (tasks.length > 0) return endsOfService(reader, tasks)
  const vip = reader.list('vip').find((one) => one.name === name)
  if (vip !== undefined) return [{ port: undefined, network: undefined, addresses: [vip.address] }]
  try {
    const port = reader.get('port', findTracePort(reader, name, []))
    return port === undefined ? [] : [endOfPort(reader, port)]
  } catch (error) {
    if (error instanceof TracePacketError) return []
    throw error
  }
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

function endsOfAddress(reader: Reader, address: string): readonly TraceEnd[] {
  const endpoint = reader
    .list('endpoint')
    .find((one) => endOf(one).addresses.some((own) => canonicalAddress(own) === address))
  if (endpoint !== undefined) return [{ ...endOf(endpoint), addresses: [address] }]
  const port = reader
    .list('port')
    .find((one) => one.kind === 'bridge' && addressesBehind(one).includes(address))
  return [
    {
      port: port?.id ?? findLearned(reader, address)[0]?.port,
      network: undefined,
      addresses: [address],
    },
  ]
}

function endOf({ id, network, address, address6 }: Endpoint): TraceEnd {
  const addresses = [address, address6].flatMap((cidr) => cidr?.split('/')[0] ?? [])
  return { port: id, network, addresses }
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

function unknown(reader: Reader, name: string, names: ContainerNames): string {
  const all = [...names.values(), ...reader.list('vip').flatMap((vip) => vip.name ?? [])]
  const suggestion = closest(name, all)
  const hint =
    suggestion === undefined ? 'midonet status lists them' : `did you mean ${suggestion}?`
  return `no container, service, port or address is named ${name}; ${hint}`
}

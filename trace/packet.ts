/**
 * The short form of traced packets: `icmp 10.1.0.2 -> 10.2.0.2`, `tcp 10.1.0.2:40000 -> 10.2.0.2:80` or `udp
 * fd00::2 -> [fd00::3]:53`. MAC addresses come from the topology. Other input, such as hex bytes or a flow
 * key in Open vSwitch notation, is passed through.
 */

import { parseIp, parseIpv6 } from '../packet/address.ts'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../packet/extract.ts'
import { canonicalAddress, parseAddress, parseBlock } from '../topology/cidr.ts'
import { learnedMacId } from '../topology/learned.ts'
import type { BridgePort, ObjectOf, Port, RouterPort } from '../topology/model.ts'
import { referenceMark, staticEntryMark } from '../topology/references.ts'
import { marked } from '../topology/referrers.ts'
import type { Reader } from '../topology/store/store.ts'
import { indexed } from '../values/cache.ts'

/** An invalid packet or port in a trace command. The message includes a remedy. */
export class TracePacketError extends Error {
  override readonly name = 'TracePacketError'
  readonly code = 'INVALID_TRACE'
}

const protocols: Readonly<Record<string, number>> = {
  icmp: protoIcmp,
  tcp: protoTcp,
  udp: protoUdp,
  sctp: protoSctp,
}
/** An address with an optional port. An IPv6 address with a port is in brackets. */
const end = String.raw`(?:\[([0-9a-f:.]+)\](?::(\d{1,5}))?|([0-9.]+)(?::(\d{1,5}))?|([0-9a-f:.]*:[0-9a-f:.]*))`
const form = new RegExp(`^(icmp|tcp|udp) +${end} *[-=]?> *${end}$`, 'i')

/** Resolves a port by its id, a unique id prefix, its interface, or a unique container name in `endpoints`. */
export function findTracePort(
  reader: Reader,
  text: string,
  endpoints: readonly { readonly id: string; readonly container: string }[],
): string {
  if (reader.get('port', text) !== undefined) return text
  const named = endpoints.filter(({ container }) => container === text)
  if (named.length === 1 && named[0] !== undefined) return named[0].id
  const bound = reader.list('binding').find((binding) => binding.interface === text)
  if (bound !== undefined) return bound.id
  const matching = reader.list('port').filter(({ id }) => text.length > 3 && id.startsWith(text))
  if (matching.length === 1 && matching[0] !== undefined) return matching[0].id
  const several = matching.length > 1 || named.length > 1
  const problem = several ? 'matches several ports' : 'is not a known port'
  throw new TracePacketError(
    `${text} ${problem}; midonet status --verbose lists ports and interfaces`,
  )
}

/** Expands the short form into a flow key in text. Other input is returned unchanged. */
export function expandTracePacket(reader: Reader, portId: string, text: string): string {
  const match = form.exec(text.trim())
  if (match === null) return text
  const [protocol = '', ...ends] = match.slice(1)
  const src = endOf(ends.slice(0, 5), 32_768)
  const dst = endOf(ends.slice(5), 80)
  return tracePacketOf(reader, portId, { protocol: protocol.toLowerCase(), src, dst })
}

function endOf(
  [bracketed, port6, plain, port, bare]: readonly (string | undefined)[],
  usual: number,
): PacketEnd {
  return { address: bracketed ?? plain ?? bare ?? '', port: Number(port6 ?? port ?? usual) }
}

/** An address and a TCP or UDP port. */
export interface PacketEnd {
  readonly address: string
  readonly port: number
}

interface TracedPacket {
  /** A result of `protocolName`. ICMP is traced as an echo request. */
  readonly protocol: string
  readonly src: PacketEnd
  readonly dst: PacketEnd
}

/** Returns the flow key of a packet as the endpoint behind a port would send it. @throws TracePacketError */
export function tracePacketOf(
  reader: Reader,
  portId: string,
  { protocol, src, dst }: TracedPacket,
): string {
  const isIpv6 = src.address.includes(':')
  for (const { address, port } of [src, dst]) {
    const isRight = isIpv6 ? parseIpv6(address) !== undefined : parseIp(address) !== undefined
    if (!isRight)
      throw new TracePacketError(`${address} is not an ${isIpv6 ? 'IPv6' : 'IPv4'} address`)
    if (port > 65_535)
      throw new TracePacketError(`${port} is not a valid port; the maximum is 65535`)
  }
  const { srcMac, dstMac } = findMacs(reader, portId, src.address, dst.address)
  if (srcMac === undefined || dstMac === undefined) {
    const { address } = srcMac === undefined ? src : dst
    throw new TracePacketError(
      `no MAC address is known for ${address}; specify the packet as a flow key: eth(src=…,dst=…),…`,
    )
  }
  const eth = `eth(src=${srcMac},dst=${dstMac})`
  const ends = `src=${src.address},dst=${dst.address}`
  const isIcmp = protocol.startsWith('icmp')
  const number = isIcmp && isIpv6 ? protoIcmpv6 : protocolNumberOf(protocol)
  const echo = isIpv6 ? ',icmpv6(type=128,code=0)' : ',icmp(type=8,code=0)'
  const ports = protocol in protocols ? `,${protocol}(src=${src.port},dst=${dst.port})` : ''
  const ip = isIpv6
    ? `eth_type(0x86dd),ipv6(${ends},proto=${number},tclass=0,hlimit=64,frag=no)`
    : `eth_type(0x0800),ipv4(${ends},proto=${number},tos=0,ttl=64,frag=no)`
  return `${eth},${ip}${isIcmp ? echo : ports}`
}

function protocolNumberOf(protocol: string): number {
  const number = protocols[protocol] ?? Number(/^protocol (\d+)$/.exec(protocol)?.[1])
  if (number <= 255) return number
  throw new TracePacketError(`${protocol} is not an IP protocol`)
}

/** The MAC addresses of a packet, as far as they are known, and whether the port's link has a router. */
interface Macs {
  readonly srcMac: string | undefined
  readonly dstMac: string | undefined
  readonly hasGateway: boolean
}

/** Returns the VIPs that have an address. */
export const vipsAt = indexed(({ address }: ObjectOf<'vip'>) => [address])
const neighborsAt = indexed(({ address }: ObjectOf<'learnedNeighbor'>) => [address])

/** Returns the MAC addresses that the endpoint behind a port would use. @throws TracePacketError */
export function findMacs(reader: Reader, portId: string, src: string, dst: string): Macs {
  const port = reader.get('port', portId)
  if (port === undefined) throw new TracePacketError(`port ${portId} does not exist`)
  if (port.kind === 'router') {
    const neighbors = [...(port.neighbors ?? []), ...(port.neighbors6 ?? [])]
    const neighbor = neighbors.find(({ address }) => address === src) ?? neighbors[0]
    return { srcMac: neighbor?.mac ?? '02:00:00:00:00:01', dstMac: port.mac, hasGateway: true }
  }
  const stationMac = (address: string) => {
    const mark = staticEntryMark(port.bridge, canonicalAddress(address))
    return staticMac(marked(reader, 'port', mark).filter(isBridgePort), address)
  }
  const learned = (address: string) =>
    findLearned(reader, address).find(({ bridge }) => bridge === port.bridge)?.mac
  const srcMac =
    staticMac([port], src) ?? stationMac(src) ?? learned(src) ?? port.stations?.[0]?.mac
  const gateways = gatewaysOf(reader, port.bridge)
  const endpoint = reader.get('endpoint', portId)
  // A bridge may have several subnets, and a container reaches the others through its gateway.
  const onLink = endpoint ? [endpoint.address, endpoint.address6] : gateways.flatMap(networksOf)
  const sharesLink = onLink.some((network) => network !== undefined && isIn(network, dst))
  const gateway =
    gateways.find((gateway) => networksOf(gateway).some((network) => isIn(network, src))) ??
    gateways[0]
  // The router replies to ARP for its VIPs.
  const isVip = vipsAt(reader.list('vip'), dst).length > 0
  const isRouted = endpoint !== undefined && gateway !== undefined && !sharesLink
  const dstMac =
    (isRouted ? gateway.mac : undefined) ??
    stationMac(dst) ??
    gateways.find((gateway) => networksOf(gateway).some((network) => addressIn(network) === dst))
      ?.mac ??
    (sharesLink && !isVip ? learned(dst) : gateway?.mac)
  return { srcMac, dstMac, hasGateway: gateway !== undefined }
}

/** Locates an address that routers have learned and the topology does not list, such as a server behind a VTEP. */
export function findLearned(reader: Reader, address: string): readonly ObjectOf<'learnedMac'>[] {
  return neighborsAt(reader.list('learnedNeighbor'), address).flatMap((neighbor) => {
    const link = reader.get('port', reader.get('port', neighbor.port)?.peer)
    if (link?.kind !== 'bridge') return []
    return reader.get('learnedMac', learnedMacId(link.bridge, link.vlan ?? 0, neighbor.mac)) ?? []
  })
}

function networksOf({ addresses, addresses6 }: RouterPort): readonly string[] {
  return [...addresses, ...(addresses6 ?? [])]
}

function addressIn(network: string): string {
  return canonicalAddress(network.split('/')[0] ?? '')
}

function isBridgePort(port: Port): port is BridgePort {
  return port.kind === 'bridge'
}

/** Returns the router ports that are linked to a bridge, in the order of the bridge's ports. */
function gatewaysOf(reader: Reader, bridge: string): readonly RouterPort[] {
  const linked: BridgePort[] = []
  for (const { kind, value } of reader.holders(referenceMark('bridge', bridge)))
    if (kind === 'port' && isBridgePort(value) && value.peer !== undefined) linked.push(value)
  linked.sort((a, b) => (a.id < b.id ? -1 : 1))
  return linked.flatMap((port) => routerPortBehind(reader, port) ?? [])
}

function staticMac(ports: readonly BridgePort[], address: string): string | undefined {
  const text = canonicalAddress(address)
  for (const { stations } of ports)
    for (const { mac, addresses, addresses6 = [] } of stations ?? [])
      if (addresses.includes(text) || addresses6.some((own) => canonicalAddress(own) === text))
        return mac
  return undefined
}

function routerPortBehind(reader: Reader, port: BridgePort): RouterPort | undefined {
  const peer = port.peer === undefined ? undefined : reader.get('port', port.peer)
  return peer?.kind === 'router' ? peer : undefined
}

function isIn(network: string, address: string): boolean {
  const block = parseBlock(network)
  const parsed = parseAddress(address)
  if (block === undefined || parsed === undefined || block.bits !== parsed.bits) return false
  return block.first <= parsed.value && parsed.value <= block.last
}

/** The DNS queries that the proxy sends for a container: the verdict of its egress rules, and their true source. */
import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import { etherTypeIpv6 } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { etherType, ipSrc, ipSrcWord, tpDst } from '../../packet/key-fields.ts'
import { parseKey } from '../../packet/text.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { acceptsRequest } from '../../simulator/port/tracked.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import { readAlias } from '../../topology/metadata.ts'
import { dnsPort } from '../../topology/policy/dns-proxy.ts'

/** A query as the container would send it. Both addresses have the same IP version. */
export interface UpstreamQuery {
  readonly mac: string
  readonly src: string
  readonly dst: string
  readonly transport: 'udp' | 'tcp'
}

/** The first of Linux's ephemeral ports. */
const srcPort = 32_768

/** Returns whether the rules accept a query. An unknown port accepts nothing. */
export function acceptsQuery(
  { ports }: VirtualTopology,
  id: string,
  { mac, src, dst, transport }: UpstreamQuery,
): boolean {
  const port = ports.get(id)
  if (port === undefined) return false
  const fields = `src=${src},dst=${dst},proto=${transport === 'udp' ? 17 : 6},frag=no`
  const ip = dst.includes(':')
    ? `eth_type(0x86dd),ipv6(${fields},hlimit=64)`
    : `eth_type(0x0800),ipv4(${fields},ttl=64)`
  const { key } = parseKey(`eth(src=${mac}),${ip},${transport}(src=${srcPort},dst=${dnsPort})`)
  return acceptsRequest(new Simulation(), port, key, false)
}

/** Returns the container's address if a packet is a query of the proxy to that container's own server. */
export function relayedSourceOf(topology: VirtualTopology, key: FlowKey): string | undefined {
  const { proxy } = topology.dnsClients
  if (proxy === undefined || topology.ingressOf(key) !== proxy || tpDst(key) !== dnsPort)
    return undefined
  const isIpv6 = etherType(key) === etherTypeIpv6
  const { tunnelKey } = readAlias(isIpv6 ? addressAt(key, ipSrcWord)[3] : ipSrc(key))
  const port = topology.portOfKey(tunnelKey)
  const { address, address6 } = (port?.kind === 'bridge' && port.dnsClient) || {}
  if (isIpv6) return address6 && formatWords6(address6)
  return address === undefined ? undefined : formatIp(address)
}

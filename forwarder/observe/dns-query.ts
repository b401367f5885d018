/** The verdict of a port's egress rules on a DNS query that the proxy would send on its behalf. */
import { parseKey } from '../../packet/text.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { acceptsRequest } from '../../simulator/port/tracked.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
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

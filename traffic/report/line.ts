/** The conversion of the forwarder's reports to the lines of a run. Traffic that is not listed has no line. */
import type { ReportLine } from '../../api/report.ts'
import type { Denial } from '../../forwarder/observe/denials.ts'
import type { Egress } from '../../forwarder/observe/traffic.ts'
import type { SeenServerName } from '../../forwarder/tls/seen-names.ts'
import { protoTcp } from '../../packet/extract.ts'
import type { Reason } from '../../simulator/explain/reason.ts'
import { hostCidr } from '../../topology/cidr.ts'
import { dnsPort } from '../../topology/policy/dns-proxy.ts'
import { formatEntry } from '../../topology/policy/entry.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../topology/policy/list.ts'
import { entriesFor, entryProtocols, findNeighbor, type SightingDependencies } from '../sighting.ts'

/** The reasons that are decisions of a filter. A destination that is merely unreachable is not denied. */
const filterReasons: ReadonlySet<Reason> = new Set([
  'rule-drop',
  'rule-reject',
  'not-a-reply',
  'icc-disabled',
  'internal-network',
  'container-spoofed-mac',
  'container-spoofed-address',
  'container-no-return-route',
])

const proxyAddresses: readonly string[] = [dnsProxyAddress, dnsProxyAddress6]

interface Target {
  readonly from: string
  readonly dst: string
  readonly protocol: number
  readonly port: number
  readonly receiver?: string
}

/** Returns the line of forwarded packets. */
export function lineOfEgress(
  dependencies: SightingDependencies,
  { from, sent, receiver, connections, isObserved, isInspected }: Egress,
  packets: number,
): ReportLine | undefined {
  const { dst, protocol, dstPort: port } = sent
  const isLookup = port === dnsPort && proxyAddresses.includes(dst)
  const count = protocol === protoTcp ? connections : packets
  // The server names count the inspected connections.
  if (isLookup || isInspected || count === 0) return undefined
  const target = describe(dependencies, { from, dst, protocol, port, receiver })
  return { verdict: isObserved ? 'observed' : 'allowed', ...target, count, unit: unitOf(protocol) }
}

/** Returns the line of denied packets. A denied TCP connection is rejected, so it has one packet. */
export function lineOfDenial(
  dependencies: SightingDependencies,
  denial: Denial,
): ReportLine | undefined {
  const { dst, protocol, packets, reason, isObserved, isReply, serverName } = denial
  // Observed packets are forwarded, and the server names count the connections that their check has denied.
  if (isObserved || isReply || serverName !== undefined) return undefined
  if (!filterReasons.has(reason) || packets === 0) return undefined
  // The container's kernel sends an error for an answer that arrives after its program has stopped waiting.
  if (entryProtocols.get(protocol) === 'icmp' && proxyAddresses.includes(dst)) return undefined
  const target = dst === '' ? others : describe(dependencies, denial)
  return { verdict: 'denied', ...target, count: packets, unit: unitOf(protocol) }
}

/** Returns the line of connections whose start the agent has read. */
export function lineOfServerName(
  dependencies: SightingDependencies,
  { from, dst, port, name, isSilent, verdict, connections: count }: SeenServerName,
): ReportLine {
  const counted = { verdict, count, unit: 'connections' } as const
  if (dst === '') return { ...counted, ...others }
  const target = describe(dependencies, { from, dst, protocol: protoTcp, port })
  if (name === '') return { ...counted, ...target, serverName: isSilent ? 'silent' : 'missing' }
  const destination = `${name}:${port}`
  // An entry with /tls applies only to an address that the container has resolved for the server name.
  const entries = target.entries.includes(destination) ? [`${destination}/tls`] : target.entries
  return { ...counted, destination, serverName: 'seen', entries }
}

const others = { destination: '', entries: [] } as const

function unitOf(protocol: number): ReportLine['unit'] {
  return protocol === protoTcp ? 'connections' : 'packets'
}

function describe(
  dependencies: SightingDependencies,
  { from, dst, protocol: number, port, receiver = '' }: Target,
): Pick<ReportLine, 'destination' | 'entries'> {
  const { recent } = dependencies
  const own = recent.endpoint(from)
  const protocol = entryProtocols.get(number)
  const ports = port === 0 ? undefined : { first: port, last: port }
  const other = own && findNeighbor(recent, own, dst, receiver)?.id
  const sighting = {
    endpoint: from,
    direction: 'egress',
    protocol,
    ports,
    address: dst,
    other,
  } as const
  const entries = entriesFor(dependencies, sighting).map(formatEntry)
  const first =
    entries[0] ?? formatEntry({ peer: { kind: 'cidr', cidr: hostCidr(dst) }, protocol, ports })
  return { destination: protocol === undefined ? `${first} (protocol ${number})` : first, entries }
}

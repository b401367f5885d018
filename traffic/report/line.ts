/** The conversion of connections to the lines of a run. Traffic that is not listed has no line. */
import type { ReportLine } from '../../api/report.ts'
import { protoTcp } from '../../packet/extract.ts'
import type { Reason } from '../../simulator/explain/reason.ts'
import { hostCidr } from '../../topology/cidr.ts'
import { formatEntry } from '../../topology/policy/entry.ts'
import type { Connection } from '../connection.ts'
import { entriesFor, type SightingDependencies, sightingOf } from '../sighting.ts'

/** The reasons that are decisions of a filter. A destination that is merely unreachable is not denied. */
const filterReasons: ReadonlySet<Reason> = new Set([
  'rule-drop',
  'rule-reject',
  'not-a-reply',
  'server-name',
  'tls-limit',
  'icc-disabled',
  'internal-network',
  'container-spoofed-mac',
  'container-spoofed-address',
  'container-no-return-route',
])

/** Returns the line of a connection in the run of its client. Without a hello, a checked connection is silent. */
export function lineOf(
  dependencies: SightingDependencies,
  connection: Connection,
): ReportLine | undefined {
  const { server, protocol: number, port, verdict, connections, packets } = connection
  const hello = connection.unattributed ? { name: '', isSilent: true } : connection.hello
  const isTcp = number === protoTcp
  const counted = {
    verdict,
    count: isTcp ? connections : packets,
    unit: isTcp ? 'connections' : 'packets',
  } as const
  if (counted.count === 0 || !isListed(connection)) return undefined
  if (server.address === '') return { ...counted, destination: '', entries: [] }
  const sighting = sightingOf(dependencies, { ...connection, hello }, 'egress')
  const { protocol, ports } = sighting
  const entries = entriesFor(dependencies, sighting).map(formatEntry)
  if (hello?.name)
    return { ...counted, destination: `${hello.name}:${port}`, serverName: 'seen', entries }
  const peer = { kind: 'cidr', cidr: hostCidr(server.address) } as const
  // A destination is the same whether or not its entry checks the server name.
  const first = entries[0]?.replace(/(:\d+)\/tcp$/, '$1') ?? formatEntry({ peer, protocol, ports })
  return {
    ...counted,
    destination: protocol === undefined ? `${first} (protocol ${number})` : first,
    entries,
    ...(hello && { serverName: hello.isSilent ? 'silent' : 'missing' }),
  }
}

function isListed({ verdict, cause, path, hello }: Connection): boolean {
  if (verdict !== 'denied') return (path ?? hello) !== undefined
  return cause !== undefined && cause.isReply !== true && filterReasons.has(cause.reason)
}

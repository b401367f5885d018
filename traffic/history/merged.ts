/** The merged lines of the many public peers of one port. */
import type { Flow } from '../../api/inspect-view.ts'
import { hostCidr, parseAddress } from '../../topology/cidr.ts'
import { isPublic } from '../../topology/policy/ranges.ts'
import type { Connection } from '../connection.ts'

const internet = 'internet'

type Line = Omit<Flow, 'packets' | 'last'>

/** Replaces the sampled peer of a line. */
export function asMerged<Own extends Line>(
  line: Own,
  { side, peers }: NonNullable<Connection['merged']>,
): Own {
  return {
    ...line,
    ...(side === 'client' ? { from: internet, src: '' } : { to: internet, dst: '' }),
    peers,
  }
}

/** Returns whether a line has merged peers. The reports of other hosts lack `peers`. */
export function isMerged({ src, dst, protocol }: Line): boolean {
  return protocol !== 'dns' && (src === '') !== (dst === '')
}

/** Moves the first peers of a port, which the kernel has recorded individually, into its merged line. */
export function withMergedPeers<Own extends Flow>(flows: readonly Own[]): readonly Own[] {
  const keyOf = ({ from, src, to, dst, protocol, port, verdict }: Line) =>
    [from, src, to, dst, protocol, port, verdict].join('\n')
  const merged = new Map(flows.filter(isMerged).map((flow) => [keyOf(flow), flow]))
  if (merged.size === 0) return flows
  const others: Own[] = []
  for (const flow of flows) {
    if (isMerged(flow)) continue
    const side = flow.from === flow.src ? 'client' : 'server'
    const key = keyOf(asMerged(flow, { side, peers: 0 }))
    const sum = merged.get(key)
    // A server with a name is worth its own line.
    if (
      sum === undefined ||
      flow.dnsNames ||
      flow.serverName ||
      !isPublicAddress(side === 'client' ? flow.from : flow.to)
    ) {
      others.push(flow)
      continue
    }
    const last = sum.last > flow.last ? sum.last : flow.last
    merged.set(key, {
      ...sum,
      last,
      packets: sum.packets + flow.packets,
      peers: (sum.peers ?? 0) + 1,
    })
  }
  return [...others, ...merged.values()]
}

/** Returns the remark for a filter whose address may be part of a merged line. */
export function mergedNote(filter: string, flows: readonly Flow[]): string | undefined {
  if (!isPublicAddress(filter.replace(/\/\d+$/, '')) || !flows.some(isMerged)) return undefined
  return `${filter} may also be among the merged peers that midonet flows ${internet} lists`
}

function isPublicAddress(text: string): boolean {
  return parseAddress(text) !== undefined && isPublic(hostCidr(text))
}

/** `midonet flows`: the forwarded and denied traffic of this host. */
import type { FlowFilter } from '../../api/api.ts'
import type { Traffic, TrafficFlow } from '../../forwarder/observe/traffic.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { DeniedFlow } from './denied.ts'
import { protocolName } from './deny-reason.ts'
import { type Peer, PeerNames } from './peer-name.ts'

/**
 * A denied or forwarded connection. For forwarded traffic both directions are combined, and the protocol and
 * port are known only if a rule matches them.
 */
export interface FlowLine extends Omit<DeniedFlow, 'verdict' | 'first'> {
  readonly verdict: 'passed' | DeniedFlow['verdict']
}

/** Returns the traffic that was forwarded in about the last minute. Older flows have expired. */
export function passedFlows(
  reader: Reader,
  names: ReadonlyMap<string, string>,
  { flows }: Traffic,
  nowMs: number,
): readonly FlowLine[] {
  const ends = new PeerNames(reader, names)
  const lines = new Map<string, FlowLine>()
  for (const flow of flows) {
    const line = describe(flow, ends, nowMs)
    const name = [line.from, line.to, line.protocol, line.port].join('\n')
    const back = [line.to, line.from, line.protocol, line.port].join('\n')
    const key = lines.has(back) ? back : name
    const known = lines.get(key)
    if (known === undefined) lines.set(key, line)
    else {
      const last = known.last > line.last ? known.last : line.last
      lines.set(key, { ...known, packets: known.packets + line.packets, last })
    }
  }
  return [...lines.values()]
}

/** Returns the flows that match a filter, latest first. */
export function chooseFlows(
  passed: readonly FlowLine[],
  refused: readonly DeniedFlow[],
  { from, to, port, dropped }: FlowFilter,
): readonly FlowLine[] {
  const isMeant = (wanted: string | undefined, name: string, address: string) =>
    wanted === undefined || wanted === name || wanted === address || name.startsWith(`${wanted}.`)
  return [...(dropped === true ? [] : passed), ...refused]
    .filter((flow) => {
      const isPort = port === undefined || port === flow.port
      return isPort && isMeant(from, flow.from, flow.src) && isMeant(to, flow.to, flow.dst)
    })
    .sort((a, b) => (a.last > b.last ? -1 : a.last < b.last ? 1 : 0))
}

function describe(flow: TrafficFlow, ends: PeerNames, nowMs: number): FlowLine {
  const { protocol, srcPort, dstPort, packets, idleMs } = flow
  const there: Peer = { port: flow.from, address: flow.src }
  const back: Peer = { port: flow.to, address: flow.dst }
  // The lower port is almost always that of the service.
  const isReply = srcPort !== 0 && srcPort < dstPort
  const [from, to] = isReply ? [back, there] : [there, back]
  return {
    from: ends.nameOf(from, to),
    to: ends.nameOf(to, from),
    src: from.address,
    dst: to.address,
    protocol: protocol === 0 ? '' : protocolName(protocol),
    port: isReply ? srcPort : dstPort,
    verdict: 'passed',
    cause: '',
    packets,
    last: new Date(nowMs - idleMs).toISOString(),
  }
}

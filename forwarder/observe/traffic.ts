/** A listing of this host's forwarded traffic, derived from the datapath's flows. */

import type { Datapath, InstalledFlow } from '../../datapath/datapath.ts'
import { type Action, innerActions } from '../../packet/action.ts'
import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import {
  etherTypeIpv4,
  etherTypeIpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../packet/flow-key.ts'
import {
  etherType,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrcWord,
  tpPorts,
} from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { readKey } from '../../simulator/device/tunnel-key.ts'
import { recirculates } from '../flow/actions.ts'

/** The size of a listing. */
export const limits = {
  /** The number of flows that are read. Reading them delays new packets. */
  flows: 5_000,
} as const

/** The traffic in one direction between two ports. Fields that the flow does not match are unknown. */
export interface TrafficFlow {
  /** The port ids. Empty for a packet from another host, or for one with several receivers. */
  readonly from: string
  readonly to: string
  /** The original addresses, or empty if the flow does not match them exactly. */
  readonly src: string
  readonly dst: string
  /** The IP protocol, or 0 if it is unknown. */
  readonly protocol: number
  /** The transport ports, or 0 if they are unknown. */
  readonly srcPort: number
  readonly dstPort: number
  readonly packets: number
  readonly bytes: number
  /** The time since the last packet. */
  readonly idleMs: number
}

/** A listing of forwarded traffic. */
export interface Traffic {
  readonly flows: readonly TrafficFlow[]
  /** Whether the listing is truncated. */
  readonly isCut: boolean
}

/** Lists the IP traffic that the datapath's flows forward. */
export function listTraffic(datapath: Datapath, topology: VirtualTopology): Traffic {
  const flows: TrafficFlow[] = []
  const receiverOf = receivers(topology)
  let left: number = limits.flows
  for (const flow of datapath.flows()) {
    if (left-- === 0) return { flows, isCut: true }
    const { key, mask } = flow
    // Flows within a bridge do not match the EtherType.
    const isIp =
      etherType(mask) === 0 || etherType(key) === etherTypeIpv4 || etherType(key) === etherTypeIpv6
    // A recirculated packet is counted by its last flow.
    if (isIp && flow.stats.packets > 0 && flow.actions?.length && !recirculates(flow.actions))
      flows.push(describe(flow, topology, receiverOf))
  }
  return { flows, isCut: false }
}

function describe(
  { key, mask, actions = [], stats }: InstalledFlow,
  topology: VirtualTopology,
  receiverOf: (actions: readonly Action[]) => string,
): TrafficFlow {
  const protocol = ipProto(mask) === 0xff ? ipProto(key) : 0
  const hasPorts = [protoTcp, protoUdp, protoSctp].includes(protocol)
  const portAt = (shift: number) =>
    hasPorts && ipFrag(key) !== fragLater && ((tpPorts(mask) >>> shift) & 0xffff) === 0xffff
      ? (tpPorts(key) >>> shift) & 0xffff
      : 0
  return {
    from: topology.ingressOf(key)?.id ?? '',
    to: receiverOf(actions),
    src: addressOf(key, mask, ipSrcWord),
    dst: addressOf(key, mask, ipDstWord),
    protocol,
    srcPort: portAt(0),
    dstPort: portAt(16),
    packets: stats.packets,
    bytes: stats.bytes,
    idleMs: stats.idleMs,
  }
}

function addressOf(key: FlowKey, mask: FlowKey, at: 10 | 14): string {
  const isIpv6 = etherType(key) === etherTypeIpv6
  for (let next = at; next < at + (isIpv6 ? 4 : 1); next++)
    if (word(mask, next) !== 0xffff_ffff) return ''
  return isIpv6 ? formatWords6(addressAt(key, at)) : formatIp(word(key, at))
}

/** Returns a function that finds the local or remote port that actions deliver to, or empty if there are several. */
function receivers(topology: VirtualTopology) {
  const remotePorts = new Map<number, string>()
  for (const { id, remote } of topology.ports.values())
    if (remote !== undefined) remotePorts.set(remote.key, id)
  const find = (actions: readonly Action[], found: Set<string>) => {
    let receiver = ''
    for (const action of actions) {
      for (const inner of innerActions(action)) find(inner, found)
      if (action.kind === 'setTunnel')
        receiver =
          topology.vteps.portAt(action.dst, action.id) ??
          readKey(action.id, (key) => remotePorts.get(key))?.port ??
          ''
      if (action.kind === 'output') found.add(topology.portOf(action.port)?.id ?? receiver)
    }
    return found
  }
  return (actions: readonly Action[]): string => {
    const [first = '', ...others] = find(actions, new Set())
    return others.length === 0 ? first : ''
  }
}

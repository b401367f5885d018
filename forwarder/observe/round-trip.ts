/**
 * Tracing of a request together with its reply. The reply sees the connection state that the request would
 * have created on this host or on the receiver's.
 */

import { parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import { readU16, writeU16 } from '../../packet/bytes.ts'
import { composeFrame } from '../../packet/compose.ts'
import { etherTypeIpv6, etherTypeVlan, protoIcmp, protoIcmpv6 } from '../../packet/extract.ts'
import { type FlowKey, readField, reverseKey, writeField } from '../../packet/flow-key.ts'
import { etherType, ipProto, portsWord, tpSrc } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { StateEntry } from '../../simulator/state/entry.ts'
import { echo4, echo6 } from '../../simulator/state/tuple.ts'
import { Memberships } from '../../simulator/table/group-table.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { admittedMac } from '../../topology/policy/ids.ts'
import { valueAt } from '../../values/lookup.ts'
import type { PathStatus } from '../path-probe.ts'
import { type Tuple, traceOneWay, tupleOf } from './one-way.ts'
import { findDeniedResolution } from './resolution.ts'
import { packetAt, type TraceResult, walkIn } from './trace.ts'

/** The traces of a request and its reply. */
export interface RoundTrip {
  readonly there: TraceResult
  /** The request's egress port. Undefined if there is none or more than one. */
  readonly receiver: string | undefined
  /** The trace of the receiver's port, if it is on another host. */
  readonly arrival: TraceResult | undefined
  /** The request as the receiver gets it. */
  readonly received?: Tuple | undefined
  /** The destination port where the request has ended, after any DNAT. */
  readonly endPort?: number | undefined
  /** The trace of the reply, if the request was delivered. */
  readonly back: TraceResult | undefined
  /** The trace of the reply at the sender's port, if that is on another host. */
  readonly backArrival?: TraceResult | undefined
  /** The reply's egress port, and the reply as it leaves there. */
  readonly returned?: { readonly port: string; readonly tuple: Tuple } | undefined
  /** The denied ARP or neighbor discovery packet that prevents the request, or the reply, from being sent. */
  readonly resolution?: TraceResult | undefined
  readonly backResolution?: TraceResult | undefined
  /** The pool members that a load balancer may select instead of the traced one. */
  readonly otherMembers?: readonly string[] | undefined
  /** The state of the tunnel to the receiver's host, if it is remote. */
  readonly path?: PathStatus | undefined
}

/** The decisions of a round trip that the caller makes instead of the topology. */
export interface RoundTripSettings {
  /** The id of the member that a load balancer selects. */
  readonly member?: string | undefined
  /** Evaluates the sender's egress list as in observe mode, to show what else denies the packet. */
  readonly observesEgress?: boolean | undefined
  /** The port and the MAC addresses of the reply, for a receiver that sends it through another interface. */
  readonly replyFrom?:
    | { readonly port: string; readonly srcMac: string; readonly dstMac: string }
    | undefined
  /** Replaces the lookups of the sender with one address in the groups of some DNS entries. */
  readonly resolved?: { readonly address: string; readonly groups: readonly string[] } | undefined
}

/** Traces a packet from a port, and then its reply, without side effects. @throws TraceError */
export function traceRoundTrip(
  topology: VirtualTopology,
  id: string,
  packet: string,
  nowMs: number,
  options: RoundTripSettings = {},
): RoundTrip {
  const key = packetAt(topology, id, packet)
  const { member, observesEgress } = options
  const request = withResolved(topology, id, options.resolved, () =>
    walkIn(topology, id, key, { member, observesEgress, isTrackedReply: () => false }),
  )
  return {
    ...completeRoundTrip(topology, id, request, nowMs, options),
    resolution: findDeniedResolution(topology, id, key),
    otherMembers: otherMembersOf(topology, request),
  }
}

/** Runs `work` while a port has a temporary table of resolved addresses. Its real table is not touched. */
function withResolved<T>(
  { ports }: VirtualTopology,
  id: string,
  resolved: RoundTripSettings['resolved'],
  work: () => T,
): T {
  const port = ports.get(id)
  if (resolved === undefined || port?.kind !== 'bridge') return work()
  const address6 = parseIpv6(resolved.address)
  const address = address6 === undefined ? (parseIp(resolved.address) ?? 0) : wordsOf6(address6)
  const real = port.resolved
  const assumed = new Memberships()
  for (const group of resolved.groups) assumed.join(group, address, [])
  port.resolved = assumed
  try {
    return work()
  } finally {
    port.resolved = real
  }
}

/** Traces the reply to a request that has been simulated from port `id`. */
export function completeRoundTrip(
  topology: VirtualTopology,
  id: string,
  request: Simulation,
  nowMs: number,
  { replyFrom }: RoundTripSettings = {},
): RoundTrip {
  const endPort = tupleOf(request.work).dstPort
  const { trace: there, arrival, delivered, walks } = traceOneWay(topology, id, request)
  const received = delivered && tupleOf(delivered.key)
  const oneWay = {
    there,
    receiver: delivered?.receiver,
    arrival,
    received,
    endPort,
    back: undefined,
  }
  const reply = delivered && arrival?.outcome !== 'drop' ? replyTo(delivered.key) : undefined
  if (delivered === undefined || reply === undefined) return oneWay
  // The source MAC address of an admitted request is only a mark. The server replies through the client's gateway.
  if (readField(reply, 'ethDst') === parseMac(admittedMac))
    writeField(reply, 'ethDst', readField(request.key, 'ethDst'))
  if (replyFrom !== undefined) {
    writeField(reply, 'ethSrc', parseMac(replyFrom.srcMac) ?? 0)
    writeField(reply, 'ethDst', parseMac(replyFrom.dstMac) ?? 0)
  }
  const from = replyFrom?.port ?? delivered.receiver
  const tracked = new Set(walks.flatMap(trackedZones))
  const back = withTemporaryState(topology, walks.flatMap(entriesLeftBy), nowMs, () => {
    const frame = frameOf(reply, delivered.frame)
    const isTrackedReply = (zone: number) => tracked.has(zone)
    return traceOneWay(topology, from, walkIn(topology, from, reply, { frame, isTrackedReply }))
  })
  return {
    ...oneWay,
    back: back.trace,
    backArrival: back.arrival,
    returned: back.delivered && {
      port: back.delivered.receiver,
      tuple: tupleOf(back.delivered.key),
    },
    backResolution: findDeniedResolution(topology, from, reply),
  }
}

function otherMembersOf({ balancers }: VirtualTopology, { steps }: Simulation): readonly string[] {
  const step = steps?.find((step) => step.code === 'balance-new')
  const vip = step && balancers.vip(step.vip.id)
  // A sticky VIP sends all connections of a client to the same member.
  if (vip === undefined || vip.isSticky) return []
  return vip.members.flatMap(({ id, share }) => (share > 0 && id !== step?.member ? id : []))
}

function trackedZones({ actions, actionCount }: Simulation): readonly number[] {
  return actions
    .slice(0, actionCount)
    .flatMap((action) => (action.kind === 'track' ? [action.zone] : []))
}

function entriesLeftBy({ effects }: Simulation): readonly StateEntry[] {
  return effects.flatMap((effect) =>
    effect.kind === 'addState' && !effect.instead ? [effect.entry] : [],
  )
}

/** Runs `work` with temporary entries in flow state. */
export function withTemporaryState<T>(
  { state }: VirtualTopology,
  entries: readonly StateEntry[],
  nowMs: number,
  work: () => T,
): T {
  const added: StateEntry[] = []
  for (const entry of entries) {
    const { size } = state
    state.add(entry, nowMs, [])
    if (state.size > size) added.push(entry)
  }
  try {
    return work()
  } finally {
    for (const entry of added) state.remove(entry, [])
  }
}

/** Builds a reply frame. An echo reply gets the identifier of the request. */
function frameOf(reply: FlowKey, request: Uint8Array): Uint8Array {
  const frame = composeFrame(reply)
  const isIpv6 = etherType(reply) === etherTypeIpv6
  if (ipProto(reply) !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return frame
  const tag = readU16(request, 12) === etherTypeVlan ? 4 : 0
  const id = 14 + tag + (isIpv6 ? 40 : 20) + 4
  writeU16(frame, id, readU16(request, id))
  return frame
}

/** Returns the key of the reply to a packet, or undefined if it has none. */
function replyTo(key: FlowKey): FlowKey | undefined {
  const answer = reverseKey(key).fill(0, 0, 3)
  const isIpv6 = etherType(key) === etherTypeIpv6
  const isIcmp = ipProto(key) === (isIpv6 ? protoIcmpv6 : protoIcmp)
  if (!isIcmp) return answer
  const { request, reply } = isIpv6 ? echo6 : echo4
  answer[portsWord] = reply
  return tpSrc(key) === request ? answer : undefined
}

/** Returns the host at the other end of a round trip. Probes test both directions, but only of this host's tunnels. */
export function otherHostOf(
  { ports }: VirtualTopology,
  from: string,
  { receiver }: RoundTrip,
): string | undefined {
  const hosts = [from, receiver].flatMap((id) => valueAt(ports, id)?.remote?.host ?? [])
  return hosts.length === 1 ? hosts[0] : undefined
}

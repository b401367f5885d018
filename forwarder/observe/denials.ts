/**
 * Recording of denied traffic: its source, destination, cause and packet count.
 *
 * The datapath drops most denied packets without an upcall, so it must also count them. Each denied
 * connection gets a drop flow for its addresses and port, whose statistics are read once a second. A flood or
 * scan would need too many such flows. It gets one wide flow instead, which expires after a while so that
 * more samples are seen.
 */

import type { Datapath, InstalledFlow } from '../../datapath/datapath.ts'
import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import { arpRequest } from '../../packet/arp.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { type FlowKey, fragLater, word } from '../../packet/flow-key.ts'
import {
  arpOp,
  etherType,
  flagsWord,
  inPort,
  ipDstWord,
  ipFrag,
  ipHeaderWord,
  ipProto,
  ipSrcWord,
  isEthDstMulticast,
  portsWord,
  tcpFlags,
  tpDst,
  tpSrc,
  tunnelId,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { readKey } from '../../simulator/device/tunnel-key.ts'
import type { Reason } from '../../simulator/explain/reason.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import type { FlowInstaller } from '../flow/installer.ts'
import { covers } from '../flow/masks.ts'
import type { Flow } from '../flow/table.ts'
import { relayedSourceOf } from './dns-query.ts'
import type { Points, Role } from './points.ts'

/** The limits of recording. */
export const limits = {
  /** The number of recorded connections. The port that has the most loses its longest-idle one first. */
  known: 1024,
  /** The number of connections per port that are reported individually. The rest are aggregated. */
  perPort: 32,
  /** The number of flows whose statistics are read. Each port may have `flowsPerPort` even beyond it. */
  flows: 2048,
  flowsPerPort: 96,
  /** The lifetime of a wide flow. */
  wideMs: 10_000,
  /** The interval at which statistics are read and reported. */
  countMs: 1_000,
  /** The time within which both the sensor and a flow have reported a packet. */
  reconcileMs: 8_000,
  /** The idle time after which a record is removed. */
  silentMs: 300_000,
} as const

/** The denied packets of one connection since the last report. */
export interface Denial {
  /** The ids of the local ingress port, and of the target port of a tunneled packet. Empty if unknown. */
  readonly from: string
  readonly to: string
  /** Empty in an aggregated record. */
  readonly src: string
  readonly dst: string
  /** The IP protocol, or the EtherType for ARP. */
  readonly protocol: number
  /** The destination port, or 0 if there is none. */
  readonly port: number
  /** The source port of the first packet. */
  readonly srcPort: number
  /** Whether the first packet was a TCP SYN-ACK, which only a server sends. */
  readonly isSynAck?: boolean
  readonly reason: Reason
  /** The id of the responsible rule, route or VIP, or empty. */
  readonly by: string
  /** Whether the packets passed because the denying group is in observe mode. */
  readonly isObserved: boolean
  /** Whether the packets were the server's replies. The other fields then describe the request. */
  readonly isReply?: boolean
  readonly packets: number
  /** The times on the forwarder's clock. */
  readonly firstMs: number
  readonly lastMs: number
}

type Witness = 'flows' | 'sensor'

type Known = { -readonly [K in keyof Denial]: Denial[K] } & {
  readonly place: string
  readonly role: Role
  /** The packets that upcalls and flows have counted, and those that the sensor has. The larger number is reported. */
  tally: Record<Witness, number>
}

interface Counted {
  readonly known: Known
  readonly flow: Flow
  packets: number
}

/** The instructions for the flow of a denied packet. */
export interface Noted {
  readonly known: Known
  /** The flow's hard timeout. */
  readonly endsMs: number | undefined
  /** Whether only denied packets match the flow, so that its statistics can be used. */
  readonly isCounted: boolean
}

const synAck = tcpSyn | tcpAck

/** The drop reasons that are unrelated to reachability. */
const silent: ReadonlySet<Reason> = new Set([
  'same-port',
  'vtep-other-host',
  'other-mac',
  'ttl-exceeded',
  'ct-invalid',
  'icmp-ignored',
  'router-reset',
  // The proxy's kernel rejects a late answer too, and the proxy's own answer may find its container gone.
  'dns-proxy-not-dns',
  'dns-proxy-unknown-alias',
  // A change has overtaken the packet, which may be a reply. The next one gets the verdict of the new topology.
  'balancer-changed',
  'vip-deleted',
  'path-changed',
  'uplink-changed',
  'tunnel-unknown-key',
])

/** The recently denied connections and the flows that count them. */
export class Denials {
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  readonly #flows: FlowInstaller
  readonly #points: Pick<Points, 'roleOf'>
  /** The records by name, in insertion order. */
  readonly #known = new Map<string, Known>()
  readonly #perPort = new Map<string, number>()
  readonly #counted = new Map<number, Counted>()
  readonly #countedPerPort = new Map<string, number>()
  /** The ids of the ports that have had denied packets that nothing counted. */
  readonly #uncounted = new Set<string>()
  /** The datapath's last counts of lost upcalls. */
  #lost: ReadonlyMap<number, number> = new Map()
  readonly #changed = new Set<Known>()
  #nextMs = 0
  #nextTakeMs = 0

  constructor(
    datapath: Datapath,
    topology: VirtualTopology,
    flows: FlowInstaller,
    points: Pick<Points, 'roleOf'>,
  ) {
    this.#points = points
    this.#datapath = datapath
    this.#topology = topology
    this.#flows = flows
  }

  /**
   * Records a denied packet. While there is room, it also narrows the simulation's mask to the packet's
   * connection. Returns undefined for traffic that is not recorded.
   */
  note(key: FlowKey, sim: Simulation, nowMs: number, reason = reasonOf(sim)): Noted | undefined {
    if (!isRemembered(key, reason)) return undefined
    const isAlone = this.#hasRoom(key, sim, reason)
    const known = this.#know(key, sim, reason, isAlone, nowMs)
    this.#count(known, 1, nowMs)
    if (isAlone) seeConnection(key, sim)
    // Replies also match a wide flow with a reply check, unless the flow matches only SYNs.
    const isCounted = isAlone || sim.check === undefined || isTcpOpening(key, sim.mask)
    return { known, endsMs: isAlone ? undefined : nowMs + limits.wideMs, isCounted }
  }

  /**
   * Records datagrams that the sensor has seen, and that the datapath has denied or observed. Without TCP's flags, a
   * request can match the flow for replies, which neither counts it nor causes an upcall.
   */
  noteSensed(key: FlowKey, sim: Simulation, packets: number, lastMs: number): void {
    const reason = reasonOf(sim)
    const known = this.#know(key, sim, reason, this.#hasRoom(key, sim, reason), lastMs)
    this.#count(known, packets, lastMs, 'sensor')
  }

  /** Returns whether a packet's connection can have its own record. */
  #hasRoom(key: FlowKey, sim: Simulation, reason: Reason): boolean {
    const place = this.#placeOf(key)
    const isFull = (this.#perPort.get(place) ?? 0) >= limits.perPort
    return !isFull || this.#known.has(nameOf(place, key, sim, reason))
  }

  /** Identifies the ingress port, or the target port of a tunneled packet. A vport's number may be used again. */
  #placeOf(key: FlowKey): string {
    if (tunnelId(key) !== 0) return `tunnel ${tunnelId(key)}`
    return this.#topology.ingressOf(key)?.id ?? `vport ${inPort(key)}`
  }

  /** Starts counting the packets of a flow. It expires when it is idle, which makes room for counting others. */
  follow({ known, isCounted }: Noted, flow: Flow | undefined): void {
    if (flow === undefined) return
    this.#flows.expireWhenIdle(flow)
    if (!isCounted) return
    // A flood from tunnels could otherwise claim the share of any number of ports.
    const share = known.from === '' ? 0 : limits.flowsPerPort
    const hasShare = (this.#countedPerPort.get(known.place) ?? 0) < share
    if (hasShare || this.#counted.size < limits.flows) this.#startCounting(known, flow, 0)
    else if (known.from !== '') this.#uncounted.add(known.from)
  }

  #startCounting(known: Known, flow: Flow, packets: number): void {
    this.#stopCounting(flow.id)
    this.#counted.set(flow.id, { known, flow, packets })
    addTo(this.#countedPerPort, known.place, 1)
  }

  #stopCounting(id: number): void {
    const counted = this.#counted.get(id)
    if (counted !== undefined) addTo(this.#countedPerPort, counted.known.place, -1)
    this.#counted.delete(id)
  }

  /** Reads the statistics of some ports' flows now, and makes the next report due. */
  catchUp(ports: ReadonlySet<string>, nowMs: number): void {
    const own = [...this.#counted.values()].filter(({ known }) => ports.has(known.from))
    if (own.length > 0) this.#readFlows(nowMs, own)
    this.#nextTakeMs = 0
  }

  /** Returns the ports whose denials may have been missed since the last call, such as those that lost upcalls. */
  takeLosses(): readonly string[] {
    const { lostByPort = new Map<number, number>() } = this.#datapath.counters()
    const ports = [...lostByPort]
      .filter(([vport, lost]) => lost > (this.#lost.get(vport) ?? 0))
      .flatMap(([vport]) => this.#topology.portOf(vport)?.id ?? [])
    this.#lost = new Map(lostByPort)
    ports.push(...this.#uncounted)
    this.#uncounted.clear()
    return ports
  }

  /** Resumes counting with a flow of the previous agent. */
  inherit(
    flow: Flow | undefined,
    { key, mask, guard, stats }: InstalledFlow,
    sim: Simulation,
  ): void {
    // A flow that replies can also match has no meaningful count.
    const isInPart = (sim.isObserved || sim.check !== undefined) && isTcpOpening(key, mask)
    const isDenied = sim.outcome === 'drop' || isInPart
    const reason = reasonOf(sim)
    if (flow === undefined || guard !== undefined || !isDenied) return
    if (!isRemembered(key, reason)) return
    // The key of a wider flow has zeros in place of a part of the connection, such as its port.
    seeConnection(key, sim)
    const known = this.#know(key, sim, reason, covers(mask, sim.mask), flow.usedMs)
    this.#flows.expireWhenIdle(flow)
    this.#startCounting(known, flow, stats.packets)
  }

  /** Reads the flow statistics if that is due. */
  tick(nowMs: number): void {
    if (this.#known.size === 0 || nowMs < this.#nextMs) return
    this.#nextMs = nowMs + limits.countMs
    this.#readFlows(nowMs, [...this.#counted.values()])
    for (const id of this.#uncounted) if (!this.#topology.ports.has(id)) this.#uncounted.delete(id)
    for (const [name, known] of this.#known)
      if (nowMs - known.lastMs >= limits.silentMs) this.#forget(name, known)
  }

  #readFlows(nowMs: number, all: readonly Counted[]): void {
    const stats = this.#datapath.statsOf(all.map(({ flow }) => flow.id))
    for (const [at, counted] of all.entries()) {
      const { flow, known } = counted
      const found = this.#flows.table.get(flow.id) === flow ? stats[at] : undefined
      if (found === undefined) {
        this.#stopCounting(flow.id)
        continue
      }
      const more = found.packets - counted.packets
      if (more <= 0) continue
      counted.packets = found.packets
      this.#count(known, more, Math.floor(nowMs - found.idleMs))
    }
  }

  /** Returns the denials since the last call, at most once a second unless `isDue` is set. */
  take(nowMs: number, isDue = false): readonly Denial[] {
    if (this.#changed.size === 0 || (!isDue && nowMs < this.#nextTakeMs)) return none
    this.#nextTakeMs = nowMs + limits.countMs
    const report = [...this.#changed].map(({ place, tally, role, ...denial }) =>
      asConnection(denial, role),
    )
    for (const known of this.#changed) known.packets = 0
    this.#changed.clear()
    return report
  }

  #count(known: Known, seen: number, lastMs: number, witness: Witness = 'flows'): void {
    if (lastMs - known.lastMs > limits.reconcileMs) known.tally = { flows: 0, sensor: 0 }
    const { tally } = known
    const reported = Math.max(tally.flows, tally.sensor)
    tally[witness] += seen
    const packets = tally[witness] - reported
    if (packets <= 0) return
    if (known.packets === 0) known.firstMs = lastMs
    known.packets += packets
    known.lastMs = Math.max(known.lastMs, lastMs)
    this.#changed.add(known)
  }

  /** Returns the record of the packet's connection, or the port's aggregate record if `isAlone` is false. */
  #know(key: FlowKey, sim: Simulation, reason: Reason, isAlone: boolean, nowMs: number): Known {
    const by = responsibleFor(sim, reason)
    const place = this.#placeOf(key)
    const name = isAlone ? nameOf(place, key, sim, reason) : `${place} ${by} ${reason}`
    const existing = this.#known.get(name)
    if (existing !== undefined) return existing
    if (this.#known.size >= limits.known) this.#forgetOldest()
    const isIpv6 = etherType(key) === etherTypeIpv6
    const address = (at: 10 | 14) =>
      isIpv6 ? formatWords6(addressAt(key, at)) : formatIp(word(key, at))
    const relayed = isAlone ? relayedSourceOf(this.#topology, key) : undefined
    const known: Known = {
      place,
      role: isAlone && etherType(key) !== etherTypeArp ? this.#points.roleOf(key) : 'request',
      from: relayed === undefined ? (this.#topology.ingressOf(key)?.id ?? '') : '',
      to: tunnelId(key) === 0 ? '' : this.#receiverOf(tunnelId(key)),
      src: isAlone ? (relayed ?? address(ipSrcWord)) : '',
      dst: isAlone ? address(ipDstWord) : '',
      protocol: !isAlone ? 0 : etherType(key) === etherTypeArp ? etherTypeArp : ipProto(key),
      port: isAlone ? portOf(key) : 0,
      srcPort: isAlone && hasPorts(key) ? tpSrc(key) : 0,
      isSynAck: isAlone && ipProto(key) === protoTcp && (tcpFlags(key) & synAck) === synAck,
      reason,
      by,
      isObserved: reason === 'rule-observed',
      tally: { flows: 0, sensor: 0 },
      packets: 0,
      firstMs: nowMs,
      lastMs: nowMs,
    }
    this.#known.set(name, known)
    if (isAlone) addTo(this.#perPort, place, 1)
    return known
  }

  /** Returns the port that a tunnel key identifies. */
  #receiverOf(tunnelKey: number): string {
    return readKey(tunnelKey, (key) => this.#topology.portOfKey(key))?.port.id ?? ''
  }

  #forgetOldest(): void {
    const sizeOf = ({ place }: Known) => this.#perPort.get(place) ?? 0
    const precedes = (a: Known, b: Known) => (sizeOf(b) - sizeOf(a) || a.lastMs - b.lastMs) < 0
    let oldest: readonly [string, Known] | undefined
    for (const record of this.#known)
      if (oldest === undefined || precedes(record[1], oldest[1])) oldest = record
    if (oldest !== undefined) this.#forget(...oldest)
  }

  /** Removes a record. Its unreported packets are still reported. */
  #forget(name: string, { place, src }: Known): void {
    this.#known.delete(name)
    if (src !== '') addTo(this.#perPort, place, -1)
  }
}

/** Describes denied packets from the side of their client. Those of an unknown connection join the aggregate. */
function asConnection(denial: Denial, role: Role): Denial {
  const { from, to, src, dst, port, srcPort } = denial
  if (role === 'request') return denial
  if (role === 'unknown') return { ...denial, src: '', dst: '', protocol: 0, port: 0, srcPort: 0 }
  return {
    ...denial,
    from: to,
    to: from,
    src: dst,
    dst: src,
    port: srcPort,
    srcPort: port,
    isReply: true,
  }
}

function addTo(counts: Map<string, number>, key: string, change: number): void {
  const count = (counts.get(key) ?? 0) + change
  if (count > 0) counts.set(key, count)
  else counts.delete(key)
}

/** Returns the reason for which a packet is denied, or would be outside observe mode. */
export function reasonOf({ isObserved, outcome, check, rejection, reason }: Simulation): Reason {
  if (outcome !== 'forward') return reason || 'no-egress-port'
  // Observe mode at one port does not help a request that fails the reply check of another.
  if (check === undefined) return isObserved ? 'rule-observed' : reason || 'no-egress-port'
  return rejection?.reason ?? 'not-a-reply'
}

/** Returns whether a flow matches only packets that open TCP connections. */
export function isTcpOpening(key: FlowKey, mask: FlowKey): boolean {
  const isTcp = (word(key, ipHeaderWord) & ipProto(mask)) === protoTcp
  return isTcp && (tcpFlags(mask) & tcpAck) !== 0 && (tcpFlags(key) & tcpAck) === 0
}

/** Returns whether a packet can open a connection. A TCP packet with ACK cannot. */
export function mayOpen(key: FlowKey): boolean {
  return ipProto(key) !== protoTcp || (tcpFlags(key) & tcpAck) === 0
}

/** Returns whether a denied packet is recorded: unicast IP, and ARP requests that a rule denies. */
function isRemembered(key: FlowKey, reason: Reason): boolean {
  if (etherType(key) === etherTypeArp) return arpOp(key) === arpRequest && reason === 'rule-drop'
  const isIp = etherType(key) === etherTypeIpv4 || etherType(key) === etherTypeIpv6
  // The router resets the reply to each of its health checks, which is not a denial.
  const isProbeReply = reason === 'no-service' && !mayOpen(key)
  return isIp && !isEthDstMulticast(key) && !silent.has(reason) && !isProbeReply
}

/** Returns the id of the rule, route or VIP behind a reason, or an empty string. */
function responsibleFor({ observedBy, deniedBy }: Simulation, reason: Reason): string {
  return (reason === 'rule-observed' ? observedBy : deniedBy)?.id ?? ''
}

/** Returns the key of a record: the connection and its cause. */
function nameOf(place: string, key: FlowKey, sim: Simulation, reason: Reason): string {
  const ends = key.subarray(ipSrcWord, portsWord).join('.')
  const by = responsibleFor(sim, reason)
  return `${place} ${inPort(key)} ${ipProto(key)} ${ends} ${portOf(key)} ${by} ${reason}`
}

/** Returns the destination port, or 0 if there is none. */
function portOf(key: FlowKey): number {
  return hasPorts(key) ? tpDst(key) : 0
}

function hasPorts(key: FlowKey): boolean {
  const protocol = ipProto(key)
  const isLater = ipFrag(key) === fragLater
  return !isLater && [protoTcp, protoUdp, protoSctp].includes(protocol)
}

/** Narrows the mask to one connection. TCP SYNs get a separate flow. */
function seeConnection(key: FlowKey, sim: Simulation): void {
  const protocol = ipProto(key)
  const bits = etherType(key) === etherTypeIpv6 ? 128 : 32
  sim.seeEthType()
  sim.seeIpSrc(bits)
  sim.seeIpDst(bits)
  if (etherType(key) === etherTypeArp) return
  sim.seeProtocol()
  sim.seeFragment()
  if (hasPorts(key)) sim.seeTpDst()
  // This matches the ICMP type.
  if (protocol === protoIcmp || protocol === protoIcmpv6) sim.seeTpSrc()
  if (protocol === protoTcp) sim.seeBits(flagsWord, tcpAck)
}

const none: readonly Denial[] = []

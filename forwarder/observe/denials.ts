/**
 * Refused traffic, remembered: who wanted to reach whom, what has refused it, how often.
 *
 * The datapath drops nearly all of it without the agent, so the datapath must count it, too: a flow for
 * refused packets is made for one conversation alone, its addresses and its port, and what it has met
 * is read once a second. In a flood or a scan there would be too many of these: then a flow is as wide
 * as it can be and stands for all that meet it. It ends after a while, so that a few more are seen.
 */

import type { Datapath, InstalledFlow } from '../../datapath/datapath.ts'
import { formatIp } from '../../packet/address.ts'
import { addressAt, formatWords6 } from '../../packet/address6.ts'
import {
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
  etherType,
  flagsWord,
  inPort,
  inPortWord,
  ipDst,
  ipDstWord,
  ipFrag,
  ipHeaderWord,
  ipProto,
  ipSrc,
  ipSrcWord,
  isEthDstMulticast,
  portsWord,
  tcpFlags,
  tpDst,
  tunnelId,
  tunnelIdWord,
} from '../../packet/key-fields.ts'
import { tcpAck } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { readKey } from '../../simulator/device/tunnel-key.ts'
import type { Reason } from '../../simulator/explain/reason.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import type { Flow, FlowTable } from '../flow/table.ts'

export const limits = {
  /** Conversations known at once; the one that was silent longest is forgotten. */
  known: 1024,
  /** Of them those that are told one by one for the same port; the others are told together. */
  perPort: 32,
  /** Flows that are read. */
  flows: 2048,
  /** How long a flow lasts that stands for many conversations. */
  wideMs: 10_000,
  /** How often flows are read, and what they have met is told. */
  countMs: 1_000,
  /** After which silence a conversation is forgotten. */
  silentMs: 300_000,
} as const

/** What was refused of a conversation since it was last told. */
export interface Refusal {
  /** Ids of ports: by which it came in here, or for which another host has sent it; else empty. */
  readonly from: string
  readonly to: string
  /** Empty for the many that are told together. */
  readonly src: string
  readonly dst: string
  /** Of IP. */
  readonly protocol: number
  /** The destination's; 0 where there is none. */
  readonly port: number
  readonly reason: Reason
  /** Id of the rule or route that refuses it; empty when it is neither. */
  readonly by: string
  /** It has passed: a group observes that would refuse it. */
  readonly isObserved: boolean
  readonly packets: number
  /** Of the forwarder's clock. */
  readonly firstMs: number
  readonly lastMs: number
}

type Known = { -readonly [K in keyof Refusal]: Refusal[K] } & { readonly place: number }

interface Counted {
  readonly known: Known
  readonly flow: Flow
  packets: number
}

/** What to do about the flow for a refused packet. */
export interface Noted {
  readonly known: Known
  /** When the flow is to end at the latest. */
  readonly endsMs: number | undefined
  /** Only refused packets meet the flow. */
  readonly isCounted: boolean
}

/** What says nothing about who may reach whom. */
const silent: ReadonlySet<Reason> = new Set([
  'same-port',
  'vtep-other-host',
  'other-mac',
  'ttl-exceeded',
  'ct-invalid',
  'icmp-ignored',
])

export class Refusals {
  readonly #datapath: Datapath
  readonly #topology: VirtualTopology
  readonly #flows: FlowTable
  /** In the order in which they were last noted. */
  readonly #known = new Map<string, Known>()
  readonly #perPort = new Map<number, number>()
  readonly #counted = new Map<number, Counted>()
  readonly #changed = new Set<Known>()
  #nextMs = 0
  #nextTakeMs = 0

  constructor(datapath: Datapath, topology: VirtualTopology, flows: FlowTable) {
    this.#datapath = datapath
    this.#topology = topology
    this.#flows = flows
  }

  /**
   * Notes that a packet is refused. Its simulation then reads what tells its conversation from others,
   * while there is room for such flows. Undefined for what is not remembered.
   */
  note(key: FlowKey, sim: Simulation, nowMs: number, reason = reasonOf(sim)): Noted | undefined {
    if (!isRemembered(key) || silent.has(reason)) return undefined
    const isFull = (this.#perPort.get(placeOf(key)) ?? 0) >= limits.perPort
    const isAlone = !isFull || this.#known.has(nameOf(key, sim, reason))
    const known = this.#know(key, sim, reason, isAlone, nowMs)
    this.#count(known, 1, nowMs)
    if (isAlone) seeConversation(key, sim)
    // Answers may pass by a wide flow that looks for them, unless it is for openings alone.
    const isCounted = isAlone || sim.check === undefined || isTcpOpening(key, sim.mask)
    return { known, endsMs: isAlone ? undefined : nowMs + limits.wideMs, isCounted }
  }

  /** Has packets counted that a flow meets. */
  follow({ known, isCounted }: Noted, flow: Flow | undefined): void {
    if (flow !== undefined && isCounted && this.#counted.size < limits.flows)
      this.#counted.set(flow.id, { known, flow, packets: 0 })
  }

  /** Goes on counting by a flow that an agent before this one has made for one conversation. */
  inherit(flow: Flow | undefined, { key, mask, stats }: InstalledFlow, sim: Simulation): void {
    const isOfOne = ipSrc(mask) === 0xffff_ffff && ipDst(mask) === 0xffff_ffff
    // What answers may pass by, too, tells nothing.
    const isInPart = (sim.isObserved || sim.check !== undefined) && isTcpOpening(key, mask)
    const isRefused = sim.outcome === 'drop' || isInPart
    const reason = reasonOf(sim)
    if (flow === undefined || !isOfOne || !isRefused) return
    if (!isRemembered(key) || silent.has(reason)) return
    const known = this.#know(key, sim, reason, true, flow.usedMs)
    this.#counted.set(flow.id, { known, flow, packets: stats.packets })
  }

  /** Reads what flows have met, when that is due. */
  tick(nowMs: number): void {
    if (this.#known.size === 0 || nowMs < this.#nextMs) return
    this.#nextMs = nowMs + limits.countMs
    this.#readFlows(nowMs)
    for (const [name, known] of this.#known)
      if (nowMs - known.lastMs >= limits.silentMs) this.#forget(name, known)
  }

  #readFlows(nowMs: number): void {
    const all = [...this.#counted.values()]
    const stats = this.#datapath.statsOf(all.map(({ flow }) => flow.id))
    for (const [at, counted] of all.entries()) {
      const { flow, known } = counted
      const found = this.#flows.get(flow.id) === flow ? stats[at] : undefined
      if (found === undefined) {
        this.#counted.delete(flow.id)
        continue
      }
      const more = found.packets - counted.packets
      if (more <= 0) continue
      counted.packets = found.packets
      this.#count(known, more, Math.floor(nowMs - found.idleMs))
    }
  }

  /** What was refused since the last time, once a second at most. */
  take(nowMs: number): readonly Refusal[] {
    if (this.#changed.size === 0 || nowMs < this.#nextTakeMs) return none
    this.#nextTakeMs = nowMs + limits.countMs
    const told = [...this.#changed].map(({ place: _, ...refusal }) => refusal)
    for (const known of this.#changed) known.packets = 0
    this.#changed.clear()
    return told
  }

  #count(known: Known, packets: number, lastMs: number): void {
    if (known.packets === 0) known.firstMs = lastMs
    known.packets += packets
    known.lastMs = Math.max(known.lastMs, lastMs)
    this.#changed.add(known)
  }

  /** The conversation of a packet, or with `isAlone` false all others of its port that fare so. */
  #know(key: FlowKey, sim: Simulation, reason: Reason, isAlone: boolean, nowMs: number): Known {
    const [by, place] = [sim.refusedBy?.id ?? '', placeOf(key)]
    const name = isAlone ? nameOf(key, sim, reason) : `${place} ${by} ${reason}`
    const standing = this.#known.get(name)
    if (standing !== undefined) return standing
    if (this.#known.size >= limits.known) this.#forgetOldest()
    const isIpv6 = etherType(key) === etherTypeIpv6
    const address = (at: 10 | 14) =>
      isIpv6 ? formatWords6(addressAt(key, at)) : formatIp(word(key, at))
    const known: Known = {
      place,
      from: this.#topology.ingressOf(key)?.id ?? '',
      to: tunnelId(key) === 0 ? '' : this.#receiverOf(tunnelId(key)),
      src: isAlone ? address(ipSrcWord) : '',
      dst: isAlone ? address(ipDstWord) : '',
      protocol: isAlone ? ipProto(key) : 0,
      port: isAlone ? portOf(key) : 0,
      reason,
      by,
      isObserved: sim.isObserved && sim.outcome === 'forward',
      packets: 0,
      firstMs: nowMs,
      lastMs: nowMs,
    }
    this.#known.set(name, known)
    if (isAlone) this.#perPort.set(place, (this.#perPort.get(place) ?? 0) + 1)
    return known
  }

  /** The port that a tunnel's key is for. */
  #receiverOf(tunnelKey: number): string {
    return readKey(tunnelKey, (key) => this.#topology.portOfKey(key))?.port.id ?? ''
  }

  #forgetOldest(): void {
    let oldest: readonly [string, Known] | undefined
    for (const one of this.#known)
      if (oldest === undefined || one[tunnelIdWord].lastMs < oldest[1].lastMs) oldest = one
    if (oldest !== undefined) this.#forget(...oldest)
  }

  /** What was not told yet still is. */
  #forget(name: string, { place, src }: Known): void {
    this.#known.delete(name)
    if (src === '') return
    const left = (this.#perPort.get(place) ?? 1) - 1
    if (left > 0) this.#perPort.set(place, left)
    else this.#perPort.delete(place)
  }
}

/** Why a packet is refused, or would be; in words. */
export function reasonOf({ isObserved, outcome, check, refusal, reason }: Simulation): Reason {
  if (outcome !== 'forward') return reason || 'no-egress-port'
  if (isObserved) return 'rule-observed'
  if (check === undefined) return reason || 'no-egress-port'
  return refusal?.reason ?? 'not-a-reply'
}

/** Whether a flow is for what opens TCP connections alone. */
function isTcpOpening(key: FlowKey, mask: FlowKey): boolean {
  const isTcp = (word(key, ipHeaderWord) & ipProto(mask)) === protoTcp
  return isTcp && (tcpFlags(mask) & tcpAck) !== 0 && (tcpFlags(key) & tcpAck) === 0
}

/** Whether a packet may open a conversation; of TCP only the first one does. */
export function mayOpen(key: FlowKey): boolean {
  return ipProto(key) !== protoTcp || (tcpFlags(key) & tcpAck) === 0
}

/** IP for one station; of ARP, floods and the like nobody asks who refused them. */
function isRemembered(key: FlowKey): boolean {
  const isIp = etherType(key) === etherTypeIpv4 || etherType(key) === etherTypeIpv6
  return isIp && !isEthDstMulticast(key)
}

/** Names the port that a packet came by, or of another host's packets the one that they are for. */
function placeOf(key: FlowKey): number {
  return tunnelId(key) === 0 ? inPort(key) : -tunnelId(key)
}

/** Tells conversations apart, and what refuses them. */
function nameOf(key: FlowKey, { refusedBy }: Simulation, reason: Reason): string {
  const ends = key.subarray(ipSrcWord, portsWord).join('.')
  const by = refusedBy?.id ?? ''
  return `${key[inPortWord]} ${key[tunnelIdWord]} ${ipProto(key)} ${ends} ${portOf(key)} ${by} ${reason}`
}

/** The destination's port; 0 for what has none. */
function portOf(key: FlowKey): number {
  return hasPorts(key) ? tpDst(key) : 0
}

function hasPorts(key: FlowKey): boolean {
  const protocol = ipProto(key)
  const isLater = ipFrag(key) === fragLater
  return !isLater && [protoTcp, protoUdp, protoSctp].includes(protocol)
}

/** What a flow must match to be of one conversation alone; of TCP what opens one stands apart. */
function seeConversation(key: FlowKey, sim: Simulation): void {
  const protocol = ipProto(key)
  const bits = etherType(key) === etherTypeIpv6 ? 128 : 32
  sim.seeEthType()
  sim.seeIpSrc(bits)
  sim.seeIpDst(bits)
  sim.seeProtocol()
  sim.seeFragment()
  if (hasPorts(key)) sim.seeTpDst()
  // The type of an ICMP message.
  if (protocol === protoIcmp || protocol === protoIcmpv6) sim.seeTpSrc()
  if (protocol === protoTcp) sim.seeBits(flagsWord, tcpAck)
}

const none: readonly Refusal[] = []

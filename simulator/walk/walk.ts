/**
 * The core state of a simulation: the current header, the side effects, and the dependencies of the result.
 * The dependencies are the header bits that were read and the tags of the state that was used.
 */

import { addressAt } from '../../packet/address6.ts'
import { protoNone, protoUnreadable } from '../../packet/extension.ts'
import { etherTypeIpv4, etherTypeIpv6, protoIcmp, protoIcmpv6 } from '../../packet/extract.ts'
import {
  addPrefixToMask,
  clearKey,
  createKey,
  equalKeys,
  type Field,
  type FlowKey,
  fragLater,
  keyWords,
  word,
} from '../../packet/flow-key.ts'
import { isIcmpErrorType } from '../../packet/icmp.ts'
import {
  ethDstHighWord,
  etherType,
  etherTypeWord,
  ethSrcHighWord,
  flagsWord,
  icmpType,
  inPortWord,
  ipDst,
  ipDstWord,
  ipFrag,
  ipFragBits,
  ipHeaderWord,
  ipProto,
  ipProtoBits,
  ipSrc,
  ipSrcWord,
  ipTosBits,
  ipTtlBits,
  isEthDstMulticast,
  portsWord,
  tpPorts,
  vlanWord,
} from '../../packet/key-fields.ts'
import type { DropReason, Reason } from '../explain/reason.ts'
import type { TraceStep } from '../explain/step.ts'
import { echo4, echo6 } from '../state/tuple.ts'
import type { Distinguisher, Distinguisher6 } from '../table/distinguisher.ts'
import type { Exclusions, GuardBuilder } from '../table/guard.ts'
import type { PortBits } from '../table/port-bits.ts'
import type { Tag } from '../table/tag.ts'
import type { Effect } from './effect.ts'
import type { Aging } from './outcome.ts'

/**
 * Bits for the commonly read fields. Together with both prefix lengths they fit in one number, which is the
 * key of the mask cache.
 */
const read = {
  ethDst: 1 << 0,
  ethSrc: 1 << 1,
  ethType: 1 << 2,
  protocol: 1 << 3,
  ttl: 1 << 4,
  fragment: 1 << 5,
  tpSrc: 1 << 6,
  tpDst: 1 << 7,
  vlan: 1 << 8,
  tcpEnd: 1 << 9,
  tos: 1 << 10,
  tunnel: 1 << 11,
  /** The first bit of the destination port, and its first 8 bits. */
  tpDstHalf: 1 << 28,
  tpDstBlock: 1 << 29,
  laterFragment: 1 << 30,
  /** The mask has neither the ingress vport nor the source MAC address. */
  anySender: 1 << 31,
} as const
const srcShift = 12
const dstShift = 20
const lengthBits = 0xff

/** The FIN and RST flags. The agent must see the end of a connection. */
export const tcpEnd = 0x05

/** The limits of the mask cache. */
export const limits = {
  /** The number of cached masks at which the cache is cleared. */
  masks: 1024,
} as const

/** The header, mask, tags and effects of a simulation. `Simulation` adds the actions. */
export class Walk {
  /** The header with all rewrites so far, as the next device sees it. */
  work: FlowKey = createKey()
  readonly effects: Effect[] = []
  /** The learned source MAC addresses and the connections that this packet keeps alive. */
  readonly sources: Aging[] = []
  /** The reason for which the packet, or a copy of it, was last dropped or consumed. */
  reason: Reason | '' = ''
  /** The VLAN of the port, if `reason` is `tagged-on-access-port`. */
  accessVlan = 0
  /** The rule, route or VIP that last denied the packet. */
  deniedBy: { readonly id: string } | undefined
  /** The trace steps. Undefined unless a trace is being recorded. */
  steps: TraceStep[] | undefined
  /** Only the first `tagCount` elements are valid. */
  readonly tags: Tag[] = new Array<Tag>(64).fill(0)
  tagCount = 0
  /** Set by the caller, for one simulation, to get a flow with a guard. */
  guard: GuardBuilder | undefined
  /** The fields that were read, as bits of `read` and prefix lengths. */
  #read = 0
  /** The other bits that were read. */
  readonly #more = createKey()
  #hasMore = false
  readonly #masks = new Map<number, FlowKey[]>()
  #kept = 0
  /** The most recently returned mask without other bits, and its cache key. */
  #lastMask: FlowKey = createKey()
  #lastRead = -1

  /** Resets the mask and the tags. The ingress vport is part of the mask by default. */
  clear(): void {
    this.#read = 0
    this.tagCount = 0
    if (!this.#hasMore) return
    clearKey(this.#more)
    this.#hasMore = false
  }

  /** The mask of all bits read so far. It is shared between simulations and must not be changed. */
  get mask(): FlowKey {
    if (this.#read === this.#lastRead && !this.#hasMore) return this.#lastMask
    return this.#findMask()
  }

  #findMask(): FlowKey {
    const read = this.#read
    const known = this.#masks.get(read)
    if (!this.#hasMore) {
      this.#lastMask = known?.[0] ?? this.#keep(read, maskOf(read))
      this.#lastRead = read
      return this.#lastMask
    }
    const mask = maskOf(read, candidate.fill(0))
    for (let at = 0; at < keyWords; at++) mask[at] = word(mask, at) | word(this.#more, at)
    for (const other of known ?? []) if (equalKeys(other, mask)) return other
    return this.#keep(read, mask.slice())
  }

  /** Caches a mask. The first mask under each key is the one without other bits. */
  #keep(read: number, mask: FlowKey): FlowKey {
    if (this.#kept >= limits.masks) {
      this.#masks.clear()
      this.#kept = 0
    }
    let known = this.#masks.get(read)
    if (known === undefined) {
      known = [maskOf(read)]
      this.#masks.set(read, known)
      this.#kept++
      if (!this.#hasMore) return known[0] ?? mask
    }
    known.push(mask)
    this.#kept++
    return mask
  }

  /** Records that the packet, or the current copy of it, is dropped. */
  drop(reason: DropReason): undefined {
    this.reason = reason
    this.steps?.push({ code: 'drop', reason })
    return undefined
  }

  /** Records a dependency of the result. */
  tag(tag: Tag): void {
    this.tags[this.tagCount++] = tag
  }

  /** Adds a complete field to the mask. */
  see({ word: at, shift, bits }: Field): void {
    if (bits > 32) {
      this.seeBits(at, bits === 48 ? 0xffff : 0xffff_ffff)
      for (let next = at + 1; next * 32 < at * 32 + bits; next++) this.seeBits(next, 0xffff_ffff)
      return
    }
    const ones = bits === 32 ? 0xffff_ffff : (1 << bits) - 1
    this.seeBits(at, ones << shift)
  }

  /** Adds bits of word `at` to the mask. */
  seeBits(at: number, bits: number): void {
    this.#more[at] = word(this.#more, at) | bits
    this.#hasMore = true
  }

  /** Lets the flow serve all senders. The waypoint must imply their network, and the actions must set both MACs. */
  ignoreSender(): void {
    this.#read = (this.#read & ~read.ethSrc) | read.anySender
  }

  seeProtocol(): void {
    this.#read |= read.protocol
  }

  seeTtl(): void {
    this.#read |= read.ttl
  }

  seeFragment(): void {
    this.#read |= read.fragment
  }

  /** Like `seeFragment`, if a first fragment is treated like a whole packet. A flow with a guard then serves both. */
  seeLaterFragment(): void {
    this.#read |= this.guard === undefined ? read.fragment : read.laterFragment
  }

  seeTpSrc(): void {
    this.#read |= read.tpSrc
  }

  seeTpDst(): void {
    this.#read |= read.tpDst
  }

  /** Adds a prefix of the destination port to the mask. */
  seeTpDstWithin(bits: PortBits): void {
    this.#read |= bits === 16 ? read.tpDst : bits === 8 ? read.tpDstBlock : read.tpDstHalf
  }

  seeEthDst(): void {
    this.#read |= read.ethDst
  }

  seeEthSrc(): void {
    this.#read |= read.ethSrc
  }

  /** Adds the VLAN tag and the EtherType to the mask. */
  seeEthType(): void {
    this.#read |= read.ethType
  }

  seeVlan(): void {
    this.#read |= read.vlan
  }

  /** Adds the TCP flags FIN and RST to the mask. */
  seeTcpEnd(): void {
    this.#read |= read.tcpEnd
  }

  seeTos(): void {
    this.#read |= read.tos
  }

  /** Adds the tunnel key and the tunnel source to the mask. */
  seeTunnel(): void {
    this.#read |= read.tunnel
  }

  /** Adds a prefix of the source address to the mask. */
  seeIpSrc(bits: number): void {
    if (bits > ((this.#read >>> srcShift) & lengthBits))
      this.#read = (this.#read & ~(lengthBits << srcShift)) | (bits << srcShift)
  }

  seeIpDst(bits: number): void {
    if (bits > ((this.#read >>> dstShift) & lengthBits))
      this.#read = (this.#read & ~(lengthBits << dstShift)) | (bits << dstShift)
  }

  /** Records that the result depends on whether the IPv4 source is in a set, and on its value if so. */
  seeIpSrcAmong(set: Distinguisher): void {
    if (this.guard?.src === undefined) this.seeIpSrc(set.bitsFor(ipSrc(this.work)))
    else excludeAll(this.guard.src, set)
  }

  seeIpDstAmong(set: Distinguisher): void {
    if (this.guard?.dst === undefined) this.seeIpDst(set.bitsFor(ipDst(this.work)))
    else excludeAll(this.guard.dst, set)
  }

  /** Like `seeIpSrcAmong`, for either IPv6 address. Returns whether the address is in the set. */
  isIpv6Among(at: typeof ipSrcWord | typeof ipDstWord, set: Distinguisher6): boolean {
    const address = addressAt(this.work, at)
    const exclusions = at === ipSrcWord ? this.guard?.src : this.guard?.dst
    if (exclusions !== undefined)
      for (const address of set.addresses) exclusions.excludeSubnet(address, 128)
    else if (at === ipSrcWord) this.seeIpv6Src(set.bitsFor(address))
    else this.seeIpv6Dst(set.bitsFor(address))
    return set.has(address)
  }

  /** IPv6 addresses start in the same word as IPv4 addresses. */
  seeIpv6Src(bits: number): void {
    this.seeIpSrc(bits)
  }

  seeIpv6Dst(bits: number): void {
    this.seeIpDst(bits)
  }
}

function excludeAll(exclusions: Exclusions, set: Distinguisher): void {
  for (const address of set.addresses) exclusions.excludeSubnet(address, 32)
}

/** The memory in which a mask is compared with the cached ones. A new key would cost a call of malloc. */
const candidate = createKey()

function maskOf(what: number, mask = createKey()): FlowKey {
  if (!(what & read.anySender)) mask[inPortWord] = 0xffff_ffff
  if (what & read.ethDst) mask.set([0xffff, 0xffff_ffff], ethDstHighWord)
  if (what & read.ethSrc) mask.set([0xffff, 0xffff_ffff], ethSrcHighWord)
  if (what & (read.ethType | read.vlan)) mask[vlanWord] = 0xffff
  if (what & read.ethType) mask[etherTypeWord] = 0xffff
  if (what & read.protocol) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipProtoBits
  if (what & read.ttl) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipTtlBits
  if (what & read.fragment) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipFragBits
  if (what & read.laterFragment) mask[ipHeaderWord] = word(mask, ipHeaderWord) | (fragLater << 24)
  if (what & read.tpSrc) mask[portsWord] = tpPorts(mask) | 0xffff
  if (what & read.tpDst) mask[portsWord] = tpPorts(mask) | 0xffff_0000
  if (what & read.tpDstBlock) mask[portsWord] = tpPorts(mask) | 0xff00_0000
  if (what & read.tpDstHalf) mask[portsWord] = tpPorts(mask) | 0x8000_0000
  if (what & read.tcpEnd) mask[flagsWord] = tcpEnd
  if (what & read.tos) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipTosBits
  if (what & read.tunnel) mask.fill(0xffff_ffff, 1, 3)
  addPrefixToMask(mask, ipSrcWord, (what >>> srcShift) & lengthBits)
  addPrefixToMask(mask, ipDstWord, (what >>> dstShift) & lengthBits)
  return mask
}

/** Returns whether the packet is IPv4. */
export function isIpv4(walk: Walk): boolean {
  walk.seeEthType()
  return etherType(walk.work) === etherTypeIpv4
}

/** Returns whether the packet is IPv4 or IPv6. */
export function isIp(walk: Walk): boolean {
  walk.seeEthType()
  return etherType(walk.work) === etherTypeIpv4 || etherType(walk.work) === etherTypeIpv6
}

/** Returns whether the packet is ICMP or ICMPv6, as fits its IP version, and has the ICMP header. */
export function isIcmp(walk: Walk): boolean {
  if (!isIp(walk)) return false
  walk.seeProtocol()
  const { work } = walk
  const expected = etherType(work) === etherTypeIpv6 ? protoIcmpv6 : protoIcmp
  if (ipProto(work) !== expected) return false
  walk.seeLaterFragment()
  return ipFrag(work) !== fragLater
}

/** Returns whether the packet is an ICMP error. */
export function isIcmpError(walk: Walk): boolean {
  if (!isIcmp(walk)) return false
  walk.seeTpSrc()
  const type = icmpType(walk.work)
  return etherType(walk.work) === etherTypeIpv6 ? type < 128 : isIcmpErrorType(type)
}

/** Returns whether the packet can belong to a connection. packet/connection.ts has the equivalent for frames. */
export function mayConnect(walk: Walk): boolean {
  const { work } = walk
  if (!isIp(walk)) return false
  walk.seeEthDst()
  if (isEthDstMulticast(work)) return false
  walk.seeLaterFragment()
  if (ipFrag(work) === fragLater) return true
  walk.seeProtocol()
  const protocol = ipProto(work)
  if (protocol === protoUnreadable || protocol === protoNone) return false
  const isIpv6 = etherType(work) === etherTypeIpv6
  if (protocol !== (isIpv6 ? protoIcmpv6 : protoIcmp)) return true
  walk.seeTpSrc()
  const type = icmpType(work)
  const { request, reply } = isIpv6 ? echo6 : echo4
  return type === request || type === reply || (isIpv6 ? type < request : isIcmpErrorType(type))
}

/**
 * One packet's walk as far as it has come: its header now, what should happen besides forwarding,
 * and what the walk rests on: the bits of the header that it has read, and the tags of the facts
 * that it has used.
 */

import { protoNone, protoUnreadable } from '../../packet/extension.ts'
import { etherTypeIpv4, etherTypeIpv6, protoIcmp, protoIcmpv6 } from '../../packet/extract.ts'
import {
  clearKey,
  createKey,
  equalKeys,
  type Field,
  type FlowKey,
  fragLater,
  joinPrefix,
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
  ipDstWord,
  ipFrag,
  ipFragBits,
  ipHeaderWord,
  ipProto,
  ipProtoBits,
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
import type { PortBits } from '../table/port-bits.ts'
import type { Tag } from '../table/tag.ts'
import type { Effect } from './effect.ts'
import type { Aging } from './outcome.ts'

/**
 * What nearly every walk reads has a bit of its own in one number, besides the length of the prefix
 * of each IP address: walks that read alike have one mask, which is made once.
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
  /** The first bit of the destination port, and the first 8. */
  tpDstHalf: 1 << 28,
  tpDstBlock: 1 << 29,
} as const
const srcShift = 12
const dstShift = 20
const lengthBits = 0xff

/** FIN and RST: the agent must see the end of a connection. */
export const tcpEnd = 0x05

export const limits = {
  /** Masks kept; beyond it all are dropped and built again. */
  masks: 1024,
} as const

export class Walk {
  /** The header as rewritten so far: what the next device sees. */
  work: FlowKey = createKey()
  readonly effects: Effect[] = []
  /** Learned MAC addresses that were this packet's source, its connections: they live. */
  readonly sources: Aging[] = []
  /** Why the packet, or a copy of it, was last dropped. */
  reason: Reason | '' = ''
  /** The VLAN of the port, if `reason` is `tagged-on-access-port`. */
  accessVlan = 0
  /** The rule or route that has refused it last. */
  refusedBy: { readonly id: string } | undefined
  /** The walk in words, while somebody traces. */
  steps: TraceStep[] | undefined
  /** The first `tagCount` of these. */
  readonly tags: Tag[] = new Array<Tag>(64).fill(0)
  tagCount = 0
  /** What was read, as bits of `read` and prefix lengths. */
  #read = 0
  /** The bits that were read besides. */
  readonly #more = createKey()
  #hasMore = false
  readonly #masks = new Map<number, FlowKey[]>()
  #kept = 0
  /** The mask that was asked for last, and what it is of; without bits besides. */
  #lastMask: FlowKey = createKey()
  #lastRead = -1

  /** Begins again; the ingress vport is always part of the mask. */
  clear(): void {
    this.#read = 0
    this.tagCount = 0
    if (!this.#hasMore) return
    clearKey(this.#more)
    this.#hasMore = false
  }

  /** What was read so far. Walks that read the same have the same list: it must not be changed. */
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
    const mask = maskOf(read)
    for (let at = 0; at < keyWords; at++) mask[at] = word(mask, at) | word(this.#more, at)
    for (const one of known ?? []) if (equalKeys(one, mask)) return one
    return this.#keep(read, mask)
  }

  /** The first mask of those that share the number is the one without bits besides. */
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

  /** A copy of the packet is dropped here. */
  drop(reason: DropReason): undefined {
    this.reason = reason
    this.steps?.push({ code: 'drop', reason })
    return undefined
  }

  /** The walk rests on a fact. */
  tag(tag: Tag): void {
    this.tags[this.tagCount++] = tag
  }

  /** Joins a whole field to the mask. */
  see({ word: at, shift, bits }: Field): void {
    if (bits > 32) {
      this.seeBits(at, bits === 48 ? 0xffff : 0xffff_ffff)
      for (let next = at + 1; next * 32 < at * 32 + bits; next++) this.seeBits(next, 0xffff_ffff)
      return
    }
    const ones = bits === 32 ? 0xffff_ffff : (1 << bits) - 1
    this.seeBits(at, ones << shift)
  }

  /** Joins some bits of word `at`. */
  seeBits(at: number, bits: number): void {
    this.#more[at] = word(this.#more, at) | bits
    this.#hasMore = true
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

  seeTpSrc(): void {
    this.#read |= read.tpSrc
  }

  seeTpDst(): void {
    this.#read |= read.tpDst
  }

  /** Its first bits only. */
  seeTpDstWithin(bits: PortBits): void {
    this.#read |= bits === 16 ? read.tpDst : bits === 8 ? read.tpDstBlock : read.tpDstHalf
  }

  seeEthDst(): void {
    this.#read |= read.ethDst
  }

  seeEthSrc(): void {
    this.#read |= read.ethSrc
  }

  /** Tag and innermost type: what the bytes above Ethernet are. */
  seeEthType(): void {
    this.#read |= read.ethType
  }

  seeVlan(): void {
    this.#read |= read.vlan
  }

  /** Flags FIN and RST of TCP. */
  seeTcpEnd(): void {
    this.#read |= read.tcpEnd
  }

  seeTos(): void {
    this.#read |= read.tos
  }

  /** The key and the source of the tunnel it came by. */
  seeTunnel(): void {
    this.#read |= read.tunnel
  }

  /** The first bits of an IPv4 address. */
  seeIpSrc(bits: number): void {
    if (bits > ((this.#read >>> srcShift) & lengthBits))
      this.#read = (this.#read & ~(lengthBits << srcShift)) | (bits << srcShift)
  }

  seeIpDst(bits: number): void {
    if (bits > ((this.#read >>> dstShift) & lengthBits))
      this.#read = (this.#read & ~(lengthBits << dstShift)) | (bits << dstShift)
  }

  /** Those of IPv6 begin in the same word. */
  seeIpv6Src(bits: number): void {
    this.seeIpSrc(bits)
  }

  seeIpv6Dst(bits: number): void {
    this.seeIpDst(bits)
  }
}

function maskOf(what: number): FlowKey {
  const mask = createKey()
  mask[inPortWord] = 0xffff_ffff
  if (what & read.ethDst) mask.set([0xffff, 0xffff_ffff], ethDstHighWord)
  if (what & read.ethSrc) mask.set([0xffff, 0xffff_ffff], ethSrcHighWord)
  if (what & (read.ethType | read.vlan)) mask[vlanWord] = 0xffff
  if (what & read.ethType) mask[etherTypeWord] = 0xffff
  if (what & read.protocol) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipProtoBits
  if (what & read.ttl) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipTtlBits
  if (what & read.fragment) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipFragBits
  if (what & read.tpSrc) mask[portsWord] = tpPorts(mask) | 0xffff
  if (what & read.tpDst) mask[portsWord] = tpPorts(mask) | 0xffff_0000
  if (what & read.tpDstBlock) mask[portsWord] = tpPorts(mask) | 0xff00_0000
  if (what & read.tpDstHalf) mask[portsWord] = tpPorts(mask) | 0x8000_0000
  if (what & read.tcpEnd) mask[flagsWord] = tcpEnd
  if (what & read.tos) mask[ipHeaderWord] = word(mask, ipHeaderWord) | ipTosBits
  if (what & read.tunnel) mask.fill(0xffff_ffff, 1, 3)
  joinPrefix(mask, ipSrcWord, (what >>> srcShift) & lengthBits)
  joinPrefix(mask, ipDstWord, (what >>> dstShift) & lengthBits)
  return mask
}

/** Whether the packet is IPv4. */
export function isIpv4(walk: Walk): boolean {
  walk.seeEthType()
  return etherType(walk.work) === etherTypeIpv4
}

/** Whether the packet is IPv4 or IPv6. */
export function isIp(walk: Walk): boolean {
  walk.seeEthType()
  return etherType(walk.work) === etherTypeIpv4 || etherType(walk.work) === etherTypeIpv6
}

/** Whether the packet is ICMP of its version of IP, and no later fragment. */
export function isIcmp(walk: Walk): boolean {
  if (!isIp(walk)) return false
  walk.seeProtocol()
  const { work } = walk
  const expected = etherType(work) === etherTypeIpv6 ? protoIcmpv6 : protoIcmp
  if (ipProto(work) !== expected) return false
  walk.seeFragment()
  return ipFrag(work) !== fragLater
}

/** Whether the packet is an ICMP error. */
export function isIcmpError(walk: Walk): boolean {
  if (!isIcmp(walk)) return false
  walk.seeTpSrc()
  const type = icmpType(walk.work)
  return etherType(walk.work) === etherTypeIpv6 ? type < 128 : isIcmpErrorType(type)
}

/** Whether the packet is of a kind that has answers; packet/connection.ts says the same of frames. */
export function mayConnect(walk: Walk): boolean {
  const { work } = walk
  if (!isIp(walk)) return false
  walk.seeEthDst()
  if (isEthDstMulticast(work)) return false
  walk.seeFragment()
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

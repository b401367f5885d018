/**
 * The emitter of the flow key parser. It follows the rules of `extractKey` in packet/extract.ts. The frame is
 * read in place. If its headers are not in the linear part of the skb, they are pulled once and parsing
 * restarts.
 *
 * Registers: `skb`, `frame`, `frameEnd` and `header`.
 */

import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  etherTypeVlan,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { fragFirst, fragLater } from '../../packet/flow-key.ts'
import {
  arpShaHighWord,
  arpShaLowWord,
  arpThaHighWord,
  arpThaLowWord,
  ethDstHighWord,
  ethDstLowWord,
  etherTypeWord,
  ethSrcHighWord,
  ethSrcLowWord,
  flagsWord,
  inPortWord,
  ipDstWord,
  ipHeaderWord,
  ipSrcWord,
  portsWord,
  vlanPresentBit,
  vlanWord,
} from '../../packet/key-fields.ts'
import {
  type Assembler,
  fp,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r7,
  r8,
  r9,
  u8,
  u16,
  u32,
} from './assembler.ts'
import { context, helper, keyWordAt, kindNone, skb, stack, wireVlan } from './kernel.ts'
import { callWalk, extensions } from './walk.ts'

/** Points to the start of the frame. */
const frame = r7
/** Points to the end of the frame's linear part. */
const frameEnd = r8
/** Points to the header that is being parsed. */
const header = r9

/** The most bytes that the parser reads: Ethernet, a tag, IPv4 with all options, and TCP up to its flags. */
const headersMax = 14 + 4 + 60 + 14

/**
 * Fills `stack.key` and `stack.headers`, and ends at the label `extracted`.
 *
 *   key = 0; key.inPort = skb.ifindex
 *   read:   parse Ethernet, then IPv4, IPv6 or ARP, then the transport header
 *   short:  if (not pulled yet) { pull_data(); goto read }
 *           if (the Ethernet header is truncated) goto drop
 */
export function emitExtract(a: Assembler): void {
  // This is an opaque zero: the verifier does not know its value. With a known zero, it would treat every
  // combination of fields as a separate state, and check the mask lookup again for each.
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  // Use 32-bit stores, because the verifier tracks the origin of a value in a full 64-bit slot.
  for (let at = 0; at < 80; at += 4) a.store(u32, fp, stack.key + at, r1)
  a.store(u32, fp, stack.headers.l4, r1)
  a.store(u32, fp, stack.headers.proto, r1)
  a.store(u32, fp, stack.headers.kind, kindNone)
  a.store(u32, fp, stack.pulled, 0)
  a.load(u32, r1, skb, context.ifindex)
  a.store(u32, fp, keyWordAt(inPortWord), r1)

  a.label('read')
  a.load(u32, frame, skb, context.data)
  a.load(u32, frameEnd, skb, context.dataEnd)
  emitEthernet(a)
  a.when(r2, 'eq', etherTypeIpv4, 'ipv4')
  a.when(r2, 'eq', etherTypeIpv6, 'ipv6')
  a.when(r2, 'eq', etherTypeArp, 'arp')
  a.jump('extracted')
  emitIpv4(a)
  emitIpv6(a)
  emitTransport(a)
  emitArp(a)

  a.label('short')
  a.load(u32, r1, fp, stack.pulled)
  a.when(r1, 'ne', 0, 'truncated')
  a.store(u32, fp, stack.pulled, 1)
  a.mov(r1, skb)
  a.load(u32, r2, skb, context.len)
  a.when(r2, 'le', headersMax, 'pull')
  a.mov(r2, headersMax)
  a.label('pull')
  a.helper(helper.pullData)
  a.when(r0, 'eq', 0, 'read')
  a.jump('failed')
  a.label('truncated')
  a.load(u32, r1, skb, context.len)
  a.when(r1, 'lt', 14, 'drop')
  a.label('extracted')
}

/** Parses Ethernet and one VLAN tag. Falls through with `header` at the next header and its EtherType in r2. */
function emitEthernet(a: Assembler): void {
  need(a, frame, 14)
  loadSwapped(a, u16, r1, frame, 0)
  a.store(u32, fp, keyWordAt(ethDstHighWord), r1)
  loadSwapped(a, u32, r1, frame, 2)
  a.store(u32, fp, keyWordAt(ethDstLowWord), r1)
  loadSwapped(a, u16, r1, frame, 6)
  a.store(u32, fp, keyWordAt(ethSrcHighWord), r1)
  loadSwapped(a, u32, r1, frame, 8)
  a.store(u32, fp, keyWordAt(ethSrcLowWord), r1)
  loadSwapped(a, u16, r2, frame, 12)
  a.mov(header, frame)
  a.op('add', header, 14)
  a.store(u32, fp, stack.headers.l3, 14)

  // The kernel usually keeps the outermost tag in the skb, outside the frame.
  a.load(u32, r1, skb, context.vlanPresent)
  a.when(r1, 'eq', 0, 'inline')
  a.load(u32, r1, skb, context.vlanProto)
  a.when(r1, 'eq', wireVlan, 'tag')
  a.store(u32, fp, keyWordAt(etherTypeWord), 0x88a8)
  a.jump('extracted')
  a.label('tag')
  a.load(u32, r1, skb, context.vlanTci)
  a.op('or', r1, vlanPresentBit)
  a.op('and', r1, 0xffff)
  a.store(u32, fp, keyWordAt(vlanWord), r1)
  a.jump('typed')

  a.label('inline')
  a.when(r2, 'ne', etherTypeVlan, 'typed')
  a.store(u32, fp, keyWordAt(etherTypeWord), r2)
  need(a, header, 4)
  loadSwapped(a, u16, r1, header, 0)
  a.op('or', r1, vlanPresentBit)
  a.store(u32, fp, keyWordAt(vlanWord), r1)
  loadSwapped(a, u16, r2, header, 2)
  a.op('add', header, 4)
  a.store(u32, fp, stack.headers.l3, 18)
  a.store(u32, fp, keyWordAt(etherTypeWord), 0)

  a.label('typed')
  a.when(r2, 'lt', 0x600, 'extracted')
  a.store(u32, fp, keyWordAt(etherTypeWord), r2)
}

/** Parses IPv4. Jumps to `transport` or `icmp` with the protocol in r4 and `header` at the transport header. */
function emitIpv4(a: Assembler): void {
  a.label('ipv4')
  need(a, header, 20)
  a.load(u8, r3, header, 0)
  a.op('and', r3, 15)
  a.op('shl', r3, 2)
  a.when(r3, 'lt', 20, 'extracted')
  loadSwapped(a, u32, r1, header, 12)
  a.store(u32, fp, keyWordAt(ipSrcWord), r1)
  loadSwapped(a, u32, r1, header, 16)
  a.store(u32, fp, keyWordAt(ipDstWord), r1)
  a.load(u8, r4, header, 9)
  a.mov(r2, r4)
  a.load(u8, r1, header, 1)
  a.op('shl', r1, 8)
  a.op('or', r2, r1)
  a.load(u8, r1, header, 8)
  a.op('shl', r1, 16)
  a.op('or', r2, r1)
  a.store(u32, fp, keyWordAt(ipHeaderWord), r2)
  a.store(u32, fp, stack.headers.kind, etherTypeIpv4)
  a.store(u32, fp, stack.headers.proto, r4)
  loadSwapped(a, u16, r1, header, 6)
  a.op('and', r1, 0x3fff)
  a.when(r1, 'eq', 0, 'unfragmented')
  a.op('and', r1, 0x1fff)
  a.when(r1, 'eq', 0, 'first')
  a.store(u8, fp, keyWordAt(ipHeaderWord) + 3, fragLater)
  a.jump('extracted')
  a.label('first')
  a.store(u8, fp, keyWordAt(ipHeaderWord) + 3, fragFirst)
  a.label('unfragmented')
  a.load(u32, r1, fp, stack.headers.l3)
  a.op('add', r1, r3)
  a.store(u32, fp, stack.headers.l4, r1)
  a.op('add', header, r3)
  a.when(r4, 'eq', protoIcmp, 'icmp')
  a.jump('transport')
}

/** Parses IPv6, with the same exits as `emitIpv4`. */
function emitIpv6(a: Assembler): void {
  a.label('ipv6')
  need(a, header, 40)
  a.load(u8, r4, header, 6)
  a.mov(r2, r4)
  a.load(u8, r1, header, 7)
  a.op('shl', r1, 16)
  a.op('or', r2, r1)
  loadSwapped(a, u16, r1, header, 0)
  a.op('shr', r1, 4)
  a.op('and', r1, 0xff)
  a.op('shl', r1, 8)
  a.op('or', r2, r1)
  a.store(u32, fp, keyWordAt(ipHeaderWord), r2)
  for (let index = 0; index < 8; index++) {
    loadSwapped(a, u32, r1, header, 8 + 4 * index)
    a.store(u32, fp, keyWordAt(ipSrcWord + index), r1)
  }
  a.store(u32, fp, stack.headers.kind, etherTypeIpv6)
  a.store(u32, fp, stack.headers.proto, r4)
  a.load(u32, r3, fp, stack.headers.l3)
  a.op('add', r3, 40)
  a.store(u32, fp, stack.headers.l4, r3)
  a.op('add', header, 40)
  a.when(r4, 'eq', protoIcmpv6, 'icmp')
  a.when(r4, 'eq', protoTcp, 'transport')
  for (const number of extensions) a.when(r4, 'eq', number, 'extensions')
  a.jump('transport')
  emitExtensions(a)
}

/** Parses what follows IPv6 extension headers. The offset is unbounded, so the bytes are copied by a helper. */
function emitExtensions(a: Assembler): void {
  a.label('extensions')
  callWalk(a)
  a.load(u32, r1, fp, keyWordAt(ipHeaderWord))
  a.op('and', r1, 0x00ff_ff00)
  a.op('or', r1, r0)
  a.store(u32, fp, keyWordAt(ipHeaderWord), r1)
  a.load(u32, r2, fp, stack.headers.l4)
  a.when(r2, 'eq', 0, 'extracted')
  a.load(u32, r1, fp, stack.headers.proto)
  a.when(r1, 'eq', protoIcmpv6, 'copyIcmp')
  a.when(r1, 'eq', protoTcp, 'copyTcp')
  a.when(r1, 'eq', protoUdp, 'copyPorts')
  a.when(r1, 'ne', protoSctp, 'extracted')
  a.label('copyPorts')
  copy(a, 4)
  a.label('copied')
  a.load(u16, r1, fp, stack.block)
  a.swap(r1, u16)
  a.load(u16, r2, fp, stack.block + 2)
  a.swap(r2, u16)
  a.op('shl', r2, 16)
  a.op('or', r1, r2)
  a.store(u32, fp, keyWordAt(portsWord), r1)
  a.jump('extracted')
  a.label('copyTcp')
  copy(a, 14)
  a.load(u8, r1, fp, stack.block + 13)
  a.store(u32, fp, keyWordAt(flagsWord), r1)
  a.jump('copied')
  a.label('copyIcmp')
  copy(a, 2)
  a.load(u8, r1, fp, stack.block)
  a.load(u8, r2, fp, stack.block + 1)
  a.op('shl', r2, 16)
  a.op('or', r1, r2)
  a.store(u32, fp, keyWordAt(portsWord), r1)
  a.jump('extracted')
}

/** Copies bytes from packet offset r2 to `stack.block`. Ends parsing if the packet is too short. */
function copy(a: Assembler, size: number): void {
  a.mov(r1, skb)
  a.mov(r3, fp)
  a.op('add', r3, stack.block)
  a.mov(r4, size)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'extracted')
}

/** Parses the ports and TCP flags, or the ICMP type and code. Expects the protocol in r4. */
function emitTransport(a: Assembler): void {
  a.label('transport')
  a.when(r4, 'eq', protoTcp, 'tcp')
  a.when(r4, 'eq', protoUdp, 'ports')
  a.when(r4, 'eq', protoSctp, 'ports')
  a.jump('extracted')
  a.label('tcp')
  need(a, header, 14)
  a.load(u8, r1, header, 13)
  a.store(u32, fp, keyWordAt(flagsWord), r1)
  a.jump('readPorts')
  a.label('ports')
  need(a, header, 4)
  a.label('readPorts')
  a.load(u16, r1, header, 0)
  a.swap(r1, u16)
  a.load(u16, r2, header, 2)
  a.swap(r2, u16)
  a.op('shl', r2, 16)
  a.op('or', r1, r2)
  a.store(u32, fp, keyWordAt(portsWord), r1)
  a.jump('extracted')
  a.label('icmp')
  need(a, header, 2)
  a.load(u8, r1, header, 0)
  a.load(u8, r2, header, 1)
  a.op('shl', r2, 16)
  a.op('or', r1, r2)
  a.store(u32, fp, keyWordAt(portsWord), r1)
  a.jump('extracted')
}

/** Parses ARP, but only for Ethernet and IPv4 addresses. */
function emitArp(a: Assembler): void {
  a.label('arp')
  need(a, header, 28)
  a.load(u32, r1, header, 0)
  a.when(r1, 'ne', 0x0008_0100, 'extracted')
  a.load(u16, r1, header, 4)
  a.when(r1, 'ne', 0x0406, 'extracted')
  a.store(u32, fp, stack.headers.kind, etherTypeArp)
  loadSwapped(a, u16, r1, header, 6)
  a.op('shl', r1, 16)
  a.store(u32, fp, keyWordAt(flagsWord), r1)
  loadSwapped(a, u16, r1, header, 8)
  a.store(u32, fp, keyWordAt(arpShaHighWord), r1)
  loadSwapped(a, u32, r1, header, 10)
  a.store(u32, fp, keyWordAt(arpShaLowWord), r1)
  loadSwapped(a, u32, r1, header, 14)
  a.store(u32, fp, keyWordAt(ipSrcWord), r1)
  loadSwapped(a, u16, r1, header, 18)
  a.store(u32, fp, keyWordAt(arpThaHighWord), r1)
  loadSwapped(a, u32, r1, header, 20)
  a.store(u32, fp, keyWordAt(arpThaLowWord), r1)
  loadSwapped(a, u32, r1, header, 24)
  a.store(u32, fp, keyWordAt(ipDstWord), r1)
  a.jump('extracted')
}

/** Jumps to `short` unless `size` bytes at `pointer` are readable. Clobbers r1. */
function need(a: Assembler, pointer: Register, size: number): void {
  a.mov(r1, pointer)
  a.op('add', r1, size)
  a.when(r1, 'gt', frameEnd, 'short')
}

function loadSwapped(
  a: Assembler,
  width: typeof u16 | typeof u32,
  dst: Register,
  base: Register,
  at: number,
): Assembler {
  a.load(width, dst, base, at)
  return a.swap(dst, width)
}

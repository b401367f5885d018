/**
 * The emitter of `locate`, which finds the headers of a packet after a VLAN action, or of a packet that the
 * agent sends. It is a separate function because few packets need it. Its arguments are the context and a
 * pointer to the caller's `stack.headers`.
 */
import { etherTypeArp, etherTypeIpv4, etherTypeIpv6 } from '../../packet/extract.ts'
import {
  type Assembler,
  fp,
  type Operand,
  r0,
  r1,
  r2,
  r3,
  r4,
  r7,
  r9,
  u8,
  u16,
  u32,
} from './assembler.ts'
import {
  context,
  helper,
  kindNone,
  skb,
  stack,
  wireArp,
  wireIpv4,
  wireIpv6,
  wireVlan,
} from './kernel.ts'
import { emitWalk } from './walk.ts'

/** Points to the caller's `stack.headers`. */
const headers = r7
/** The offset of the network header. */
const l3Offset = r9

/** Field offsets from `headers`. */
const kind = stack.headers.kind - stack.headers.at
const l3 = stack.headers.l3 - stack.headers.at
const l4 = stack.headers.l4 - stack.headers.at
const proto = stack.headers.proto - stack.headers.at

/** The offset of the read buffer from the frame pointer. */
const buffer = -24

/** Emits a call that refills `stack.headers`. */
export function callLocate(a: Assembler): void {
  a.mov(r1, skb)
  a.mov(r2, fp)
  a.op('add', r2, stack.headers.at)
  a.call('locate')
}

/**
 * Emits the function, and the `walk` function that it calls.
 *
 *   l3Offset = the frame contains a VLAN tag ? 18 : 14
 *   ARP:   set kind if the addresses are Ethernet and IPv4
 *   IPv4:  set kind and proto, and l4 unless this is a later fragment
 *   IPv6:  set kind; walk() sets proto and l4
 */
export function emitLocate(a: Assembler): void {
  a.begin('locate')
  a.mov(skb, r1)
  a.mov(headers, r2)
  // This is an opaque zero, as in extract.ts.
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  a.store(u32, headers, l4, r1)
  a.store(u32, headers, proto, r1)
  a.store(u32, headers, kind, kindNone)
  a.mov(l3Offset, 14)
  a.load(u32, r1, skb, context.vlanPresent)
  a.when(r1, 'eq', 0, 'locateInline')
  a.load(u32, r1, skb, context.vlanProto)
  a.when(r1, 'ne', wireVlan, 'located')
  load(a, 12, 2)
  a.jump('locateType')
  a.label('locateInline')
  load(a, 12, 2)
  a.when(r1, 'ne', wireVlan, 'locateType')
  a.mov(l3Offset, 18)
  load(a, 16, 2)

  a.label('locateType')
  a.store(u32, headers, l3, l3Offset)
  a.when(r1, 'eq', wireIpv4, 'locateIpv4')
  a.when(r1, 'eq', wireIpv6, 'locateIpv6')
  a.when(r1, 'ne', wireArp, 'located')
  load(a, l3Offset, 20)
  a.when(r1, 'ne', 0x0100, 'located')
  a.load(u16, r1, fp, buffer + 2)
  a.when(r1, 'ne', wireIpv4, 'located')
  a.load(u16, r1, fp, buffer + 4)
  a.when(r1, 'ne', 0x0406, 'located')
  a.load(u32, r1, skb, context.len)
  a.mov(r2, l3Offset)
  a.op('add', r2, 28)
  a.when(r2, 'gt', r1, 'located')
  a.store(u32, headers, kind, etherTypeArp)
  a.jump('located')

  a.label('locateIpv4')
  load(a, l3Offset, 20)
  a.op('and', r1, 15)
  a.op('shl', r1, 2)
  a.when(r1, 'lt', 20, 'located')
  a.store(u32, headers, kind, etherTypeIpv4)
  a.load(u8, r2, fp, buffer + 9)
  a.store(u32, headers, proto, r2)
  a.load(u16, r3, fp, buffer + 6)
  a.swap(r3, u16)
  a.op('and', r3, 0x1fff)
  a.when(r3, 'ne', 0, 'located')
  a.op('add', r1, l3Offset)
  a.store(u32, headers, l4, r1)
  a.label('located')
  a.mov(r0, 0)
  a.exit()

  a.label('locateIpv6')
  a.load(u32, r1, skb, context.len)
  a.mov(r3, l3Offset)
  a.op('add', r3, 40)
  a.when(r3, 'gt', r1, 'located')
  load(a, l3Offset, 20)
  a.store(u32, headers, kind, etherTypeIpv6)
  a.mov(r1, skb)
  a.mov(r2, headers)
  a.mov(r3, l3Offset)
  a.op('add', r3, 40)
  a.load(u8, r4, fp, buffer + 6)
  a.call('walk')
  a.jump('located')
  emitWalk(a)
}

/** Copies packet bytes to the buffer and loads the first two into r1. Returns if the packet is too short. */
function load(a: Assembler, offset: Operand, size: number): void {
  a.mov(r1, skb)
  a.mov(r2, offset)
  a.mov(r3, fp)
  a.op('add', r3, buffer)
  a.mov(r4, size)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, 'located')
  a.load(u16, r1, fp, buffer)
}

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
  a.mov(r1, skb).mov(r2, fp).op('add', r2, stack.headers.at).call('locate')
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
  a.begin('locate').mov(skb, r1).mov(headers, r2)
  // This is an opaque zero, as in extract.ts.
  a.load(u32, r1, skb, context.len)
    .op('xor', r1, r1)
    .store(u32, headers, l4, r1)
    .store(u32, headers, proto, r1)
  a.store(u32, headers, kind, kindNone).mov(l3Offset, 14)
  a.load(u32, r1, skb, context.vlanPresent).when(r1, 'eq', 0, 'locateInline')
  a.load(u32, r1, skb, context.vlanProto).when(r1, 'ne', wireVlan, 'located')
  load(a, 12, 2)
  a.jump('locateType')
  a.label('locateInline')
  load(a, 12, 2)
  a.when(r1, 'ne', wireVlan, 'locateType').mov(l3Offset, 18)
  load(a, 16, 2)

  a.label('locateType').store(u32, headers, l3, l3Offset)
  a.when(r1, 'eq', wireIpv4, 'locateIpv4').when(r1, 'eq', wireIpv6, 'locateIpv6')
  a.when(r1, 'ne', wireArp, 'located')
  load(a, l3Offset, 20)
  a.when(r1, 'ne', 0x0100, 'located').load(u16, r1, fp, buffer + 2)
  a.when(r1, 'ne', wireIpv4, 'located').load(u16, r1, fp, buffer + 4)
  a.when(r1, 'ne', 0x0406, 'located').load(u32, r1, skb, context.len)
  a.mov(r2, l3Offset).op('add', r2, 28).when(r2, 'gt', r1, 'located')
  a.store(u32, headers, kind, etherTypeArp).jump('located')

  a.label('locateIpv4')
  load(a, l3Offset, 20)
  a.op('and', r1, 15).op('shl', r1, 2).when(r1, 'lt', 20, 'located')
  a.store(u32, headers, kind, etherTypeIpv4)
    .load(u8, r2, fp, buffer + 9)
    .store(u32, headers, proto, r2)
  a.load(u16, r3, fp, buffer + 6)
    .swap(r3, u16)
    .op('and', r3, 0x1fff)
    .when(r3, 'ne', 0, 'located')
  a.op('add', r1, l3Offset).store(u32, headers, l4, r1)
  a.label('located').mov(r0, 0).exit()

  a.label('locateIpv6').load(u32, r1, skb, context.len).mov(r3, l3Offset).op('add', r3, 40)
  a.when(r3, 'gt', r1, 'located')
  load(a, l3Offset, 20)
  a.store(u32, headers, kind, etherTypeIpv6)
  a.mov(r1, skb).mov(r2, headers).mov(r3, l3Offset).op('add', r3, 40)
  a.load(u8, r4, fp, buffer + 6)
    .call('walk')
    .jump('located')
  emitWalk(a)
}

/** Copies packet bytes to the buffer and loads the first two into r1. Returns if the packet is too short. */
function load(a: Assembler, offset: Operand, size: number): void {
  a.mov(r1, skb).mov(r2, offset).mov(r3, fp).op('add', r3, buffer).mov(r4, size)
  a.helper(helper.loadBytes).when(r0, 'ne', 0, 'located').load(u16, r1, fp, buffer)
}

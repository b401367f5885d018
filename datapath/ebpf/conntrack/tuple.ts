/**
 * The emitter that reads a connection's tuple from the packet in its current state. It implements
 * `connectionOf` in packet/connection.ts.
 *
 * Registers: see frame.ts.
 */

import { protoFragment, protoNone, protoUnreadable } from '../../../packet/extension.ts'
import {
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../../packet/extract.ts'
import { type Assembler, fp, r1, r2, r3, u8, u16, u32 } from '../assembler.ts'
import { context, skb } from '../kernel.ts'
import { headerField, headers, loadBytes, local, packetFlags, setBits, swapPorts } from './frame.ts'

/**
 * Reads the addresses and ports into `local.key`. Falls through with the protocol and IP version in r1,
 * encoded as in a key.
 *
 *   if (not IP) goto .other
 *   read the addresses; if (later fragment) goto .later
 *   TCP, UDP, SCTP:  read the ports, and TCP's flags and numbers
 *   ICMP echo:       use the id as both ports
 *   ICMP error:      use the reversed tuple of the quoted packet
 *   other ICMP:      goto .other
 */
export function emitTuple(a: Assembler): void {
  a.load(u32, r1, headers, headerField.kind)
  a.when(r1, 'eq', etherTypeIpv6, '.ipv6')
  a.when(r1, 'ne', etherTypeIpv4, '.other')
  emitIpv4(a)
  emitIpv6(a)
  emitPorts(a)
  emitIcmp(a, false)
  emitIcmp(a, true)
  // Both endpoints of an echo use its id as their port.
  a.label('.echo')
  a.load(u16, r1, fp, local.buffer + 4)
  a.swap(r1, u16)
  a.op('mul', r1, 0x1_0001)
  a.store(u32, fp, local.ports, r1)

  a.label('.tupleRead')
  a.load(u32, r1, fp, local.protocol)
  a.load(u32, r2, headers, headerField.kind)
  a.mov(r3, 4 << 8)
  a.when(r2, 'eq', etherTypeIpv4, '.version')
  a.mov(r3, 6 << 8)
  a.label('.version')
  a.op('or', r1, r3)
}

/** Copies a word from `local.buffer` to `local.addresses`, converting it to host order. */
function copyAddressWord(a: Assembler, from: number, to: number): void {
  a.load(u32, r1, fp, local.buffer + from)
  a.swap(r1, u32)
  a.store(u32, fp, local.addresses + to, r1)
}

function emitIpv4(a: Assembler): void {
  a.load(u32, r2, headers, headerField.l3)
  loadBytes(a, 20)
  copyAddressWord(a, 12, 0)
  copyAddressWord(a, 16, 16)
  a.op('xor', r1, r1)
  for (const at of [4, 8, 12, 20, 24, 28]) a.store(u32, fp, local.addresses + at, r1)
  // The total length of a packet of over 64 kB is 0.
  a.load(u16, r2, fp, local.buffer + 2)
  a.swap(r2, u16)
  a.when(r2, 'eq', 0, '.padded')
  a.load(u32, r1, headers, headerField.l3)
  a.op('add', r2, r1)
  a.load(u32, r1, skb, context.len)
  a.when(r1, 'le', r2, '.padded')
  a.op('sub', r1, r2)
  a.store(u16, fp, local.padding, r1)
  a.label('.padded')
  a.load(u16, r1, fp, local.buffer + 6)
  a.swap(r1, u16)
  a.when(r1, 'set', 0x1fff, '.later')
  a.op('and', r1, 0x2000)
  a.when(r1, 'eq', 0, '.ports')
  setBits(a, local.flags, packetFlags.isFirst)
  a.jump('.ports')
}

function emitIpv6(a: Assembler): void {
  a.label('.ipv6')
  a.load(u32, r2, headers, headerField.l3)
  loadBytes(a, 40)
  for (let at = 0; at < 32; at += 4) copyAddressWord(a, 8 + at, at)
  a.load(u32, r1, headers, headerField.proto)
  a.when(r1, 'eq', protoFragment, '.later')
  a.load(u8, r1, fp, local.buffer + 6)
  a.when(r1, 'ne', protoFragment, '.ports')
  setBits(a, local.flags, packetFlags.isFirst)
}

function emitPorts(a: Assembler): void {
  a.label('.ports')
  a.load(u32, r1, headers, headerField.proto)
  a.store(u32, fp, local.protocol, r1)
  a.when(r1, 'eq', protoUnreadable, '.other')
  a.when(r1, 'eq', protoNone, '.other')
  a.load(u32, r3, headers, headerField.kind)
  a.load(u32, r2, headers, headerField.l4)
  a.when(r3, 'eq', etherTypeIpv6, '.over6')
  a.when(r1, 'eq', protoIcmp, '.icmpv4')
  a.jump('.transport')
  a.label('.over6')
  a.when(r1, 'eq', protoIcmpv6, '.icmpv6')
  a.label('.transport')
  a.when(r2, 'eq', 0, '.tupleRead')
  a.when(r1, 'eq', protoTcp, '.tcp')
  a.when(r1, 'eq', protoUdp, '.udp')
  a.when(r1, 'ne', protoSctp, '.tupleRead')
  a.label('.udp')
  loadBytes(a, 4, '.tupleRead')
  a.jump('.storePorts')
  a.label('.tcp')
  loadBytes(a, 14, '.tupleRead')
  a.load(u16, r1, fp, local.buffer + 12)
  a.swap(r1, u16)
  a.store(u16, fp, local.tcpFlags, r1)
  a.load(u32, r1, fp, local.buffer + 4)
  a.swap(r1, u32)
  a.store(u32, fp, local.sequence, r1)
  a.load(u32, r1, fp, local.buffer + 8)
  a.swap(r1, u32)
  a.store(u32, fp, local.acknowledgment, r1)
  a.label('.storePorts')
  a.load(u32, r1, fp, local.buffer)
  a.swap(r1, u32)
  swapPorts(a)
  a.store(u32, fp, local.ports, r1)
  a.jump('.tupleRead')
}

/** Classifies an ICMP message as an echo or an error. Expects the offset of the message in r2. */
function emitIcmp(a: Assembler, isIpv6: boolean): void {
  const [request, reply] = isIpv6 ? [128, 129] : [8, 0]
  const echo = a.unique('echo')
  const error = a.unique('error')
  a.label(isIpv6 ? '.icmpv6' : '.icmpv4')
  a.when(r2, 'eq', 0, '.other')
  loadBytes(a, 8)
  a.load(u8, r1, fp, local.buffer)
  a.mov(r2, packetFlags.isEcho | packetFlags.isRequest)
  a.when(r1, 'eq', request, echo)
  a.mov(r2, packetFlags.isEcho)
  a.when(r1, 'eq', reply, echo)
  if (isIpv6) a.when(r1, 'lt', request, error)
  else for (const type of [3, 4, 5, 11, 12]) a.when(r1, 'eq', type, error)
  a.jump('.other')
  a.label(echo)
  setBits(a, local.flags, r2)
  a.jump('.echo')
  a.label(error)
  setBits(a, local.flags, packetFlags.isError)
  emitQuote(a, isIpv6, request, reply)
}

/** Reads the reversed tuple of the quoted packet, because the error travels in its reply direction. */
function emitQuote(a: Assembler, isIpv6: boolean, request: number, reply: number): void {
  const plain = a.unique('plain')
  const ports = a.unique('ports')
  const echo = a.unique('echo')
  const [size, protocolAt, src, dst] = isIpv6 ? [40, 6, 8, 24] : [20, 9, 12, 16]
  a.load(u32, r2, headers, headerField.l4)
  a.op('add', r2, 8)
  loadBytes(a, size)
  a.load(u8, r1, fp, local.buffer + protocolAt)
  a.store(u32, fp, local.protocol, r1)
  // The destination of the error must be the quoted source.
  a.mov(r3, 0)
  for (let at = 0; at < (isIpv6 ? 16 : 4); at += 4) {
    a.load(u32, r1, fp, local.buffer + src + at)
    a.swap(r1, u32)
    a.load(u32, r2, fp, local.addresses + 16 + at)
    a.op('xor', r1, r2)
    a.op('or', r3, r1)
    copyAddressWord(a, dst + at, at)
  }
  a.when(r3, 'ne', 0, '.other')
  a.load(u32, r2, headers, headerField.l4)
  if (isIpv6) a.op('add', r2, 48)
  else {
    a.load(u16, r1, fp, local.buffer + 6)
    a.swap(r1, u16)
    a.when(r1, 'set', 0x1fff, '.other')
    a.load(u8, r1, fp, local.buffer)
    a.op('and', r1, 15)
    a.op('shl', r1, 2)
    a.op('add', r2, r1)
    a.op('add', r2, 8)
  }
  loadBytes(a, 8)
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'ne', isIpv6 ? protoIcmpv6 : protoIcmp, plain)
  a.load(u8, r1, fp, local.buffer)
  a.mov(r2, packetFlags.isEcho)
  a.when(r1, 'eq', request, echo)
  a.mov(r2, packetFlags.isEcho | packetFlags.isRequest)
  a.when(r1, 'ne', reply, '.other')
  a.label(echo)
  setBits(a, local.flags, r2)
  a.jump('.echo')
  a.label(plain)
  for (const protocol of [protoTcp, protoUdp, protoSctp]) a.when(r1, 'eq', protocol, ports)
  a.jump('.tupleRead')
  a.label(ports)
  a.load(u32, r1, fp, local.buffer)
  a.swap(r1, u32)
  a.store(u32, fp, local.ports, r1)
  a.jump('.tupleRead')
}

/** Sets r1 to the IP Identification of a fragment. Jumps to `otherwise` if it cannot be read. */
export function emitDatagramId(a: Assembler, otherwise: string): void {
  const ipv6 = a.unique('id6')
  const done = a.unique('id')
  a.load(u32, r2, headers, headerField.l3)
  a.load(u32, r1, headers, headerField.kind)
  a.when(r1, 'eq', etherTypeIpv6, ipv6)
  a.op('add', r2, 4)
  loadBytes(a, 2, otherwise)
  a.load(u16, r1, fp, local.buffer)
  a.swap(r1, u16)
  a.jump(done)
  a.label(ipv6)
  loadBytes(a, 48, otherwise)
  a.load(u8, r1, fp, local.buffer + 6)
  a.when(r1, 'ne', protoFragment, otherwise)
  a.load(u32, r1, fp, local.buffer + 44)
  a.swap(r1, u32)
  a.label(done)
}

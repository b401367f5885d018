/**
 * Reads the ends of a packet's connection, as packet/connection.ts does, from the packet as it is now.
 * Goes on behind its code; or at `.later` with the addresses of a later fragment, or at `.other` when
 * the packet is of no connection.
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
import { type Assembler, r1, r2, r3 } from '../assembler.ts'
import { join, known, loadBytes, own, place, turnPorts } from './frame.ts'

/** Leaves protocol and version of IP in r1, as they stand in a key. */
export function emitEnds(a: Assembler): void {
  a.load(32, 1, 7, place.kind).when(1, 'eq', etherTypeIpv6, '.ipv6')
  a.when(1, 'ne', etherTypeIpv4, '.other')
  emitIpv4(a)
  emitIpv6(a)
  emitPorts(a)
  emitIcmp(a, false)
  emitIcmp(a, true)
  // Each end of an echo has its id.
  a.label('.echo').load(16, 1, 10, own.buffer + 4)
  a.swap(1, 16).op('mul', 1, 0x1_0001).store(32, 10, own.ports, r1)

  a.label('.ends').load(32, 1, 10, own.protocol).load(32, 2, 7, place.kind)
  a.mov(3, 4 << 8).when(2, 'eq', etherTypeIpv4, '.version')
  a.mov(3, 6 << 8)
  a.label('.version').op('or', 1, r3)
}

/** A word of the buffer, in this machine's order, to the ends. */
function takeWord(a: Assembler, from: number, to: number): void {
  a.load(32, 1, 10, own.buffer + from).swap(1, 32)
  a.store(32, 10, own.ends + to, r1)
}

function emitIpv4(a: Assembler): void {
  a.load(32, 2, 7, place.l3)
  loadBytes(a, 20)
  takeWord(a, 12, 0)
  takeWord(a, 16, 16)
  a.op('xor', 1, r1)
  for (const at of [4, 8, 12, 20, 24, 28]) a.store(32, 10, own.ends + at, r1)
  a.load(16, 1, 10, own.buffer + 6).swap(1, 16)
  a.when(1, 'set', 0x1fff, '.later').op('and', 1, 0x2000).when(1, 'eq', 0, '.ports')
  join(a, own.known, known.isFirst).jump('.ports')
}

function emitIpv6(a: Assembler): void {
  a.label('.ipv6').load(32, 2, 7, place.l3)
  loadBytes(a, 40)
  for (let at = 0; at < 32; at += 4) takeWord(a, 8 + at, at)
  a.load(32, 1, 7, place.proto).when(1, 'eq', protoFragment, '.later')
  a.load(8, 1, 10, own.buffer + 6).when(1, 'ne', protoFragment, '.ports')
  join(a, own.known, known.isFirst)
}

function emitPorts(a: Assembler): void {
  a.label('.ports').load(32, 1, 7, place.proto).store(32, 10, own.protocol, r1)
  a.when(1, 'eq', protoUnreadable, '.other').when(1, 'eq', protoNone, '.other')
  a.load(32, 3, 7, place.kind).load(32, 2, 7, place.l4)
  a.when(3, 'eq', etherTypeIpv6, '.over6').when(1, 'eq', protoIcmp, '.icmpv4')
  a.jump('.transport')
  a.label('.over6').when(1, 'eq', protoIcmpv6, '.icmpv6')
  a.label('.transport').when(2, 'eq', 0, '.ends').when(1, 'eq', protoTcp, '.tcp')
  a.when(1, 'eq', protoUdp, '.udp').when(1, 'ne', protoSctp, '.ends')
  a.label('.udp')
  loadBytes(a, 4, '.ends')
  a.jump('.sent')
  a.label('.tcp')
  loadBytes(a, 14, '.ends')
  a.load(16, 1, 10, own.buffer + 12)
    .swap(1, 16)
    .store(32, 10, own.tcpFlags, r1)
  a.load(32, 1, 10, own.buffer + 4)
    .swap(1, 32)
    .store(32, 10, own.sequence, r1)
  a.load(32, 1, 10, own.buffer + 8)
    .swap(1, 32)
    .store(32, 10, own.acknowledgment, r1)
  a.label('.sent').load(32, 1, 10, own.buffer).swap(1, 32)
  turnPorts(a).store(32, 10, own.ports, r1).jump('.ends')
}

/** Types as packet/connection.ts has them. r2 is where the message starts. */
function emitIcmp(a: Assembler, isIpv6: boolean): void {
  const [request, reply] = isIpv6 ? [128, 129] : [8, 0]
  const [echo, error] = [a.unique('echo'), a.unique('error')]
  a.label(isIpv6 ? '.icmpv6' : '.icmpv4').when(2, 'eq', 0, '.other')
  loadBytes(a, 8)
  a.load(8, 1, 10, own.buffer).mov(2, known.isEcho | known.isAsking)
  a.when(1, 'eq', request, echo).mov(2, known.isEcho).when(1, 'eq', reply, echo)
  if (isIpv6) a.when(1, 'lt', request, error)
  else for (const type of [3, 4, 5, 11, 12]) a.when(1, 'eq', type, error)
  a.jump('.other').label(echo)
  join(a, own.known, r2).jump('.echo').label(error)
  join(a, own.known, known.isError)
  emitQuote(a, isIpv6, request, reply)
}

/** The quoted packet's ends, turned round: the error is on the way of its answers. */
function emitQuote(a: Assembler, isIpv6: boolean, request: number, reply: number): void {
  const [plain, ports, echo] = [a.unique('plain'), a.unique('ports'), a.unique('echo')]
  const [size, protocolAt, src, dst] = isIpv6 ? [40, 6, 8, 24] : [20, 9, 12, 16]
  a.load(32, 2, 7, place.l4).op('add', 2, 8)
  loadBytes(a, size)
  a.load(8, 1, 10, own.buffer + protocolAt).store(32, 10, own.protocol, r1)
  // The error's own destination must be the quoted source.
  a.mov(3, 0)
  for (let at = 0; at < (isIpv6 ? 16 : 4); at += 4) {
    a.load(32, 1, 10, own.buffer + src + at).swap(1, 32)
    a.load(32, 2, 10, own.ends + 16 + at)
      .op('xor', 1, r2)
      .op('or', 3, r1)
    takeWord(a, dst + at, at)
  }
  a.when(3, 'ne', 0, '.other').load(32, 2, 7, place.l4)
  if (isIpv6) a.op('add', 2, 48)
  else {
    a.load(16, 1, 10, own.buffer + 6).swap(1, 16)
    a.when(1, 'set', 0x1fff, '.other')
    a.load(8, 1, 10, own.buffer).op('and', 1, 15).op('shl', 1, 2).op('add', 2, r1).op('add', 2, 8)
  }
  loadBytes(a, 8)
  a.load(32, 1, 10, own.protocol).when(1, 'ne', isIpv6 ? protoIcmpv6 : protoIcmp, plain)
  a.load(8, 1, 10, own.buffer).mov(2, known.isEcho)
  a.when(1, 'eq', request, echo).mov(2, known.isEcho | known.isAsking)
  a.when(1, 'ne', reply, '.other').label(echo)
  join(a, own.known, r2).jump('.echo').label(plain)
  for (const one of [protoTcp, protoUdp, protoSctp]) a.when(1, 'eq', one, ports)
  a.jump('.ends')
  a.label(ports).load(32, 1, 10, own.buffer).swap(1, 32).store(32, 10, own.ports, r1).jump('.ends')
}

/** r1 = the Identification of a fragment; to `otherwise` where it cannot be read. */
export function emitDatagramId(a: Assembler, otherwise: string): void {
  const [ipv6, done] = [a.unique('id6'), a.unique('id')]
  a.load(32, 2, 7, place.l3).load(32, 1, 7, place.kind).when(1, 'eq', etherTypeIpv6, ipv6)
  a.op('add', 2, 4)
  loadBytes(a, 2, otherwise)
  a.load(16, 1, 10, own.buffer).swap(1, 16).jump(done)
  a.label(ipv6)
  loadBytes(a, 48, otherwise)
  a.load(8, 1, 10, own.buffer + 6).when(1, 'ne', protoFragment, otherwise)
  a.load(32, 1, 10, own.buffer + 44).swap(1, 32)
  a.label(done)
}

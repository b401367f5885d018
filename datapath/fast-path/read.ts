/** Reads a packet's tuple. Only IPv4 without options and without a VLAN tag is read; all else is passed. */
import { protoIcmp, protoTcp, protoUdp } from '../../packet/extract.ts'
import { type Assembler, r1, r2 } from '../ebpf/assembler.ts'
import { context, wireIpv4 } from '../ebpf/kernel.ts'
import { copy, loadBytes, remove } from './emit.ts'
import { type Side, sides, stack, tuple } from './layout.ts'

/** Bytes from the start of the frame. */
export const frame = { ip: 14, l4: 34, quote: 42 } as const
/** RFC 791, section 3.1; then what follows a header without options. */
export const ip = {
  id: 4,
  fragment: 6,
  ttl: 8,
  protocol: 9,
  checksum: 10,
  src: 12,
  dst: 16,
  l4: 20,
} as const
/** Bits of `ip.fragment` as they look when loaded from the wire without a swap. */
export const wireFragment = { more: 0x0020, offset: 0xff1f } as const

const plainHeader = 0x45
/** RFC 792: destination unreachable, time exceeded, parameter problem. */
const icmpErrors = [3, 11, 12] as const

/** Where the ends of a tuple stand, from the start of the header of IPv4. */
export interface Ends {
  readonly near: number
  readonly far: number
  readonly nearPort: number
  readonly farPort: number
}

const leaving: Ends = { near: ip.src, far: ip.dst, nearPort: ip.l4, farPort: ip.l4 + 2 }
const entering: Ends = { near: ip.dst, far: ip.src, nearPort: ip.l4 + 2, farPort: ip.l4 }

/** Of a packet that comes from a side. */
export function endsOf(from: Side): Ends {
  return from === 'inside' ? leaving : entering
}

/** Of the packet that it quotes, which went the other way. */
export function quotedEndsOf(from: Side): Ends {
  return from === 'inside' ? entering : leaving
}

/** Puts the header on the stack. */
export function readHeader(a: Assembler): void {
  a.load(32, 1, 6, context.protocol).when(1, 'ne', wireIpv4, 'pass')
  a.load(32, 1, 6, context.vlanPresent).when(1, 'ne', 0, 'pass')
  // A last fragment may have less than 8 bytes.
  a.store(64, 10, stack.header + 16, 0).store(64, 10, stack.header + 24, 0)
  a.store(64, 10, stack.acknowledgment, 0).store(32, 10, stack.slot, 0)
  loadBytes(a, stack.header, frame.ip, ip.l4)
  a.load(8, 1, 10, stack.header).when(1, 'ne', plainHeader, 'pass')
}

/** Falls through with the tuple of TCP or UDP, or jumps to `laterFragment` or `icmp`. */
export function readTuple(a: Assembler, from: Side): void {
  a.load(16, 1, 10, stack.header + ip.fragment)
  a.when(1, 'set', wireFragment.offset | wireFragment.more, 'fragment')
  a.label('first')
  loadBytes(a, stack.header + ip.l4, frame.l4, 8)
  a.load(8, 1, 10, stack.header + ip.protocol).when(1, 'eq', protoIcmp, 'icmp')
  a.when(1, 'eq', protoUdp, 'ports').when(1, 'ne', protoTcp, 'pass')
  loadBytes(a, stack.acknowledgment, frame.l4 + 8, 6)
  a.jump('ports')

  a.label('fragment')
  writeDatagram(a, from)
  a.load(16, 1, 10, stack.header + ip.fragment).when(1, 'set', wireFragment.offset, 'laterFragment')
  // An Identification comes again, maybe with a datagram that is the host's.
  remove(a, 'fragments', stack.fragment).jump('first')

  a.label('ports')
  writeTuple(a, stack.tuple, stack.header, endsOf(from), from)
}

/** The key of `fragments`. */
export function writeDatagram(a: Assembler, from: Side): void {
  const ends = { ...endsOf(from), nearPort: ip.id, farPort: ip.id }
  writeTuple(a, stack.fragment, stack.header, ends, from)
}

/** Falls through with the tuple that an ICMP error quotes. */
export function readQuote(a: Assembler, from: Side): void {
  a.load(8, 1, 10, stack.header + ip.l4)
  for (const type of icmpErrors) a.when(1, 'eq', type, 'error')
  a.jump('pass').label('error')
  a.load(16, 1, 10, stack.header + ip.fragment).when(1, 'set', wireFragment.more, 'pass')
  loadBytes(a, stack.quote, frame.quote, ip.l4 + 8)
  a.load(8, 1, 10, stack.quote).when(1, 'ne', plainHeader, 'pass')
  a.load(16, 1, 10, stack.quote + ip.fragment).when(1, 'set', wireFragment.offset, 'pass')
  // An error goes to who sent the packet: RFC 5508, section 4.2.
  a.load(32, 1, 10, stack.header + ip.dst).load(32, 2, 10, stack.quote + ip.src)
  a.when(1, 'ne', r2, 'pass')
  writeTuple(a, stack.tuple, stack.quote, quotedEndsOf(from), from)
}

function writeTuple(a: Assembler, to: number, header: number, ends: Ends, side: Side): void {
  for (const end of ['near', 'far'] as const) copy(a, 32, to + tuple[end], header + ends[end])
  for (const end of ['nearPort', 'farPort'] as const)
    copy(a, 16, to + tuple[end], header + ends[end])
  a.load(8, 1, 10, header + ip.protocol).op('or', 1, sides[side] << 8)
  a.store(32, 10, to + tuple.protocol, r1)
}

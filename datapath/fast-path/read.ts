/**
 * The packet parser of the experimental fast path. It reads only untagged IPv4 without options, and passes
 * all other packets to the host. It uses `skb` and the scratch registers.
 */
import { protoIcmp, protoTcp, protoUdp } from '../../packet/extract.ts'
import { type Assembler, fp, r1, r2, u8, u16, u32, u64 } from '../ebpf/assembler.ts'
import { context, skb, wireIpv4 } from '../ebpf/kernel.ts'
import { copy, loadBytes, remove } from './emit.ts'
import { type Side, sides, stack, tuple } from './layout.ts'

/** Offsets from the start of the frame. */
export const frame = { ip: 14, l4: 34, quote: 42 } as const
/** Field offsets of the IPv4 header (RFC 791, section 3.1). `l4` assumes that there are no options. */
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
/** The bits of `ip.fragment` as a little-endian load returns them, without a byte swap. */
export const wireFragment = { more: 0x0020, offset: 0xff1f } as const

const plainHeader = 0x45
/** Destination unreachable, time exceeded and parameter problem (RFC 792). */
const icmpErrors = [3, 11, 12] as const

/** The offsets of a tuple's fields from the start of the IPv4 header. */
export interface TupleOffsets {
  readonly local: number
  readonly remote: number
  readonly localPort: number
  readonly remotePort: number
}

const outbound: TupleOffsets = {
  local: ip.src,
  remote: ip.dst,
  localPort: ip.l4,
  remotePort: ip.l4 + 2,
}
const inbound: TupleOffsets = {
  local: ip.dst,
  remote: ip.src,
  localPort: ip.l4 + 2,
  remotePort: ip.l4,
}

/** Returns the offsets for a packet that comes from the given side. */
export function offsetsOf(from: Side): TupleOffsets {
  return from === 'inside' ? outbound : inbound
}

/** Returns the offsets for the packet that an ICMP error quotes, which travelled in the opposite direction. */
export function quotedOffsetsOf(from: Side): TupleOffsets {
  return from === 'inside' ? inbound : outbound
}

/** Copies the IPv4 header to the stack, or jumps to `pass`. */
export function readHeader(a: Assembler): void {
  a.load(u32, r1, skb, context.protocol).when(r1, 'ne', wireIpv4, 'pass')
  a.load(u32, r1, skb, context.vlanPresent).when(r1, 'ne', 0, 'pass')
  // A last fragment may have fewer than 8 bytes of payload.
  a.store(u64, fp, stack.header + 16, 0).store(u64, fp, stack.header + 24, 0)
  a.store(u64, fp, stack.acknowledgment, 0).store(u32, fp, stack.slot, 0)
  loadBytes(a, stack.header, frame.ip, ip.l4)
  a.load(u8, r1, fp, stack.header).when(r1, 'ne', plainHeader, 'pass')
}

/**
 * Reads the tuple of a TCP or UDP packet into `stack.tuple` and falls through.
 *
 *   if (later fragment) goto laterFragment
 *   if (first fragment) delete its stale entry in `fragments`
 *   if (ICMP) goto icmp
 *   if (not TCP or UDP) goto pass
 */
export function readTuple(a: Assembler, from: Side): void {
  a.load(u16, r1, fp, stack.header + ip.fragment)
  a.when(r1, 'set', wireFragment.offset | wireFragment.more, 'fragment')
  a.label('first')
  loadBytes(a, stack.header + ip.l4, frame.l4, 8)
  a.load(u8, r1, fp, stack.header + ip.protocol).when(r1, 'eq', protoIcmp, 'icmp')
  a.when(r1, 'eq', protoUdp, 'ports').when(r1, 'ne', protoTcp, 'pass')
  loadBytes(a, stack.acknowledgment, frame.l4 + 8, 6)
  a.jump('ports')

  a.label('fragment')
  writeDatagram(a, from)
  a.load(u16, r1, fp, stack.header + ip.fragment).when(
    r1,
    'set',
    wireFragment.offset,
    'laterFragment',
  )
  // Identification values are reused, possibly for a datagram that the host must handle.
  remove(a, 'fragments', stack.fragment).jump('first')

  a.label('ports')
  writeTuple(a, stack.tuple, stack.header, offsetsOf(from), from)
}

/** Builds the key for `fragments`. */
export function writeDatagram(a: Assembler, from: Side): void {
  const offsets = { ...offsetsOf(from), localPort: ip.id, remotePort: ip.id }
  writeTuple(a, stack.fragment, stack.header, offsets, from)
}

/** Reads the tuple that an ICMP error quotes and falls through, or jumps to `pass`. */
export function readQuote(a: Assembler, from: Side): void {
  a.load(u8, r1, fp, stack.header + ip.l4)
  for (const type of icmpErrors) a.when(r1, 'eq', type, 'error')
  a.jump('pass').label('error')
  a.load(u16, r1, fp, stack.header + ip.fragment).when(r1, 'set', wireFragment.more, 'pass')
  loadBytes(a, stack.quote, frame.quote, ip.l4 + 8)
  a.load(u8, r1, fp, stack.quote).when(r1, 'ne', plainHeader, 'pass')
  a.load(u16, r1, fp, stack.quote + ip.fragment).when(r1, 'set', wireFragment.offset, 'pass')
  // An error must be addressed to the sender of the quoted packet (RFC 5508, section 4.2).
  a.load(u32, r1, fp, stack.header + ip.dst).load(u32, r2, fp, stack.quote + ip.src)
  a.when(r1, 'ne', r2, 'pass')
  writeTuple(a, stack.tuple, stack.quote, quotedOffsetsOf(from), from)
}

function writeTuple(
  a: Assembler,
  to: number,
  header: number,
  offsets: TupleOffsets,
  side: Side,
): void {
  for (const field of ['local', 'remote'] as const)
    copy(a, u32, to + tuple[field], header + offsets[field])
  for (const field of ['localPort', 'remotePort'] as const)
    copy(a, u16, to + tuple[field], header + offsets[field])
  a.load(u8, r1, fp, header + ip.protocol).op('or', r1, sides[side] << 8)
  a.store(u32, fp, to + tuple.protocol, r1)
}

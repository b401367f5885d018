/**
 * The NAT emitters of the experimental fast path. They replace the local endpoint of a packet from one side
 * with the local endpoint that `conn` has for the other side, and update the checksums.
 */
import { protoTcp } from '../../packet/extract.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u8, u16, u32 } from '../ebpf/assembler.ts'
import { checksumFlags, helper, skb } from '../ebpf/kernel.ts'
import { conn, storeBytes } from './emit.ts'
import { connection, type Side, stack, tuple } from './layout.ts'
import { frame, ip, offsetsOf, quotedOffsetsOf } from './read.ts'

/** The offset of the checksum in each transport header. */
const checksumAt = { tcp: 16, udp: 6, icmp: 2 } as const

function otherSide(from: Side): number {
  return from === 'inside' ? connection.outside : connection.inside
}

/**
 * Rewrites the TCP or UDP port.
 *
 *   l4_csum_replace(old address, new address); l4_csum_replace(old port, new port)
 *   store_bytes(new port)
 */
export function translatePort(a: Assembler, from: Side): void {
  const to = otherSide(from)
  for (const [field, width, flags] of [
    [tuple.local, u32, checksumFlags.pseudoHeader | 4],
    [tuple.localPort, u16, 2],
  ] as const) {
    const selected = a.unique('known')
    a.mov(r2, frame.l4 + checksumAt.tcp).mov(r5, flags)
    a.load(u8, r1, fp, stack.tuple + tuple.protocol).when(r1, 'eq', protoTcp, selected)
    a.mov(r2, frame.l4 + checksumAt.udp).mov(r5, flags | checksumFlags.zeroMeansNone)
    a.label(selected).load(width, r3, fp, stack.tuple + field)
    replaceInChecksum(a.load(width, r4, conn, to + field))
  }
  storeBytes(a, frame.ip + offsetsOf(from).localPort, [conn, to + tuple.localPort], 2)
}

/** Rewrites the packet that an ICMP error quotes. Its transport checksum is not updated (RFC 5508, section 4.1). */
export function translateQuote(a: Assembler, from: Side): void {
  const [to, { local, localPort }] = [otherSide(from), quotedOffsetsOf(from)]
  a.mov(r2, frame.l4 + checksumAt.icmp).mov(r5, 2)
  a.load(u16, r3, fp, stack.tuple + tuple.localPort)
  replaceInChecksum(a.load(u16, r4, conn, to + tuple.localPort))
  storeBytes(a, frame.quote + localPort, [conn, to + tuple.localPort], 2)
  // A valid IP header always has the same sum, so this does not affect the ICMP checksum.
  rewriteHeader(a, { copy: stack.quote, offset: frame.quote, addressAt: local, to, isHop: false })
}

/** Rewrites the address. `isHop` also decrements the TTL, as the host would have done. */
export function translateAddress(a: Assembler, from: Side, isHop: boolean): void {
  const { local } = offsetsOf(from)
  rewriteHeader(a, {
    copy: stack.header,
    offset: frame.ip,
    addressAt: local,
    to: otherSide(from),
    isHop,
  })
}

/** Updates the checksum at offset r2 for a change from r3 to r4. r5 holds the helper's flags. */
function replaceInChecksum(a: Assembler): void {
  a.mov(r1, skb).helper(helper.l4CsumReplace).when(r0, 'ne', 0, 'drop')
}

interface HeaderChange {
  /** The offset of the header's copy on the stack. `offset` is its offset in the frame. */
  readonly copy: number
  readonly offset: number
  /** The offset of the address in the header. `to` is the offset of the tuple in `conn` with the new address. */
  readonly addressAt: number
  readonly to: number
  readonly isHop: boolean
}

/**
 * Rewrites the stack copy of an IP header and stores it. The checksum, in r3, follows RFC 1624, equation 3:
 * HC' = ~(~HC + ~m + m'). The result is independent of byte order.
 */
function rewriteHeader(a: Assembler, { copy, offset, addressAt, to, isHop }: HeaderChange): void {
  a.load(u16, r3, fp, copy + ip.checksum).op('xor', r3, 0xffff)
  a.load(u32, r1, fp, copy + addressAt).op32('xor', r1, -1)
  a.load(u32, r2, conn, to + tuple.local).store(u32, fp, copy + addressAt, r2)
  a.op('add', r3, r1).op('add', r3, r2)
  if (isHop) {
    a.load(u8, r1, fp, copy + ip.ttl).op('sub', r1, 1)
    a.store(u8, fp, copy + ip.ttl, r1).op('add', r3, 0xfffe)
  }
  for (let fold = 0; fold < 3; fold++)
    a.mov(r1, r3).op('shr', r1, 16).op('and', r3, 0xffff).op('add', r3, r1)
  a.op('xor', r3, 0xffff).store(u16, fp, copy + ip.checksum, r3)
  storeBytes(a, offset + ip.ttl, copy + ip.ttl, ip.l4 - ip.ttl)
}

/** Gives a packet from one side the near end of the other, of the connection at r7. Checksums follow. */
import { protoTcp } from '../../packet/extract.ts'
import { type Assembler, r1, r2, r3 } from '../ebpf/assembler.ts'
import { checksumFlags, helper } from '../ebpf/kernel.ts'
import { storeBytes } from './emit.ts'
import { connection, type Side, stack, tuple } from './layout.ts'
import { endsOf, frame, ip, quotedEndsOf } from './read.ts'

/** Bytes from the start of each header. */
const checksumAt = { tcp: 16, udp: 6, icmp: 2 } as const

function otherSide(from: Side): number {
  return from === 'inside' ? connection.outside : connection.inside
}

/** The port of TCP or UDP, and their checksum, which covers the address, too. */
export function translatePort(a: Assembler, from: Side): void {
  const to = otherSide(from)
  for (const [end, width, flags] of [
    [tuple.near, 32, checksumFlags.pseudoHeader | 4],
    [tuple.nearPort, 16, 2],
  ] as const) {
    const known = a.unique('known')
    a.mov(2, frame.l4 + checksumAt.tcp).mov(5, flags)
    a.load(8, 1, 10, stack.tuple + tuple.protocol).when(1, 'eq', protoTcp, known)
    a.mov(2, frame.l4 + checksumAt.udp).mov(5, flags | checksumFlags.zeroIsNone)
    a.label(known).load(width, 3, 10, stack.tuple + end)
    replaceInChecksum(a.load(width, 4, 7, to + end))
  }
  storeBytes(a, frame.ip + endsOf(from).nearPort, [7, to + tuple.nearPort], 2)
}

/** What an ICMP error quotes. The quote's own checksum of TCP or UDP is left: RFC 5508, section 4.1. */
export function translateQuote(a: Assembler, from: Side): void {
  const [to, { near, nearPort }] = [otherSide(from), quotedEndsOf(from)]
  a.mov(2, frame.l4 + checksumAt.icmp).mov(5, 2)
  a.load(16, 3, 10, stack.tuple + tuple.nearPort)
  replaceInChecksum(a.load(16, 4, 7, to + tuple.nearPort))
  storeBytes(a, frame.quote + nearPort, [7, to + tuple.nearPort], 2)
  // A header with its checksum sums up the same before and after.
  rewriteHeader(a, { copy: stack.quote, offset: frame.quote, near, to, isHop: false })
}

/** The address; `isHop` counts the time to live down, as the host would have. */
export function translateAddress(a: Assembler, from: Side, isHop: boolean): void {
  const { near } = endsOf(from)
  rewriteHeader(a, { copy: stack.header, offset: frame.ip, near, to: otherSide(from), isHop })
}

/** r3 becomes r4 in the checksum at r2; r5 are the helper's flags. */
function replaceInChecksum(a: Assembler): void {
  a.mov(1, { r: 6 }).helper(helper.l4CsumReplace).when(0, 'ne', 0, 'drop')
}

interface HeaderChange {
  /** Where the header is on the stack, and in the frame. */
  readonly copy: number
  readonly offset: number
  /** The address in it, and the tuple in the connection that has the new one. */
  readonly near: number
  readonly to: number
  readonly isHop: boolean
}

/** RFC 1624, equation 3: HC' = ~(~HC + ~m + m'). The order of bytes does not matter to it. */
function rewriteHeader(a: Assembler, { copy, offset, near, to, isHop }: HeaderChange): void {
  a.load(16, 3, 10, copy + ip.checksum).op('xor', 3, 0xffff)
  a.load(32, 1, 10, copy + near).op32('xor', 1, -1)
  a.load(32, 2, 7, to + tuple.near).store(32, 10, copy + near, r2)
  a.op('add', 3, r1).op('add', 3, r2)
  if (isHop) {
    a.load(8, 1, 10, copy + ip.ttl).op('sub', 1, 1)
    a.store(8, 10, copy + ip.ttl, r1).op('add', 3, 0xfffe)
  }
  for (let fold = 0; fold < 3; fold++)
    a.mov(1, r3).op('shr', 1, 16).op('and', 3, 0xffff).op('add', 3, r1)
  a.op('xor', 3, 0xffff).store(16, 10, copy + ip.checksum, r3)
  storeBytes(a, offset + ip.ttl, copy + ip.ttl, ip.l4 - ip.ttl)
}

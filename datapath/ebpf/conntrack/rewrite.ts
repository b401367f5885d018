/**
 * Gives a packet the ends that its connection says, as packet/translate.ts does: those of `own.other`,
 * turned round. Of an ICMP error the packet quoted changes, too. To `.failed` when a helper refuses.
 *
 * Each field goes the same way: what it is to the buffer, what it becomes behind that, their difference
 * to r9, and the checksums follow by that.
 */
import { ctStates } from '../../../packet/ct.ts'
import { etherTypeIpv6, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { type Assembler, r0, r1, r2, r3, r9 } from '../assembler.ts'
import { checksumFlags, context, helper } from '../kernel.ts'
import { connectionKey } from '../layout.ts'
import { compare, join, known, loadBytes, loadKnown, own, place } from './frame.ts'

const otherPorts = own.other + connectionKey.ports
const [was, becomes] = [own.buffer, own.buffer + 16]
/**
 * Offsets in the packet. `field` is what changes. `checksum` is that of TCP, UDP or ICMP, of the packet
 * or of the one it quotes, and 0 when there is none; `transport` is where that header starts.
 */
const at = {
  field: own.buffer + 36,
  checksum: own.buffer + 44,
  transport: own.buffer + 52,
} as const

export function emitRewrite(a: Assembler): void {
  // The source becomes the answers' destination, and the other way round.
  for (const [from, to, bit] of [
    [0, 16, ctStates.srcNat],
    [16, 0, ctStates.dstNat],
  ] as const) {
    const [ipv6, address, same] = [a.unique('ipv6'), a.unique('address'), a.unique('same')]
    const target = own.other + connectionKey.ends + to
    a.load(32, 1, 7, place.l4).when(1, 'eq', 0, address)
    a.load(16, 1, 10, own.ports + from / 8).load(16, 2, 10, otherPorts + to / 8)
    a.when(1, 'eq', r2, address)
    join(a, own.state, bit).label(address)
    compare(a, [10, own.ends + from], [10, target], 16)
    a.when(3, 'eq', 0, same)
    join(a, own.state, bit).load(32, 1, 7, place.kind).when(1, 'eq', etherTypeIpv6, ipv6)
    emitAddress(a, false, from === 0, target)
    a.jump(same).label(ipv6)
    emitAddress(a, true, from === 0, target)
    a.label(same)
  }
  emitPorts(a)
}

function emitAddress(a: Assembler, isIpv6: boolean, isSource: boolean, target: number): void {
  const done = a.unique('addressed')
  const [size, src] = isIpv6 ? [16, 8] : [4, 12]
  for (let word = 0; word < size; word += 4) {
    a.load(32, 1, 10, target + word).swap(1, 32)
    a.store(32, 10, becomes + word, r1)
  }
  a.load(32, 2, 7, place.l3).op('add', 2, isSource ? src : src + size)
  // The header of IPv6 has no checksum to make up for it, where the network card has summed the packet.
  replace(a, size, isIpv6 ? checksumFlags.recompute : 0)
  if (!isIpv6) followPlainly(a.load(32, 2, 7, place.l3).op('add', 2, 10))
  followInTransport(a, isIpv6 ? 'all' : 'butIcmp', checksumFlags.pseudoHeader)
  loadKnown(a, 1, known.isError).when(1, 'eq', 0, done)

  findQuoted(a)
  a.load(32, 2, 7, place.l4).op('add', 2, 8 + (isSource ? src + size : src))
  replace(a, size, 0)
  if (isIpv6) followInQuote(a)
  else {
    // The quoted header's checksum makes up for the address; the error's own for a change of the next.
    followPlainly(a.load(32, 2, 7, place.l4).op('add', 2, 8 + 10))
    loadKnown(a, 1, known.isEcho).when(1, 'ne', 0, done)
    followPlainly(a.load(32, 2, 10, at.checksum).when(2, 'eq', 0, done))
    followInError(a.mov(3, r9).mov(4, 0))
  }
  a.label(done)
}

/** Both ports as one word; of an echo its id with its number, which stays. */
function emitPorts(a: Assembler): void {
  a.load(32, 2, 7, place.l4).when(2, 'eq', 0, '.rewritten')
  a.load(32, 1, 10, otherPorts).mov(3, r1).op32('shl', 1, 16).op('shr', 3, 16).op('or', 1, r3)
  a.load(32, 3, 10, own.ports).when(1, 'eq', r3, '.rewritten')
  // As on the wire, the packet's source port is the answers' destination port: the higher half.
  a.load(32, 3, 10, otherPorts).store(32, 10, at.transport, r2)
  loadKnown(a, 0, known.isError).when(0, 'eq', 0, '.ordered').store(32, 10, becomes, r1)
  findQuoted(a)
  a.load(32, 3, 10, becomes).label('.ordered').swap(3, 32).store(32, 10, becomes, r3)
  a.load(32, 2, 10, at.transport)
  loadKnown(a, 1, known.isEcho).when(1, 'eq', 0, '.placed').op('add', 2, 6)
  loadBytes(a, 2, '.failed', becomes + 2)
  a.load(32, 2, 10, at.transport).op('add', 2, 4).label('.placed')
  replace(a, 4, 0)
  loadKnown(a, 1, known.isError).when(1, 'ne', 0, '.quotedPorts')
  followInTransport(a, 'all', 0)
  a.jump('.rewritten').label('.quotedPorts')
  followInQuote(a)
  a.label('.rewritten')
}

/** Writes `becomes` at offset r2 of the packet; r9 = the difference to what stood there. */
function replace(a: Assembler, size: number, flags: number): void {
  a.store(32, 10, at.field, r2)
  loadBytes(a, size, '.failed', was)
  a.pointAt(1, was).mov(2, size).pointAt(3, becomes).mov(4, size).mov(5, 0).helper(helper.csumDiff)
  a.mov(9, r0).mov(1, { r: 6 }).load(32, 2, 10, at.field).pointAt(3, becomes).mov(4, size)
  a.mov(5, flags).helper(helper.storeBytes).when(0, 'ne', 0, '.failed')
}

/** The checksum at offset r2 follows: one that no sender leaves to be completed. */
function followPlainly(a: Assembler): void {
  a.mov(1, { r: 6 }).mov(3, 0).mov(4, r9).mov(5, 4)
  a.helper(helper.l3CsumReplace).when(0, 'ne', 0, '.failed')
}

/** The checksum of the packet's own TCP, UDP or ICMP follows. */
function followInTransport(a: Assembler, which: 'all' | 'butIcmp', flags: number): void {
  const [found, done] = [a.unique('checksum'), a.unique('followed')]
  a.load(32, 2, 7, place.l4).when(2, 'eq', 0, done).load(32, 1, 7, place.proto)
  a.mov(5, flags | 4)
    .mov(3, 16)
    .when(1, 'eq', protoTcp, found)
  if (which === 'all') {
    a.mov(3, 2).when(1, 'eq', protoIcmpv6, found)
    loadKnown(a, 0, known.isEcho | known.isError).when(0, 'ne', 0, found)
  }
  a.when(1, 'ne', protoUdp, done).mov(3, 6).op('or', 5, checksumFlags.zeroIsNone)
  a.label(found).op('add', 2, r3).mov(1, { r: 6 }).mov(3, 0).mov(4, r9)
  a.helper(helper.l4CsumReplace).when(0, 'ne', 0, '.failed').label(done)
}

/** The quoted checksum follows, and so makes up for the change; without one the error's own does. */
function followInQuote(a: Assembler): void {
  const [none, done] = [a.unique('none'), a.unique('followed')]
  followPlainly(a.load(32, 2, 10, at.checksum).when(2, 'eq', 0, none))
  followInError(a.jump(done).label(none).mov(3, 0).mov(4, r9))
  a.label(done)
}

/** The checksum of the error follows r3 becoming r4. */
function followInError(a: Assembler): void {
  a.mov(1, { r: 6 }).load(32, 2, 7, place.l4).op('add', 2, 2).mov(5, 4)
  a.helper(helper.l4CsumReplace).when(0, 'ne', 0, '.failed')
}

/** Sets `at.transport` and `at.checksum` for the packet that an error quotes. */
function findQuoted(a: Assembler): void {
  const [sized, placed] = [a.unique('sized'), a.unique('placed')]
  const [none, done] = [a.unique('none'), a.unique('quoted')]
  a.mov(3, 40).load(32, 1, 7, place.kind).when(1, 'eq', etherTypeIpv6, sized)
  loadBytes(a.load(32, 2, 7, place.l4).op('add', 2, 8), 1, '.failed', was)
  a.load(8, 3, 10, was).op('and', 3, 15).op('shl', 3, 2)
  a.label(sized).load(32, 2, 7, place.l4).op('add', 2, 8).op('add', 2, r3)
  a.store(32, 10, at.transport, r2).mov(3, 2)
  loadKnown(a, 1, known.isEcho).when(1, 'ne', 0, placed).load(32, 1, 10, own.protocol)
  a.mov(3, 16).when(1, 'eq', protoTcp, placed).mov(3, 6).when(1, 'ne', protoUdp, none)
  a.label(placed).op('add', 2, r3).store(32, 10, at.checksum, r2)
  // The quote may end before it; one of UDP that is 0 is none.
  loadBytes(a, 2, none, was)
  a.load(32, 1, 10, own.protocol).when(1, 'ne', protoUdp, done)
  a.load(16, 1, 10, was).when(1, 'ne', 0, done).label(none)
  a.load(32, 1, 6, context.len).op('xor', 1, r1).store(32, 10, at.checksum, r1).label(done)
}

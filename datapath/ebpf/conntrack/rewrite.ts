/**
 * The emitter of the NAT rewrite. It implements packet/translate.ts. The packet gets the reversed tuple of
 * `local.otherKey`. In an ICMP error, the quoted packet is rewritten too. If a helper fails, the code jumps
 * to `.failed`.
 *
 * The IPv4 addresses of an ordinary packet are written together. Every other field is rewritten in the same way:
 *
 *   oldValue = the field; checksumDiff = csum_diff(oldValue, newValue)
 *   store newValue; add checksumDiff to each checksum that covers the field
 *
 * Registers: those of frame.ts, except that r9 is `checksumDiff`.
 */
import { ctStates } from '../../../packet/ct.ts'
import { etherTypeIpv6, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, r9, u8, u16, u32 } from '../assembler.ts'
import { checksumFlags, context, helper, skb } from '../kernel.ts'
import { connectionKey } from '../layout.ts'
import {
  compare,
  headerField,
  headers,
  loadBytes,
  loadPacketFlags,
  local,
  packetFlags,
  setBits,
} from './frame.ts'

const otherPorts = local.otherKey + connectionKey.ports
const oldValue = local.buffer
const newValue = local.buffer + 16
/** The checksum difference of the field that was rewritten last. */
const checksumDiff = r9

/**
 * Stack variables that hold packet offsets: the field being rewritten, the transport checksum (0 if
 * there is none) and the transport header. In an ICMP error, the last two refer to the quoted packet.
 */
const at = {
  field: local.buffer + 36,
  checksum: local.buffer + 44,
  transport: local.buffer + 52,
} as const

/**
 * Emits the rewrite.
 *
 *   for source and destination:
 *     if (the port or the address changes) state |= srcNat or dstNat
 *     if (the address changes) rewrite it
 *   if (a port changes) rewrite both ports
 */
export function emitRewrite(a: Assembler): void {
  // The source becomes the destination of the reply key, and vice versa.
  for (const [from, to, bit] of [
    [0, 16, ctStates.srcNat],
    [16, 0, ctStates.dstNat],
  ] as const) {
    const ipv6 = a.unique('ipv6')
    const address = a.unique('address')
    const same = a.unique('same')
    const target = local.otherKey + connectionKey.addresses + to
    a.load(u32, r1, headers, headerField.l4)
    a.when(r1, 'eq', 0, address)
    a.load(u16, r1, fp, local.ports + from / 8)
    a.load(u16, r2, fp, otherPorts + to / 8)
    a.when(r1, 'eq', r2, address)
    setBits(a, local.state, bit)
    a.label(address)
    compare(a, [fp, local.addresses + from], [fp, target], 16)
    a.when(r3, 'eq', 0, same)
    setBits(a, local.state, bit)
    a.load(u32, r1, headers, headerField.kind)
    a.when(r1, 'eq', etherTypeIpv6, ipv6)
    loadPacketFlags(a, r1, packetFlags.isError)
    a.when(r1, 'eq', 0, same)
    emitAddress(a, false, from === 0, target)
    a.jump(same)
    a.label(ipv6)
    emitAddress(a, true, from === 0, target)
    a.label(same)
  }
  emitBothAddresses(a)
  emitPorts(a)
}

/** Rewrites the addresses of an IPv4 packet that is no ICMP error. The tuple has the old ones, which saves calls. */
function emitBothAddresses(a: Assembler): void {
  const done = a.unique('addressed')
  const targets = local.otherKey + connectionKey.addresses
  a.load(u32, r1, headers, headerField.kind)
  a.when(r1, 'eq', etherTypeIpv6, done)
  loadPacketFlags(a, r1, packetFlags.isError)
  a.when(r1, 'ne', 0, done)
  a.mov(checksumDiff, 0)
  a.mov(r3, 0)
  for (const side of [0, 1]) {
    a.load(u32, r1, fp, local.addresses + 16 * side)
    a.swap(r1, u32)
    a.load(u32, r2, fp, targets + 16 * (1 - side))
    a.swap(r2, u32)
    a.store(u32, fp, newValue + 4 * side, r2)
    a.op('add', checksumDiff, r2)
    a.op('xor', r2, r1)
    a.op('or', r3, r2)
    a.op32('xor', r1, -1)
    a.op('add', checksumDiff, r1)
  }
  a.when(r3, 'eq', 0, done)
  for (let fold = 0; fold < 2; fold++) {
    a.mov(r1, checksumDiff)
    a.op('shr', r1, 32)
    a.op32('mov', checksumDiff, checksumDiff)
    a.op('add', checksumDiff, r1)
  }
  a.mov(r1, skb)
  a.load(u32, r2, headers, headerField.l3)
  a.op('add', r2, 12)
  a.pointAt(r3, newValue)
  a.mov(r4, 8)
  a.mov(r5, 0)
  a.helper(helper.storeBytes)
  a.when(r0, 'ne', 0, '.failed')
  a.load(u32, r2, headers, headerField.l3)
  a.op('add', r2, 10)
  updateChecksum(a)
  updateTransportChecksum(a, 'butIcmp', checksumFlags.pseudoHeader)
  a.label(done)
}

/** Rewrites one address to the value at `target`, and the opposite address of a quoted packet. */
function emitAddress(a: Assembler, isIpv6: boolean, isSource: boolean, target: number): void {
  const done = a.unique('addressed')
  const [size, src] = isIpv6 ? [16, 8] : [4, 12]
  for (let word = 0; word < size; word += 4) {
    a.load(u32, r1, fp, target + word)
    a.swap(r1, u32)
    a.store(u32, fp, newValue + word, r1)
  }
  a.load(u32, r2, headers, headerField.l3)
  a.op('add', r2, isSource ? src : src + size)
  // IPv6 has no header checksum that cancels out the change in the receive checksum of the skb.
  replace(a, size, isIpv6 ? checksumFlags.recompute : 0)
  if (!isIpv6) {
    a.load(u32, r2, headers, headerField.l3)
    a.op('add', r2, 10)
    updateChecksum(a)
  }
  updateTransportChecksum(a, isIpv6 ? 'all' : 'butIcmp', checksumFlags.pseudoHeader)
  loadPacketFlags(a, r1, packetFlags.isError)
  a.when(r1, 'eq', 0, done)

  findQuoted(a)
  a.load(u32, r2, headers, headerField.l4)
  a.op('add', r2, 8 + (isSource ? src + size : src))
  replace(a, size, 0)
  if (isIpv6) updateQuotedChecksum(a)
  else {
    // The quoted IP checksum cancels out the address change. The ICMP checksum must cancel out the change of
    // the quoted transport checksum.
    a.load(u32, r2, headers, headerField.l4)
    a.op('add', r2, 8 + 10)
    updateChecksum(a)
    loadPacketFlags(a, r1, packetFlags.isEcho)
    a.when(r1, 'ne', 0, done)
    a.load(u32, r2, fp, at.checksum)
    a.when(r2, 'eq', 0, done)
    updateChecksum(a)
    a.mov(r3, checksumDiff)
    a.mov(r4, 0)
    updateErrorChecksum(a)
  }
  a.label(done)
}

/** Rewrites both ports as one word. For an ICMP echo, the word is the id and the unchanged sequence number. */
function emitPorts(a: Assembler): void {
  a.load(u32, r2, headers, headerField.l4)
  a.when(r2, 'eq', 0, '.rewritten')
  a.load(u32, r1, fp, otherPorts)
  a.mov(r3, r1)
  a.op32('shl', r1, 16)
  a.op('shr', r3, 16)
  a.op('or', r1, r3)
  a.load(u32, r3, fp, local.ports)
  a.when(r1, 'eq', r3, '.rewritten')
  // The packet's source port is the destination port of the reply key. That is the upper half, as on the
  // wire.
  a.load(u32, r3, fp, otherPorts)
  a.store(u32, fp, at.transport, r2)
  loadPacketFlags(a, r0, packetFlags.isError)
  a.when(r0, 'eq', 0, '.ordered')
  a.store(u32, fp, newValue, r1)
  findQuoted(a)
  a.load(u32, r3, fp, newValue)
  a.label('.ordered')
  a.swap(r3, u32)
  a.store(u32, fp, newValue, r3)
  a.load(u32, r2, fp, at.transport)
  loadPacketFlags(a, r1, packetFlags.isEcho)
  a.when(r1, 'eq', 0, '.placed')
  a.op('add', r2, 6)
  loadBytes(a, 2, '.failed', newValue + 2)
  a.load(u32, r2, fp, at.transport)
  a.op('add', r2, 4)
  a.label('.placed')
  replace(a, 4, 0)
  loadPacketFlags(a, r1, packetFlags.isError)
  a.when(r1, 'ne', 0, '.quotedPorts')
  updateTransportChecksum(a, 'all', 0)
  a.jump('.rewritten')
  a.label('.quotedPorts')
  updateQuotedChecksum(a)
  a.label('.rewritten')
}

/** Writes `newValue` at packet offset r2 and sets `checksumDiff`. */
function replace(a: Assembler, size: number, flags: number): void {
  a.store(u32, fp, at.field, r2)
  loadBytes(a, size, '.failed', oldValue)
  a.pointAt(r1, oldValue)
  a.mov(r2, size)
  a.pointAt(r3, newValue)
  a.mov(r4, size)
  a.mov(r5, 0)
  a.helper(helper.csumDiff)
  a.mov(checksumDiff, r0)
  a.mov(r1, skb)
  a.load(u32, r2, fp, at.field)
  a.pointAt(r3, newValue)
  a.mov(r4, size)
  a.mov(r5, flags)
  a.helper(helper.storeBytes)
  a.when(r0, 'ne', 0, '.failed')
}

/** Adds `checksumDiff` to the checksum at offset r2, which must not be an offloaded checksum. */
function updateChecksum(a: Assembler): void {
  a.mov(r1, skb)
  a.mov(r3, 0)
  a.mov(r4, checksumDiff)
  a.mov(r5, 4)
  a.helper(helper.l3CsumReplace)
  a.when(r0, 'ne', 0, '.failed')
}

/** Adds `checksumDiff` to the TCP, UDP or ICMP checksum of the outer packet. */
function updateTransportChecksum(a: Assembler, which: 'all' | 'butIcmp', flags: number): void {
  const found = a.unique('checksum')
  const done = a.unique('followed')
  a.load(u32, r2, headers, headerField.l4)
  a.when(r2, 'eq', 0, done)
  a.load(u32, r1, headers, headerField.proto)
  a.mov(r5, flags | 4)
  a.mov(r3, 16)
  a.when(r1, 'eq', protoTcp, found)
  if (which === 'all') {
    a.mov(r3, 2)
    a.when(r1, 'eq', protoIcmpv6, found)
    loadPacketFlags(a, r0, packetFlags.isEcho | packetFlags.isError)
    a.when(r0, 'ne', 0, found)
  }
  a.when(r1, 'ne', protoUdp, done)
  a.mov(r3, 6)
  a.op('or', r5, checksumFlags.zeroMeansNone)
  a.label(found)
  a.op('add', r2, r3)
  a.mov(r1, skb)
  a.mov(r3, 0)
  a.mov(r4, checksumDiff)
  a.helper(helper.l4CsumReplace)
  a.when(r0, 'ne', 0, '.failed')
  a.label(done)
}

/** Adds `checksumDiff` to the quoted transport checksum or, if there is none, to the ICMP checksum. */
function updateQuotedChecksum(a: Assembler): void {
  const none = a.unique('none')
  const done = a.unique('followed')
  a.load(u32, r2, fp, at.checksum)
  a.when(r2, 'eq', 0, none)
  updateChecksum(a)
  a.jump(done)
  a.label(none)
  a.mov(r3, 0)
  a.mov(r4, checksumDiff)
  updateErrorChecksum(a)
  a.label(done)
}

/** Updates the checksum of the ICMP error for a change from r3 to r4. */
function updateErrorChecksum(a: Assembler): void {
  a.mov(r1, skb)
  a.load(u32, r2, headers, headerField.l4)
  a.op('add', r2, 2)
  a.mov(r5, 4)
  a.helper(helper.l4CsumReplace)
  a.when(r0, 'ne', 0, '.failed')
}

/** Sets `at.transport` and `at.checksum` for the packet that an ICMP error quotes. */
function findQuoted(a: Assembler): void {
  const sized = a.unique('sized')
  const placed = a.unique('placed')
  const none = a.unique('none')
  const done = a.unique('quoted')
  a.mov(r3, 40)
  a.load(u32, r1, headers, headerField.kind)
  a.when(r1, 'eq', etherTypeIpv6, sized)
  a.load(u32, r2, headers, headerField.l4)
  a.op('add', r2, 8)
  loadBytes(a, 1, '.failed', oldValue)
  a.load(u8, r3, fp, oldValue)
  a.op('and', r3, 15)
  a.op('shl', r3, 2)
  a.label(sized)
  a.load(u32, r2, headers, headerField.l4)
  a.op('add', r2, 8)
  a.op('add', r2, r3)
  a.store(u32, fp, at.transport, r2)
  a.mov(r3, 2)
  loadPacketFlags(a, r1, packetFlags.isEcho)
  a.when(r1, 'ne', 0, placed)
  a.load(u32, r1, fp, local.protocol)
  a.mov(r3, 16)
  a.when(r1, 'eq', protoTcp, placed)
  a.mov(r3, 6)
  a.when(r1, 'ne', protoUdp, none)
  a.label(placed)
  a.op('add', r2, r3)
  a.store(u32, fp, at.checksum, r2)
  // The quote may end before the checksum. A UDP checksum of 0 means that there is none.
  loadBytes(a, 2, none, oldValue)
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'ne', protoUdp, done)
  a.load(u16, r1, fp, oldValue)
  a.when(r1, 'ne', 0, done)
  a.label(none)
  a.load(u32, r1, skb, context.len)
  a.op('xor', r1, r1)
  a.store(u32, fp, at.checksum, r1)
  a.label(done)
}

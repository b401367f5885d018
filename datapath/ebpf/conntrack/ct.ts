/**
 * The emitter of the `ct` action. The emitted function returns the packet's `ctState`, or 0 to drop the
 * packet. test/datapath/connection-table.ts is the reference model.
 *
 * A `ct` connection has two entries, one under the key of each direction. Each entry stores the ports and
 * addresses of the other key. Reversed, these are the packet's translated tuple, so either direction needs
 * only one lookup. An entry copies its state to the other entry when the state changes, and at most once a
 * second otherwise.
 *
 * Registers: see frame.ts.
 */

import { connectionFlags } from '../../../packet/connection-life.ts'
import { ctStates, directOrigin, originMac } from '../../../packet/ct.ts'
import { protoTcp } from '../../../packet/extract.ts'
import { tcpSyn } from '../../../packet/tcp.ts'
import {
  type Assembler,
  fp,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r5,
  u8,
  u16,
  u32,
  u64,
} from '../assembler.ts'
import { count, helper, skb } from '../kernel.ts'
import {
  connection,
  connectionKey,
  ctFlags,
  ctOptions,
  ctSlot,
  datagram,
  numbers,
  secondBits,
  table,
} from '../layout.ts'
import { emitMember } from '../pool/program.ts'
import { emitAdmit } from './admission.ts'
import { emitChoice } from './choose.ts'
import {
  compare,
  conn,
  copy,
  ctAction,
  emitPrologue,
  loadPacketFlags,
  local,
  lookUp,
  packetFlags,
  setBits,
  swapPorts,
} from './frame.ts'
import {
  emitDatagramKey,
  emitFind,
  emitFindFirstFragment,
  emitInitialize,
  emitStoreFirstFragment,
  emitUpdate,
  unlessMayCreate,
  unlessOpening,
} from './lifetime.ts'
import { emitRewrite } from './rewrite.ts'
import { emitClose, emitEnqueueNew } from './rings.ts'
import { unlessSet } from './tcp.ts'
import { emitTuple } from './tuple.ts'

const { lowBegan: isOrigin, assured, provisional, replied } = connectionFlags
const otherTuple = local.otherKey + connectionKey.ports
/** The size of the ports and both addresses. */
const tupleSize = connectionKey.size - connectionKey.ports
// BPF_ANY and BPF_NOEXIST (linux/bpf.h).
const upsert = 0
const ifAbsent = 1

/**
 * Emits the function `lookUpConnection`.
 *
 *   read the tuple; build the key
 *   if (later fragment) use the result of the first fragment
 *   else if (conn = connections[key]) update conn
 *   else if (action.commit) create both entries
 *   else return tracked | new
 *   if (action.nat) rewrite the packet
 *   if (first fragment) store the result in datagrams
 *   return tracked | state
 */
export function emitCt(a: Assembler): void {
  emitPrologue(a, 'lookUpConnection')
  emitTuple(a)
  emitKeys(a)
  emitExisting(a)
  emitNew(a)
  emitLaterFragment(a)

  a.label('.found')
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.when(r1, 'set', ctFlags.nat, '.rewrite')
  a.jump('.done')
  a.label('.rewrite')
  emitRewrite(a)
  a.label('.done')
  emitOrigin(a)
  loadPacketFlags(a, r1, packetFlags.isFirst)
  a.when(r1, 'eq', 0, '.return')
  emitDatagramKey(a, ctSlot.zone, '.return')
  emitStoreFirstFragment(a)
  a.label('.return')
  a.load(u32, r0, fp, local.state)
  a.op('or', r0, ctStates.tracked)
  a.exit()

  a.label('.unknown')
  a.mov(r0, ctStates.tracked | ctStates.new)
  a.exit()
  a.label('.other')
  a.mov(r0, ctStates.tracked | ctStates.invalid)
  a.exit()
  a.label('.noFreePort')
  count(a, table.noFreePort)
  a.jump('.drop')
  a.label('.failed')
  count(a, table.failures)
  a.label('.drop')
  a.mov(r0, 0)
  a.exit()
}

/** Stores the connection's origin for later fragments, and writes it into the destination MAC address of a reply. */
function emitOrigin(a: Assembler): void {
  a.load(u32, r1, fp, local.key)
  a.load(u32, r2, fp, local.otherKey)
  a.op('xor', r2, r1)
  a.store(u32, fp, otherTuple, r2)
  a.when(r2, 'le', directOrigin, '.addressed')
  a.load(u32, r1, fp, local.state)
  a.op('and', r1, ctStates.reply)
  a.when(r1, 'eq', 0, '.addressed')
  a.mov(r1, originMac / 2 ** 32)
  a.swap(r1, u16)
  a.store(u16, fp, local.buffer + 2, r1)
  a.swap(r2, u32)
  a.store(u32, fp, local.buffer + 4, r2)
  a.mov(r1, skb)
  a.mov(r2, 0)
  a.pointAt(r3, local.buffer + 2)
  a.mov(r4, 6)
  a.mov(r5, 0)
  a.helper(helper.storeBytes)
  a.when(r0, 'ne', 0, '.failed')
  a.label('.addressed')
}

/** Stores the zone of the opposite direction of the entry `value`, whose key is at `key`. Clobbers r1 and r2. */
function emitOtherZone(a: Assembler, value: Register, key: number, to: number): void {
  a.load(u32, r1, value, connection.mark)
  a.load(u32, r2, fp, key)
  a.op('xor', r1, r2)
  a.store(u32, fp, to, r1)
}

/** Writes the zone and the kind of the keys of both directions. Expects the protocol and IP version in r1. */
function emitKeys(a: Assembler): void {
  a.op('or', r1, connectionKey.isDirected)
  a.mov(r3, r1)
  loadPacketFlags(a, r2, packetFlags.isEcho | packetFlags.isRequest)
  a.when(r2, 'eq', 0, '.kinds')
  a.when(r2, 'eq', packetFlags.isEcho, '.echoReply')
  a.op('or', r1, connectionKey.firstIsRequester)
  a.jump('.kinds')
  a.label('.echoReply')
  a.op('or', r3, connectionKey.firstIsRequester)
  a.label('.kinds')
  a.store(u32, fp, local.key + connectionKey.kind, r1)
  a.store(u32, fp, local.otherKey + connectionKey.kind, r3)
  a.load(u32, r1, ctAction, ctSlot.zone)
  a.store(u32, fp, local.otherKey, r1)
  a.load(u32, r2, ctAction, ctSlot.origin)
  a.op('xor', r1, r2)
  a.store(u32, fp, local.key, r1)
}

/**
 * Handles a packet of an existing connection, or jumps to `.new`.
 *
 *   state = reply bit | (ICMP error ? related : a reply was seen ? established : new)
 *   if (not an ICMP error) { update conn; sync the other entry; handle a close }
 */
function emitExisting(a: Assembler): void {
  emitFind(a, local.key)
  emitOtherZone(a, conn, local.key, local.otherKey)
  copy(a, [conn, connection.other], [fp, otherTuple], tupleSize)
  copy(a, [conn, connection.owner], [fp, local.limitZone], 4)
  // r3 = whether the packet is a reply.
  a.mov(r3, r5)
  a.op('and', r3, isOrigin)
  a.op('xor', r3, isOrigin)
  a.mov(r2, r3)
  a.op('mul', r2, ctStates.reply)
  a.store(u32, fp, local.state, r2)
  loadPacketFlags(a, r1, packetFlags.isError)
  a.when(r1, 'eq', 0, '.plain')
  setBits(a, local.state, ctStates.related)
  a.jump('.found')
  a.label('.plain')
  a.mov(r2, ctStates.established)
  a.when(r3, 'ne', 0, '.aged')
  a.when(r5, 'set', replied, '.aged')
  a.mov(r2, ctStates.new)
  a.label('.aged')
  setBits(a, local.state, r2)
  a.load(u64, r1, conn, connection.expiresAt)
  a.store(u64, fp, local.buffer, r1)
  emitUpdate(a, 'ct')
  emitSyncOther(a)
  emitClose(a, 'ct')
  a.jump('.found')
}

/**
 * Copies the state of `conn` to the entry of the opposite direction. Expects the previous expiry time in
 * `local.buffer`.
 *
 *   if (same flags && not a SYN && expiry in the same second) return
 *   r0 = connections[otherKey]
 *   if (r0 is missing or belongs to another connection) { expire conn; drop }
 *   copy this direction's flags and the expiry time to r0
 */
function emitSyncOther(a: Assembler): void {
  a.load(u16, r1, conn, connection.flags)
  a.load(u32, r2, fp, local.oldFlags)
  a.when(r1, 'ne', r2, '.sync')
  a.load(u32, r1, fp, local.tcpFlags)
  a.when(r1, 'set', tcpSyn, '.sync')
  a.load(u64, r1, conn, connection.expiresAt)
  a.load(u64, r2, fp, local.buffer)
  a.op('xor', r1, r2)
  a.op('shr', r1, secondBits)
  a.when(r1, 'eq', 0, '.synced')
  a.label('.sync')
  lookUp(a, 'connections', local.otherKey)
  a.when(r0, 'eq', 0, '.peerEvicted')
  compare(a, [r0, connection.other], [fp, local.ports], tupleSize)
  a.load(u32, r1, r0, connection.mark)
  a.load(u32, r2, conn, connection.mark)
  a.op('xor', r1, r2)
  a.op('or', r3, r1)
  a.when(r3, 'eq', 0, '.paired')
  // The map has evicted the other entry. Without it, the connection would work in one direction only.
  a.label('.peerEvicted')
  a.store(u64, conn, connection.expiresAt, 0)
  a.jump('.drop')

  // Copy only this direction's byte, because another CPU may be writing the other byte.
  a.label('.paired')
  a.load(u16, r5, conn, connection.flags)
  a.when(r5, 'set', isOrigin, '.ofOrigin')
  a.load(u8, r1, conn, connection.flags + 1)
  a.store(u8, r0, connection.flags + 1, r1)
  // A reply can make a UDP exchange a stream, whose other entry must not be evicted either.
  a.load(u8, r1, r0, connection.flags)
  a.mov(r2, r5)
  a.op('or', r2, ~provisional)
  a.op('and', r2, r1)
  a.when(r1, 'eq', r2, '.copied')
  a.store(u8, r0, connection.flags, r2)
  a.jump('.copied')
  // A connection from an endpoint to itself has one entry, which must remain the origin's.
  a.label('.ofOrigin')
  a.load(u8, r1, r0, connection.flags)
  a.op('or', r1, ~isOrigin)
  a.op('and', r1, r5)
  a.store(u8, r0, connection.flags, r1)
  a.label('.copied')
  a.load(u64, r1, conn, connection.expiresAt)
  a.store(u64, r0, connection.expiresAt, r1)
  // During the handshake, the other direction must acknowledge this direction's SYN.
  a.when(r5, 'set', assured, '.synced')
  a.load(u32, r4, fp, local.tcpFlags)
  unlessSet(a, r4, tcpSyn, '.synced')
  const { next, acknowledged } = numbers
  copy(a, [conn, connection.numbers + next], [r0, connection.numbers + acknowledged], 4)
  a.label('.synced')
}

/**
 * Handles a packet without a connection.
 *
 *   if (the packet cannot start a connection) return invalid
 *   if (!action.commit || (action.needsSyn && TCP without SYN)) return new
 *   otherKey = reversed tuple; apply NAT to it; check the zone's limit
 *   remove old entries under both keys; insert the reply entry, then the original entry
 */
function emitNew(a: Assembler): void {
  a.label('.new')
  unlessMayCreate(a, 'ct', '.other')
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.op('and', r1, ctFlags.commit)
  a.when(r1, 'eq', 0, '.unknown')
  a.load(u8, r1, ctAction, ctSlot.options)
  a.op('and', r1, ctOptions.needsSyn)
  a.when(r1, 'eq', 0, '.commits')
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'ne', protoTcp, '.commits')
  unlessOpening(a, '.unknown')
  a.label('.commits')
  emitMember(a)
  a.load(u32, r1, fp, local.ports)
  swapPorts(a)
  a.store(u32, fp, otherTuple, r1)
  copy(a, [fp, local.addresses], [fp, otherTuple + 20], 16)
  copy(a, [fp, local.addresses + 16], [fp, otherTuple + 4], 16)
  emitChoice(a)
  copy(a, [ctAction, ctSlot.limitZone], [fp, local.limitZone], 4)
  emitAdmit(a, 'ct', [ctAction, ctSlot.origin])
  emitRemove(a, local.key)
  a.load(u32, r1, fp, local.oldFlags)
  a.when(r1, 'eq', 0, '.add')
  emitRemove(a, local.otherKey)

  a.label('.add')
  a.load(u32, r5, fp, local.state)
  emitInitialize(a)
  a.store(u32, fp, local.oldFlags, r5)
  for (const at of [numbers.next, numbers.acknowledged])
    a.store(u32, fp, local.buffer + connection.numbers + at, r0)
  copy(a, [ctAction, ctSlot.origin], [fp, local.buffer + connection.mark], 4)
  copy(a, [fp, local.limitZone], [fp, local.buffer + connection.owner], 4)
  // Insert the reply entry first. If two CPUs chose the same port, one of them fails here.
  emitAdd(a, local.otherKey, local.ports, 0, ifAbsent)
  emitAdd(a, local.key, otherTuple, isOrigin, upsert)
  emitEnqueueNew(a, 'ct')
  setBits(a, local.state, ctStates.new)
  a.jump('.found')
}

/** Removes the entry with the given key, and its entry for the opposite direction. */
function emitRemove(a: Assembler, key: number): void {
  const alone = a.unique('alone')
  const done = a.unique('vacant')
  lookUp(a, 'connections', key)
  a.when(r0, 'eq', 0, done)
  copy(
    a,
    [fp, key === local.key ? local.otherKey : local.key],
    [fp, local.buffer],
    connectionKey.ports,
  )
  emitOtherZone(a, r0, key, local.buffer)
  copy(a, [r0, connection.other], [fp, local.buffer + connectionKey.ports], tupleSize)
  lookUp(a, 'connections', local.buffer)
  a.when(r0, 'eq', 0, alone)
  compare(a, [r0, connection.other], [fp, key + connectionKey.ports], tupleSize)
  a.load(u32, r1, r0, connection.mark)
  a.load(u32, r2, fp, local.buffer)
  a.op('xor', r1, r2)
  a.load(u32, r2, fp, key)
  a.op('xor', r1, r2)
  a.op('or', r3, r1)
  a.when(r3, 'ne', 0, alone)
  a.map(r1, 'connections')
  a.pointAt(r2, local.buffer)
  a.helper(helper.mapDelete)
  a.label(alone)
  a.map(r1, 'connections')
  a.pointAt(r2, key)
  a.helper(helper.mapDelete)
  a.label(done)
}

/** Completes the value in `local.buffer` and inserts it. `local.oldFlags` holds the flags of both entries. */
function emitAdd(a: Assembler, key: number, tupleAt: number, flags: number, mode: number): void {
  a.load(u32, r4, fp, local.oldFlags)
  a.op('or', r4, flags)
  a.store(u32, fp, local.buffer + connection.flags, r4)
  copy(a, [fp, tupleAt], [fp, local.buffer + connection.other], tupleSize)
  a.map(r1, 'connections')
  a.pointAt(r2, key)
  a.pointAt(r3, local.buffer)
  a.mov(r4, mode)
  a.helper(helper.mapUpdate)
  a.when(r0, 'ne', 0, '.drop')
}

/**
 * Handles a later fragment, which gets the result of its first fragment. Without one, a committing action
 * treats it as invalid: the first fragment may have been translated, so it must not leave untranslated.
 */
function emitLaterFragment(a: Assembler): void {
  a.label('.orphan')
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.when(r1, 'set', ctFlags.commit, '.other')
  a.jump('.unknown')
  a.label('.later')
  emitDatagramKey(a, ctSlot.zone, '.orphan')
  emitFindFirstFragment(a, '.orphan')
  a.load(u32, r1, r0, datagram.state)
  a.op('and', r1, ~(ctStates.srcNat | ctStates.dstNat))
  a.store(u32, fp, local.state, r1)
  copy(a, [r0, datagram.other], [fp, otherTuple], tupleSize)
  // `emitOrigin` reads the difference between the two zones.
  a.load(u32, r1, ctAction, ctSlot.zone)
  a.store(u32, fp, local.key, r1)
  a.load(u32, r2, r0, datagram.other)
  a.op('xor', r1, r2)
  a.store(u32, fp, local.otherKey, r1)
}

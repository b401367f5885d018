/**
 * The emitter of the `track` and `checkReply` actions. Both directions of such a connection share one key,
 * which has the lower endpoint first. test/datapath/connection-table.ts is the reference model.
 *
 * Registers: see frame.ts.
 */
import { connectionFlags } from '../../../packet/connection-life.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u8, u32, u64 } from '../assembler.ts'
import { helper } from '../kernel.ts'
import { connection, connectionKey, numbers, slot, slotPayload } from '../layout.ts'
import { emitFollowClient, emitFollowServer } from '../server-name/follow.ts'
import { checked, phases, setAt } from '../server-name/layout.ts'
import { emitAdmit } from './admission.ts'
import {
  conn,
  copy,
  ctAction,
  emitPrologue,
  type Location,
  loadPacketFlags,
  local,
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
import { emitClose, emitEnqueueNew } from './rings.ts'
import { emitTuple } from './tuple.ts'

/**
 * The return values of the emitted function. `other` means that the packet is not a reply, and `unverified` that it
 * must pass `checkName` (server-name/program.ts).
 */
export const trackResult = { pass: 0, other: 1, stale: 2, drop: 3, unverified: 4 } as const

const zoneAt = slotPayload
const markAt = slotPayload + 4
const ownerAt = slotPayload + 8

/**
 * Emits the function `trackConnection`.
 *
 *   read the tuple; build the undirected key
 *   if (later fragment) checkReply passes it only if its first fragment passed
 *   else if (conn = connections[key]) check the direction and the mark; update conn
 *   else if (track) create the connection
 *   if (first fragment) store it in datagrams
 */
export function emitTrack(a: Assembler): void {
  emitPrologue(a, 'trackConnection')
  a.load(u8, r1, ctAction, 0)
  a.when(r1, 'ne', slot.checkReply, '.begins')
  a.op('add', r5, packetFlags.mustBeReply)
  a.store(u32, fp, local.flags, r5)
  a.label('.begins')
  emitTuple(a)
  emitKey(a)
  emitExisting(a)
  emitNew(a)
  emitFragments(a)
  a.label('.pass')
  a.load(u32, r1, ctAction, setAt)
  a.when(r1, 'eq', 0, '.passes')
  loadPacketFlags(a, r1, packetFlags.isVerified)
  a.when(r1, 'ne', 0, '.passes')
  a.mov(r0, trackResult.unverified)
  a.exit()
  a.label('.passes')
  a.mov(r0, trackResult.pass)
  a.exit()
  a.label('.drop')
  a.mov(r0, trackResult.drop)
  a.exit()
  // The packet is not a reply. `checkReply` returns `other`, and `track` returns `pass`.
  a.label('.other')
  loadPacketFlags(a, r1, packetFlags.mustBeReply)
  a.when(r1, 'eq', 0, '.pass')
  a.mov(r0, trackResult.other)
  a.exit()
}

/**
 * Builds the undirected key in `local.otherKey`. Expects the protocol and IP version in r1.
 *
 *   if (source <= destination) { flags |= isLow; key = tuple } else key = reversed tuple
 */
export function emitKey(a: Assembler): void {
  const kind = connectionKey.kind
  const ports = connectionKey.ports
  const addresses = connectionKey.addresses
  a.store(u32, fp, local.otherKey + kind, r1)
  a.load(u32, r1, ctAction, zoneAt)
  a.store(u32, fp, local.otherKey, r1)
  for (const at of [0, 8]) {
    a.load(u64, r1, fp, local.addresses + at)
    a.load(u64, r2, fp, local.addresses + 16 + at)
    a.when(r1, 'lt', r2, '.low')
    a.when(r1, 'gt', r2, '.high')
  }
  a.load(u32, r1, fp, local.ports)
  a.mov(r2, r1)
  a.op('and', r1, 0xffff)
  a.op('shr', r2, 16)
  a.when(r1, 'gt', r2, '.high')
  a.label('.low')
  setBits(a, local.flags, packetFlags.isLow)
  copy(a, [fp, local.ports], [fp, local.otherKey + ports], 36)
  a.jump('.keyed')

  a.label('.high')
  a.load(u32, r1, fp, local.ports)
  swapPorts(a)
  a.store(u32, fp, local.otherKey + ports, r1)
  copy(a, [fp, local.addresses], [fp, local.otherKey + addresses + 16], 16)
  copy(a, [fp, local.addresses + 16], [fp, local.otherKey + addresses], 16)

  // For an ICMP echo, record which endpoint sends the requests.
  a.label('.keyed')
  loadPacketFlags(a, r2, packetFlags.isEcho)
  a.when(r2, 'eq', 0, '.find')
  loadPacketFlags(a, r2, packetFlags.isRequest)
  a.op('shr', r2, 3)
  loadPacketFlags(a, r3, packetFlags.isLow)
  a.op('shr', r3, 4)
  a.when(r2, 'ne', r3, '.find')
  setBits(a, local.otherKey + kind, connectionKey.firstIsRequester)
  a.label('.find')
}

/**
 * Handles a packet of an existing connection, or jumps to `.new`.
 *
 *   if (checkReply) {
 *     if (not a reply, or a SYN after a reply, or the marks name opposite sides) return other
 *     if (conn.mark != action.mark) return stale
 *   }
 *   if (ICMP error) return pass
 *   if (its server name is checked) follow that check
 *   if (not a reply) conn.mark = action.mark
 *   update conn; handle a close
 */
function emitExisting(a: Assembler): void {
  emitFind(a, local.otherKey)
  // r3 = whether the packet is a reply.
  loadPacketFlags(a, r3, packetFlags.isLow)
  a.op('shr', r3, 4)
  a.mov(r1, r5)
  a.op('and', r1, connectionFlags.lowBegan)
  a.op('xor', r3, r1)
  loadPacketFlags(a, r1, packetFlags.mustBeReply)
  a.when(r1, 'eq', 0, '.tracked')
  a.when(r3, 'eq', 0, '.other')
  unlessOpening(a, '.marked')
  a.when(r5, 'set', connectionFlags.replied, '.other')
  a.label('.marked')
  a.load(u32, r1, conn, connection.mark)
  a.load(u32, r2, ctAction, markAt)
  // This implements `areOppositeSides` of packet/connection-life.ts.
  a.when(r1, 'eq', r2, '.tracked')
  a.op('xor', r1, r2)
  a.op('shr', r1, 30)
  a.when(r1, 'eq', 3, '.other')
  a.mov(r0, trackResult.stale)
  a.exit()

  a.label('.tracked')
  loadPacketFlags(a, r1, packetFlags.isError)
  a.when(r1, 'ne', 0, '.pass')
  a.load(u32, r1, conn, checked.phase)
  a.when(r1, 'eq', phases.unchecked, '.followed')
  a.when(r3, 'ne', 0, '.ofServer')
  emitFollowClient(a, '.followed')
  a.jump('.followed')
  a.label('.ofServer')
  emitFollowServer(a, '.followed')
  a.label('.followed')
  a.when(r3, 'ne', 0, '.update')
  a.load(u32, r1, ctAction, markAt)
  a.load(u32, r2, conn, connection.mark)
  a.when(r1, 'eq', r2, '.update')
  a.store(u32, conn, connection.mark, r1)
  a.label('.update')
  emitLimitZone(a, [conn, connection.owner])
  emitUpdate(a, 'track')
  emitClose(a, 'track')
  a.jump('.passed')
}

/**
 * Handles a packet without a live connection.
 *
 *   if (checkReply or ICMP error) goto .other
 *   if (the packet can start a connection) { check the zone's limit; insert the connection }
 */
function emitNew(a: Assembler): void {
  a.label('.new')
  loadPacketFlags(a, r1, packetFlags.mustBeReply | packetFlags.isError)
  a.when(r1, 'ne', 0, '.other')
  unlessMayCreate(a, 'track', '.passed')
  emitLimitZone(a, [ctAction, ownerAt])
  emitAdmit(a, 'track', [ctAction, markAt])
  loadPacketFlags(a, r5, packetFlags.isLow)
  a.op('shr', r5, 4)
  emitInitialize(a)
  a.load(u32, r1, ctAction, markAt)
  a.store(u32, fp, local.buffer + connection.mark, r1)
  a.store(u32, fp, local.buffer + connection.flags, r5)
  a.op('xor', r1, r1)
  for (let at = connection.other; at < connection.size; at += 4)
    a.store(u32, fp, local.buffer + at, r1)
  for (const direction of [connection.numbers, connection.other])
    for (const at of [numbers.next, numbers.acknowledged])
      a.store(u32, fp, local.buffer + direction + at, r0)
  copy(a, [ctAction, ownerAt], [fp, local.buffer + connection.owner], 4)
  a.map(r1, 'connections')
  a.pointAt(r2, local.otherKey)
  a.pointAt(r3, local.buffer)
  a.mov(r4, 0)
  a.helper(helper.mapUpdate)
  emitEnqueueNew(a, 'track')
}

/** Sets `local.limitZone` to the owner at the given location, or to the zone if that is 0. Clobbers r1. */
function emitLimitZone(a: Assembler, [base, at]: Location): void {
  const owned = a.unique('owned')
  a.load(u32, r1, base, at)
  a.when(r1, 'ne', 0, owned)
  a.load(u32, r1, ctAction, zoneAt)
  a.label(owned)
  a.store(u32, fp, local.limitZone, r1)
}

/** Records a first fragment that has passed. For `checkReply`, looks up that record for a later one. */
function emitFragments(a: Assembler): void {
  a.label('.passed')
  loadPacketFlags(a, r1, packetFlags.isFirst)
  a.when(r1, 'eq', 0, '.pass')
  emitDatagramKey(a, zoneAt, '.other')
  emitStoreFirstFragment(a)
  a.jump('.pass')
  a.label('.later')
  loadPacketFlags(a, r1, packetFlags.mustBeReply)
  a.when(r1, 'eq', 0, '.pass')
  emitDatagramKey(a, zoneAt, '.other')
  emitFindFirstFragment(a, '.other')
}

/**
 * The emitters of the rings, which bound the closed and provisional connections. Otherwise short connections or a flood
 * would evict idle established ones. A flood from outside turns another ring than the exchanges of workloads.
 *
 * Registers: see frame.ts.
 */
import { connectionFlags } from '../../../packet/connection-life.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, r9, u16, u32 } from '../assembler.ts'
import { tracking } from '../cpu/layout.ts'
import { helper } from '../kernel.ts'
import { connection, connectionKey, rings, table } from '../layout.ts'
import { emitChanged, emitRelease, whenUnattended } from './admission.ts'
import {
  conn,
  copy,
  findCpu,
  loadPacketFlags,
  local,
  lookUp,
  packetFlags,
  type Tracker,
} from './frame.ts'
import { whenClosed, whenExpired } from './lifetime.ts'
import { unlessSet } from './tcp.ts'

const { assured, provisional } = connectionFlags

/** Points to a slot of a ring. It shares its register with `conn`. */
const ringSlot = r9
/** A CPU reserves `2 ** blockBits` slots at a time. */
const blockBits = 4

const keysOf = { track: [local.otherKey], ct: [local.key, local.otherKey] } as const

/** Releases a connection that the current packet has closed, and adds it to the ring `closed`. */
export function emitClose(a: Assembler, tracker: Tracker): void {
  a.load(u32, r5, fp, local.oldFlags)
  whenClosed(a, r5, '.closed').load(u16, r5, conn, connection.flags)
  whenClosed(a, r5, '.closes').jump('.closed').label('.closes')
  a.when(r5, 'set', provisional, '.uncounted')
  emitRelease(a, tracker)
  emitChanged(a.label('.uncounted'))
  for (const key of keysOf[tracker]) emitEnqueue(a, key, 'closed')
  a.label('.closed')
}

/**
 * Adds a new connection to the ring that its admission has chosen. Without an agent, every connection gets one, because
 * the expired ones would otherwise push idle established ones out of the table.
 */
export function emitEnqueueNew(a: Assembler, tracker: Tracker): void {
  loadPacketFlags(a, r1, packetFlags.isForeign).when(r1, 'eq', 0, '.local')
  for (const key of keysOf[tracker]) emitEnqueue(a, key, 'provisional')
  whenUnattended(a.jump('.enqueued').label('.local'), '.brief')
  loadPacketFlags(a, r1, packetFlags.isBrief).when(r1, 'eq', 0, '.enqueued').label('.brief')
  for (const key of keysOf[tracker]) emitEnqueue(a, key, 'brief')
  a.label('.enqueued')
}

/**
 * Adds a key to a ring. Clobbers `conn`.
 *
 *   ringSlot = &ring[next index]; old = connections[*ringSlot]
 *   if (old has this index and is still closed, or has expired or is not yet established) delete old
 *   *ringSlot = key; connections[key].ringIndex = index
 */
function emitEnqueue(a: Assembler, key: number, ring: keyof typeof rings): void {
  const evict = a.unique('evict')
  const keep = a.unique('keep')
  const done = a.unique('enqueued')
  const index = local.buffer + 4
  const loadRingIndex = (): Assembler => a.load(u32, r2, fp, index).op('add', r2, rings[ring].mark)
  emitNextIndex(findCpu(a, done), ring)
  lookUp(a.store(u32, fp, index, r1), ring, index)
    .when(r0, 'eq', 0, done)
    .mov(ringSlot, r0)
  a.map(r1, 'connections').mov(r2, ringSlot).helper(helper.mapLookup).when(r0, 'eq', 0, keep)
  // The key may belong to a newer connection by now, even to one that awaits its last ACK.
  loadRingIndex().load(u16, r1, r0, connection.ringIndex).when(r1, 'ne', r2, keep)
  a.load(u16, r5, r0, connection.flags)
  if (ring === 'closed') whenClosed(a, r5, evict)
  else whenExpired(unlessSet(a.when(r5, 'set', provisional, evict), r5, assured, evict), r0, evict)
  a.jump(keep).label(evict)
  a.map(r1, 'connections').mov(r2, ringSlot).helper(helper.mapDelete).label(keep)
  copy(a, [fp, key], [ringSlot, 0], connectionKey.size)
  lookUp(a, 'connections', key).when(r0, 'eq', 0, done)
  loadRingIndex().store(u16, r0, connection.ringIndex, r2).label(done)
}

/**
 * Sets r1 to the next index for the CPU in r0. It gives up a block that is a quarter of the ring behind, because the
 * others would soon reach that block again, and evict a connection that has just begun.
 */
function emitNextIndex(a: Assembler, ring: keyof typeof rings): void {
  const reserve = a.unique('reserve')
  const reserved = a.unique('reserved')
  const { blocks, shift } = rings[ring]
  a.mapValue(r4, 'table', table.ringMask).load(u32, r4, r4, 0).op('shr', r4, shift)
  a.mapValue(r2, 'table', blocks).load(u32, r1, r0, tracking[ring])
  a.mov(r3, r1)
    .op('and', r3, 2 ** blockBits - 1)
    .when(r3, 'eq', 0, reserve)
  a.load(u32, r3, r2, 0).op32('add', r3, 1).op32('shl', r3, blockBits).op32('sub', r3, r1)
  a.op('shl', r3, 2).when(r3, 'le', r4, reserved)
  a.label(reserve).increment(r1, r2).op32('shl', r1, blockBits).label(reserved)
  a.mov(r3, r1).op('add', r3, 1).store(u32, r0, tracking[ring], r3).op('and', r1, r4)
}

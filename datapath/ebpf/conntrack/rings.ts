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
  whenClosed(a, r5, '.closed')
  a.load(u16, r5, conn, connection.flags)
  whenClosed(a, r5, '.closes')
  a.jump('.closed')
  a.label('.closes')
  a.when(r5, 'set', provisional, '.uncounted')
  emitRelease(a, tracker)
  a.label('.uncounted')
  emitChanged(a)
  for (const key of keysOf[tracker]) emitEnqueue(a, key, 'closed')
  a.label('.closed')
}

/**
 * Adds a new connection to the ring that its admission has chosen. Without an agent, every connection gets one, because
 * the expired ones would otherwise push idle established ones out of the table.
 */
export function emitEnqueueNew(a: Assembler, tracker: Tracker): void {
  loadPacketFlags(a, r1, packetFlags.isForeign)
  a.when(r1, 'eq', 0, '.local')
  for (const key of keysOf[tracker]) emitEnqueue(a, key, 'provisional')
  a.jump('.enqueued')
  a.label('.local')
  whenUnattended(a, '.brief')
  loadPacketFlags(a, r1, packetFlags.isBrief)
  a.when(r1, 'eq', 0, '.enqueued')
  a.label('.brief')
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
  const loadRingIndex = () => {
    a.load(u32, r2, fp, index)
    a.op('add', r2, rings[ring].mark)
  }
  findCpu(a, done)
  emitNextIndex(a, ring)
  a.store(u32, fp, index, r1)
  lookUp(a, ring, index)
  a.when(r0, 'eq', 0, done)
  a.mov(ringSlot, r0)
  a.map(r1, 'connections')
  a.mov(r2, ringSlot)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, keep)
  // The key may belong to a newer connection by now, even to one that awaits its last ACK.
  loadRingIndex()
  a.load(u16, r1, r0, connection.ringIndex)
  a.when(r1, 'ne', r2, keep)
  a.load(u16, r5, r0, connection.flags)
  if (ring === 'closed') whenClosed(a, r5, evict)
  else {
    a.when(r5, 'set', provisional, evict)
    unlessSet(a, r5, assured, evict)
    whenExpired(a, r0, evict)
  }
  a.jump(keep)
  a.label(evict)
  a.map(r1, 'connections')
  a.mov(r2, ringSlot)
  a.helper(helper.mapDelete)
  a.label(keep)
  copy(a, [fp, key], [ringSlot, 0], connectionKey.size)
  lookUp(a, 'connections', key)
  a.when(r0, 'eq', 0, done)
  loadRingIndex()
  a.store(u16, r0, connection.ringIndex, r2)
  a.label(done)
}

/**
 * Sets r1 to the next index for the CPU in r0. It gives up a block that is a quarter of the ring behind, because the
 * others would soon reach that block again, and evict a connection that has just begun.
 */
function emitNextIndex(a: Assembler, ring: keyof typeof rings): void {
  const reserve = a.unique('reserve')
  const reserved = a.unique('reserved')
  const { blocks, shift } = rings[ring]
  a.mapValue(r4, 'table', table.ringMask)
  a.load(u32, r4, r4, 0)
  a.op('shr', r4, shift)
  a.mapValue(r2, 'table', blocks)
  a.load(u32, r1, r0, tracking[ring])
  a.mov(r3, r1)
  a.op('and', r3, 2 ** blockBits - 1)
  a.when(r3, 'eq', 0, reserve)
  a.load(u32, r3, r2, 0)
  a.op32('add', r3, 1)
  a.op32('shl', r3, blockBits)
  a.op32('sub', r3, r1)
  a.op('shl', r3, 2)
  a.when(r3, 'le', r4, reserved)
  a.label(reserve)
  a.increment(r1, r2)
  a.op32('shl', r1, blockBits)
  a.label(reserved)
  a.mov(r3, r1)
  a.op('add', r3, 1)
  a.store(u32, r0, tracking[ring], r3)
  a.op('and', r1, r4)
}

/**
 * The emitters that share the connection table. An entry is either in a ring (rings.ts), where newer ones evict it, or
 * it is charged to the table's capacity. The map has room for both, so the kernel never evicts an idle connection.
 *
 *   charged entries   with soft limits
 *   below 1/4         the zones are not counted, so the CPUs share no counter
 *   below 1/2         UDP streams may exceed a limit; their source can be forged
 *   below 3/4         TCP connections may exceed a limit
 *   below 7/8         connections from outside are admitted
 *
 * In the last quarter, a zone may have four connections for each free entry. It thus leaves room for smaller zones.
 *
 * Registers: see frame.ts. All emitters clobber r0 to r5.
 */
import { protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u32, u64 } from '../assembler.ts'
import { tracking } from '../cpu/layout.ts'
import { connection, countStaleMs, secondBits, slotPayload, table, zone } from '../layout.ts'
import {
  conn,
  ctAction,
  findCpu,
  type Location,
  loadPacketFlags,
  local,
  lookUp,
  nanoseconds,
  packetFlags,
  setBits,
  type Tracker,
} from './frame.ts'

/** The offset of the connection's count in a value of `zones`. */
const countAt = local.buffer + 20
/** The number of entries after which a CPU updates `table.charged`. */
const batch = 16
const entriesOf = { track: 1, ct: 2 } as const
const noLimit = 0x7fff_ffff

/** Jumps if no agent removes the expired connections. Clobbers r2 and r3. */
export function whenUnattended(a: Assembler, label: string): Assembler {
  a.mapValue(r2, 'table', table.countedAt)
  a.load(u64, r2, r2, 0)
  a.load(u64, r3, fp, local.now)
  a.op('sub', r3, r2)
  nanoseconds(a, r2, countStaleMs)
  return a.when(r3, 'sgt', r2, label)
}

/**
 * Admits a new connection of `local.limitZone`, or jumps to `.drop`. It sets `isProvisional` and the flag of a ring.
 *
 *   from outside:               provisional, in the ring `provisional`; a SYN needs room for its connection
 *   a workload's UDP or ICMP:   with soft limits provisional, and in the ring `brief` unless its zone has few
 *   anything else:              counted
 */
export function emitAdmit(a: Assembler, tracker: Tracker, mark: Location): void {
  const { isProvisional, isForeign, isBrief } = packetFlags
  emitChanged(a)
  emitClassify(a, tracker, mark)
  a.when(r3, 'ne', zone.accepted, '.ofWorkload')
  setBits(a, local.flags, isProvisional | isForeign)
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'eq', protoTcp, '.needsRoom')
  a.jump('.admitted')

  a.label('.ofWorkload')
  a.mapValue(r1, 'table', table.hasSoftLimits)
  a.load(u32, r1, r1, 0)
  a.when(r1, 'eq', 0, '.needsRoom')
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'eq', protoUdp, '.exchange')
  a.when(r1, 'eq', protoIcmp, '.exchange')
  a.when(r1, 'ne', protoIcmpv6, '.needsRoom')
  a.label('.exchange')
  setBits(a, local.flags, isProvisional)
  lookUp(a, 'zones', local.limitZone)
  a.when(r0, 'eq', 0, '.evictable')
  // A neighbor's flood cannot evict these, so a quiet container always gets its answers.
  loadUse(a)
  a.op('sub', r5, r4)
  a.op('sar', r5, 5)
  a.load(u32, r1, r0, zone.exchanges)
  a.op('add', r1, 1)
  a.when(r1, 'sgt', r5, '.evictable')
  a.store(u32, r0, zone.exchanges, r1)
  a.jump('.charge')
  a.label('.evictable')
  setBits(a, local.flags, isBrief)
  a.jump('.admitted')

  a.label('.needsRoom')
  emitCheck(a, '.refused')
  loadPacketFlags(a, r1, isProvisional)
  a.when(r1, 'ne', 0, '.admitted')
  emitCount(a, 1)
  a.label('.charge')
  emitCharge(a, entriesOf[tracker])
  a.jump('.admitted')
  a.label('.refused')
  emitRefusal(a)
  a.label('.admitted')
}

/** Counts the provisional `conn`. Without room, a stream continues at `otherwise`, unless the limits are hard. */
export function emitPromote(a: Assembler, tracker: Tracker, otherwise: string): void {
  emitClassify(a, tracker, [conn, connection.mark])
  emitCheck(a, '.unpromoted')
  emitCount(a, 1)
  emitCharge(a, entriesOf[tracker])
  a.jump('.promoted')
  a.label('.unpromoted')
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'eq', protoTcp, '.refused')
  a.mapValue(r1, 'table', table.hasSoftLimits)
  a.load(u32, r1, r1, 0)
  a.when(r1, 'eq', 0, '.refused')
  a.jump(otherwise)
  a.label('.promoted')
  emitChanged(a)
}

/** Subtracts the counted `conn`, which has closed. */
export function emitRelease(a: Assembler, tracker: Tracker): void {
  whenCalm(a, '.released')
  emitClassify(a, tracker, [conn, connection.mark])
  lookUp(a, 'zones', local.limitZone)
  emitCount(a, -1)
  a.label('.released')
  emitCharge(a, -entriesOf[tracker])
}

/** Makes the next sweep due. Only the first change after a pass writes to the shared word. */
export function emitChanged(a: Assembler): void {
  const noted = a.unique('noted')
  a.mapValue(r1, 'table', table.hasChanged)
  a.load(u32, r2, r1, 0)
  a.when(r2, 'ne', 0, noted)
  a.store(u32, r1, 0, 1)
  a.label(noted)
}

/** Sets r3 and `countAt`. It implements `countOf` in packet/connection-life.ts. */
function emitClassify(a: Assembler, tracker: Tracker, [base, markAt]: Location): void {
  const done = a.unique('classified')
  a.load(u32, r1, fp, local.limitZone)
  a.load(u32, r2, ctAction, slotPayload)
  a.mov(r3, tracker === 'ct' ? zone.translated : zone.elsewhere)
  a.when(r1, 'ne', r2, done)
  if (tracker === 'ct') a.mov(r3, zone.accepted)
  // The highest bit of the mark is `openedBy.peer`, and `zone.opened` is 0.
  else {
    a.load(u32, r3, base, markAt)
    a.op('shr', r3, 31)
    a.op('mul', r3, zone.accepted)
  }
  a.label(done)
  a.store(u32, fp, countAt, r3)
}

/** Sets r3 to `hasSoftLimits`, r4 to the charged entries, which can be slightly negative, and r5 to the capacity. */
function loadUse(a: Assembler): Assembler {
  a.mapValue(r3, 'table', 0)
  a.load(u32, r5, r3, table.capacity)
  a.load(u32, r4, r3, table.charged)
  a.op('shl', r4, 32)
  a.op('sar', r4, 32)
  return a.load(u32, r3, r3, table.hasSoftLimits)
}

/** Jumps if no limit can apply soon. It keeps r0. */
function whenCalm(a: Assembler, label: string): void {
  const busy = a.unique('busy')
  loadUse(a)
  a.when(r3, 'eq', 0, busy)
  a.op('shr', r5, 2)
  a.when(r4, 'slt', r5, label)
  a.label(busy)
}

/**
 * Jumps to `refused` if there is no room. Either way, r0 points to the zone's counts, or is 0. Only the agent subtracts
 * expired connections. Without it the counts could only grow, so nothing is refused then.
 */
function emitCheck(a: Assembler, refused: string): void {
  const read = a.unique('read')
  const within = a.unique('within')
  const lent = a.unique('lent')
  const free = a.unique('free')
  const done = a.unique('checked')
  a.mov(r0, 0)
  whenCalm(a, done)
  lookUp(a, 'zones', local.limitZone)
  whenUnattended(a, done)
  // r1 = the count, r2 = the limit.
  a.mov(r1, 0)
  a.mov(r2, noLimit)
  a.when(r0, 'eq', 0, read)
  pointAtCount(a)
  a.load(u32, r1, r2, 0)
  a.load(u32, r2, r0, zone.limit)
  a.label(read)
  loadUse(a)
  a.when(r1, 'lt', r2, within)
  a.when(r3, 'eq', 0, refused)
  a.mov(r2, r5)
  a.op('shr', r2, 1)
  a.load(u32, r3, fp, local.protocol)
  a.when(r3, 'ne', protoTcp, lent)
  a.op('mul', r2, 3)
  a.op('shr', r2, 1)
  a.label(lent)
  a.when(r4, 'slt', r2, done)
  a.jump(refused)

  a.label(within)
  a.mov(r2, r5)
  a.op('mul', r2, 3)
  a.op('shr', r2, 2)
  a.when(r4, 'slt', r2, done)
  a.load(u32, r3, fp, countAt)
  a.when(r3, 'ne', zone.accepted, free)
  a.op('mul', r5, 7)
  a.op('shr', r5, 3)
  a.label(free)
  a.op('sub', r5, r4)
  a.op('mul', r5, 4)
  a.when(r1, 'slt', r5, done)
  a.jump(refused)
  a.label(done)
}

/** Points r2 at the connection's count in the zone of r0. */
function pointAtCount(a: Assembler): Assembler {
  a.load(u32, r1, fp, countAt)
  a.op('and', r1, zone.translated)
  a.mov(r2, r0)
  return a.op('add', r2, r1)
}

/** Changes a count of the zone in r0, if any. Two CPUs may race, and the agent's next sweep corrects that. */
function emitCount(a: Assembler, change: 1 | -1): void {
  const done = a.unique('counted')
  a.when(r0, 'eq', 0, done)
  pointAtCount(a)
  a.load(u32, r1, r2, 0)
  if (change < 0) a.when(r1, 'eq', 0, done)
  a.op('add', r1, change)
  a.store(u32, r2, 0, r1)
  a.label(done)
}

/** Adds to the CPU's number of charged entries, and moves a full batch to the table's. */
function emitCharge(a: Assembler, entries: number): void {
  const done = a.unique('charged')
  findCpu(a, done)
  a.load(u64, r1, r0, tracking.charged)
  a.op('add', r1, entries)
  a.store(u64, r0, tracking.charged, r1)
  a.when(r1, entries > 0 ? 'slt' : 'sgt', Math.sign(entries) * batch, done)
  a.mapValue(r2, 'table', table.charged)
  a.atomicAdd(r2, 0, r1, u32)
  a.store(u64, r0, tracking.charged, 0)
  a.label(done)
}

/** Notes a refusal for the zone in r0, or else for the table, and jumps to `.drop`. */
function emitRefusal(a: Assembler): void {
  a.load(u64, r2, fp, local.now)
  a.op('shr', r2, secondBits)
  a.when(r0, 'eq', 0, '.tableFull')
  a.store(u32, r0, zone.refusedAt, r2)
  a.mov(r1, 1)
  a.atomicAdd(r0, zone.dropped, r1)
  a.jump('.drop')
  a.label('.tableFull')
  a.mapValue(r0, 'table', table.refusedAt)
  a.load(u32, r1, r0, 0)
  a.when(r1, 'eq', r2, '.drop')
  a.store(u32, r0, 0, r2)
  a.jump('.drop')
}

/**
 * Actions `track` and `checkReply`: a function that does what connection-table.ts says, and returns one
 * of `trackResult`. Both directions of such a connection have one key, with the lower end first.
 */
import { connectionFlags } from '../../../packet/connection-life.ts'
import { type Assembler, r0, r1, r2, r3, r5 } from '../assembler.ts'
import { helper } from '../kernel.ts'
import { connection, connectionKey, numbers, slot, slotPayload } from '../layout.ts'
import { begin, copy, join, known, loadKnown, own, type Place, turnPorts } from './frame.ts'
import {
  emitBirth,
  emitClose,
  emitCount,
  emitDatagramKey,
  emitEnqueueProvisional,
  emitFind,
  emitFindFirst,
  emitMarkProvisional,
  emitNote,
  emitRememberFirst,
  unlessBeginning,
  unlessOpening,
} from './lifetime.ts'
import { emitEnds } from './tuple.ts'

export const trackResult = { pass: 0, other: 1, stale: 2, refused: 3 } as const

const [zoneAt, markAt, ownerAt] = [slotPayload, slotPayload + 4, slotPayload + 8]

export function emitTrack(a: Assembler): void {
  begin(a, 'trackConnection')
  a.load(8, 1, 8, 0).when(1, 'ne', slot.checkReply, '.begins')
  a.op('add', 5, known.mustAnswer).store(32, 10, own.known, r5).label('.begins')
  emitEnds(a)
  emitKey(a)
  emitKnown(a)
  emitNew(a)
  emitFragments(a)
  a.label('.pass').mov(0, trackResult.pass).exit()
  a.label('.refused').mov(0, trackResult.refused).exit()
  // What is no answer, where it must be one.
  a.label('.other')
  loadKnown(a, 0, known.mustAnswer).exit()
}

/** The same key for both directions; r1 is its protocol and version. */
function emitKey(a: Assembler): void {
  const [kind, ports, ends] = [connectionKey.kind, connectionKey.ports, connectionKey.ends]
  a.store(32, 10, own.other + kind, r1).load(32, 1, 8, zoneAt)
  a.store(32, 10, own.other, r1)
  for (const at of [0, 8]) {
    a.load(64, 1, 10, own.ends + at).load(64, 2, 10, own.ends + 16 + at)
    a.when(1, 'lt', r2, '.low').when(1, 'gt', r2, '.high')
  }
  a.load(32, 1, 10, own.ports).mov(2, r1).op('and', 1, 0xffff).op('shr', 2, 16)
  a.when(1, 'gt', r2, '.high').label('.low')
  join(a, own.known, known.isLow)
  copy(a, [10, own.ports], [10, own.other + ports], 36)
  a.jump('.keyed')

  a.label('.high').load(32, 1, 10, own.ports)
  turnPorts(a).store(32, 10, own.other + ports, r1)
  copy(a, [10, own.ends], [10, own.other + ends + 16], 16)
  copy(a, [10, own.ends + 16], [10, own.other + ends], 16)

  // Of an echo, which end asks.
  a.label('.keyed')
  loadKnown(a, 2, known.isEcho).when(2, 'eq', 0, '.find')
  loadKnown(a, 2, known.isAsking).op('shr', 2, 3)
  loadKnown(a, 3, known.isLow).op('shr', 3, 4).when(2, 'ne', r3, '.find')
  join(a, own.other + kind, connectionKey.firstAsks).label('.find')
}

/** One that is remembered, and goes on. */
function emitKnown(a: Assembler): void {
  emitFind(a, own.other)
  // r3: whether the packet is on its way back.
  loadKnown(a, 3, known.isLow).op('shr', 3, 4)
  a.mov(1, r5).op('and', 1, connectionFlags.lowBegan).op('xor', 3, r1)
  loadKnown(a, 1, known.mustAnswer).when(1, 'eq', 0, '.tracked').when(3, 'eq', 0, '.other')
  unlessOpening(a, '.marked').when(5, 'set', connectionFlags.replied, '.other')
  a.label('.marked').load(32, 1, 9, connection.mark).load(32, 2, 8, markAt)
  // `areOppositeSides` of packet/connection-life.ts.
  a.when(1, 'eq', r2, '.tracked').op('xor', 1, r2).op('shr', 1, 30).when(1, 'eq', 3, '.other')
  a.mov(0, trackResult.stale).exit()

  a.label('.tracked')
  loadKnown(a, 1, known.isError).when(1, 'ne', 0, '.pass').when(3, 'ne', 0, '.note')
  a.load(32, 1, 8, markAt).store(32, 9, connection.mark, r1).label('.note')
  emitCounted(a, [9, connection.owner])
  emitNote(a, 'track')
  emitClose(a, [own.other])
  a.jump('.passed')
}

/** One that is not, or no more. */
function emitNew(a: Assembler): void {
  a.label('.new')
  loadKnown(a, 1, known.mustAnswer | known.isError).when(1, 'ne', 0, '.other')
  unlessBeginning(a, 'track', '.passed')
  // The highest bit of the mark is `openedBy.peer`.
  a.load(32, 1, 8, ownerAt).when(1, 'ne', 0, '.count')
  a.load(32, 1, 8, markAt).op('shr', 1, 31).when(1, 'eq', 0, '.count')
  emitMarkProvisional(a)
  emitCounted(a.label('.count'), [8, ownerAt])
  emitCount(a)
  loadKnown(a, 5, known.isLow).op('shr', 5, 4)
  emitBirth(a)
  a.load(32, 1, 8, markAt).store(32, 10, own.buffer + connection.mark, r1)
  a.store(32, 10, own.buffer + connection.flags, r5).op('xor', 1, r1)
  for (let at = connection.other; at < connection.size; at += 4)
    a.store(32, 10, own.buffer + at, r1)
  for (const direction of [connection.numbers, connection.other])
    for (const at of [numbers.next, numbers.acknowledged])
      a.store(32, 10, own.buffer + direction + at, r0)
  copy(a, [8, ownerAt], [10, own.buffer + connection.owner], 4)
  a.map(1, 'connections').pointAt(2, own.other).pointAt(3, own.buffer).mov(4, 0)
  a.helper(helper.mapUpdate)
  emitEnqueueProvisional(a, [own.other])
}

/** Notes whose limit counts: the owner that stands at a place, or where that is 0 the zone. Uses r1. */
function emitCounted(a: Assembler, [base, at]: Place): void {
  const owned = a.unique('owned')
  a.load(32, 1, base, at).when(1, 'ne', 0, owned).load(32, 1, 8, zoneAt)
  a.label(owned).store(32, 10, own.counted, r1)
}

function emitFragments(a: Assembler): void {
  a.label('.passed')
  loadKnown(a, 1, known.isFirst).when(1, 'eq', 0, '.pass')
  emitDatagramKey(a, zoneAt, '.other')
  emitRememberFirst(a)
  a.jump('.pass').label('.later')
  loadKnown(a, 1, known.mustAnswer).when(1, 'eq', 0, '.pass')
  emitDatagramKey(a, zoneAt, '.other')
  emitFindFirst(a, '.other')
}

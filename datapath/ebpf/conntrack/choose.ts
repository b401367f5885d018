/**
 * Chooses what a new connection of `ct` becomes, as nat-choice.ts does: `own.other` is the key of its
 * answers, untranslated before and free afterwards. To `.portless` when none is free.
 * `own.before` is 1 when the key is still that of a connection which gives way.
 */
import { etherTypeIpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { hashFactor, portStep, probes } from '../../nat-choice.ts'
import { type Assembler, r1, r2, r3, r4, r9 } from '../assembler.ts'
import { connection, connectionKey, ctFlags, ctSlot, natRange } from '../layout.ts'
import { compare, copy, known, loadKnown, lookUp, own, place } from './frame.ts'
import { whenExpired, whenOver } from './lifetime.ts'

const otherPorts = own.other + connectionKey.ports
/**
 * In the buffer, while ports are tried. The answers' ports are `kept`, and the one tried times `factor`.
 * `next` counts from the range's first.
 */
const search = {
  first: own.buffer + 4,
  count: own.buffer + 12,
  factor: own.buffer + 20,
  kept: own.buffer + 28,
  next: own.buffer + 36,
  hash: own.buffer + 44,
} as const

/** r3 = `hashWords` of nat-choice.ts, of words on the stack. Uses r1. */
export function emitHash(a: Assembler, from: number, count: number): void {
  a.mov(3, 0)
  for (let index = 0; index < count; index++) {
    a.load(32, 1, 10, from + 4 * index).op32('xor', 3, r1)
    a.op32('mul', 3, hashFactor | 0)
      .mov(1, r3)
      .op32('shr', 1, 15)
      .op32('xor', 3, r1)
  }
}

export function emitChoice(a: Assembler): void {
  // Without ports to choose from the one candidate is the key as it is.
  a.load(32, 1, 10, otherPorts).store(32, 10, search.kept, r1).op('xor', 1, r1)
  for (const at of [search.first, search.factor, search.next, search.hash]) a.store(32, 10, at, r1)
  a.op('add', 1, 1).store(32, 10, search.count, r1)
  a.load(8, 1, 8, ctSlot.flags).when(1, 'set', ctFlags.src, '.ofSource')
  a.op('and', 1, ctFlags.dst).when(1, 'eq', 0, '.search')
  emitRange(a, 'dst')
  a.jump('.search').label('.ofSource')
  emitRange(a, 'src')
  emitSearch(a)
}

function emitRange(a: Assembler, side: 'src' | 'dst'): void {
  const [ipv6, ports] = [a.unique('ipv6'), a.unique('ports')]
  // What is the packet's source is the answers' destination.
  const [from, to] = side === 'src' ? [0, 16] : [16, 0]
  const address = own.other + connectionKey.ends + to
  copy(a, [7, place.range + natRange.address], [10, address], 16)
  a.load(8, 1, 8, ctSlot.flags).op('and', 1, ctFlags.ipv6).load(32, 2, 7, place.kind)
  a.when(2, 'eq', etherTypeIpv6, ipv6).when(1, 'ne', 0, '.other')
  emitAddress(a, own.ends + from, address)
  a.jump(ports).label(ipv6).when(1, 'eq', 0, '.other')
  emitAddress(a, own.ends + from + 12, address + 12)
  a.label(ports)
  emitPorts(a, side)
}

/** Adds to the lowest word of the range's first address; a source always gets the same. */
function emitAddress(a: Assembler, ownWord: number, chosenWord: number): void {
  const chosen = a.unique('chosen')
  a.load(32, 4, 7, place.range + natRange.moreAddresses).op('add', 4, 1)
  a.load(32, 3, 10, ownWord)
    .load(32, 2, 10, chosenWord)
    .op32('sub', 3, r2)
    .when(3, 'lt', r4, chosen)
  emitHash(a, own.ends, 4)
  a.op('mod', 3, r4).label(chosen).op32('add', 2, r3).store(32, 10, chosenWord, r2)
}

function emitPorts(a: Assembler, side: 'src' | 'dst'): void {
  const [plain, both, done] = [a.unique('plain'), a.unique('both'), a.unique('ranged')]
  a.load(16, 4, 7, place.range + natRange.portCount).when(4, 'eq', 0, done)
  a.mov(2, 0x1_0001).mov(3, 0)
  loadKnown(a, 1, known.isEcho).when(1, 'ne', 0, both).load(32, 1, 10, own.protocol)
  a.when(1, 'eq', protoTcp, plain).when(1, 'ne', protoUdp, done).label(plain)
  a.mov(2, side === 'src' ? 0x1_0000 : 1).load(32, 3, 10, otherPorts)
  a.op32('and', 3, side === 'src' ? 0xffff : ~0xffff)
  a.label(both).store(32, 10, search.factor, r2).store(32, 10, search.kept, r3)
  a.store(32, 10, search.count, r4).load(16, 2, 7, place.range + natRange.firstPort)
  a.store(32, 10, search.first, r2)
  emitHash(a, own.ports, 9)
  a.store(32, 10, search.hash, r3).store(32, 10, search.next, r3)
  // Its own port first, where the range has it.
  a.load(16, 1, 10, own.ports + (side === 'src' ? 0 : 2))
    .op32('sub', 1, r2)
    .when(1, 'ge', r4, done)
  a.store(32, 10, search.next, r1).label(done)
}

/** r9 counts the ports tried. */
function emitSearch(a: Assembler): void {
  a.label('.search').mov(9, 0).load(32, 3, 10, search.next)
  a.label('.probe').load(32, 4, 10, search.count).op('mod', 3, r4)
  a.load(32, 1, 10, search.first).op('add', 3, r1).load(32, 1, 10, search.factor).op32('mul', 3, r1)
  a.load(32, 1, 10, search.kept).op('or', 3, r1).store(32, 10, otherPorts, r3)
  lookUp(a, 'connections', own.other).when(0, 'eq', 0, '.free')
  whenExpired(a, 0, '.chosen')
  // What the same packets have had before is theirs.
  compare(a, [0, connection.other], [10, own.ports], connectionKey.size - connectionKey.ports)
  a.when(3, 'eq', 0, '.chosen')
    .when(9, 'lt', probes.fresh, '.taken')
    .load(16, 5, 0, connection.flags)
  whenOver(a, 5, '.chosen')
  a.label('.taken').op('add', 9, 1).when(9, 'ge', probes.all, '.portless')
  a.mov(3, r9).op('mul', 3, portStep).load(32, 1, 10, search.hash).op('add', 3, r1).jump('.probe')
  a.label('.chosen').mov(0, 1).label('.free').store(32, 10, own.before, { r: 0 })
}

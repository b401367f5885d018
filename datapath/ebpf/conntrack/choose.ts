/**
 * The emitter of NAT address and port selection for a new `ct` connection. It implements nat-choice.ts.
 *
 * On entry, `local.otherKey` is the untranslated reply key. On exit, it is a reply key that is available.
 * `local.oldFlags` is then 1 if the key still belongs to a connection that must be replaced, and 0 otherwise.
 * If no key is available, the code jumps to `.noFreePort`.
 *
 * Registers: those of frame.ts, except that r9 is `probeCount`.
 */
import { etherTypeIpv6, protoTcp, protoUdp } from '../../../packet/extract.ts'
import { firstUnprivileged, hashFactor, portStep, probes } from '../../nat-choice.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, r9, u8, u16, u32 } from '../assembler.ts'
import { connection, connectionKey, ctFlags, ctSlot, natRange } from '../layout.ts'
import {
  compare,
  copy,
  ctAction,
  headerField,
  headers,
  loadPacketFlags,
  local,
  lookUp,
  packetFlags,
} from './frame.ts'
import { whenClosed, whenExpired } from './lifetime.ts'

const otherPorts = local.otherKey + connectionKey.ports
/** The number of ports tried so far. */
const probeCount = r9

/**
 * Stack variables of the port search. The ports of the reply key are `fixed | port * factor`.
 * `next` is relative to the first port of the range.
 */
const search = {
  first: local.buffer + 4,
  count: local.buffer + 12,
  factor: local.buffer + 20,
  fixed: local.buffer + 28,
  next: local.buffer + 36,
  hash: local.buffer + 44,
} as const

/** Computes `hashWords` (nat-choice.ts) over `count` stack words into r3. Clobbers r1. */
export function emitHash(a: Assembler, from: number, count: number): void {
  a.mov(r3, 0)
  for (let index = 0; index < count; index++) {
    a.load(u32, r1, fp, from + 4 * index)
    a.op32('xor', r3, r1)
    a.op32('mul', r3, hashFactor | 0)
    a.mov(r1, r3)
    a.op32('shr', r1, 15)
    a.op32('xor', r3, r1)
  }
}

/**
 * Emits the selection.
 *
 *   if (the action has a range) { choose an address; set up the port search }
 *   if (the action has NAT, and leaves one destination port) search the source ports instead
 *   search for an available reply key
 */
export function emitChoice(a: Assembler): void {
  // Without a port range, the only candidate is the unchanged key.
  a.load(u32, r1, fp, otherPorts)
  a.store(u32, fp, search.fixed, r1)
  a.op('xor', r1, r1)
  for (const at of [search.first, search.factor, search.next, search.hash]) a.store(u32, fp, at, r1)
  a.op('add', r1, 1)
  a.store(u32, fp, search.count, r1)
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.when(r1, 'set', ctFlags.src, '.ofSource')
  a.op('and', r1, ctFlags.dst)
  a.when(r1, 'eq', 0, '.sourcePorts')
  emitRange(a, 'dst')
  a.label('.sourcePorts')
  emitSourcePorts(a)
  a.jump('.search')
  a.label('.ofSource')
  emitRange(a, 'src')
  emitSearch(a)
}

/** Sets up a search of the source ports that begins with the original one, or jumps to `.search`. */
function emitSourcePorts(a: Assembler): void {
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.op('and', r1, ctFlags.nat)
  a.when(r1, 'eq', 0, '.search')
  a.load(u32, r1, fp, search.count)
  a.when(r1, 'ne', 1, '.search')
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'eq', protoTcp, '.hasSourcePort')
  a.when(r1, 'ne', protoUdp, '.search')
  a.label('.hasSourcePort')
  a.load(u16, r4, fp, local.ports)
  a.when(r4, 'eq', 0, '.search')
  a.load(u16, r1, fp, search.fixed)
  a.load(u32, r2, fp, search.first)
  a.op('or', r1, r2)
  a.store(u32, fp, search.fixed, r1)
  a.store(u32, fp, search.factor, 0x1_0000)
  // r2 = whether the port is unprivileged. A branch would make the verifier walk the search twice.
  const privileged = firstUnprivileged - 1
  const unprivileged = 0x1_0000 - firstUnprivileged
  a.mov(r2, r4)
  a.op('add', r2, unprivileged)
  a.op('shr', r2, 16)
  a.mov(r1, r2)
  a.op('mul', r1, privileged)
  a.op('add', r1, 1)
  a.store(u32, fp, search.first, r1)
  a.op('sub', r4, r1)
  a.store(u32, fp, search.next, r4)
  a.op('mul', r2, unprivileged - privileged)
  a.op('add', r2, privileged)
  a.store(u32, fp, search.count, r2)
  emitHash(a, local.ports, 9)
  a.store(u32, fp, search.hash, r3)
}

/** Applies the range to the reply key. A range of the wrong address family makes the packet invalid. */
function emitRange(a: Assembler, side: 'src' | 'dst'): void {
  const ipv6 = a.unique('ipv6')
  const ports = a.unique('ports')
  // The packet's source is the destination of the replies.
  const [from, to] = side === 'src' ? [0, 16] : [16, 0]
  const address = local.otherKey + connectionKey.addresses + to
  copy(a, [headers, headerField.range + natRange.address], [fp, address], 16)
  a.load(u8, r1, ctAction, ctSlot.flags)
  a.op('and', r1, ctFlags.ipv6 | ctFlags.pool)
  a.load(u32, r2, headers, headerField.kind)
  // A member is a single address of the packet's family.
  a.when(r1, 'set', ctFlags.pool, ports)
  a.when(r2, 'eq', etherTypeIpv6, ipv6)
  a.when(r1, 'ne', 0, '.other')
  emitAddress(a, local.addresses + from, address)
  a.jump(ports)
  a.label(ipv6)
  a.when(r1, 'eq', 0, '.other')
  emitAddress(a, local.addresses + from + 12, address + 12)
  a.label(ports)
  emitPorts(a, side)
}

/**
 * Chooses an address by adding an offset to the lowest word of the range's first address. A given source
 * always gets the same address. Clobbers r1 to r4.
 *
 *   offset = original - first
 *   if (offset >= range size) offset = hash(source address) % range size
 */
function emitAddress(a: Assembler, originalWord: number, chosenWord: number): void {
  const chosen = a.unique('chosen')
  a.load(u32, r4, headers, headerField.range + natRange.moreAddresses)
  a.op('add', r4, 1)
  a.load(u32, r3, fp, originalWord)
  a.load(u32, r2, fp, chosenWord)
  a.op32('sub', r3, r2)
  a.when(r3, 'lt', r4, chosen)
  emitHash(a, local.addresses, 4)
  a.op('mod', r3, r4)
  a.label(chosen)
  a.op32('add', r2, r3)
  a.store(u32, fp, chosenWord, r2)
}

/** Fills in `search` for TCP, UDP and ICMP echo. An echo has its id in both port fields. */
function emitPorts(a: Assembler, side: 'src' | 'dst'): void {
  const plain = a.unique('plain')
  const both = a.unique('both')
  const done = a.unique('ranged')
  a.load(u16, r4, headers, headerField.range + natRange.portCount)
  a.when(r4, 'eq', 0, done)
  a.mov(r2, 0x1_0001)
  a.mov(r3, 0)
  loadPacketFlags(a, r1, packetFlags.isEcho)
  a.when(r1, 'ne', 0, both)
  a.load(u32, r1, fp, local.protocol)
  a.when(r1, 'eq', protoTcp, plain)
  a.when(r1, 'ne', protoUdp, done)
  a.label(plain)
  a.mov(r2, side === 'src' ? 0x1_0000 : 1)
  a.load(u32, r3, fp, otherPorts)
  a.op32('and', r3, side === 'src' ? 0xffff : ~0xffff)
  a.label(both)
  a.store(u32, fp, search.factor, r2)
  a.store(u32, fp, search.fixed, r3)
  a.store(u32, fp, search.count, r4)
  a.load(u16, r2, headers, headerField.range + natRange.firstPort)
  a.store(u32, fp, search.first, r2)
  emitHash(a, local.ports, 9)
  a.store(u32, fp, search.hash, r3)
  a.store(u32, fp, search.next, r3)
  // Try the original port first if it is in the range.
  a.load(u16, r1, fp, local.ports + (side === 'src' ? 0 : 2))
  a.op32('sub', r1, r2)
  a.when(r1, 'ge', r4, done)
  a.store(u32, fp, search.next, r1)
  a.label(done)
}

/**
 * Emits the search for an available reply key.
 *
 *   for (probeCount = 0; probeCount < probes.all; probeCount++) {
 *     holder = connections[reply key with the next port]
 *     if (no holder, or it has expired, or it is this connection) break
 *     if (probeCount >= probes.fresh && holder is closed) break
 *   }
 */
function emitSearch(a: Assembler): void {
  a.label('.search')
  a.mov(probeCount, 0)
  a.load(u32, r3, fp, search.next)
  a.label('.probe')
  a.load(u32, r4, fp, search.count)
  a.op('mod', r3, r4)
  a.load(u32, r1, fp, search.first)
  a.op('add', r3, r1)
  a.load(u32, r1, fp, search.factor)
  a.op32('mul', r3, r1)
  a.load(u32, r1, fp, search.fixed)
  a.op('or', r3, r1)
  a.store(u32, fp, otherPorts, r3)
  lookUp(a, 'connections', local.otherKey)
  a.when(r0, 'eq', 0, '.free')
  whenExpired(a, r0, '.chosen')
  // A connection with the same original tuple may reuse its previous translation.
  compare(a, [r0, connection.other], [fp, local.ports], connectionKey.size - connectionKey.ports)
  a.load(u32, r1, r0, connection.mark)
  a.load(u32, r2, ctAction, ctSlot.origin)
  a.op('xor', r1, r2)
  a.op('or', r3, r1)
  a.when(r3, 'eq', 0, '.chosen')
  a.when(probeCount, 'lt', probes.fresh, '.taken')
  a.load(u16, r5, r0, connection.flags)
  whenClosed(a, r5, '.chosen')
  a.label('.taken')
  a.op('add', probeCount, 1)
  a.when(probeCount, 'ge', probes.all, '.noFreePort')
  a.mov(r3, probeCount)
  a.op('mul', r3, portStep)
  a.load(u32, r1, fp, search.hash)
  a.op('add', r3, r1)
  a.jump('.probe')
  a.label('.chosen')
  a.mov(r0, 1)
  a.label('.free')
  a.store(u32, fp, local.oldFlags, r0)
}

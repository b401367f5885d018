/** The emitters of a CPU's cache of the sensor's decisions, with which a packet of a busy flow needs no hash table. */
import { inPortWord, ipSrcWord, portsWord, tunnelIdWord } from '../../../packet/key-fields.ts'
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
  u32,
  u64,
} from '../assembler.ts'
import { factorAt, sightings } from '../cpu/layout.ts'
import { emitSlot } from '../cpu/program.ts'
import { helper } from '../kernel.ts'
import { addressWords, copyWords, flowKey, frame, kind, kinds, now, service } from './frame.ts'
import { seen, seenKey, serviceFlags, sharedWriteMs, sightingMs } from './layout.ts'

const addresses = Array.from({ length: 2 * addressWords }, (_, at) => ipSrcWord + at)
/** The words of the flow key that a sighting has, and those that select its slot. */
const comparedWords = [inPortWord, tunnelIdWord, ...addresses]
const hashedWords = [inPortWord, ...[0, 3, 4, 7].map((at) => ipSrcWord + at)]

/**
 * Counts the packet in its slot and returns, or else assigns the slot to the packet.
 * Expects the memory of the CPU in `frame.sighting`.
 */
export function emitFindSighting(a: Assembler): void {
  const slot = r4
  emitPorts(a)
  a.mov(r1, r5)
  a.op32('mul', r1, factorAt(0))
  for (const [position, word] of hashedWords.entries()) {
    a.load(u32, r2, flowKey, 4 * word)
    a.op32('mul', r2, factorAt(position + 1))
    a.op32('add', r1, r2)
  }
  a.mov(r0, r1)
  a.load(u64, slot, fp, frame.sighting)
  emitSlot(a, slot, sightings)
  a.when(kind, 'eq', kinds.syn, '.vacate')
  a.load(u64, r1, slot, sightings.until)
  a.when(now, 'ge', r1, '.vacate')
  a.load(u32, r3, slot, sightings.service)
  a.op('xor', r3, service)
  a.load(u32, r1, slot, sightings.ports)
  a.op('xor', r1, r5)
  a.op('or', r3, r1)
  for (const [at, word] of comparedWords.entries()) {
    a.load(u32, r1, flowKey, 4 * word)
    a.load(u32, r2, slot, sightings.words + 4 * at)
    a.op('xor', r1, r2)
    a.op('or', r3, r1)
  }
  a.when(r3, 'ne', 0, '.vacate')
  a.load(u32, r1, slot, sightings.isUncounted)
  a.when(r1, 'ne', 0, '.sighted')
  countInSlot(a)
  a.label('.sighted')
  a.load(u32, r0, slot, sightings.undelivered)
  a.exit()

  a.label('.vacate')
  a.op32('shr', r0, 32 - sightings.bits)
  a.op('add', r0, 1)
  a.store(u32, fp, frame.sightingNumber, r0)
  a.store(u64, fp, frame.sighting, slot)
  a.store(u64, slot, sightings.until, 0)
  a.store(u32, slot, sightings.service, service)
  a.store(u32, slot, sightings.ports, r5)
  for (const [at, word] of comparedWords.entries())
    copyWords(a, [flowKey, 4 * word], [slot, sightings.words + 4 * at], 1)
}

/** Counts the packet in the slot in r4. */
function countInSlot(a: Assembler): void {
  a.load(u32, r1, r4, sightings.packets)
  a.op('add', r1, 1)
  a.store(u32, r4, sightings.packets, r1)
  a.store(u64, r4, sightings.lastAt, now)
}

/**
 * Gives the slot to an entry. All CPUs see the new peers of a merged entry, so while it is busy, the slot counts the
 * packet, and this jumps to `.counted`. Otherwise the slot is empty afterwards.
 */
export function emitClaimSighting(a: Assembler, entry: Register): void {
  const unlessBusy = (label: string) => {
    a.load(u32, r1, fp, frame.key + seenKey.service)
    a.op('and', r1, serviceFlags.isMerged)
    a.when(r1, 'eq', 0, label)
    a.load(u64, r1, entry, seen.lastAt)
    a.op('sub', r1, now)
    a.when(r1, 'slt', -sharedWriteMs * 1e6, label)
    a.load(u64, r1, entry, seen.dueAt)
    a.op('sub', r1, now)
    a.when(r1, 'slt', sightingMs * 1e6, label)
  }
  a.load(u64, r4, fp, frame.sighting)
  unlessBusy('.flush')
  a.mov(r3, 0)
  // A merged entry has no peer.
  for (let at = 0; at < seenKey.peer; at += 4) {
    a.load(u32, r1, fp, frame.key + at)
    a.load(u32, r2, r4, sightings.key + at)
    a.op('xor', r1, r2)
    a.op('or', r3, r1)
  }
  a.when(r3, 'eq', 0, '.busy')
  a.label('.flush')
  emitFlush(a)
  copyWords(a, [fp, frame.key], [r4, sightings.key], seenKey.size / 4)
  unlessBusy('.claimed')
  a.label('.busy')
  countInSlot(a)
  a.when(kind, 'ne', kinds.syn, '.counted')
  a.load(u32, r1, r4, sightings.connections)
  a.op('add', r1, 1)
  a.store(u32, r4, sightings.connections, r1)
  a.jump('.counted')
  a.label('.claimed')
}

/** Sets r5 to the ports on which the decision depends. All TCP connections to one port share a sighting. */
function emitPorts(a: Assembler): void {
  a.load(u32, r5, flowKey, 4 * portsWord)
  a.when(kind, 'eq', kinds.datagram, '.ported')
  a.op('shr', r5, 16)
  a.label('.ported')
}

/** Moves the packets of the slot in r4 to their entry. */
function emitFlush(a: Assembler): void {
  a.load(u32, r1, r4, sightings.packets)
  a.when(r1, 'eq', 0, '.flushed')
  a.map(r1, 'seen')
  a.mov(r2, r4)
  a.op('add', r2, sightings.key)
  a.helper(helper.mapLookup)
  a.load(u64, r4, fp, frame.sighting)
  a.load(u32, r1, r4, sightings.packets)
  a.store(u32, r4, sightings.packets, 0)
  a.load(u32, r2, r4, sightings.connections)
  a.store(u32, r4, sightings.connections, 0)
  a.when(r0, 'eq', 0, '.flushed')
  a.when(r2, 'eq', 0, '.packets')
  a.atomicAdd(r0, seen.connections, r2, u32)
  a.label('.packets')
  a.atomicAdd(r0, seen.packets, r1)
  a.load(u64, r1, r4, sightings.lastAt)
  a.load(u64, r2, r0, seen.lastAt)
  a.when(r1, 'le', r2, '.flushed')
  a.store(u64, r0, seen.lastAt, r1)
  a.label('.flushed')
}

/**
 * Emits the ends of the function. `.counted` and `.uncounted` cache the decision, and `.due` does not. The result is
 * `sightings.undelivered`.
 */
export function emitKeepSighting(a: Assembler): void {
  a.label('.uncounted')
  a.store(u32, fp, frame.sightingNumber, 0)
  a.mov(r1, 1)
  a.jump('.decided')
  a.label('.counted')
  a.when(kind, 'ne', kinds.syn, '.cached')
  // The first segment after a handshake must reach the entry, which `service` now points to.
  a.load(u64, r1, service, seen.activeUntil)
  a.when(r1, 'eq', 0, '.due')
  a.label('.cached')
  a.mov(r1, 0)
  a.label('.decided')
  a.load(u64, r4, fp, frame.sighting)
  a.store(u32, r4, sightings.isUncounted, r1)
  a.op('add', now, sightingMs * 1e6)
  a.store(u64, r4, sightings.until, now)
  a.label('.due')
  a.mov(r0, 0)
  a.when(kind, 'ne', kinds.datagram, '.kept')
  a.load(u32, r0, fp, frame.sightingNumber)
  a.label('.kept')
  a.load(u64, r4, fp, frame.sighting)
  a.store(u32, r4, sightings.undelivered, r0)
  a.exit()
}

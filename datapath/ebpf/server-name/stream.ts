/**
 * The emitter that adds a segment to the bytes of a hello. It implements `readPayload` of
 * simulator/state/tls-handshake.ts. An entry of `hellos` is never changed, only replaced.
 *
 * Registers: see frame.ts.
 */
import { handshakeLimits } from '../../../packet/client-hello.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r5, u32, u64 } from '../assembler.ts'
import { compare, conn, local } from '../conntrack/frame.ts'
import { helper, skb } from '../kernel.ts'
import { held, keyAt, memory, pointAtMemory } from './frame.ts'
import { emitHello } from './hello.ts'
import { checked, hello, nameUse, offsetMask, scratch, zoneLimits } from './layout.ts'
import { countUse, findUse, use } from './record.ts'

const lengthAt = scratch.hello + hello.length
const segmentsAt = scratch.hello + hello.segments
const nameAt = scratch.hello + hello.name
/** The bytes that one round of a loop copies or compares. It divides the capacity. */
const step = 64

/**
 * Judges the payload. Falls through if it has completed an allowed hello, with the name in `scratch`, and with `use`.
 *
 *   if (after a gap) ask
 *   if (it differs from the bytes that have passed) ask
 *   if (it has no new bytes of the hello) pass
 *   parse and store all bytes
 */
export function emitStream(a: Assembler): void {
  a.load(u32, r2, fp, local.sequence)
  a.load(u32, r1, conn, checked.start)
  a.op32('sub', r2, r1)
  a.store(u32, memory, scratch.position, r2)
  a.when(held, 'ne', 0, '.continues')
  a.when(r2, 'ne', 0, '.ask')
  for (let at = 0; at < hello.bytes; at += 8) a.store(u64, memory, scratch.hello + at, 0)
  a.jump('.append')

  a.label('.continues')
  a.load(u32, r3, held, hello.length)
  a.load(u32, r1, held, hello.name)
  a.when(r1, 'eq', 0, '.incomplete')
  a.when(r2, 'gt', handshakeLimits.window, '.ask')
  a.when(r2, 'ge', r3, '.pass')
  a.label('.incomplete')
  a.when(r2, 'gt', r3, '.ask')
  a.when(r3, 'gt', hello.capacity, '.ask')
  emitCopy(a)
  emitOverlap(a)
  a.label('.append')
  emitAppend(a)
  emitHello(a)
  emitStore(a)
}

/** Runs `emit` with r0 and r4 at the same offset of `held` and of `scratch`, for each step of the held bytes. */
function forEachStep(a: Assembler, emit: () => void): void {
  const again = a.unique('step')
  const done = a.unique('stepped')
  a.mov(r5, 0)
  a.label(again)
  a.load(u32, r1, memory, lengthAt)
  a.when(r1, 'le', r5, done)
  a.mov(r0, held)
  a.op('add', r0, r5)
  a.mov(r4, memory)
  a.op('add', r4, r5)
  emit()
  a.op('add', r5, step)
  a.when(r5, 'lt', hello.capacity, again)
  a.label(done)
}

function emitCopy(a: Assembler): void {
  for (let at = 0; at < hello.bytes; at += 8) {
    a.load(u64, r1, held, at)
    a.store(u64, memory, scratch.hello + at, r1)
  }
  forEachStep(a, () => {
    for (let at = hello.bytes; at < hello.bytes + step; at += 8) {
      a.load(u64, r1, r0, at)
      a.store(u64, r4, scratch.hello + at, r1)
    }
  })
}

/** Writes the repeated bytes over the copy, which must not change. Jumps to `.pass` if there are no others. */
function emitOverlap(a: Assembler): void {
  a.load(u32, r3, memory, scratch.position)
  a.load(u32, r4, memory, lengthAt)
  a.op('sub', r4, r3)
  a.when(r4, 'eq', 0, '.append')
  a.mov(r2, 0)
  loadPayload(a)
  forEachStep(a, () => {
    compare(a, [r0, hello.bytes], [r4, scratch.hello + hello.bytes], step)
    a.when(r3, 'ne', 0, '.ask')
  })
  a.load(u32, r1, memory, nameAt)
  a.when(r1, 'ne', 0, '.pass')
  a.load(u32, r1, memory, scratch.position)
  a.load(u32, r2, memory, scratch.payloadSize)
  a.op('add', r1, r2)
  a.load(u32, r2, memory, lengthAt)
  a.when(r1, 'le', r2, '.pass')
}

/** Adds the new bytes, as far as they fit. */
function emitAppend(a: Assembler): void {
  a.load(u32, r1, memory, segmentsAt)
  a.when(r1, 'ge', handshakeLimits.segments, '.ask')
  a.op('add', r1, 1)
  a.store(u32, memory, segmentsAt, r1)
  a.load(u32, r3, memory, lengthAt)
  a.load(u32, r1, memory, scratch.position)
  a.mov(r2, r3)
  a.op('sub', r2, r1)
  a.mov(r4, hello.capacity)
  a.op('sub', r4, r3)
  loadPayload(a)
  a.load(u32, r1, memory, lengthAt)
  a.load(u32, r2, memory, scratch.cursor)
  a.op('add', r1, r2)
  a.store(u32, memory, lengthAt, r1)
}

/** Copies at most r4 bytes from offset r2 of the payload to offset r3 of the hello. Leaves their number in `cursor`. */
function loadPayload(a: Assembler): void {
  const fits = a.unique('fits')
  a.load(u32, r1, memory, scratch.payloadSize)
  a.op('sub', r1, r2)
  a.store(u32, memory, scratch.cursor, r4)
  a.when(r4, 'le', r1, fits)
  a.store(u32, memory, scratch.cursor, r1)
  a.label(fits)
  a.load(u32, r4, memory, scratch.cursor)
  a.when(r4, 'lt', 1, '.ask')
  a.when(r4, 'gt', hello.capacity, '.ask')
  a.load(u32, r1, memory, scratch.payloadAt)
  a.op('add', r2, r1)
  a.op('and', r3, offsetMask)
  a.op('add', r3, memory)
  a.op('add', r3, scratch.hello + hello.bytes)
  a.mov(r1, skb)
  a.helper(helper.loadBytes)
  a.when(r0, 'ne', 0, '.ask')
}

/** Stores the hello within the zone's limit. Jumps to `.pass` unless it is complete. */
function emitStore(a: Assembler): void {
  findUse(a)
  a.load(u32, r1, memory, segmentsAt)
  a.when(r1, 'gt', 1, '.counted')
  // The count can be negative, because the agent replaces it once a second.
  a.load(u32, r1, use, nameUse.hellos)
  a.op('shl', r1, 32)
  a.op('sar', r1, 32)
  a.when(r1, 'sgt', zoneLimits.hellos - 1, '.ask')
  countUse(a, nameUse.hellos, 1)
  a.label('.counted')
  a.load(u64, r1, fp, local.now)
  a.store(u64, memory, scratch.hello + hello.heldAt, r1)
  a.map(r1, 'hellos')
  a.pointAt(r2, keyAt)
  pointAtMemory(a, r3, scratch.hello)
  a.mov(r4, 0)
  a.helper(helper.mapUpdate)
  a.when(r0, 'ne', 0, '.ask')
  a.load(u32, r1, memory, nameAt)
  a.when(r1, 'eq', 0, '.pass')
}

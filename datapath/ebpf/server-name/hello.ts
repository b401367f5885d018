/**
 * The emitter of `readClientHello` in packet/client-hello.ts, for a hello in one record that fits into an entry of
 * `hellos`. It accepts only what that function accepts, and leaves everything else to the agent.
 *
 * Registers: `memory`. r3 holds the number of bytes that have arrived, and r4 the current offset in them.
 */
import {
  type Assembler,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r5,
  r8,
  u8,
  u16,
  u32,
  u64,
} from '../assembler.ts'
import { table } from '../layout.ts'
import { lookUpMemory, memory, testZero } from './frame.ts'
import { hello, nameKey, offsetMask, scratch } from './layout.ts'
import { digestModulus } from './spelling.ts'

const bytesAt = scratch.hello + hello.bytes
const textAt = scratch.nameKey + nameKey.text
const digestAt = scratch.hello + hello.digest
/** The record header, the message header, the version and the random bytes. */
const fixedSize = 43
/** Chromium sends about 20. */
const extensionsMax = 64
const labelMax = 63
const dot = 0x2e

/**
 * Parses the hello in `scratch`, and cuts its length to that of the record. Falls through if those bytes may pass, with
 * the id of the allowing name in a complete hello. Otherwise jumps to `.ask`. Clobbers r8.
 */
export function emitHello(a: Assembler): void {
  a.load(u32, r3, memory, scratch.hello + hello.length)
  emitHeaders(a)
  emitExtensions(a)
  emitNameExtension(a)
  emitName(a)
  a.store(u32, memory, scratch.nameKey + nameKey.bits, 8 * (nameKey.size - nameKey.set))
  a.load(u32, r1, memory, scratch.set)
  a.store(u32, memory, scratch.nameKey + nameKey.set, r1)
  lookUpMemory(a, 'names', scratch.nameKey)
  a.when(r0, 'eq', 0, '.ask')
  a.load(u32, r3, memory, scratch.hello + hello.length)
  a.load(u32, r1, memory, scratch.total)
  a.when(r3, 'lt', r1, '.parsed')
  a.load(u32, r1, r0, 0)
  a.store(u32, memory, scratch.hello + hello.name, r1)
  a.jump('.parsed')

  // The bytes so far have no whole name.
  a.label('.nameless')
  a.load(u32, r1, memory, scratch.total)
  a.when(r3, 'ge', r1, '.ask')
  a.label('.parsed')
}

/** Zeroes the name in `scratch`. */
function clearName(a: Assembler): void {
  a.store(u32, memory, textAt, 0)
  for (let at = 4; at < nameKey.textSize; at += 8) a.store(u64, memory, textAt + at, 0)
}

/** Loads a number of one or two bytes that begins `offset` bytes after r4. */
function loadNumber(a: Assembler, dst: Register, size: 1 | 2, offset = 0): void {
  a.mov(dst, r4)
  a.op('and', dst, offsetMask)
  a.op('add', dst, memory)
  a.load(size === 1 ? u8 : u16, dst, dst, bytesAt + offset)
  if (size === 2) a.swap(dst, u16)
}

/** Jumps unless `size` bytes from r4 on have arrived. Clobbers r1. */
function unlessArrived(a: Assembler, size: number, label: string): void {
  a.mov(r1, r4)
  a.op('add', r1, size)
  a.when(r1, 'gt', r3, label)
}

/** Checks everything before the extensions, and leaves the offset of the first in r4. */
function emitHeaders(a: Assembler): void {
  const expect = (at: number, value: number) => {
    a.when(r3, 'le', at, '.parsed')
    a.load(u8, r1, memory, bytesAt + at)
    a.when(r1, 'ne', value, '.ask')
  }
  // A handshake record of version 3.
  expect(0, 22)
  expect(1, 3)
  a.when(r3, 'lt', 5, '.parsed')
  a.mov(r4, 0)
  loadNumber(a, r0, 2, 3)
  a.op('add', r0, 5)
  a.when(r0, 'lt', fixedSize, '.ask')
  a.when(r0, 'gt', hello.capacity, '.ask')
  a.store(u32, memory, scratch.total, r0)
  a.when(r3, 'le', r0, '.cut')
  a.store(u32, memory, scratch.hello + hello.length, r0)
  a.label('.cut')
  a.load(u32, r3, memory, scratch.hello + hello.length)
  a.load(u32, r0, memory, scratch.total)
  // A ClientHello that fills the record.
  expect(5, 1)
  expect(6, 0)
  a.when(r3, 'lt', 9, '.parsed')
  loadNumber(a, r1, 2, 7)
  a.op('add', r1, 9)
  a.when(r1, 'ne', r0, '.ask')
  a.mov(r4, fixedSize)
  // These are the session ID, the cipher suites, the compression methods and the extensions.
  for (const [index, size] of ([1, 2, 1, 2] as const).entries()) {
    unlessArrived(a, size, '.nameless')
    loadNumber(a, r2, size)
    a.op('add', r4, size)
    if (index < 3) a.op('add', r4, r2)
  }
  a.op('add', r2, r4)
  a.when(r2, 'ne', r0, '.ask')
}

/** Finds the `server_name` extension, and leaves the offset of its length in r4. The loop has no branches that join. */
function emitExtensions(a: Assembler): void {
  a.store(u32, memory, scratch.cursor, r4)
  a.store(u32, memory, scratch.nameCount, 0)
  a.store(u32, memory, scratch.nameAt, 0)
  a.mov(r5, 0)
  a.label('.extension')
  a.load(u32, r3, memory, scratch.hello + hello.length)
  a.load(u32, r4, memory, scratch.cursor)
  a.load(u32, r0, memory, scratch.total)
  a.when(r4, 'eq', r0, '.listed')
  a.mov(r1, r4)
  a.op('add', r1, 4)
  a.when(r1, 'gt', r0, '.ask')
  a.when(r1, 'gt', r3, '.listed')
  loadNumber(a, r2, 2, 2)
  a.op('add', r1, r2)
  a.store(u32, memory, scratch.cursor, r1)
  loadNumber(a, r2, 2)
  testZero(a, r2)
  a.op('mul', r4, r2)
  for (const [field, added] of [
    [scratch.nameCount, r2],
    [scratch.nameAt, r4],
  ] as const) {
    a.load(u32, r1, memory, field)
    a.op('add', r1, added)
    a.store(u32, memory, field, r1)
  }
  a.op('add', r5, 1)
  a.when(r5, 'lt', extensionsMax, '.extension')
  a.jump('.ask')

  a.label('.listed')
  a.load(u32, r3, memory, scratch.hello + hello.length)
  a.load(u32, r1, memory, scratch.nameCount)
  a.when(r1, 'eq', 0, '.nameless')
  a.when(r1, 'gt', 1, '.ask')
  a.load(u32, r4, memory, scratch.nameAt)
  a.op('add', r4, 2)
}

/** Checks that the extension has one name, and leaves the offset of its last character in r4, and its size in r0. */
function emitNameExtension(a: Assembler): void {
  loadNumber(a, r0, 2)
  a.when(r0, 'le', 5, '.ask')
  unlessArrived(a, 7, '.nameless')
  a.op('sub', r0, 2)
  loadNumber(a, r1, 2, 2)
  a.when(r1, 'ne', r0, '.ask')
  loadNumber(a, r1, 1, 4)
  a.when(r1, 'ne', 0, '.ask')
  a.op('sub', r0, 3)
  loadNumber(a, r1, 2, 5)
  a.when(r1, 'ne', r0, '.ask')
  a.when(r0, 'ge', nameKey.textSize, '.ask')
  a.op('add', r4, 6)
  a.op('add', r4, r0)
  unlessArrived(a, 1, '.nameless')
  // A trailing dot does not count.
  loadNumber(a, r1, 1)
  a.op('xor', r1, dot)
  testZero(a, r1)
  a.op('sub', r4, r1)
  a.op('sub', r0, r1)
}

/**
 * Writes the name into the key of `names`, reversed and in lower case, and computes its digest.
 * The loop has no branches that join.
 *
 *   for each character: ask if it is not valid, or ends an empty label, or makes a label too long
 */
function emitName(a: Assembler): void {
  const index = r5
  const labelSize = r8
  clearName(a)
  a.store(u32, memory, scratch.cursor, r4)
  a.store(u32, memory, scratch.nameCount, r0)
  a.store(u32, memory, scratch.nameAt, 0)
  a.store(u32, memory, digestAt, 0)
  a.mov(index, 0)
  a.label('.character')
  a.load(u32, r4, memory, scratch.cursor)
  a.op('sub', r4, index)
  loadNumber(a, r1, 1)
  a.when(r1, 'ge', 128, '.ask')
  a.mapValue(r2, 'table', table.nameCharacters)
  a.op('add', r2, r1)
  a.load(u8, r1, r2, 0)
  a.when(r1, 'eq', 0, '.ask')
  a.mov(r2, memory)
  a.op('add', r2, index)
  a.store(u8, r2, textAt, r1)
  a.mapValue(r2, 'table', table.digestPoint)
  a.load(u32, r2, r2, 0)
  a.load(u32, r0, memory, digestAt)
  a.op('mul', r0, r2)
  a.op('add', r0, r1)
  a.op('mod', r0, digestModulus)
  a.store(u32, memory, digestAt, r0)
  // r1 = 0 for a dot, and otherwise 1.
  a.op('xor', r1, dot)
  testZero(a, r1)
  a.op('xor', r1, 1)
  a.load(u32, labelSize, memory, scratch.nameAt)
  a.mov(r2, labelSize)
  a.op('or', r2, r1)
  a.when(r2, 'eq', 0, '.ask')
  a.op('add', labelSize, 1)
  a.op('mul', labelSize, r1)
  a.when(labelSize, 'gt', labelMax, '.ask')
  a.store(u32, memory, scratch.nameAt, labelSize)
  a.op('add', index, 1)
  a.load(u32, r1, memory, scratch.nameCount)
  a.when(r1, 'le', index, '.named')
  a.when(index, 'lt', nameKey.textSize - 1, '.character')
  a.jump('.ask')
  a.label('.named')
  a.load(u32, r1, memory, scratch.nameAt)
  a.when(r1, 'eq', 0, '.ask')
}

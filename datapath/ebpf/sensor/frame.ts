/** The registers and the stack frame of the sensor's functions, and the lookups that use them. */
import {
  type Assembler,
  fp,
  type Register,
  r0,
  r1,
  r2,
  r3,
  r4,
  r6,
  r7,
  r8,
  r9,
  u32,
} from '../assembler.ts'
import { helper } from '../kernel.ts'
import { pointKey, seenKey } from './layout.ts'

/** Points to the packet's flow key, in the caller's frame. */
export const flowKey = r6
/** Holds `seenKey.service` of the packet, taken as a request. */
export const service = r7
/** Holds one of `kinds`. */
export const kind = r8
/** Holds the time. */
export const now = r9

/** The kinds of packets. Only a `datagram` does not show which side has opened its connection. */
export const kinds = { segment: 0, syn: 1, echo: 2, datagram: 3 } as const

/** The offsets of the variables. No 32-bit variable is 8-byte aligned, where the verifier would track its value. */
export const frame = {
  /** The key of the packet's entry, and the key for all other lookups. */
  key: -44,
  other: -84,
  pointFlags: -92,
  /** Not 0 if the peer may be merged. */
  isPublic: -100,
  peerHash: -108,
  /** The place whose quota the packet uses. */
  owner: -116,
  hasEntry: -124,
  /** The pointer to the packet's slot of `sightings`, and the slot's index plus 1. */
  sighting: -136,
  sightingNumber: -140,
} as const

/** The number of words of an address. */
export const addressWords = 4

/** BPF_NOEXIST (linux/bpf.h). */
const noExist = 1

type Location = readonly [base: Register, offset: number]

/** Copies 32-bit words. Clobbers r1. */
export function copyWords(a: Assembler, from: Location, to: Location, count: number): void {
  for (let at = 0; at < 4 * count; at += 4) {
    a.load(u32, r1, from[0], from[1] + at)
    a.store(u32, to[0], to[1] + at, r1)
  }
}

/** Zeroes 32-bit words. */
export function clearWords(a: Assembler, [base, offset]: Location, count: number): void {
  for (let at = 0; at < 4 * count; at += 4) a.store(u32, base, offset + at, 0)
}

/** Sets a register to a duration in nanoseconds, which is too large for an instruction. */
export function loadDuration(a: Assembler, to: Register, ms: number): void {
  a.mov(to, Math.ceil(ms * 1_000))
  a.op('mul', to, 1_000)
}

/** Looks up a key of `seen` on the stack, and jumps to `missing` if it has no entry. */
export function findEntry(a: Assembler, key: number, missing: string): void {
  a.map(r1, 'seen')
  a.pointAt(r2, key)
  a.helper(helper.mapLookup)
  a.when(r0, 'eq', 0, missing)
}

/** Points r0 at the entry of a key on the stack, which is created if necessary. Jumps to `.done` if that fails. */
export function openEntry(a: Assembler, key: number): void {
  const create = a.unique('create')
  const opened = a.unique('opened')
  findEntry(a, key, create)
  a.jump(opened)
  a.label(create)
  a.map(r1, 'seen')
  a.pointAt(r2, key)
  a.mapValue(r3, 'blank', 0)
  a.mov(r4, noExist)
  a.helper(helper.mapUpdate)
  findEntry(a, key, '.done')
  a.label(opened)
}

/** Looks up the point with the number in r1, and with one of the addresses of the packet's key. */
export function findPoint(a: Assembler, pointKind: number, address?: 'inside' | 'peer'): void {
  const to = [fp, frame.other + pointKey.address] as const
  a.store(u32, fp, frame.other + pointKey.number, r1)
  a.store(u32, fp, frame.other + pointKey.kind, pointKind)
  if (address === undefined) clearWords(a, to, addressWords)
  else copyWords(a, [fp, frame.key + seenKey[address]], to, addressWords)
  a.map(r1, 'points')
  a.pointAt(r2, frame.other)
  a.helper(helper.mapLookup)
}

/** Guards (packet/guard.ts): the emitter of their check, and their entries. Flows with equal guards share an entry. */
import { formatGuard, type Guard, guardLimits, type Range } from '../../packet/guard.ts'
import { ipDstWord, ipHeaderWord, ipSrcWord, portsWord } from '../../packet/key-fields.ts'
import { DatapathError } from '../datapath.ts'
import type { Arena } from '../linux/syscall.ts'
import { type Assembler, fp, r0, r1, r2, r3, r4, r6, u8, u16, u32, u64 } from './assembler.ts'
import type { EntryPool } from './entry-pool.ts'
import { helper } from './kernel.ts'
import { entry, guardEntry, guardedFlow } from './layout.ts'

/** Points to the caller's flow key. */
const key = r6
/** The offset of the lookup key from the frame pointer. */
const index = -8
const widths = { 2: u16, 4: u32, 8: u64 } as const

/**
 * Emits the function `passesGuard`, whose arguments are the packet's key and the value of a guarded flow.
 *
 *   guard = entries[entries[value].guard]
 *   return ttl >= guard.minTtl && the port is in no range && the address is in no range
 */
export function emitGuard(a: Assembler): void {
  const lookUp = () => {
    a.store(u32, fp, index, r2).map(r1, 'entries').pointAt(r2, index).helper(helper.mapLookup)
    a.when(r0, 'eq', 0, '.fails')
  }
  a.begin('passesGuard')
    .mov(key, r1)
    .op('and', r2, guardedFlow - 1)
  lookUp()
  a.load(u32, r2, r0, entry.guard)
  lookUp()
  a.load(u8, r1, key, 4 * ipHeaderWord + 2).load(u8, r2, r0, guardEntry.minTtl)
  a.when(r1, 'lt', r2, '.fails')
  a.load(u16, r1, key, 4 * portsWord + 2).load(u8, r4, r0, guardEntry.portCount)
  emitRanges(a, guardEntry.ports, 2, guardLimits.ports, '.address')
  a.label('.address')
    .load(u32, r1, key, 4 * ipDstWord)
    .load(u32, r3, key, 4 * ipDstWord + 4)
  a.load(u8, r2, r0, guardEntry.isSource).when(r2, 'eq', 0, '.family')
  a.load(u32, r1, key, 4 * ipSrcWord).load(u32, r3, key, 4 * ipSrcWord + 4)
  a.label('.family').load(u8, r4, r0, guardEntry.addressCount)
  a.load(u8, r2, r0, guardEntry.isIpv6).when(r2, 'ne', 0, '.ipv6')
  emitRanges(a, guardEntry.addresses, 4, guardLimits.addresses, '.passes')
  a.label('.ipv6').op('shl', r1, 32).op('or', r1, r3)
  emitRanges(a, guardEntry.addresses, 8, guardLimits.addresses6, '.passes')
  a.label('.passes').mov(r0, 1).exit()
  a.label('.fails').mov(r0, 0).exit()
}

/** Jumps to `.fails` if r1 is in one of r4 ranges, and otherwise to `done`. A subtraction saves a branch. */
function emitRanges(a: Assembler, at: number, size: 2 | 4 | 8, most: number, done: string): void {
  for (let range = 0; range < most; range++) {
    a.when(r4, 'le', range, done)
    a.load(widths[size], r2, r0, at + 2 * size * range)
    a.load(widths[size], r3, r0, at + 2 * size * range + size).op('sub', r3, r2)
    a.op('xor', r2, -1).op('add', r2, 1).op('add', r2, r1).when(r2, 'le', r3, '.fails')
  }
  a.jump(done)
}

interface Shared {
  readonly guard: Guard
  readonly name: string
  uses: number
}

/** The entries that hold guards. */
export class GuardTable {
  readonly #entries: Arena
  readonly #byIndex = new Map<number, Shared>()
  readonly #byName = new Map<string, number>()

  constructor(entries: Arena) {
    this.#entries = entries
  }

  at(index: number): Guard | undefined {
    return this.#byIndex.get(index)?.guard
  }

  /** Adds a reference to an entry that a previous agent has written. */
  adopt(index: number): void {
    this.#use(index, this.at(index) ?? this.#read(index))
  }

  /** Returns the entry of a guard, and adds a reference to it. @throws DatapathError `ENOSPC`, `E2BIG` */
  add(guard: Guard, pool: EntryPool): number {
    let index = this.#byName.get(nameOf(guard))
    if (index === undefined) {
      const most = guard.isIpv6 ? guardLimits.addresses6 : guardLimits.addresses
      if (guard.addresses.length > most || guard.ports.length > guardLimits.ports)
        throw new DatapathError('E2BIG', 'the guard has too many ranges')
      index = pool.take(1)[0] ?? 0
      this.#write(index, guard)
    }
    this.#use(index, guard)
    return index
  }

  /** Removes a reference. Index 0 stands for no guard. */
  release(index: number, pool: EntryPool): void {
    const shared = this.#byIndex.get(index)
    if (shared === undefined || --shared.uses > 0) return
    this.#byIndex.delete(index)
    if (this.#byName.get(shared.name) === index) this.#byName.delete(shared.name)
    pool.release([index])
  }

  #use(index: number, guard: Guard): void {
    const shared = this.#byIndex.get(index) ?? { guard, name: nameOf(guard), uses: 0 }
    shared.uses++
    this.#byIndex.set(index, shared)
    this.#byName.set(shared.name, index)
  }

  #write(index: number, { side, isIpv6, minTtl, ports, addresses }: Guard): void {
    const { bytes, view } = this.#entries
    const start = index * entry.size
    bytes.fill(0, start, start + entry.size)
    bytes[start + guardEntry.isSource] = Number(side === 'src')
    bytes[start + guardEntry.isIpv6] = Number(isIpv6)
    bytes[start + guardEntry.minTtl] = minTtl
    bytes[start + guardEntry.portCount] = ports.length
    bytes[start + guardEntry.addressCount] = addresses.length
    const ends = (ranges: readonly Range[]) =>
      ranges.flatMap(({ first, last }) => [first, last]).entries()
    for (const [at, port] of ends(ports))
      view.setUint16(start + guardEntry.ports + 2 * at, Number(port), true)
    for (const [at, address] of ends(addresses))
      if (isIpv6) view.setBigUint64(start + guardEntry.addresses + 8 * at, address, true)
      else view.setUint32(start + guardEntry.addresses + 4 * at, Number(address), true)
  }

  #read(index: number): Guard {
    const { view } = this.#entries
    const start = index * entry.size
    const byte = (at: number) => view.getUint8(start + at)
    const isIpv6 = byte(guardEntry.isIpv6) !== 0
    const ranges = (length: number, read: (at: number) => bigint) =>
      Array.from({ length }, (_, at) => ({ first: read(2 * at), last: read(2 * at + 1) }))
    return {
      side: byte(guardEntry.isSource) === 0 ? 'dst' : 'src',
      isIpv6,
      addresses: ranges(byte(guardEntry.addressCount), (at) =>
        isIpv6
          ? view.getBigUint64(start + guardEntry.addresses + 8 * at, true)
          : BigInt(view.getUint32(start + guardEntry.addresses + 4 * at, true)),
      ),
      ports: ranges(byte(guardEntry.portCount), (at) =>
        BigInt(view.getUint16(start + guardEntry.ports + 2 * at, true)),
      ),
      minTtl: byte(guardEntry.minTtl),
    }
  }
}

function nameOf(guard: Guard): string {
  return `${guard.side} ${guard.isIpv6} ${formatGuard(guard)}`
}

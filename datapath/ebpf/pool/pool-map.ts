/** The agent's access to the pools of the eBPF programs. */

import type { ConnectionTuple } from '../../../packet/connection.ts'
import type { PoolChoice } from '../../../packet/ct.ts'
import { word } from '../../../packet/flow-key.ts'
import { DatapathError } from '../../datapath.ts'
import { chooseMember } from '../../nat-choice.ts'
import type { Affinity, Pools, PoolTable } from '../../pools.ts'
import type { BpfMap } from '../bpf.ts'
import { nanosecondsPerMillisecond } from '../conntrack/sweep.ts'
import { secondBits } from '../layout.ts'
import type { Maps } from '../maps.ts'
import { affinity, affinityKey, pageSlots, poolKinds } from './layout.ts'

/** The entries of a pool by `nameOf`. The values that a previous agent wrote are unknown. */
type Entries = Map<number, Uint32Array | undefined>

const nameOf = (kind: number, number: number): number => 2 * number + kind

/** Implements `Pools` on the maps `pools` and `affinities`. */
export class PoolMap implements Pools {
  isFull = false
  readonly #pools: BpfMap
  readonly #affinities: BpfMap
  readonly #now: () => number
  readonly #written = new Map<number, Entries>()

  /** `now` is the monotonic clock in milliseconds. */
  constructor({ byName }: Maps, now: () => number) {
    this.#pools = byName.pools
    this.#affinities = byName.affinities
    this.#now = now
    for (const [id = 0, kind = 0, number = 0] of this.#pools.keys())
      this.#entriesOf(id).set(nameOf(kind, number), undefined)
  }

  /** Members are added before the slots that name them, and removed afterwards. */
  set(id: number, table: PoolTable | undefined): void {
    const map = this.#pools
    const written = this.#entriesOf(id)
    const wanted = new Map(table && encode(table))
    const writeKey = (name: number) => map.keyWords.set([id, name % 2, Math.floor(name / 2)])
    for (const [name, value] of wanted) {
      if (written.get(name)?.every((old, at) => old === value[at]) === true) continue
      writeKey(name)
      for (let at = 0; at < pageSlots; at++) map.valueView.setUint32(4 * at, word(value, at), true)
      map.update()
      written.set(name, value.slice())
    }
    for (const name of written.keys()) {
      if (wanted.has(name)) continue
      writeKey(name)
      map.remove()
      written.delete(name)
    }
    if (table === undefined) this.#written.delete(id)
  }

  ids(): readonly number[] {
    return [...this.#written.keys()]
  }

  predict(choice: PoolChoice, table: PoolTable, tuple: ConnectionTuple): number | undefined {
    const affinityOf = (client: Uint32Array) => {
      const map = this.#select(choice.id, client)
      return map.lookup() ? map.valueView.getUint32(affinity.member, true) : undefined
    }
    return chooseMember(affinityOf, choice, table, tuple)
  }

  *affinities(): Iterable<Affinity & { readonly usedAt: number }> {
    const words = affinityKey.size / 4
    for (const { keys, values, count } of this.#affinities.batches())
      for (let at = 0; at < count; at++)
        yield {
          pool: word(keys.words, at * words),
          client: keys.words.slice(at * words + 1, (at + 1) * words),
          member: values.view.getUint32(at * affinity.size + affinity.member, true),
          usedAt: values.view.getUint32(at * affinity.size + affinity.usedAt, true),
        }
  }

  addAffinity({ pool, client, member }: Affinity): void {
    const map = this.#select(pool, client)
    map.valueView.setUint32(affinity.member, member, true)
    map.valueView.setUint32(affinity.usedAt, kernelTimeOf(this.#now()), true)
    try {
      map.update(true)
    } catch (error) {
      if (!(error instanceof DatapathError) || error.code !== 'ENOSPC') throw error
      this.isFull = true
    }
  }

  sweep(idleMs: number): void {
    const capacity = this.#affinities.shape.count
    const oldest = kernelTimeOf(this.#now() - idleMs)
    let count = 0
    for (const batch of this.#affinities.batches()) count += batch.count
    for (const { pool, client, usedAt } of count > capacity / 2 ? this.affinities() : []) {
      if (usedAt >= oldest && this.#written.has(pool)) continue
      this.#select(pool, client).remove()
      count--
    }
    this.isFull = count >= capacity
  }

  #select(pool: number, client: Uint32Array): BpfMap {
    this.#affinities.keyWords.set([pool, ...client])
    return this.#affinities
  }

  #entriesOf(id: number): Entries {
    const entries = this.#written.get(id) ?? new Map()
    this.#written.set(id, entries)
    return entries
  }
}

function kernelTimeOf(ms: number): number {
  return Math.floor((ms * nanosecondsPerMillisecond) / 2 ** secondBits)
}

function* encode({ members, slots }: PoolTable): Iterable<readonly [number, Uint32Array]> {
  // The last two words are `moreAddresses`, and `firstPort` with `portCount`.
  for (const [number, { address, port }] of members)
    yield [nameOf(poolKinds.member, number), Uint32Array.of(...address, 0, port && port | 0x1_0000)]
  for (let at = 0; at < slots.length; at += pageSlots)
    yield [nameOf(poolKinds.page, at / pageSlots), slots.subarray(at, at + pageSlots)]
}

/** The flows in the kernel's maps, and the agent's record of each. */

import type { Action } from '../../packet/action.ts'
import {
  type FlowKey,
  keyWords,
  maskKey,
  recirculationBits,
  withoutPastTunnel,
  word,
} from '../../packet/flow-key.ts'
import { alternativesMax } from '../../packet/guard.ts'
import { ethDstHighWord } from '../../packet/key-fields.ts'
import {
  DatapathError,
  type FlowId,
  type FlowMatch,
  type FlowStats,
  type InstalledFlow,
} from '../datapath.ts'
import { FlowCounters } from './cpu/counters.ts'
import { decodePeer, decodeSlots, itemsOfSlot, type PeerOf, SlotList } from './encode.ts'
import { EntryPool } from './entry-pool.ts'
import { FloodTable } from './flood-table.ts'
import {
  chainMax,
  entry,
  executeEntries,
  flowGroups,
  guardedFlow,
  masksMax,
  slot,
  slotPayload,
  table,
} from './layout.ts'
import { GuardTable } from './lookup/guard-table.ts'
import { type Maps, maskIdWord } from './maps.ts'
import { MaskTable } from './mask-table.ts'
import { setAt } from './server-name/layout.ts'
import { NameSets } from './server-name/name-sets.ts'

interface Flow {
  readonly id: FlowId
  /** The kernel's key: the masked words, then the mask id. */
  readonly key: Uint32Array
  /** Indexes of the entries, in the order of the chain. */
  entries: readonly number[]
  /** The root of the guard, or 0 for none. */
  readonly guard: number
  /** The flows with this key, in the order in which a packet tries them. One without a guard comes last. */
  readonly alternatives: Flow[]
  /** The port to which the packet itself is redirected, or 0 for none. */
  lastPort: number
}

/** The size of the slots of one entry. */
const slotsEnd = entry.slotCount * entry.slotSize
const nanosecondsPerMillisecond = 1_000_000

/** Installs, removes and reads flows. */
export class FlowStore {
  readonly names: NameSets
  readonly #maps: Maps
  readonly #masks: MaskTable
  readonly #pool: EntryPool
  readonly #flows = new Map<FlowId, Flow>()
  /** Maps the first entry of a chain to its flow, to find a flow that is installed again. */
  readonly #owners = new Map<number, Flow>()
  /** The flows by `lastPort`. A container's start must not scan the flows of all others. */
  readonly #byLastPort = new Map<number, Set<FlowId>>()
  readonly #guards: GuardTable
  readonly #counters: FlowCounters
  readonly #freeIds: FlowId[] = []
  #idEnd = 1
  readonly #slots: SlotList
  readonly #floods: FloodTable
  readonly #entryCount: number
  readonly #now: () => number

  /** Adopts the flows in the maps. `now` is the monotonic clock in milliseconds. See `Programs.floods`. */
  constructor(maps: Maps, now: () => number, withFloods = false) {
    this.#maps = maps
    this.#now = now
    this.#entryCount = maps.byName.entries.shape.count
    this.#masks = new MaskTable(maps.table)
    this.#guards = new GuardTable(maps.entries)
    this.#counters = new FlowCounters(maps)
    for (const [key, value] of this.#stored()) this.#adopt(key, value)
    const used = new Set([
      ...this.#guards.nodes,
      ...[...this.#flows.values()].flatMap(({ entries }) => entries),
    ])
    this.#masks.prune()
    this.#pool = new EntryPool(executeEntries, this.#entryCount, now, (index) => used.has(index))
    this.#floods = new FloodTable(maps.floods, now, () => this.#floodLists())
    this.names = new NameSets(maps.byName.names, () => this.#nameSets())
    this.#slots = new SlotList(withFloods ? this.#floods : undefined, this.names)
  }

  get flowCount(): number {
    return this.#flows.size
  }

  get maskCount(): number {
    return this.#masks.count
  }

  /** Returns the flows whose last output is one of these ports. */
  outputsTo(ports: ReadonlySet<number>): readonly FlowId[] {
    return [...ports].flatMap((port) => [...(this.#byLastPort.get(port) ?? [])])
  }

  /** Returns the flows whose last output is encoded for another peer than `peerOf` returns. */
  withOtherPeers(peerOf: PeerOf): readonly FlowId[] {
    const { bytes } = this.#maps.entries
    const found: FlowId[] = []
    this.#visitSlots((kind, at, id) => {
      const peer = kind === slot.lastPeer && decodePeer(bytes.subarray(at, at + entry.slotSize))
      if (peer && peerOf(peer[0]) !== peer[1]) found.push(id)
    })
    return found
  }

  #floodLists(): readonly number[] {
    const lists: number[] = []
    this.#visitSlots((kind, at) => {
      if (kind === slot.flood) lists.push(...itemsOfSlot(this.#maps.entries.view, at))
    })
    return lists
  }

  #nameSets(): readonly number[] {
    const sets: number[] = []
    this.#visitSlots((kind, at) => {
      if (kind === slot.track) sets.push(this.#maps.entries.view.getUint32(at + setAt, true))
    })
    return sets
  }

  /** Passes the kind and the offset of every slot to `visit`, without decoding any. */
  #visitSlots(visit: (kind: number, at: number, id: FlowId) => void): void {
    this.#flows.forEach(({ entries }, id) => {
      this.#visitChain(entries, (kind, at) => visit(kind, at, id))
    })
  }

  #visitChain(chain: readonly number[], visit: (kind: number, at: number) => void): void {
    const { bytes } = this.#maps.entries
    for (const index of chain) {
      const start = index * entry.size + entry.slots
      for (let at = start; at < start + slotsEnd; at += entry.slotSize)
        visit(bytes[at] ?? slot.end, at)
    }
  }

  /** @throws DatapathError `ENOSPC`, `E2BIG` */
  install({ key, mask, guard }: FlowMatch, actions: readonly Action[], peerOf: PeerOf): FlowId {
    this.#slots.encode(actions, peerOf)
    const chain = this.#pool.take(chainLength(this.#slots.count))
    let maskId = masksMax
    let guardIndex = 0
    try {
      if (guard !== undefined) guardIndex = this.#guards.add(guard, this.#pool)
      maskId = this.#masks.add(mask)
      const words = new Uint32Array(keyWords + 1)
      maskKey(withoutPastTunnel(key), mask, words)
      words[ethDstHighWord] =
        word(words, ethDstHighWord) | (word(key, ethDstHighWord) & recirculationBits)
      words[maskIdWord] = maskId
      this.#writeChain(chain)
      return this.#store(words, chain, guardIndex)
    } catch (error) {
      this.#pool.release(chain)
      this.#guards.release(guardIndex, this.#pool)
      if (maskId === masksMax) throw error
      // Frees the mask when it is new.
      this.#masks.use(maskId)
      this.#masks.release(maskId)
      throw error
    }
  }

  /** Encodes a flow's actions again after its ports have changed. */
  rewrite(id: FlowId, peerOf: PeerOf): void {
    const flow = this.#flows.get(id)
    const actions = this.actions(id)
    if (flow === undefined || actions === undefined) return
    this.#slots.encode(actions, peerOf)
    const chain = this.#pool.take(chainLength(this.#slots.count))
    this.#writeChain(chain)
    this.#switch(flow, chain)
  }

  /** Writes actions to the entries that are reserved for `execute`. @throws DatapathError `E2BIG` */
  prepareExecute(actions: readonly Action[], hash: number): void {
    const outputs = actions.filter(({ kind }) => kind !== 'userspace')
    this.#slots.encode(outputs, () => undefined, hash)
    const count = chainLength(this.#slots.count)
    this.#writeChain(executeChain.slice(0, count))
  }

  remove(id: FlowId): void {
    const flow = this.#flows.get(id)
    if (flow === undefined) return
    this.#flows.delete(id)
    this.#freeIds.push(id)
    flow.alternatives.splice(flow.alternatives.indexOf(flow), 1)
    this.#link(flow.key, flow.alternatives)
    this.#voidResults(flow.entries[0])
    this.#unindex(flow)
    this.#pool.release(flow.entries)
    this.#guards.release(flow.guard, this.#pool)
    this.#masks.release(flow.key[maskIdWord] ?? 0)
  }

  stats(id: FlowId): FlowStats | undefined {
    const head = this.#flows.get(id)?.entries[0]
    if (head === undefined) return undefined
    const { packets, bytes, usedAt } = this.#counters.read(head)
    const usedAtMs = usedAt / nanosecondsPerMillisecond
    return {
      packets,
      bytes,
      idleMs: usedAtMs === 0 ? Number.POSITIVE_INFINITY : Math.max(0, this.#now() - usedAtMs),
    }
  }

  actions(id: FlowId): readonly Action[] | undefined {
    const flow = this.#flows.get(id)
    return flow === undefined ? undefined : this.#readActions(flow.entries)
  }

  read(id: FlowId): InstalledFlow | undefined {
    const flow = this.#flows.get(id)
    const mask = this.#masks.at(flow?.key[maskIdWord] ?? masksMax)
    const stats = this.stats(id)
    if (flow === undefined || mask === undefined || stats === undefined) return undefined
    const key = flow.key.subarray(0, keyWords)
    const guard = this.#guards.at(flow.guard)
    const actions = this.#readActions(flow.entries)
    return { id, key, mask: mask.slice(), ...(guard && { guard }), actions, stats }
  }

  *all(): Iterable<InstalledFlow> {
    for (const id of [...this.#flows.keys()]) {
      const flow = this.read(id)
      if (flow !== undefined) yield flow
    }
  }

  /** Returns the keys and values of the kernel flows that can be adopted, and removes the others. */
  #stored(): readonly (readonly [key: Uint32Array, value: number])[] {
    const { flows } = this.#maps.byName
    const found: [Uint32Array, number][] = []
    for (const key of [...flows.keys()]) {
      flows.keyWords.set(key)
      if (!flows.lookup()) continue
      const value = flows.valueView.getUint32(0, true)
      const isKnown = value % guardedFlow < this.#entryCount && value < 2 * guardedFlow
      if (isKnown && this.#masks.isSet(key[maskIdWord] ?? masksMax)) found.push([key, value])
      else flows.remove()
    }
    this.#voidResults()
    return found
  }

  /** Adopts a value of `flows` and its alternatives. */
  #adopt(key: Uint32Array, first: number): void {
    const alternatives: Flow[] = []
    for (let value = first; value !== 0 && alternatives.length <= alternativesMax; ) {
      const head = value % guardedFlow
      const wordAt = (offset: number) =>
        value === head ? 0 : this.#maps.entries.view.getUint32(head * entry.size + offset, true)
      this.#masks.use(key[maskIdWord] ?? 0)
      this.#guards.adopt(wordAt(entry.guard))
      this.#remember(key, this.#readChain(head), wordAt(entry.guard), alternatives)
      value = wordAt(entry.alternative)
    }
  }

  /** Adds a flow for a new chain, or switches the flow with the same key and guard over to it. */
  #store(key: FlowKey, chain: readonly number[], guard: number): FlowId {
    const { flows } = this.#maps.byName
    const [head = 0] = chain
    this.#maps.entries.view.setUint32(head * entry.size + entry.guard, guard, true)
    flows.keyWords.set(key)
    flows.valueView.setUint32(0, referenceTo({ entries: chain, guard }), true)
    const isNew = flows.update(true)
    const first = !isNew && flows.lookup() ? flows.valueView.getUint32(0, true) % guardedFlow : 0
    // A flow that is in the kernel but unknown here comes from another process, and is overwritten.
    const alternatives = this.#owners.get(first)?.alternatives ?? []
    const same = alternatives.find((alternative) => alternative.guard === guard)
    if (same !== undefined) {
      this.#switch(same, chain)
      this.#guards.release(guard, this.#pool)
      return same.id
    }
    if (
      guard !== 0 &&
      alternatives.filter((alternative) => alternative.guard !== 0).length >= alternativesMax
    )
      throw new DatapathError('E2BIG', `${alternativesMax} flows with guards have this key`)
    this.#masks.use(key[maskIdWord] ?? 0)
    const { id } = this.#remember(key, chain, guard, alternatives)
    if (!isNew) this.#link(key, alternatives)
    return id
  }

  /** Writes the order of a key's flows. It begins at the end, so a packet never follows an unfinished link. */
  #link(key: FlowKey, alternatives: readonly Flow[]): void {
    const { byName, entries } = this.#maps
    let value = 0
    for (const flow of alternatives.toReversed()) {
      const at = (flow.entries[0] ?? 0) * entry.size
      entries.words[(at + entry.guard) / 4] = flow.guard
      entries.words[(at + entry.alternative) / 4] = value
      value = referenceTo(flow)
    }
    byName.flows.keyWords.set(key)
    byName.flows.valueView.setUint32(0, value, true)
    if (value === 0) byName.flows.remove()
    else byName.flows.update()
  }

  /** Makes the CPUs look up the packets of one entry's group again, or all packets. */
  #voidResults(head?: number): void {
    const { words } = this.#maps.table
    const generation = Atomics.add(words, table.generation / 4, 1) + 1
    const first = table.voidedAt / 4
    // No group may fall so far behind that its generation seems to be in the future.
    if (head === undefined || generation % 2 ** 20 === 0)
      words.fill(generation, first, first + flowGroups)
    else Atomics.store(words, first + (head % flowGroups), generation)
  }

  #switch(flow: Flow, chain: readonly number[]): void {
    const before = flow.entries
    this.#counters.write(chain[0] ?? 0, this.#counters.read(before[0] ?? 0))
    this.#unindex(flow)
    flow.entries = chain
    this.#index(flow)
    this.#link(flow.key, flow.alternatives)
    this.#voidResults(before[0])
    this.#pool.release(before)
  }

  #remember(
    key: Uint32Array,
    entries: readonly number[],
    guard: number,
    alternatives: Flow[],
  ): Flow {
    const id = this.#freeIds.pop() ?? this.#idEnd++
    const flow = { id, key, entries, guard, alternatives, lastPort: 0 }
    alternatives.splice(alternatives.at(-1)?.guard === 0 ? -1 : alternatives.length, 0, flow)
    this.#flows.set(id, flow)
    this.#index(flow)
    return flow
  }

  #index(flow: Flow): void {
    const { id } = flow
    this.#owners.set(flow.entries[0] ?? 0, flow)
    flow.lastPort = 0
    this.#visitChain(flow.entries, (kind, at) => {
      if (kind === slot.last || kind === slot.lastPeer)
        flow.lastPort = this.#maps.entries.view.getUint32(at + slotPayload, true)
    })
    if (flow.lastPort === 0) return
    const ids = this.#byLastPort.get(flow.lastPort)
    if (ids === undefined) this.#byLastPort.set(flow.lastPort, new Set([id]))
    else ids.add(id)
  }

  #unindex({ id, entries, lastPort }: Flow): void {
    this.#owners.delete(entries[0] ?? 0)
    const ids = this.#byLastPort.get(lastPort)
    if (ids?.delete(id) === true && ids.size === 0) this.#byLastPort.delete(lastPort)
  }

  /** Writes the encoded slots to entries, with statistics at 0. */
  #writeChain(chain: readonly number[]): void {
    const { bytes, view } = this.#maps.entries
    let from = 0
    this.#counters.write(chain[0] ?? 0)
    for (const [position, index] of chain.entries()) {
      const at = index * entry.size
      bytes.fill(0, at, at + entry.size)
      const next = chain[position + 1]
      const count = next === undefined ? entry.slotCount : entry.slotCount - 1
      const source = this.#slots.bytes.subarray(
        from * entry.slotSize,
        (from + count) * entry.slotSize,
      )
      bytes.set(source, at + entry.slots)
      from += count
      if (next === undefined) continue
      const way = at + entry.slots + count * entry.slotSize
      bytes[way] = slot.next
      view.setUint32(way + slotPayload, next, true)
    }
  }

  #readChain(head: number): readonly number[] {
    const { bytes, view } = this.#maps.entries
    const chain: number[] = []
    let index = head
    while (chain.length < chainMax && index < this.#entryCount) {
      chain.push(index)
      const way = index * entry.size + entry.slots + (entry.slotCount - 1) * entry.slotSize
      if (bytes[way] !== slot.next) break
      index = view.getUint32(way + slotPayload, true)
    }
    return chain
  }

  #readActions(chain: readonly number[]): readonly Action[] | undefined {
    const { bytes } = this.#maps.entries
    const slots = new Uint8Array(chain.length * slotsEnd)
    let size = 0
    for (const [position, index] of chain.entries()) {
      const start = index * entry.size + entry.slots
      const end = start + slotsEnd - (position < chain.length - 1 ? entry.slotSize : 0)
      slots.set(bytes.subarray(start, end), size)
      size += end - start
    }
    return decodeSlots(slots.subarray(0, size), this.#floods, this.names)
  }
}

/** Returns the value by which `flows` refers to a flow. */
function referenceTo({ entries: [head = 0], guard }: Pick<Flow, 'entries' | 'guard'>): number {
  return guard === 0 ? head : head + guardedFlow
}

const executeChain = Array.from({ length: executeEntries }, (_, index) => index)

/** Returns the number of entries for this many slots. Every entry but the last uses one slot as the link. */
function chainLength(slots: number): number {
  return slots <= entry.slotCount ? 1 : Math.ceil((slots - 1) / (entry.slotCount - 1))
}

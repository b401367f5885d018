/** The flows in the kernel's maps, and the agent's record of each. */

import type { Action } from '../../packet/action.ts'
import { type FlowKey, keyWords, maskKey, recirculationBits, word } from '../../packet/flow-key.ts'
import { ethDstHighWord } from '../../packet/key-fields.ts'
import type { FlowId, FlowMatch, FlowStats, InstalledFlow } from '../datapath.ts'
import { decodePeer, decodeSlots, itemsOfSlot, type PeerOf, SlotList } from './encode.ts'
import { EntryPool } from './entry-pool.ts'
import { FloodTable } from './flood-table.ts'
import { GuardTable } from './guard.ts'
import {
  chainMax,
  entriesMax,
  entry,
  executeEntries,
  guardedFlow,
  masksMax,
  slot,
  slotPayload,
} from './layout.ts'
import { type Maps, maskIdWord } from './maps.ts'
import { MaskTable } from './mask-table.ts'

interface Flow {
  /** The kernel's key: the masked words, then the mask id. */
  readonly key: Uint32Array
  /** Indexes of the entries, in the order of the chain. */
  entries: readonly number[]
  /** The entry of the guard, or 0 for none. */
  guard: number
  /** The port to which the packet itself is redirected, or 0 for none. */
  lastPort: number
}

/** The size of the slots of one entry. */
const slotsEnd = entry.slotCount * entry.slotSize
const statWords = entry.guard / 4
const nanosecondsPerMillisecond = 1_000_000

/** Installs, removes and reads flows. */
export class FlowStore {
  readonly #maps: Maps
  readonly #masks: MaskTable
  readonly #pool: EntryPool
  readonly #flows = new Map<FlowId, Flow>()
  /** Maps the first entry of a chain to its flow, to find a flow that is installed again. */
  readonly #owners = new Map<number, FlowId>()
  /** The flows by `lastPort`. A container's start must not scan the flows of all others. */
  readonly #byLastPort = new Map<number, Set<FlowId>>()
  readonly #guards: GuardTable
  readonly #freeIds: FlowId[] = []
  #idEnd = 1
  readonly #slots: SlotList
  readonly #floods: FloodTable
  readonly #now: () => number

  /** Adopts the flows in the maps. `now` is the monotonic clock in milliseconds. See `Programs.floods`. */
  constructor(maps: Maps, now: () => number, withFloods = false) {
    this.#maps = maps
    this.#now = now
    this.#masks = new MaskTable(maps.table)
    const used = new Set<number>()
    this.#guards = new GuardTable(maps.entries)
    for (const [key, head, guard] of this.#stored()) {
      const chain = this.#readChain(head)
      for (const index of [...chain, guard]) used.add(index)
      if (guard !== 0) this.#guards.adopt(guard)
      this.#masks.use(key[maskIdWord] ?? 0)
      this.#remember(key, chain, guard)
    }
    this.#masks.prune()
    this.#pool = new EntryPool(executeEntries, entriesMax, now, (index) => used.has(index))
    this.#floods = new FloodTable(maps.floods, now, () => this.#floodLists())
    this.#slots = new SlotList(withFloods ? this.#floods : undefined)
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
      maskKey(key, mask, words)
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
    this.#switch(id, flow, chain, flow.guard)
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
    const { flows } = this.#maps.byName
    flows.keyWords.set(flow.key)
    flows.remove()
    this.#unindex(id, flow)
    this.#pool.release(flow.entries)
    this.#guards.release(flow.guard, this.#pool)
    this.#masks.release(flow.key[maskIdWord] ?? 0)
  }

  stats(id: FlowId): FlowStats | undefined {
    const head = this.#flows.get(id)?.entries[0]
    if (head === undefined) return undefined
    const usedAtMs = this.#u64(head, entry.usedAt) / nanosecondsPerMillisecond
    return {
      packets: this.#u64(head, entry.packets),
      bytes: this.#u64(head, entry.bytes),
      // The kernel's coarse clock is off by up to a tick, so the idle time of a busy flow can be negative.
      idleMs: usedAtMs === 0 ? Number.POSITIVE_INFINITY : Math.max(0, this.#now() - usedAtMs),
    }
  }

  actions(id: FlowId): readonly Action[] | undefined {
    const flow = this.#flows.get(id)
    return flow === undefined ? undefined : this.#readActions(flow.entries)
  }

  *all(): Iterable<InstalledFlow> {
    for (const [id, flow] of [...this.#flows]) {
      const mask = this.#masks.at(flow.key[maskIdWord] ?? masksMax)
      const stats = this.stats(id)
      if (mask === undefined || stats === undefined) continue
      const key = flow.key.subarray(0, keyWords)
      const guard = this.#guards.at(flow.guard)
      const actions = this.#readActions(flow.entries)
      yield { id, key, mask: mask.slice(), ...(guard && { guard }), actions, stats }
    }
  }

  /** Returns the kernel flows that can be adopted, and removes the others. */
  #stored(): readonly (readonly [key: Uint32Array, head: number, guard: number])[] {
    const { flows } = this.#maps.byName
    const found: [Uint32Array, number, number][] = []
    for (const key of [...flows.keys()]) {
      flows.keyWords.set(key)
      if (!flows.lookup()) continue
      const value = flows.valueView.getUint32(0, true)
      const head = value % guardedFlow
      const known = head < entriesMax && this.#masks.isSet(key[maskIdWord] ?? masksMax)
      const guardAt = head * entry.size + entry.guard
      if (!known) flows.remove()
      else
        found.push([
          key,
          head,
          value === head ? 0 : this.#maps.entries.view.getUint32(guardAt, true),
        ])
    }
    return found
  }

  /** Points the key at a new chain, as a new flow or as a replacement. */
  #store(key: FlowKey, chain: readonly number[], guard: number): FlowId {
    const { flows } = this.#maps.byName
    this.#stage(key, chain, guard)
    if (!flows.update(true)) {
      const head = flows.lookup() ? flows.valueView.getUint32(0, true) % guardedFlow : 0
      const before = this.#owners.get(head)
      const flow = before === undefined ? undefined : this.#flows.get(before)
      if (before !== undefined && flow !== undefined) {
        const replaced = flow.guard
        this.#switch(before, flow, chain, guard)
        this.#guards.release(replaced, this.#pool)
        return before
      }
      // The flow is in the kernel but unknown here, so another process must have installed it.
      this.#stage(key, chain, guard)
      flows.update()
    }
    this.#masks.use(key[maskIdWord] ?? 0)
    return this.#remember(key, chain, guard)
  }

  /** Sets the key and the value for the next update of `flows`. */
  #stage(key: FlowKey, [head = 0]: readonly number[], guard: number): void {
    const { flows } = this.#maps.byName
    this.#maps.entries.view.setUint32(head * entry.size + entry.guard, guard, true)
    flows.keyWords.set(key)
    flows.valueView.setUint32(0, guard === 0 ? head : head + guardedFlow, true)
  }

  #switch(id: FlowId, flow: Flow, chain: readonly number[], guard: number): void {
    const before = flow.entries[0] ?? 0
    const head = chain[0] ?? 0
    const { words } = this.#maps.entries
    const from = (before * entry.size) / 4
    words.copyWithin((head * entry.size) / 4, from, from + statWords)
    this.#stage(flow.key, chain, guard)
    this.#maps.byName.flows.update()
    this.#unindex(id, flow)
    this.#pool.release(flow.entries)
    flow.entries = chain
    flow.guard = guard
    this.#index(id, flow)
  }

  #remember(key: Uint32Array, entries: readonly number[], guard: number): FlowId {
    const id = this.#freeIds.pop() ?? this.#idEnd++
    const flow = { key, entries, guard, lastPort: 0 }
    this.#flows.set(id, flow)
    this.#index(id, flow)
    return id
  }

  #index(id: FlowId, flow: Flow): void {
    this.#owners.set(flow.entries[0] ?? 0, id)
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

  #unindex(id: FlowId, { entries, lastPort }: Flow): void {
    this.#owners.delete(entries[0] ?? 0)
    const ids = this.#byLastPort.get(lastPort)
    if (ids?.delete(id) === true && ids.size === 0) this.#byLastPort.delete(lastPort)
  }

  /** Writes the encoded slots to entries, with statistics at 0. */
  #writeChain(chain: readonly number[]): void {
    const { bytes, view } = this.#maps.entries
    let from = 0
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
    while (chain.length < chainMax && index < entriesMax) {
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
    return decodeSlots(slots.subarray(0, size), this.#floods)
  }

  #u64(index: number, offset: number): number {
    const { view } = this.#maps.entries
    const at = index * entry.size + offset
    return view.getUint32(at, true) + view.getUint32(at + 4, true) * 0x1_0000_0000
  }
}

const executeChain = Array.from({ length: executeEntries }, (_, index) => index)

/** Returns the number of entries for this many slots. Every entry but the last uses one slot as the link. */
function chainLength(slots: number): number {
  return slots <= entry.slotCount ? 1 : Math.ceil((slots - 1) / (entry.slotCount - 1))
}

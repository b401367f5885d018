/** The flows in the kernel's maps, and the agent's record of each. */

import type { Action } from '../../packet/action.ts'
import { type FlowKey, keyWords, maskKey, recirculationBits, word } from '../../packet/flow-key.ts'
import { ethDstHighWord } from '../../packet/key-fields.ts'
import type { FlowId, FlowMatch, FlowStats, InstalledFlow } from '../datapath.ts'
import { decodePeer, decodeSlots, itemsOfSlot, type PeerOf, SlotList } from './encode.ts'
import { EntryPool } from './entry-pool.ts'
import { FloodTable } from './flood-table.ts'
import {
  chainMax,
  entriesMax,
  entry,
  executeEntries,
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
}

/** The size of the slots of one entry. */
const slotsEnd = entry.slotCount * entry.slotSize
const statWords = entry.slots / 4
const nanosecondsPerMillisecond = 1_000_000

/** Installs, removes and reads flows. */
export class FlowStore {
  readonly #maps: Maps
  readonly #masks: MaskTable
  readonly #pool: EntryPool
  readonly #flows = new Map<FlowId, Flow>()
  /** Maps the first entry of a chain to its flow, to find a flow that is installed again. */
  readonly #owners = new Map<number, FlowId>()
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
    for (const [key, head] of this.#stored()) {
      const chain = this.#readChain(head)
      for (const index of chain) used.add(index)
      this.#masks.use(key[maskIdWord] ?? 0)
      this.#remember({ key, entries: chain })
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
    const { view } = this.#maps.entries
    const found: FlowId[] = []
    this.#visitSlots((kind, at, id) => {
      const isLast = kind === slot.last || kind === slot.lastPeer
      if (isLast && ports.has(view.getUint32(at + slotPayload, true))) found.push(id)
    })
    return found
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
    const { bytes } = this.#maps.entries
    this.#flows.forEach(({ entries }, id) => {
      for (const index of entries) {
        const start = index * entry.size + entry.slots
        for (let at = start; at < start + slotsEnd; at += entry.slotSize)
          visit(bytes[at] ?? slot.end, at, id)
      }
    })
  }

  /** @throws DatapathError `ENOSPC`, `E2BIG` */
  install({ key, mask }: FlowMatch, actions: readonly Action[], peerOf: PeerOf): FlowId {
    this.#slots.encode(actions, peerOf)
    const chain = this.#pool.take(chainLength(this.#slots.count))
    const words = new Uint32Array(keyWords + 1)
    let maskId: number
    try {
      maskId = this.#masks.add(mask)
    } catch (error) {
      this.#pool.release(chain)
      throw error
    }
    maskKey(key, mask, words)
    words[ethDstHighWord] =
      word(words, ethDstHighWord) | (word(key, ethDstHighWord) & recirculationBits)
    words[maskIdWord] = maskId
    this.#writeChain(chain)
    try {
      return this.#store(words, chain)
    } catch (error) {
      this.#pool.release(chain)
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
    this.#switch(id, flow, chain)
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
    this.#owners.delete(flow.entries[0] ?? 0)
    this.#pool.release(flow.entries)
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
      yield { id, key, mask: mask.slice(), actions: this.#readActions(flow.entries), stats }
    }
  }

  /** Returns the kernel flows that can be adopted, and removes the others. */
  #stored(): readonly (readonly [Uint32Array, number])[] {
    const { flows } = this.#maps.byName
    const found: [Uint32Array, number][] = []
    for (const key of [...flows.keys()]) {
      flows.keyWords.set(key)
      if (!flows.lookup()) continue
      const head = flows.valueView.getUint32(0, true)
      const known = head < entriesMax && this.#masks.isSet(key[maskIdWord] ?? masksMax)
      if (known) found.push([key, head])
      else flows.remove()
    }
    return found
  }

  /** Points the key at a new chain, as a new flow or as a replacement. */
  #store(key: FlowKey, chain: readonly number[]): FlowId {
    const { flows } = this.#maps.byName
    const head = chain[0] ?? 0
    flows.keyWords.set(key)
    flows.valueView.setUint32(0, head, true)
    if (flows.update(true)) {
      this.#masks.use(key[maskIdWord] ?? 0)
      return this.#remember({ key, entries: chain })
    }
    const before = flows.lookup() ? this.#owners.get(flows.valueView.getUint32(0, true)) : undefined
    const flow = before === undefined ? undefined : this.#flows.get(before)
    if (before !== undefined && flow !== undefined) {
      this.#switch(before, flow, chain)
      return before
    }
    // The flow is in the kernel but unknown here, so another process must have installed it.
    flows.valueView.setUint32(0, head, true)
    flows.update()
    this.#masks.use(key[maskIdWord] ?? 0)
    return this.#remember({ key, entries: chain })
  }

  #switch(id: FlowId, flow: Flow, chain: readonly number[]): void {
    const { flows } = this.#maps.byName
    const [before, head] = [flow.entries[0] ?? 0, chain[0] ?? 0]
    const { words } = this.#maps.entries
    const from = (before * entry.size) / 4
    words.copyWithin((head * entry.size) / 4, from, from + statWords)
    flows.keyWords.set(flow.key)
    flows.valueView.setUint32(0, head, true)
    flows.update()
    this.#owners.delete(before)
    this.#owners.set(head, id)
    this.#pool.release(flow.entries)
    flow.entries = chain
  }

  #remember(flow: Flow): FlowId {
    const id = this.#freeIds.pop() ?? this.#idEnd++
    this.#flows.set(id, flow)
    this.#owners.set(flow.entries[0] ?? 0, id)
    return id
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

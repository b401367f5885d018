/**
 * An index of flows by key and mask. The data is stored in columns, to avoid an object per flow. A flow is
 * found by its key and mask, or by a packet's key under one of the masks.
 *
 * The table uses open addressing with linear probing. Removal shifts later entries of the run back.
 */
import { clearKey, copyKey, equalKeys, type FlowKey, keyWords } from '../packet/flow-key.ts'
import type { FlowId, FlowMatch } from './datapath.ts'

const firstCapacity = 1024

/** One mask that flows use. */
export interface FlowMask {
  readonly mask: FlowKey
  /** The indexes of the nonzero words, which are the only words that need comparing. */
  readonly words: readonly number[]
  /** The values of those words, as signed integers so that V8 does not box them. */
  readonly bits: readonly number[]
  readonly number: number
  /** How many flows use it. */
  uses: number
}

/** The masks in use. A packet is looked up under each mask, so their number must stay small. */
export class FlowMasks {
  readonly #masks: FlowMask[] = []
  readonly #freeNumbers: number[] = []
  /** A cache of the last mask, because consecutive flows often share one. */
  #last: FlowMask | undefined
  #lastGiven: FlowKey | undefined
  #nextNumber = 0

  get size(): number {
    return this.#masks.length
  }

  get all(): readonly FlowMask[] {
    return this.#masks
  }

  find(mask: FlowKey): FlowMask | undefined {
    for (const known of this.#masks) if (equalKeys(known.mask, mask)) return known
    return undefined
  }

  /** Adds a reference to a mask. The mask must not change later, because it is cached by identity. */
  take(mask: FlowKey): FlowMask {
    const last = this.#last
    if (last !== undefined && mask === this.#lastGiven) {
      last.uses++
      return last
    }
    const entryMask = this.find(mask) ?? this.#add(mask)
    entryMask.uses++
    this.#last = entryMask
    this.#lastGiven = mask
    return entryMask
  }

  /** Removes a reference, and removes the mask if none remains. */
  release(mask: FlowMask): void {
    if (--mask.uses > 0) return
    this.#masks.splice(this.#masks.indexOf(mask), 1)
    this.#freeNumbers.push(mask.number)
    if (this.#last === mask) this.#last = undefined
  }

  #add(mask: FlowKey): FlowMask {
    const words: number[] = []
    for (let at = 0; at < keyWords; at++) if (mask[at] !== 0) words.push(at)
    const number = this.#freeNumbers.pop() ?? this.#nextNumber++
    const bits = words.map((at) => (mask[at] ?? 0) | 0)
    const entryMask = { mask: mask.slice(), words, bits, number, uses: 0 }
    this.#masks.push(entryMask)
    return entryMask
  }
}

/** Maps keys and masks to flow ids. */
export class MatchTable {
  readonly masks = new FlowMasks()
  #size = 0
  /** Columns by flow id: the masked nonzero words of the key, their hash, and the mask. */
  #keys = new Uint32Array(firstCapacity * keyWords)
  #hashes = new Int32Array(firstCapacity)
  readonly #masksOf: (FlowMask | undefined)[] = []
  /** The hash slots. Each holds a flow id plus 1, or 0 if it is empty. */
  #slots = new Int32Array(firstCapacity * 2)

  get size(): number {
    return this.#size
  }

  has(id: FlowId): boolean {
    return this.#masksOf[id] !== undefined
  }

  /** Returns the flow with this key and mask. Unmasked bits of the key are ignored. */
  find({ key, mask }: FlowMatch): FlowId | undefined {
    const known = this.masks.find(mask)
    return known === undefined ? undefined : this.findUnder(known, key)
  }

  /** Returns the flow with this mask that matches a packet's key. */
  findUnder(mask: FlowMask, key: FlowKey): FlowId | undefined {
    const id = (this.#slots[this.#probe(mask, key, hashUnder(mask, key))] ?? 0) - 1
    return id < 0 ? undefined : id
  }

  /** Returns the flow with this key and mask. If there is none, adds it under the unused `id`. */
  findOrAdd({ key, mask }: FlowMatch, id: FlowId): FlowId {
    const entryMask = this.masks.take(mask)
    this.#makeRoom(id)
    const hash = this.#write(id, entryMask, key)
    const slot = this.#probe(entryMask, key, hash)
    const found = (this.#slots[slot] ?? 0) - 1
    if (found >= 0) {
      entryMask.uses--
      return found
    }
    this.#slots[slot] = id + 1
    this.#hashes[id] = hash
    this.#masksOf[id] = entryMask
    this.#size++
    return id
  }

  /** Returns the slot of the flow with this key and mask, or the empty slot that it would take. */
  #probe(mask: FlowMask, key: FlowKey, hash: number): number {
    const slots = this.#slots
    const hashes = this.#hashes
    const end = slots.length - 1
    let at = hash & end
    for (; ; at = (at + 1) & end) {
      const id = (slots[at] ?? 0) - 1
      if (id < 0) return at
      if (hashes[id] === hash && this.#masksOf[id] === mask && this.#isUnder(id, mask, key))
        return at
    }
  }

  /** Stores the masked key of a flow and returns its hash. */
  #write(id: FlowId, { words, bits, number }: FlowMask, key: FlowKey): number {
    const keys = this.#keys
    const start = (id * keyWords) | 0
    let hash = number
    // This runs for every flow, so `mix` is inlined by hand.
    for (let index = 0; index < words.length; index++) {
      const value = (key[words[index] ?? 0] ?? 0) & (bits[index] ?? 0)
      keys[start + index] = value
      hash = Math.imul(hash ^ value, 0x9e37_79b1)
      hash ^= hash >>> 15
    }
    return finish(hash)
  }

  remove(id: FlowId): void {
    const mask = this.#masksOf[id]
    if (mask === undefined) return
    this.#masksOf[id] = undefined
    this.#size--
    this.masks.release(mask)
    const end = this.#slots.length - 1
    let at = (this.#hashes[id] ?? 0) & end
    while (this.#slots[at] !== id + 1) at = (at + 1) & end
    this.#closeGap(at)
  }

  /** Copies out the key and mask of a flow, or zeros if the id is unknown. */
  read(id: FlowId, { key, mask }: FlowMatch): void {
    clearKey(key)
    clearKey(mask)
    const known = this.readKey(id, key)
    if (known !== undefined) copyKey(known, mask)
  }

  /** Copies out the key of a flow and returns its mask, which other flows share. */
  readKey(id: FlowId, key: FlowKey): FlowKey | undefined {
    const known = this.#masksOf[id]
    if (known === undefined) return undefined
    clearKey(key)
    const { words } = known
    const start = id * keyWords
    for (let index = 0; index < words.length; index++)
      key[words[index] ?? 0] = this.#keys[start + index] ?? 0
    return known.mask
  }

  #isUnder(id: FlowId, { mask, words }: FlowMask, key: FlowKey): boolean {
    const start = id * keyWords
    for (let index = 0; index < words.length; index++) {
      const word = words[index] ?? 0
      if ((((key[word] ?? 0) & (mask[word] ?? 0)) ^ (this.#keys[start + index] ?? 0)) !== 0)
        return false
    }
    return true
  }

  #place(id: FlowId, hash: number): void {
    const end = this.#slots.length - 1
    let at = hash & end
    while (this.#slots[at] !== 0) at = (at + 1) & end
    this.#slots[at] = id + 1
  }

  /** Shifts back every entry of the run that the gap would separate from its home slot. */
  #closeGap(start: number): void {
    const end = this.#slots.length - 1
    let gap = start
    for (let at = (gap + 1) & end; ; at = (at + 1) & end) {
      const id = (this.#slots[at] ?? 0) - 1
      if (id < 0) break
      if (((at - (this.#hashes[id] ?? 0)) & end) < ((at - gap) & end)) continue
      this.#slots[gap] = id + 1
      gap = at
    }
    this.#slots[gap] = 0
  }

  #makeRoom(id: FlowId): void {
    if (id >= this.#hashes.length) {
      const capacity = Math.max(this.#hashes.length * 2, id + 1)
      const keys = new Uint32Array(capacity * keyWords)
      const hashes = new Int32Array(capacity)
      keys.set(this.#keys)
      hashes.set(this.#hashes)
      this.#keys = keys
      this.#hashes = hashes
    }
    if ((this.#size + 1) * 2 <= this.#slots.length) return
    const old = this.#slots
    this.#slots = new Int32Array(old.length * 2)
    for (const slot of old) if (slot !== 0) this.#place(slot - 1, this.#hashes[slot - 1] ?? 0)
  }
}

/** Hashes the words that the mask covers. The hash does not resist deliberate collisions. */
function hashUnder({ mask, words, number }: FlowMask, key: FlowKey): number {
  let hash = number
  for (let index = 0; index < words.length; index++) {
    const word = words[index] ?? 0
    hash = mix(hash, (key[word] ?? 0) & (mask[word] ?? 0))
  }
  return finish(hash)
}

function mix(hash: number, value: number): number {
  const mixed = Math.imul(hash ^ value, 0x9e37_79b1)
  return mixed ^ (mixed >>> 15)
}

function finish(hash: number): number {
  const mixed = Math.imul(hash, 0x85eb_ca6b)
  return mixed ^ (mixed >>> 13)
}

/** The masks in use. Each has an id, which the keys of its flows include. */
import { createKey, equalKeys, type FlowKey, keyWords } from '../../packet/flow-key.ts'
import { MaskLimitError } from '../datapath.ts'
import type { Arena } from '../linux/syscall.ts'
import { masksMax, table } from './layout.ts'

/** Allocates mask ids and counts their references. */
export class MaskTable {
  readonly #memory: Arena
  /** How many flows use each mask. */
  readonly #uses = new Uint32Array(masksMax)
  readonly #masks = Array.from({ length: masksMax }, createKey)

  /** Reads the masks of a previous agent. The caller must call `use` for every adopted flow. */
  constructor(memory: Arena) {
    this.#memory = memory
    for (let id = 0; id < masksMax; id++)
      this.#masks[id]?.set(memory.words.subarray(this.#word(id), this.#word(id) + keyWords))
  }

  get count(): number {
    return this.#uses.reduce((count, uses) => count + (uses > 0 ? 1 : 0), 0)
  }

  /** Returns the mask with this id. */
  at(id: number): FlowKey | undefined {
    return this.#masks[id]
  }

  /** Returns whether the programs try this mask. */
  isSet(id: number): boolean {
    return id < masksMax && this.#memory.words[this.#word(id) - 2] === 1
  }

  /** Adds a reference to a mask. */
  use(id: number): void {
    this.#uses[id] = (this.#uses[id] ?? 0) + 1
  }

  /** Returns the id of a mask, and adds the mask if it is new. @throws MaskLimitError */
  add(mask: FlowKey): number {
    let free = masksMax
    for (let id = masksMax - 1; id >= 0; id--) {
      if (this.#uses[id] === 0) free = id
      else if (equalKeys(this.#masks[id] ?? mask, mask)) return id
    }
    const words = this.#masks[free]
    if (words === undefined) throw new MaskLimitError(masksMax)
    words.set(mask)
    const at = this.#word(free)
    this.#memory.words.set(mask, at)
    this.#memory.words[at - 2] = 1
    const count = this.#memory.view.getUint32(table.maskCount, true)
    this.#memory.view.setUint32(table.maskCount, Math.max(count, free + 1), true)
    return free
  }

  /** Removes a reference, and frees the mask if none remains. */
  release(id: number): void {
    this.#uses[id] = Math.max(0, (this.#uses[id] ?? 0) - 1)
    if (this.#uses[id] === 0) this.#memory.words[this.#word(id) - 2] = 0
    let count = masksMax
    while (count > 0 && this.#uses[count - 1] === 0) count--
    this.#memory.view.setUint32(table.maskCount, count, true)
  }

  /** Frees every mask that no flow uses. */
  prune(): void {
    for (let id = 0; id < masksMax; id++)
      if (this.#uses[id] === 0 && this.isSet(id)) this.release(id)
  }

  /** Returns the index of the mask's first word in shared memory. */
  #word(id: number): number {
    return (table.masks + id * table.maskSize + table.maskWords) / 4
  }
}

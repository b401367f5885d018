/**
 * The sharing of the eBPF datapath's masks. Prepared flows need a bounded number, and take precedence. The masks for
 * upcalls go to whoever comes first, except for the last ones, of which each port gets a few. A flow is also correct
 * with more bits in its mask, so one that gets no mask of its own uses the closest that exists.
 */
import { createKey, type FlowKey, keyWords, word } from '../../packet/flow-key.ts'
import type { Tally } from './table.ts'

/** The numbers of masks. */
export const limits = {
  /** The datapath has one more, which is kept for the exact mask. */
  all: 63,
  /** From this number on, a port gets a new mask only if it has fewer than `each`. */
  shared: 44,
  each: 4,
} as const

/** The mask that fits every flow. */
export const exactMask: FlowKey = createKey().fill(0xffff_ffff)

/** A mask with the number of its flows. */
export interface MaskUse extends Tally {
  readonly mask: FlowKey
  readonly name: string
  /** The vport whose packet has introduced the mask, or 0 if a prepared flow has it. */
  owner: number
}

/** The masks in use. */
export class MaskShares {
  readonly #byName = new Map<string, MaskUse>()
  /** Simulations share their masks, so most lookups need no name. */
  readonly #byMask = new WeakMap<FlowKey, MaskUse>()
  readonly #exact = this.#find(exactMask)

  /** Returns the record of a mask that a flow gets or already has. */
  take(mask: FlowKey, owner: number): MaskUse {
    const use = this.#find(mask)
    if (use.flows === 0 || owner === 0) use.owner = owner
    if (use.flows === 0) this.#byName.set(use.name, use)
    return use
  }

  /** Returns whether a prepared flow can have a mask without displacing another. */
  hasRoomFor(mask: FlowKey): boolean {
    return this.#isInUse(mask) || this.#all.length < limits.all
  }

  /** Returns the mask for the flow of a packet from a vport: the given one, or one with more bits. */
  choose(mask: FlowKey, owner: number): FlowKey {
    if (this.#isInUse(mask)) return mask
    const all = this.#all
    const own = all.filter((one) => one.owner === owner).length
    if (all.length < (own < limits.each ? limits.all : limits.shared)) return mask
    const [closest] = all
      .filter((one) => covers(one.mask, mask))
      .sort((a, b) => bitsOf(a.mask) - bitsOf(b.mask))
    return closest?.mask ?? exactMask
  }

  /** Returns the least used mask of the port that has the most. The masks of prepared flows stay. */
  get displaced(): MaskUse | undefined {
    const all = this.#all.filter(({ owner }) => owner !== 0)
    const countOf = ({ owner }: MaskUse) => all.filter((one) => one.owner === owner).length
    return all.toSorted((a, b) => countOf(b) - countOf(a) || a.flows - b.flows)[0]
  }

  #isInUse(mask: FlowKey): boolean {
    const use = this.#find(mask)
    return use.flows > 0 || use.name === this.#exact.name
  }

  /** The masks that have flows, without the exact one. */
  get #all(): readonly MaskUse[] {
    for (const [name, { flows }] of this.#byName) if (flows === 0) this.#byName.delete(name)
    return [...this.#byName.values()].filter(({ name }) => name !== this.#exact.name)
  }

  #find(mask: FlowKey): MaskUse {
    const known = this.#byMask.get(mask)
    if (known !== undefined && known.flows > 0) return known
    const name = known?.name ?? mask.join()
    const use = this.#byName.get(name) ?? known ?? { mask, name, flows: 0, owner: 0 }
    this.#byMask.set(mask, use)
    return use
  }
}

/** Returns whether a mask includes all bits of another. */
export function covers(mask: FlowKey, needed: FlowKey): boolean {
  for (let at = 0; at < keyWords; at++) if ((word(needed, at) & ~word(mask, at)) !== 0) return false
  return true
}

function bitsOf(mask: FlowKey): number {
  return mask.reduce((sum, one) => sum + one.toString(2).replaceAll('0', '').length, 0)
}

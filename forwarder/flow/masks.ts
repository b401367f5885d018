/**
 * The masks of the eBPF datapath. Most go to whoever comes first, and prepared flows take precedence. The others are
 * fixed. A flow is also correct with more bits in its mask, and a fixed mask adds only fields with few values.
 * The exception is a flow without a guard, whose prefixes become whole addresses and ports.
 */
import type { FlowMatch } from '../../datapath/datapath.ts'
import {
  createKey,
  type FlowKey,
  keyWords,
  recirculationBits,
  word,
  writeField,
} from '../../packet/flow-key.ts'
import {
  addressWords,
  allBits,
  ethDstHighWord,
  ipDstWord,
  ipHeaderWord,
  ipSrcWord,
} from '../../packet/key-fields.ts'
import type { Tally } from './table.ts'

/** The mask that fits every flow. */
export const exactMask: FlowKey = createKey().fill(allBits)

function exactWithout(
  names: readonly Parameters<typeof writeField>[1][],
  addressAt?: number,
): FlowKey {
  const mask = exactMask.slice()
  for (const name of names) writeField(mask, name, 0)
  return addressAt === undefined ? mask : mask.fill(0, addressAt, addressAt + addressWords)
}

/** The widest come first. */
const fixedMasks: readonly FlowKey[] = [
  exactWithout(['hash']).fill(0, ipHeaderWord),
  ...([['tpSrc', 'tpDst'], ['tpSrc']] as const).flatMap((ports) => [
    ...[ipSrcWord, ipDstWord].flatMap((open) => [
      exactWithout([...ports, 'ipTtl', 'ipTos', 'hash'], open),
      exactWithout(ports, open),
    ]),
    exactWithout([...ports, 'ipTos', 'hash']),
    exactWithout(ports),
  ]),
  ...[ipSrcWord, ipDstWord].map((open) => exactWithout([], open)),
  exactMask,
]
const fixedNames: ReadonlySet<string> = new Set(fixedMasks.map((mask) => mask.join()))

/** The number of masks in the datapath, and of those beside the fixed ones. Prepared flows may borrow a few more. */
export const limits = { all: 64, free: 64 - fixedMasks.length, borrowed: 10 } as const

/** A mask with the number of its flows. */
export interface MaskUse extends Tally {
  readonly name: string
  /** Whether a prepared flow has the mask. */
  isPinned: boolean
}

/** The masks in use. */
export class Masks {
  readonly #byName = new Map<string, MaskUse>()
  /** Simulations share their masks, so most lookups need no name. */
  readonly #byMask = new WeakMap<FlowKey, MaskUse>()

  /** Returns the record of a mask that a flow gets or already has. */
  take(mask: FlowKey, isPinned: boolean): MaskUse {
    const use = this.#find(mask)
    if (use.flows === 0 || isPinned) use.isPinned = isPinned
    if (use.flows === 0) this.#byName.set(use.name, use)
    return use
  }

  /** Returns whether a flow can have a mask without displacing another. */
  hasRoomFor(mask: FlowKey, isPinned = false): boolean {
    const { flows, name } = this.#find(mask)
    if (flows > 0) return true
    const isAllowed = this.#free.length < limits.free + (isPinned ? limits.borrowed : 0)
    return (isAllowed || fixedNames.has(name)) && this.#byName.size < limits.all
  }

  /** Returns the mask for the flow of a packet: its own, or a fixed one. */
  choose({ mask, guard }: FlowMatch): FlowKey {
    if (this.hasRoomFor(mask)) return mask
    const fitting = fixedMasks.filter((fixed) => covers(fixed, mask))
    const open = guard?.side === 'dst' ? ipDstWord : ipSrcWord
    return fitting.find((fixed) => fixed[open] === 0) ?? fitting[0] ?? exactMask
  }

  /** Returns the least used mask that no prepared flow has. */
  get displaced(): MaskUse | undefined {
    const least = (all: readonly MaskUse[]) =>
      all.filter(({ isPinned }) => !isPinned).sort((a, b) => a.flows - b.flows)[0]
    return (
      least(this.#free) ??
      (this.#byName.size < limits.all ? undefined : least([...this.#byName.values()]))
    )
  }

  /** The masks that have flows, without the fixed ones. */
  get #free(): readonly MaskUse[] {
    for (const [name, { flows }] of this.#byName) if (flows === 0) this.#byName.delete(name)
    return [...this.#byName.values()].filter(({ name }) => !fixedNames.has(name))
  }

  #find(mask: FlowKey): MaskUse {
    const known = this.#byMask.get(mask)
    if (known !== undefined && known.flows > 0) return known
    const name = known?.name ?? mask.join()
    const use = this.#byName.get(name) ?? known ?? { name, flows: 0, isPinned: false }
    this.#byMask.set(mask, use)
    return use
  }
}

/** Returns whether a mask includes all bits of another. Every flow matches the recirculation id anyway. */
export function covers(mask: FlowKey, needed: FlowKey): boolean {
  for (let at = 0; at < keyWords; at++) {
    const bits = word(mask, at) | (at === ethDstHighWord ? recirculationBits : 0)
    if ((word(needed, at) & ~bits) !== 0) return false
  }
  return true
}

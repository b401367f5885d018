/** The reverse index of address groups. */
import { type Range, rangeAt } from '../../packet/guard.ts'
import { AddressTable } from './address-table.ts'
import { coarsen, type Exclusions, rangeOfSubnet } from './guard.ts'
import { type AnyAddress, blocksTagOf, memberBlocksTag, memberTag, type Tag } from './tag.ts'

/** The number of ranges that cover the members of one family in a guard. New subnets may double it. */
const rangesMax = 64

/** A subnet that has got its first member. The guards of the flows with `tag` must exclude it. */
export interface Growth {
  readonly tag: Tag
  readonly isIpv6: boolean
  readonly range: Range
  /** Set if ranges have been joined, so that the guards must be built again. */
  readonly isCoarser: boolean
}

/** The groups of each address. */
export class Memberships {
  readonly #byAddress = new Map<number, Membership>()
  readonly #byAddress6 = new AddressTable<Membership>()

  /** By group. `undefined` stands for all groups. */
  readonly #blocks = new Map<string | undefined, Blocks>()
  readonly #blocks6 = new Map<string | undefined, Blocks>()

  /** The tag of the set of subnets that have members. */
  readonly blocksTag: Tag

  constructor(blocksTag: Tag = memberBlocksTag) {
    this.blocksTag = blocksTag
  }

  /** Returns the tag of an address. It differs between tables, so a lookup removes no flow of another container. */
  tagOf(address: AnyAddress): Tag {
    return memberTag(address) ^ this.blocksTag ^ memberBlocksTag
  }

  /** Excludes the subnets in which a group, or else any group, has members. The caller adds their tag. */
  guard(exclusions: Exclusions, isIpv6: boolean, group: string | undefined): void {
    const blocks = (isIpv6 ? this.#blocks6 : this.#blocks).get(group)
    if (blocks !== undefined) exclusions.excludeAll(blocks.ranges)
  }

  get isEmpty(): boolean {
    return this.#blocks.size + this.#blocks6.size === 0
  }

  /** Returns whether an address is in a subnet that has members. It depends on `blocksTag`. */
  isNear(address: AnyAddress): boolean {
    const all = typeof address === 'number' ? this.#blocks : this.#blocks6
    return all.get(undefined)?.has(address) === true
  }

  find(address: number): Membership | undefined {
    return this.#byAddress.get(address | 0)
  }

  find6(a: number, b: number, c: number, d: number): Membership | undefined {
    return this.#byAddress6.find(a, b, c, d)
  }

  /** Adds an address to a group and pushes its tag. With `grown`, a new subnet is pushed there instead of its tag. */
  join(group: string, address: AnyAddress, tags: Tag[], grown?: Growth[]): void {
    let membership = this.#get(address)
    if (membership === undefined) {
      membership = { tag: this.tagOf(address), groups: new Set() }
      if (typeof address === 'number') this.#byAddress.set(address | 0, membership)
      else this.#byAddress6.set(address, membership)
      this.#count(undefined, address, 1, tags, grown)
    }
    if (membership.groups.has(group)) return
    membership.groups.add(group)
    this.#count(group, address, 1, tags, grown)
    tags.push(membership.tag)
  }

  /** Removes an address from a group and pushes its tag. */
  leave(group: string, address: AnyAddress, tags: Tag[]): void {
    const membership = this.#get(address)
    if (membership?.groups.delete(group) !== true) return
    tags.push(membership.tag)
    this.#count(group, address, -1, tags)
    if (membership.groups.size > 0) return
    if (typeof address === 'number') this.#byAddress.delete(address | 0)
    else this.#byAddress6.delete(address)
    this.#count(undefined, address, -1, tags)
  }

  #count(
    group: string | undefined,
    address: AnyAddress,
    change: 1 | -1,
    tags: Tag[],
    grown?: Growth[],
  ): void {
    const [all, length] = typeof address === 'number' ? [this.#blocks, 24] : [this.#blocks6, 64]
    const blocks = all.get(group) ?? new Blocks(length)
    const range = rangeOfSubnet(address, length)
    if (!blocks.count(range, change)) return
    const tag = blocksTagOf(this.blocksTag, group)
    const isCoarser = grown === undefined || !blocks.extend(range)
    if (isCoarser) blocks.reset()
    if (grown === undefined) tags.push(tag)
    else grown.push({ tag, isIpv6: length === 64, range, isCoarser })
    if (blocks.isEmpty) all.delete(group)
    else all.set(group, blocks)
  }

  #get(address: AnyAddress): Membership | undefined {
    if (typeof address === 'number') return this.#byAddress.get(address | 0)
    return this.#byAddress6.get(address)
  }
}

/** The groups that an address is in. */
export interface Membership {
  readonly tag: Tag
  readonly groups: Set<string>
}

/** The subnets of one size that contain members. Most new members are in a known subnet, and change no guard. */
class Blocks {
  readonly #length: number
  readonly #blocks = new Map<bigint, { readonly range: Range; members: number }>()
  #ranges: readonly Range[] | undefined

  constructor(length: number) {
    this.#length = length
  }

  get isEmpty(): boolean {
    return this.#blocks.size === 0
  }

  get ranges(): readonly Range[] {
    this.#ranges ??= coarsen(
      [...this.#blocks.values()].map(({ range }) => range),
      rangesMax,
    )
    return this.#ranges
  }

  has(address: AnyAddress): boolean {
    return this.#blocks.has(rangeOfSubnet(address, this.#length).first)
  }

  /** Returns whether the set of subnets has changed. The caller then calls `extend` or `reset`. */
  count(range: Range, change: 1 | -1): boolean {
    const block = this.#blocks.get(range.first) ?? { range, members: 0 }
    const wasEmpty = block.members === 0
    block.members += change
    if (!wasEmpty && block.members > 0) return false
    if (wasEmpty) this.#blocks.set(range.first, block)
    else this.#blocks.delete(range.first)
    return true
  }

  /** Adds a new subnet to `ranges`, and leaves the others as they are. Returns false if they would be too many. */
  extend(range: Range): boolean {
    if (this.#ranges === undefined) return this.#blocks.size <= rangesMax
    if (rangeAt(range.first, this.#ranges) === undefined)
      this.#ranges = coarsen([...this.#ranges, range], Number.POSITIVE_INFINITY)
    return this.#ranges.length <= 2 * rangesMax
  }

  reset(): void {
    this.#ranges = undefined
  }
}

/** The reverse index of address groups. */
import type { Range } from '../../packet/guard.ts'
import { AddressTable } from './address-table.ts'
import { coarsen, type Exclusions, rangeOfSubnet } from './guard.ts'
import { type AnyAddress, blocksTagOf, memberBlocksTag, memberTag, type Tag } from './tag.ts'

/** The number of ranges that stand for the members of one family in a guard. */
const rangesMax = 64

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

  /** Adds an address to a group and pushes its tag. */
  join(group: string, address: AnyAddress, tags: Tag[]): void {
    let membership = this.#get(address)
    if (membership === undefined) {
      membership = { tag: this.tagOf(address), groups: new Set() }
      if (typeof address === 'number') this.#byAddress.set(address | 0, membership)
      else this.#byAddress6.set(address, membership)
      this.#count(undefined, address, 1, tags)
    }
    if (membership.groups.has(group)) return
    membership.groups.add(group)
    this.#count(group, address, 1, tags)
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

  #count(group: string | undefined, address: AnyAddress, change: 1 | -1, tags: Tag[]): void {
    const [all, length] = typeof address === 'number' ? [this.#blocks, 24] : [this.#blocks6, 64]
    const blocks = all.get(group) ?? new Blocks(length)
    if (!blocks.count(address, change)) return
    tags.push(blocksTagOf(this.blocksTag, group))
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

  /** Returns whether the set of subnets has changed. */
  count(address: AnyAddress, change: 1 | -1): boolean {
    const range = rangeOfSubnet(address, this.#length)
    const block = this.#blocks.get(range.first) ?? { range, members: 0 }
    const wasEmpty = block.members === 0
    block.members += change
    if (!wasEmpty && block.members > 0) return false
    if (wasEmpty) this.#blocks.set(range.first, block)
    else this.#blocks.delete(range.first)
    this.#ranges = undefined
    return true
  }
}

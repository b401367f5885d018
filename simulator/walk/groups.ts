/** Cached lookup of the address groups of a packet's source or destination. */

import { etherTypeIpv6 } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import { etherType, ipSrcWord } from '../../packet/key-fields.ts'
import type { Membership, Memberships } from '../table/group-table.ts'
import { blocksTagOf, memberBlocksTag, memberTag } from '../table/tag.ts'
import type { Walk } from './walk.ts'

/** The address groups of one address field. */
export class CachedMembership {
  readonly #at: 10 | 14
  #address = -1
  #membership: Membership | undefined

  /** `at` is the word index of the address in the flow key. */
  constructor(at: 10 | 14) {
    this.#at = at
  }

  clear(): void {
    this.#address = -1
  }

  /** With a guard, the result holds for other addresses only as far as the group `asked` is concerned, if given. */
  find(
    walk: Walk,
    memberships: Memberships | undefined,
    asked?: string,
  ): ReadonlySet<string> | undefined {
    this.#see(walk, memberships, asked)
    if (etherType(walk.work) === etherTypeIpv6) return this.#find6(walk, memberships)
    const at = this.#at
    const address = word(walk.work, at)
    if (address !== this.#address) {
      this.#address = address
      this.#membership = memberships?.find(address)
      walk.tag(this.#membership?.tag ?? memberships?.tagOf(address) ?? memberTag(address))
    }
    return this.#membership?.groups
  }

  #see(walk: Walk, memberships: Memberships | undefined, asked: string | undefined): void {
    const bits = etherType(walk.work) === etherTypeIpv6 ? 128 : 32
    const isSource = this.#at === ipSrcWord
    const exclusions = isSource ? walk.guard?.src : walk.guard?.dst
    if (exclusions !== undefined) {
      memberships?.guard(exclusions, bits === 128, asked)
      walk.tag(blocksTagOf(memberships?.blocksTag ?? memberBlocksTag, asked))
    } else if (isSource) walk.seeIpSrc(bits)
    else walk.seeIpDst(bits)
  }

  #find6(walk: Walk, memberships: Memberships | undefined): ReadonlySet<string> | undefined {
    const at = this.#at
    const { work } = walk
    const a = word(work, at)
    const b = word(work, at + 1)
    const c = word(work, at + 2)
    const d = word(work, at + 3)
    const membership = memberships?.find6(a, b, c, d)
    walk.tag(membership?.tag ?? memberships?.tagOf([a, b, c, d]) ?? memberTag([a, b, c, d]))
    return membership?.groups
  }
}

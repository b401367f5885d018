/** The reverse index of address groups. */
import { AddressTable } from './address-table.ts'
import { type AnyAddress, memberTag, type Tag } from './tag.ts'

/** The groups of each address. */
export class Memberships {
  readonly #byAddress = new Map<number, Membership>()
  readonly #byAddress6 = new AddressTable<Membership>()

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
      membership = { tag: memberTag(address), groups: new Set() }
      if (typeof address === 'number') this.#byAddress.set(address | 0, membership)
      else this.#byAddress6.set(address, membership)
    }
    membership.groups.add(group)
    tags.push(membership.tag)
  }

  /** Removes an address from a group and pushes its tag. */
  leave(group: string, address: AnyAddress, tags: Tag[]): void {
    const membership = this.#get(address)
    if (membership?.groups.delete(group) !== true) return
    tags.push(membership.tag)
    if (membership.groups.size > 0) return
    if (typeof address === 'number') this.#byAddress.delete(address | 0)
    else this.#byAddress6.delete(address)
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

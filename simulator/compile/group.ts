/** Maintenance of the address group table. */
import { formatIpv6, parseIp, parseIpv6 } from '../../packet/address.ts'
import { wordsOf6 } from '../../packet/address6.ts'
import type { Change } from '../../topology/store/store.ts'
import type { Memberships } from '../table/group-table.ts'
import type { AnyAddress, Tag } from '../table/tag.ts'

/**
 * Applies changes to the address lists of groups and to their separately stored members
 * (topology/address-group.ts). Pushes the tags of addresses that joined or left. An address that only moved
 * between the two representations is unchanged.
 */
export function followGroups(
  memberships: Memberships,
  changes: readonly Change[],
  tags: Tag[],
): void {
  const moves = new Map<string, Move>()
  const count = (group: string, texts: readonly string[], by: number) => {
    for (const [text, address] of addressesOf(texts)) {
      const key = `${group} ${text}`
      const sum = (moves.get(key)?.by ?? 0) + by
      moves.set(key, { group, address, by: sum })
    }
  }
  for (const change of changes) {
    if (change.kind === 'addressGroup') {
      count(change.id, change.before?.addresses ?? [], -1)
      count(change.id, change.value?.addresses ?? [], 1)
    }
    if (change.kind !== 'groupedAddress') continue
    const { value, before } = change
    if (before !== undefined) count(before.group, [before.address], before.isMember ? -1 : 1)
    if (value !== undefined) count(value.group, [value.address], value.isMember ? 1 : -1)
  }
  for (const { group, address, by } of moves.values()) {
    if (by > 0) memberships.join(group, address, tags)
    if (by < 0) memberships.leave(group, address, tags)
  }
}

interface Move {
  readonly group: string
  readonly address: AnyAddress
  /** Positive if the address joins the group, and negative if it leaves. */
  readonly by: number
}

/** Parses addresses and keys them by canonical text, because an IPv6 address has many spellings. */
function addressesOf(texts: readonly string[]): ReadonlyMap<string, AnyAddress> {
  const found = new Map<string, AnyAddress>()
  for (const text of texts) {
    const address = parseIp(text)
    const address6 = address === undefined ? parseIpv6(text) : undefined
    if (address !== undefined) found.set(text, address)
    if (address6 !== undefined) found.set(formatIpv6(address6), wordsOf6(address6))
  }
  return found
}

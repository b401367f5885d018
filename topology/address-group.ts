/**
 * Incremental updates of address groups. Each change is stored as a small object beside the group's list, so
 * its cost does not depend on the list's length:
 *
 *   addressGroup { addresses: [A, B, C] }
 *     groupedAddress { group, address: C, isMember: false }      the group has A, B and D
 *     groupedAddress { group, address: D, isMember: true }
 *
 * The list is rewritten when there are as many such objects as addresses. Short lists are always rewritten.
 */
import { createHash } from 'node:crypto'
import { canonicalAddress } from './cidr.ts'
import type { AddressGroup, GroupedAddress, Kind, ObjectOf } from './model.ts'
import { referenceMark } from './references.ts'
import { referrers } from './referrers.ts'
import { addressesMax } from './schema/policy.ts'
import type { Draft, Reader } from './store/store.ts'

const limits = {
  /** Lists up to this length are always rewritten, because a delta would be almost as large. */
  short: 32,
  /** The maximum number of deltas per group, so that one transaction can delete them all. */
  deltas: 1_000,
} as const

/** The addresses to add to a group and to remove from it. */
export interface AddressChanges {
  readonly come: readonly string[]
  readonly gone: readonly string[]
}

/** Returns a group with its deltas applied to its address list. */
export function completeGroup(reader: Reader, group: AddressGroup): AddressGroup {
  const deltas = deltasOf(reader, group.id)
  return deltas.length === 0 ? group : { ...group, addresses: applyDeltas(group.addresses, deltas) }
}

/** Lists the objects of a kind. Address groups are returned with their deltas applied. */
export function listComplete(reader: Reader, kind: Kind): readonly ObjectOf<Kind>[] {
  if (kind !== 'addressGroup' || reader.list('groupedAddress').length === 0)
    return reader.list(kind)
  return reader.list(kind).map((group) => completeGroup(reader, group))
}

/** Adds addresses to an existing group and removes others. */
export function updateMembers(
  draft: Draft,
  group: AddressGroup,
  { come: added, gone: removed }: AddressChanges,
): void {
  for (const address of removed) setMembership(draft, group, canonicalAddress(address), false)
  for (const address of added) setMembership(draft, group, canonicalAddress(address), true)
  let deltas = 0
  let size = group.addresses.length
  for (const { kind, value } of draft.holders(referenceMark('addressGroup', group.id))) {
    if (kind !== 'groupedAddress') continue
    deltas++
    size += value.isMember ? 1 : -1
  }
  if (deltas === 0) return
  const isShort = size <= limits.short || size > addressesMax
  const isFull = deltas > Math.min(size, limits.deltas)
  if (isShort || isFull) writeList(draft, group, deltasOf(draft, group.id))
}

/** Writes a group with all its addresses. For an existing group, only the differences are written. */
export function putGroup(draft: Draft, wanted: AddressGroup): void {
  const existing = draft.get('addressGroup', wanted.id)
  const deltas = deltasOf(draft, wanted.id)
  const before = new Set(existing && applyDeltas(existing.addresses, deltas))
  const after = new Set(wanted.addresses)
  const added = wanted.addresses.filter((address) => !before.has(address))
  const removed = [...before].filter((address) => !after.has(address))
  if (existing === undefined || added.length + removed.length > limits.short) {
    for (const { id } of deltas) draft.delete('groupedAddress', id)
    draft.put('addressGroup', wanted)
    return
  }
  const group = { ...wanted, addresses: existing.addresses }
  draft.put('addressGroup', group)
  updateMembers(draft, group, { come: added, gone: removed })
}

function writeList(draft: Draft, group: AddressGroup, deltas: readonly GroupedAddress[]): void {
  draft.put('addressGroup', { ...group, addresses: applyDeltas(group.addresses, deltas) })
  for (const { id } of deltas) draft.delete('groupedAddress', id)
}

/** Returns the deltas of a group, ordered by id. */
function deltasOf(reader: Reader, group: string): readonly GroupedAddress[] {
  return referrers(reader, 'groupedAddress', 'addressGroup', group)
}

/** Records that an address is or is not a member, unless that is already the case. */
function setMembership(
  draft: Draft,
  group: AddressGroup,
  address: string,
  isMember: boolean,
): void {
  const id = idOf(group.id, address)
  const existing = draft.get('groupedAddress', id)
  if ((existing?.isMember ?? isListed(group, address)) === isMember) return
  if (existing !== undefined) draft.delete('groupedAddress', id)
  else draft.put('groupedAddress', { id, group: group.id, address, isMember })
}

function isListed({ addresses }: AddressGroup, address: string): boolean {
  if (addresses.includes(address)) return true
  // An IPv6 address has several text forms.
  return (
    address.includes(':') && addresses.some((candidate) => canonicalAddress(candidate) === address)
  )
}

/** Applies deltas to an address list. */
function applyDeltas(addresses: readonly string[], deltas: readonly GroupedAddress[]): string[] {
  const removed = new Set(deltas.flatMap(({ address, isMember }) => (isMember ? [] : address)))
  const added = deltas.flatMap(({ address, isMember }) => (isMember ? address : []))
  const remaining =
    removed.size === 0
      ? addresses
      : addresses.filter((address) => !removed.has(canonicalAddress(address)))
  return [...remaining, ...added]
}

/** Returns the id of a delta. The id is a hash if the readable form would be too long. */
function idOf(group: string, address: string): string {
  const id = `${group}_${address}`
  return id.length <= 192 ? id : createHash('sha256').update(id).digest('hex')
}

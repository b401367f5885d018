/**
 * Incremental updates of address groups. Each change is stored as a small object beside the group's list, so
 * its cost does not depend on the list's length:
 *
 *   addressGroup { addresses: [A, B, C] }
 *     groupedAddress { group, address: C, isMember: false }      the group has A, B and D
 *     groupedAddress { group, address: D, isMember: true }
 *
 * The list is rewritten when there are as many such objects as addresses. Short lists are always rewritten,
 * and so are all lists while an agent is running that reads only lists (host-format.ts).
 */
import { createHash } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import debug from 'debug'
import { canonicalAddress } from './cidr.ts'
import { baseFormat, isReadByAll, readersOf } from './host-format.ts'
import type { AddressGroup, GroupedAddress, Kind, ObjectOf } from './model.ts'
import { referenceMark } from './references.ts'
import { addressesMax } from './schema/policy.ts'
import type { Draft, Reader, Store } from './store/store.ts'

const log = debug('midonet:topology')

const limits = {
  /** Lists up to this length are hardly longer than what would be written beside them. */
  short: 32,
  /** What may stand beside a list: one transaction takes it away. */
  beside: 1_000,
  /** Between attempts to write lists for earlier versions. */
  retryMs: 1_000,
} as const

/** Addresses that join a group, and that leave it. */
export interface Moves {
  readonly come: readonly string[]
  readonly gone: readonly string[]
}

/** A group with the addresses that it has, whatever its list says. */
export function wholeGroup(reader: Reader, group: AddressGroup): AddressGroup {
  const beside = reader.list('groupedAddress').filter((one) => one.group === group.id)
  return beside.length === 0 ? group : { ...group, addresses: correct(group.addresses, beside) }
}

/** The objects of a kind; groups with the addresses that they have. */
export function listWhole(reader: Reader, kind: Kind): readonly ObjectOf<Kind>[] {
  if (kind !== 'addressGroup' || reader.list('groupedAddress').length === 0)
    return reader.list(kind)
  return reader.list(kind).map((group) => wholeGroup(reader, group))
}

/** Adds addresses to an existing group and removes others. */
export function moveAddresses(draft: Draft, group: AddressGroup, { come, gone }: Moves): void {
  for (const address of gone) move(draft, group, canonicalAddress(address), false)
  for (const address of come) move(draft, group, canonicalAddress(address), true)
  const beside = besideList(draft, group.id)
  const size = beside.reduce(
    (sum, { isMember }) => sum + (isMember ? 1 : -1),
    group.addresses.length,
  )
  if (beside.length === 0) return
  const isShort = size <= limits.short || size > addressesMax
  const isFull = beside.length > Math.min(size, limits.beside)
  if (isShort || isFull || !isReadByAll(draft, baseFormat)) writeList(draft, group, beside)
}

/** Writes a group with all its addresses. For an existing group, only the differences are written. */
export function putGroup(draft: Draft, wanted: AddressGroup): void {
  const existing = draft.get('addressGroup', wanted.id)
  const beside = besideList(draft, wanted.id)
  const before = new Set(existing && correct(existing.addresses, beside))
  const after = new Set(wanted.addresses)
  const come = wanted.addresses.filter((one) => !before.has(one))
  const gone = [...before].filter((one) => !after.has(one))
  if (existing === undefined || come.length + gone.length > limits.short) {
    for (const { id } of beside) draft.delete('groupedAddress', id)
    draft.put('addressGroup', wanted)
    return
  }
  const group = { ...wanted, addresses: existing.addresses }
  draft.put('addressGroup', group)
  moveAddresses(draft, group, { come, gone })
}

/**
 * Keeps the lists complete while an agent is running that reads only lists. The first capable host does the
 * work. Returns a function that stops it.
 */
export function serveEarlierAgents(store: Store, hostId: () => string): () => void {
  let isWriting = false
  let isOver = false
  const isNeeded = () =>
    !isOver &&
    !isReadByAll(store, baseFormat) &&
    readersOf(store, baseFormat)[0] === hostId() &&
    // This is checked last, because `list` is rebuilt after each change of a member.
    store.list('groupedAddress').length > 0
  const write = async () => {
    if (isWriting) return
    isWriting = true
    while (isNeeded())
      await store.transact(writeFirstList).catch((error) => {
        log('cannot write address group lists for older agents: %s', error)
        return sleep(limits.retryMs, undefined, { ref: false })
      })
    isWriting = false
  }
  const matters: ReadonlySet<string> = new Set(['hostAlive', 'hostFormat', 'groupedAddress'])
  const stop = store.watch(({ changes }) => {
    if (changes.some(({ kind }) => matters.has(kind))) void write()
  })
  void write()
  return () => {
    isOver = true
    stop()
  }
}

function writeFirstList(draft: Draft): void {
  const [first] = draft.list('groupedAddress')
  if (first === undefined) return
  const group = draft.get('addressGroup', first.group)
  if (group === undefined) draft.delete('groupedAddress', first.id)
  else writeList(draft, group, besideList(draft, group.id))
}

function writeList(draft: Draft, group: AddressGroup, beside: readonly GroupedAddress[]): void {
  draft.put('addressGroup', { ...group, addresses: correct(group.addresses, beside) })
  for (const { id } of beside) draft.delete('groupedAddress', id)
}

/** What stands beside a group's list. */
function besideList(draft: Draft, group: string): readonly GroupedAddress[] {
  return [...draft.holders(referenceMark('addressGroup', group))]
    .flatMap(({ kind, id }) =>
      kind === 'groupedAddress' ? (draft.get('groupedAddress', id) ?? []) : [],
    )
    .sort((a, b) => (a.id < b.id ? -1 : 1))
}

/** Writes that an address is in the group, or is not, unless that is so. */
function move(draft: Draft, group: AddressGroup, address: string, isMember: boolean): void {
  const id = idOf(group.id, address)
  const existing = draft.get('groupedAddress', id)
  if ((existing?.isMember ?? isListed(group, address)) === isMember) return
  if (existing !== undefined) draft.delete('groupedAddress', id)
  else draft.put('groupedAddress', { id, group: group.id, address, isMember })
}

function isListed({ addresses }: AddressGroup, address: string): boolean {
  if (addresses.includes(address)) return true
  // Of IPv6 there are many ways to write one.
  return address.includes(':') && addresses.some((one) => canonicalAddress(one) === address)
}

/** A list with what stands beside it. */
function correct(addresses: readonly string[], beside: readonly GroupedAddress[]): string[] {
  const gone = new Set(beside.flatMap(({ address, isMember }) => (isMember ? [] : address)))
  const come = beside.flatMap(({ address, isMember }) => (isMember ? address : []))
  const kept =
    gone.size === 0 ? addresses : addresses.filter((one) => !gone.has(canonicalAddress(one)))
  return [...kept, ...come]
}

/** Readable, unless the group's own id is too long for that. */
function idOf(group: string, address: string): string {
  const id = `${group}_${address}`
  return id.length <= 192 ? id : createHash('sha256').update(id).digest('hex')
}

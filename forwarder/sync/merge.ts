/**
 * Merging of entries from other hosts. Hosts that have exchanged all entries converge, regardless of message
 * order:
 *
 * - For the same entry, the higher version wins. At equal versions, the flags are merged.
 * - Of two entries that share a tuple, only one survives. If their original tuples are equal, the higher
 *   version wins. Otherwise an open entry beats a closed one, then the entry used at least a second later
 *   wins, and finally the lower tuple.
 */
import type { Balancers } from '../../simulator/compile/balancer.ts'
import {
  closingTags,
  flagsOf,
  isClosing,
  isSameTuple,
  joinFlags,
  type StateEntry,
  type StateKey,
} from '../../simulator/state/entry.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import { stickTag, type Tag } from '../../simulator/table/tag.ts'
import type { EntryRecord, StickRecord } from './message.ts'
import { entryOf, setFlags } from './record.ts'

/** The tolerance of time comparisons. */
export const limits = {
  /** Last-use times that are closer than this count as equal. */
  togetherMs: 1_000,
} as const

/** The sender and the identity of a message. */
export interface Sender {
  readonly from: string
  readonly epoch: number
  readonly number: number
}

/** The result of a merge. `kept` means that a local entry won and should be sent back. */
export type Merge =
  | { readonly kind: 'taken'; readonly entry: StateEntry }
  | { readonly kind: 'kept'; readonly entry: StateEntry }
  | { readonly kind: 'ignored' }

const ignored: Merge = { kind: 'ignored' }

/** Merges a remote entry into a zone, and pushes the tags of the changes. */
export function mergeEntry(
  record: EntryRecord,
  zone: Zone,
  sender: Sender,
  nowMs: number,
  tags: Tag[],
): Merge {
  const remote = entryOf(record, zone)
  if (remote === undefined) return ignored
  const seenMs = nowMs - record.ageMs
  const rivals = new Set<StateEntry>()
  for (const key of [remote.forward, remote.backward]) {
    const found = findKey(zone, key)
    if (found !== undefined) rivals.add(found.entry)
  }
  for (const rival of rivals) {
    if (isSameEntry(rival, remote)) return mergeSame(rival, record, sender, seenMs, tags)
    // The message is outdated, because its sender has since sent a newer one.
    if (isLate(rival, sender)) return ignored
    if (!yields(rival, remote, seenMs)) return { kind: 'kept', entry: rival }
  }
  for (const rival of rivals) zone.state.remove(rival, tags)
  zone.state.add(remote, seenMs, tags)
  // The table is full.
  if (remote.place < 0) return ignored
  if (remote.resetMs !== undefined) remote.resetMs = seenMs
  share(remote, record, sender, seenMs)
  return { kind: 'taken', entry: remote }
}

function mergeSame(
  entry: StateEntry,
  record: EntryRecord,
  sender: Sender,
  seenMs: number,
  tags: Tag[],
): Merge {
  const wasClosing = isClosing(entry)
  if (record.version > entry.version) setFlags(entry, record.flags, seenMs)
  else if (record.version === entry.version)
    setFlags(entry, joinFlags(record.flags, flagsOf(entry)), seenMs)
  entry.version = Math.max(entry.version, record.version)
  entry.lastSeenMs = Math.max(entry.lastSeenMs, seenMs)
  share(entry, record, sender, seenMs)
  if (isClosing(entry) !== wasClosing) tags.push(...closingTags(entry))
  return { kind: 'taken', entry }
}

function isLate({ share }: StateEntry, { from, epoch, number }: Sender): boolean {
  return share?.from === from && share.epoch === epoch && share.number > number
}

/** Records that the sender has this version of the entry. */
function share(entry: StateEntry, record: EntryRecord, sender: Sender, seenMs: number): void {
  const { from, epoch, number } = sender
  const { share: before } = entry
  const hosts = before?.hosts ?? []
  const isNewest = record.version >= (before?.version ?? 0)
  // The record shows only what its sender knows. The other holders still need their renewal.
  const hasOthers = before !== undefined && hosts.some((host) => host !== from)
  entry.share = {
    hosts: hosts.includes(from) ? hosts : [...hosts, from],
    version: isNewest ? record.version : (before?.version ?? 0),
    seenMs: hasOthers ? before.seenMs : seenMs,
    from,
    epoch,
    number,
    ingress: before?.ingress || record.ingress,
    egress: before?.egress || record.egress,
  }
}

/** Looks up a key in a zone. */
export function findKey(zone: Zone, { zone: word, src, dst, ports, entry }: StateKey) {
  const kind = (word >>> 8) & 7
  for (const known of [0, 1, 2, 3, 4, 5, 6] as const)
    if (known === kind)
      return zone.state.find(entry.zoneNumber, known, entry.protocol, src, dst, ports)
  return undefined
}

/** Returns whether both directions of two entries are equal. */
export function isSameEntry(entry: StateEntry, other: StateEntry): boolean {
  return isSameTuple(entry.forward, other.forward) && isSameTuple(entry.backward, other.backward)
}

/** Returns whether a local entry loses to a remote one that was last used at `seenMs`. */
function yields(entry: StateEntry, remote: StateEntry, seenMs: number): boolean {
  const isOneClient = isSameTuple(entry.forward, remote.forward)
  // A host that reuses the tuple of a closed connection knows that it is closed.
  if (!isOneClient && isClosing(entry) !== isClosing(remote)) return isClosing(entry)
  if (isOneClient && entry.version !== remote.version) {
    // A higher version that has long been idle belongs to an earlier connection.
    const [newer, newerMs, otherMs] =
      remote.version > entry.version
        ? [true, seenMs, entry.lastSeenMs]
        : [false, entry.lastSeenMs, seenMs]
    if (newerMs > otherMs - limits.togetherMs) return newer
  }
  if (Math.abs(seenMs - entry.lastSeenMs) >= limits.togetherMs) return seenMs > entry.lastSeenMs
  return compare(remote, entry) < 0
}

/** A total order that is equal on all hosts. */
function compare(a: StateEntry, b: StateEntry): number {
  for (const [x, y] of [
    [a.backward.ports >>> 0, b.backward.ports >>> 0],
    [a.forward.ports >>> 0, b.forward.ports >>> 0],
  ] as const)
    if (x !== y) return x - y
  for (const side of ['backward', 'forward'] as const)
    for (const end of ['dst', 'src'] as const) {
      const x = wordsOf(a, a[side][end])
      const y = wordsOf(b, b[side][end])
      for (let at = 0; at < x.length; at++) {
        const difference = (x[at] ?? 0) - (y[at] ?? 0)
        if (difference !== 0) return difference
      }
    }
  return 0
}

function wordsOf({ book }: StateEntry, address: number): readonly number[] {
  return book?.wordsOf(address) ?? [address >>> 0]
}

/** Merges a session affinity, keeping the more recently used one. Returns false if the VIP is unknown. */
export function mergeStick(
  { vip: id, member, client, ageMs }: StickRecord,
  balancers: Balancers,
  nowMs: number,
  tags: Tag[],
): boolean {
  const vip = balancers.vip(id)
  if (vip === undefined) return false
  const seenMs = nowMs - ageMs
  const stick = vip.stickOf(client)
  if (stick !== undefined && stick.lastSeenMs > seenMs) return true
  if (stick?.member === member) stick.lastSeenMs = seenMs
  else {
    vip.stick(client, member, seenMs)
    tags.push(stickTag(id, client))
  }
  return true
}

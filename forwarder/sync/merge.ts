/**
 * Merges an entry from another host. Two hosts that have sent each other everything have the same
 * entries, whatever the order of messages:
 *
 * - For the same entry, the higher version wins; for equal versions, the facts are joined.
 * - If two entries share a tuple, only one can stay: the higher version if their way there is the
 *   same; otherwise the one that is not closed; else the one used last, by a second or more; else
 *   the one with the lower tuple.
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

export const limits = {
  /** Times of use this close say nothing about which of two entries is the older. */
  togetherMs: 1_000,
} as const

/** The sender, and which of its messages it was. */
export interface Teller {
  readonly from: string
  readonly epoch: number
  readonly number: number
}

/** `kept`: the entry lost to one that is here, which the sender should get. */
export type Merge =
  | { readonly kind: 'taken'; readonly entry: StateEntry }
  | { readonly kind: 'kept'; readonly entry: StateEntry }
  | { readonly kind: 'ignored' }

const ignored: Merge = { kind: 'ignored' }

/**
 * Brings an entry of another host into a zone's state: the outcome is the same on all hosts, in
 * whichever order they hear. Facts that changed are added to `tags`.
 */
export function mergeEntry(
  record: EntryRecord,
  zone: Zone,
  teller: Teller,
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
  for (const one of rivals) {
    if (isSameEntry(one, remote)) return mergeSame(one, record, teller, seenMs, tags)
    // A late message: its sender has sent a newer one since.
    if (isLate(one, teller)) return ignored
    if (!yields(one, remote, seenMs)) return { kind: 'kept', entry: one }
  }
  for (const one of rivals) zone.state.remove(one, tags)
  zone.state.add(remote, seenMs, tags)
  // There was no room.
  if (remote.place < 0) return ignored
  if (remote.resetMs !== undefined) remote.resetMs = seenMs
  share(remote, record, teller)
  return { kind: 'taken', entry: remote }
}

function mergeSame(
  entry: StateEntry,
  record: EntryRecord,
  teller: Teller,
  seenMs: number,
  tags: Tag[],
): Merge {
  const wasClosing = isClosing(entry)
  if (record.version > entry.version) setFlags(entry, record.flags, seenMs)
  else if (record.version === entry.version)
    setFlags(entry, joinFlags(record.flags, flagsOf(entry)), seenMs)
  entry.version = Math.max(entry.version, record.version)
  entry.lastSeenMs = Math.max(entry.lastSeenMs, seenMs)
  share(entry, record, teller)
  if (isClosing(entry) !== wasClosing) tags.push(...closingTags(entry))
  return { kind: 'taken', entry }
}

function isLate({ share }: StateEntry, { from, epoch, number }: Teller): boolean {
  return share?.from === from && share.epoch === epoch && share.number > number
}

/** Notes that the sender knows this much. */
function share(entry: StateEntry, record: EntryRecord, { from, epoch, number }: Teller): void {
  const { share: before } = entry
  const hosts = before?.hosts ?? []
  const isNewest = record.version >= (before?.version ?? 0)
  entry.share = {
    hosts: hosts.includes(from) ? hosts : [...hosts, from],
    version: isNewest ? record.version : (before?.version ?? 0),
    seenMs: entry.lastSeenMs,
    from,
    epoch,
    number,
    ingress: before?.ingress || record.ingress,
    egress: before?.egress || record.egress,
  }
}

/** What a zone knows of a key. */
export function findKey(zone: Zone, { zone: word, src, dst, ports, entry }: StateKey) {
  const kind = (word >>> 8) & 7
  for (const one of [0, 1, 2, 3, 4, 5, 6] as const)
    if (one === kind) return zone.state.find(entry.zoneNumber, one, entry.protocol, src, dst, ports)
  return undefined
}

/** Whether both ways are the same. */
export function isSameEntry(one: StateEntry, other: StateEntry): boolean {
  return isSameTuple(one.forward, other.forward) && isSameTuple(one.backward, other.backward)
}

/** Whether an entry makes room for one that was last used at `seenMs`. */
function yields(one: StateEntry, remote: StateEntry, seenMs: number): boolean {
  const isOneClient = isSameTuple(one.forward, remote.forward)
  // A host that reuses the tuple of a closed connection knows that it is closed.
  if (!isOneClient && isClosing(one) !== isClosing(remote)) return isClosing(one)
  if (isOneClient && one.version !== remote.version) {
    // A version that nobody has used for long is that of a connection before.
    const [newer, newerMs, otherMs] =
      remote.version > one.version
        ? [true, seenMs, one.lastSeenMs]
        : [false, one.lastSeenMs, seenMs]
    if (newerMs > otherMs - limits.togetherMs) return newer
  }
  if (Math.abs(seenMs - one.lastSeenMs) >= limits.togetherMs) return seenMs > one.lastSeenMs
  return compare(remote, one) < 0
}

/** An order that all hosts see the same. */
function compare(a: StateEntry, b: StateEntry): number {
  for (const [x, y] of [
    [a.backward.ports >>> 0, b.backward.ports >>> 0],
    [a.forward.ports >>> 0, b.forward.ports >>> 0],
  ] as const)
    if (x !== y) return x - y
  for (const side of ['backward', 'forward'] as const)
    for (const end of ['dst', 'src'] as const) {
      const [x, y] = [wordsOf(a, a[side][end]), wordsOf(b, b[side][end])]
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

/** Brings the choice of a sticky VIP in: of two the one used last counts. False without the VIP. */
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

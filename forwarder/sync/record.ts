/** Conversion between flow state entries and replication records. */
import { noNumber } from '../../simulator/state/address-book.ts'
import {
  entryFlags,
  flagsOf,
  type KeyKind,
  keyKinds,
  type Share,
  StateEntry,
  type StateKey,
  zoneIpv6,
  zoneOf,
} from '../../simulator/state/entry.ts'
import type { FlowState } from '../../simulator/state/flow-state.ts'
import { type Zone, zoneName } from '../../simulator/state/zones.ts'
import type { EntryRecord, StateAddress, StateTuple } from './message.ts'

/** Converts an entry. Returns undefined if its addresses are no longer in the address book. */
export function recordOf(entry: StateEntry, zone: Zone, nowMs: number): EntryRecord | undefined {
  const { protocol, version, share, forward } = entry
  const there = tupleOf(forward, entry, zone.state)
  const back = tupleOf(entry.backward, entry, zone.state)
  if (there === undefined || back === undefined) return undefined
  const ageMs = Math.min(0xffff_ffff, Math.max(0, Math.round(nowMs - entry.lastSeenMs)))
  const { ingress, egress } = share ?? nowhere
  const name = { zoneKind: zone.kind, zone: zoneName(zone), keyKind: keyKindOf(forward), protocol }
  const attributes = { flags: flagsOf(entry), version, ageMs, ingress, egress }
  return { kind: 'entry', ...name, ...attributes, there, back }
}

const nowhere = { ingress: '', egress: '' }

/** Returns the record of an entry's holders and ports. */
export function firstShare(
  entry: StateEntry,
  hosts: readonly string[],
  ingress: string,
  egress: string,
): Share {
  const version = entry.version
  const seenMs = entry.lastSeenMs
  return { hosts, version, seenMs, from: '', epoch: 0, number: 0, ingress, egress }
}

/** Returns the kind of a key, as one of `keyKinds`. */
export function keyKindOf({ zone }: StateKey): number {
  return (zone >>> 8) & 7
}

function tupleOf(
  { src, dst, ports }: StateKey,
  { zoneNumber }: StateEntry,
  { book }: FlowState,
): StateTuple | undefined {
  if ((zoneNumber & zoneIpv6) === 0)
    return { src: [src >>> 0], dst: [dst >>> 0], ports: ports >>> 0 }
  const from = book.wordsOf(src)
  const to = book.wordsOf(dst)
  return from && to && { src: from, dst: to, ports: ports >>> 0 }
}

/** Converts a record to an entry that is in no table yet. Returns undefined if the address book is full. */
export function entryOf(record: EntryRecord, zone: Zone): StateEntry | undefined {
  const { book } = zone.state
  const isIpv6 = record.there.src.length === 4
  const numberOf = (address: StateAddress) => {
    const [a, b, c, d] = address
    return b === undefined || c === undefined || d === undefined ? a : book.numberOf(a, b, c, d)
  }
  const sideOf = (kind: KeyKind, { src, dst, ports }: StateTuple) => ({
    kind,
    src: numberOf(src),
    dst: numberOf(dst),
    ports,
  })
  const [thereKind, backKind] = sidesOf(record.keyKind)
  const there = sideOf(thereKind, record.there)
  const back = sideOf(backKind, record.back)
  if (isIpv6 && [there.src, there.dst, back.src, back.dst].includes(noNumber)) return undefined
  const number = zoneOf(zone.number, isIpv6)
  const entry = new StateEntry(number, record.protocol, there, back, isIpv6 ? book : undefined)
  entry.version = record.version
  setFlags(entry, record.flags, 0)
  return entry
}

function sidesOf(kind: number): readonly [KeyKind, KeyKind] {
  switch (kind) {
    case keyKinds.snat:
      return [keyKinds.snat, keyKinds.reverseSnat]
    case keyKinds.dnat:
      return [keyKinds.dnat, keyKinds.reverseDnat]
    case keyKinds.balance:
      return [keyKinds.balance, keyKinds.reverseBalance]
    default:
      return [keyKinds.track, keyKinds.track]
  }
}

/** Sets an entry's state from `entryFlags`. A new reset gets the time `resetMs`. */
export function setFlags(entry: StateEntry, flags: number, resetMs: number): void {
  entry.replied = (flags & entryFlags.replied) !== 0
  entry.isHalfOpen = (flags & entryFlags.halfOpen) !== 0
  entry.finForward = (flags & entryFlags.finForward) !== 0
  entry.finBackward = (flags & entryFlags.finBackward) !== 0
  const wasReset = entry.resetMs !== undefined
  if ((flags & entryFlags.reset) === 0) entry.resetMs = undefined
  else if (!wasReset) entry.resetMs = resetMs
}

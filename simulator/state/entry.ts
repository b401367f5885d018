/**
 * Flow state entries. Each represents one connection or translation and has two keys: the tuple of the
 * original direction and that of the reply direction.
 */

import { connectionFlags, lifetimeOf } from '../../packet/connection-life.ts'
import { fullTag, stateTag, type Tag } from '../table/tag.ts'
import type { Tuple } from '../table/tuple-table.ts'
import type { AddressBook } from './address-book.ts'

/** The purposes of keys. Both directions of a tracked connection use `track`. */
export const keyKinds = {
  track: 0,
  snat: 1,
  reverseSnat: 2,
  dnat: 3,
  reverseDnat: 4,
  /** A load balancer's keys. Both addresses may differ in the reply direction. */
  balance: 5,
  reverseBalance: 6,
} as const
/** One of `keyKinds`. */
export type KeyKind = (typeof keyKinds)[keyof typeof keyKinds]

/** The key of one direction of an entry. */
export interface StateKey extends Tuple {
  readonly entry: StateEntry
  readonly isForward: boolean
  readonly tag: Tag
}

/** Returns whether two keys are equal. */
export function isSameTuple(a: StateKey, b: StateKey): boolean {
  return a.zone === b.zone && a.src === b.src && a.dst === b.dst && a.ports === b.ports
}

/** The kind and tuple of one direction. */
export interface Side {
  readonly kind: KeyKind
  readonly src: number
  readonly dst: number
  readonly ports: number
}

/** The zone bit that marks IPv6 entries, whose addresses are numbers in the address book. */
export const zoneIpv6 = 0x10_0000

/** Returns the zone number for the entries of one IP family. */
export function zoneOf(zone: number, isIpv6: boolean): number {
  return isIpv6 ? zone | zoneIpv6 : zone
}

/** The replication state of an entry. */
export interface Share {
  /** The other hosts that have the entry. */
  hosts: readonly string[]
  /** The version that was most recently sent, and the last-use time that all those hosts know. */
  version: number
  seenMs: number
  /** The host and message that last updated the entry. Earlier messages of that host are outdated. */
  from: string
  epoch: number
  number: number
  /** The exterior ingress and egress ports, or empty if there is none. */
  ingress: string
  egress: string
}

/** One connection or translation in a zone. To save memory, the entry is also its own forward key. */
export class StateEntry implements StateKey {
  readonly zone: number
  readonly src: number
  readonly dst: number
  readonly ports: number
  readonly tag: Tag
  readonly backward: StateKey
  lastSeenMs = 0
  /** The index in the table, or -1 if the entry is not in it. */
  place = -1
  replied = false
  /** Whether a SYN created the entry and its sender has sent nothing else yet. */
  isHalfOpen = false
  finForward = false
  finBackward = false
  /** The time of a reset. */
  resetMs: number | undefined
  /** Increases when a flag changes, and when the entry replaces another. */
  version = 0
  /** Undefined until the entry is replicated. */
  share: Share | undefined
  readonly book: AddressBook | undefined

  /** `zone` comes from `zoneOf`. With `book`, the addresses are numbers in that book. */
  constructor(zone: number, protocol: number, there: Side, back: Side, book?: AddressBook) {
    this.zone = zoneWord(zone, there.kind, protocol)
    this.src = there.src | 0
    this.dst = there.dst | 0
    this.ports = there.ports | 0
    this.tag = stateTagOf(this.zone, this.src, this.dst, this.ports, book)
    this.backward = new BackwardKey(this, zoneWord(zone, back.kind, protocol), back, book)
    this.resetMs = undefined
    this.share = undefined
    this.book = book
  }

  get entry(): StateEntry {
    return this
  }

  get isForward(): boolean {
    return true
  }

  get forward(): StateKey {
    return this
  }

  /** The zone number, as returned by `zoneOf`. */
  get zoneNumber(): number {
    return this.zone >>> 11
  }

  get protocol(): number {
    return this.zone & 0xff
  }
}

class BackwardKey implements StateKey {
  readonly entry: StateEntry
  readonly zone: number
  readonly src: number
  readonly dst: number
  readonly ports: number
  readonly tag: Tag

  constructor(entry: StateEntry, zone: number, side: Side, book: AddressBook | undefined) {
    this.entry = entry
    this.zone = zone
    this.src = side.src | 0
    this.dst = side.dst | 0
    this.ports = side.ports | 0
    this.tag = stateTagOf(zone, this.src, this.dst, this.ports, book)
  }

  get isForward(): boolean {
    return false
  }
}

/** Returns the tag of a key. Address book numbers are reused, so the tag hashes the IPv6 addresses themselves. */
export function stateTagOf(
  zone: number,
  src: number,
  dst: number,
  ports: number,
  book: AddressBook | undefined,
): Tag {
  if (book === undefined) return stateTag(zone, src, dst, ports)
  return stateTag(zone, book.hashOf(src), book.hashOf(dst), ports)
}

/** Packs the zone, kind and protocol of a key into one word. */
export function zoneWord(zone: number, kind: KeyKind, protocol: number): number {
  return (zone << 11) | (kind << 8) | protocol
}

/**
 * Returns the tags of the flows that depend on whether an entry is closing: its own, and those that found no
 * free port.
 */
export function closingTags(entry: StateEntry): readonly Tag[] {
  const { forward, backward, zoneNumber } = entry
  return [forward.tag, backward.tag, fullTag(zoneNumber)]
}

/** Returns whether both sides have sent FIN, or either has sent RST. */
export function isClosing(entry: StateEntry): boolean {
  return (entry.finForward && entry.finBackward) || entry.resetMs !== undefined
}

/**
 * The agent sees no sequence numbers and evicts no established entry, so it cannot use the datapath's five
 * days. Three hours outlast Linux's first keepalive, which can be 15 minutes later than its two hours.
 */
const idleMsMax = 10_800_000

/** Returns the entry's state as `connectionFlags`, without `lowBegan`. */
export function connectionFlagsOf(entry: StateEntry): number {
  return (
    (entry.replied ? connectionFlags.replied : 0) |
    (entry.replied && !entry.isHalfOpen ? connectionFlags.assured : 0) |
    (entry.finForward ? connectionFlags.finOrigin : 0) |
    (entry.finBackward ? connectionFlags.finReply : 0) |
    (entry.resetMs === undefined ? 0 : connectionFlags.reset)
  )
}

/** Returns the idle timeout of an entry. */
export function idleLimitMs(entry: StateEntry): number {
  return Math.min(idleMsMax, lifetimeOf(entry.protocol, connectionFlagsOf(entry)))
}

/** The flags of an entry in the wire format. */
export const entryFlags = {
  replied: 1,
  finForward: 2,
  finBackward: 4,
  reset: 8,
  halfOpen: 16,
} as const

/** Returns the mutable state of an entry as `entryFlags`. */
export function flagsOf(entry: StateEntry): number {
  const { replied, isHalfOpen, finForward, finBackward, resetMs } = entry
  return (
    (isHalfOpen ? entryFlags.halfOpen : 0) |
    (replied ? entryFlags.replied : 0) |
    (finForward ? entryFlags.finForward : 0) |
    (finBackward ? entryFlags.finBackward : 0) |
    (resetMs === undefined ? 0 : entryFlags.reset)
  )
}

/** Merges the flags of two hosts that have each seen some packets of a connection. */
export function joinFlags(flags: number, other: number): number {
  return ((flags | other) & ~entryFlags.halfOpen) | (flags & other)
}

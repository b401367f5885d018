/**
 * Entries of flow state: one connection or translation each. An entry has two keys: what its
 * packets look like on their way there and on their way back.
 */

import { connectionFlags, lifetimeOf } from '../../packet/connection-life.ts'
import { fullTag, stateTag, type Tag } from '../table/tag.ts'
import type { Tuple } from '../table/tuple-table.ts'
import type { AddressBook } from './address-book.ts'

/** What a key is for. Directions of one connection share `track`. */
export const keyKinds = {
  track: 0,
  snat: 1,
  reverseSnat: 2,
  dnat: 3,
  reverseDnat: 4,
  /** A load balancer's: both addresses may be others on the way back. */
  balance: 5,
  reverseBalance: 6,
} as const
export type KeyKind = (typeof keyKinds)[keyof typeof keyKinds]

/** One way of an entry's packets. */
export interface StateKey extends Tuple {
  readonly entry: StateEntry
  readonly isForward: boolean
  readonly tag: Tag
}

export function isSameTuple(a: StateKey, b: StateKey): boolean {
  return a.zone === b.zone && a.src === b.src && a.dst === b.dst && a.ports === b.ports
}

/** What an entry's packets look like on one of its ways. */
export interface Side {
  readonly kind: KeyKind
  readonly src: number
  readonly dst: number
  readonly ports: number
}

/** Set in the zones of IPv6, whose addresses have numbers in the address book. */
export const zoneIpv6 = 0x10_0000

/** The number of a zone's entries of one family. */
export function zoneOf(zone: number, isIpv6: boolean): number {
  return isIpv6 ? zone | zoneIpv6 : zone
}

/** What other hosts know of an entry. */
export interface Share {
  /** Those hosts. */
  hosts: readonly string[]
  /** What was sent last: the version, and when the entry had last carried a packet. */
  version: number
  seenMs: number
  /**
   * The host that sent it last, and in which message; that host's earlier messages are outdated.
   */
  from: string
  epoch: number
  number: number
  /** Exterior ports that its packets came in by and left by; empty for none. */
  ingress: string
  egress: string
}

/**
 * One connection or translation within a zone. There are many, so each is one object for itself and
 * its way there, and one for its way back.
 */
export class StateEntry implements StateKey {
  readonly zone: number
  readonly src: number
  readonly dst: number
  readonly ports: number
  readonly tag: Tag
  readonly backward: StateKey
  lastSeenMs = 0
  /** Its index among all entries; -1 when it is not among them. */
  place = -1
  replied = false
  /** A SYN has created it, and its origin has sent nothing else yet. */
  isHalfOpen = false
  finForward = false
  finBackward = false
  /** When a reset was seen. */
  resetMs: number | undefined
  /** Grows when one of these facts changes, or with one that takes the place of another. */
  version = 0
  /** What other hosts know of it; undefined while none does. */
  share: Share | undefined
  readonly book: AddressBook | undefined

  /** `zone` as `zoneOf` says; with `book` the addresses are numbers in it. */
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

  /** As `zoneOf` says. */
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

/**
 * The tag of a key. Numbers in the book are reused, so the tag hashes the IPv6 addresses
 * themselves.
 */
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

/** The word that names zone, kind and protocol in a key. */
export function zoneWord(zone: number, kind: KeyKind, protocol: number): number {
  return (zone << 11) | (kind << 8) | protocol
}

/**
 * Tags of flows that depend on whether an entry is closing: its own, and those that found no free
 * port.
 */
export function closingTags(entry: StateEntry): readonly Tag[] {
  const { forward, backward, zoneNumber } = entry
  return [forward.tag, backward.tag, fullTag(zoneNumber)]
}

/** Whether both sides have finished, or one has reset. */
export function isClosing(entry: StateEntry): boolean {
  return (entry.finForward && entry.finBackward) || entry.resetMs !== undefined
}

/**
 * The agent sees no sequence numbers and evicts no established entry, so it cannot use the datapath's five
 * days. Three hours outlast Linux's first keepalive, which can be 15 minutes later than its two hours.
 */
const idleMsMax = 10_800_000

/** The entry's state as `connectionFlags`, without `lowBegan`. */
export function connectionFlagsOf(entry: StateEntry): number {
  return (
    (entry.replied ? connectionFlags.replied : 0) |
    (entry.replied && !entry.isHalfOpen ? connectionFlags.assured : 0) |
    (entry.finForward ? connectionFlags.finOrigin : 0) |
    (entry.finBackward ? connectionFlags.finReply : 0) |
    (entry.resetMs === undefined ? 0 : connectionFlags.reset)
  )
}

/** How long an entry lives without traffic. */
export function idleLimitMs(entry: StateEntry): number {
  return Math.min(idleMsMax, lifetimeOf(entry.protocol, connectionFlagsOf(entry)))
}

/** Flags of an entry, as they go over the wire. Earlier versions ignore `halfOpen`. */
export const entryFlags = {
  replied: 1,
  finForward: 2,
  finBackward: 4,
  reset: 8,
  halfOpen: 16,
} as const

/** The facts of an entry that change, as one number. */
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

/** The flags of an entry of which two hosts have each seen some packets. */
export function joinFlags(one: number, other: number): number {
  return ((one | other) & ~entryFlags.halfOpen) | (one & other)
}

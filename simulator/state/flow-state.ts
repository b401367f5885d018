/**
 * Flow state: the agent's table of tracked connections and NAT translations.
 *
 * An entry has a key for each direction within the zone (port, bridge or router) whose chains created it. A
 * simulation only reads the table. It records changes as effects, which `commitState` applies if the packet
 * is forwarded, so a dropped packet leaves no state.
 *
 *  new ──reply, and for TCP the client's ACK──▶ established ──both FIN, or RST──▶ closing ──▶ deleted
 *                                                    ▲───────SYN, or further traffic───┘
 *
 * Entries expire when idle. The flows that depend on an entry provide the time of its last packet.
 */

import { tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import { fullTag, type Tag } from '../table/tag.ts'
import { TupleTable } from '../table/tuple-table.ts'
import { AddressBook } from './address-book.ts'
import {
  closingTags,
  flagsOf,
  idleLimitMs,
  isClosing,
  isSameTuple,
  type KeyKind,
  type StateEntry,
  type StateKey,
  zoneIpv6,
  zoneWord,
} from './entry.ts'
import { FragmentTable } from './fragment-table.ts'
import { ServedPorts } from './served-ports.ts'
import type { PortSource } from './snat-ports.ts'

/** The limits of flow state. */
export const limits = {
  entries: 262_144,
  /** The minimum number of entries per sweep. Larger tables are swept by a twentieth. */
  entriesPerSweep: 512,
  /** Traffic that continues for this long after a reset shows that the reset was forged. */
  reviveMs: 1_000,
  /** The time of `keepClosed`. It covers the bulk transfers from busy hosts. */
  keepClosedMs: 30_000,
} as const

/** The flow usage that the sweep needs to decide whether an entry is idle. */
export interface FlowUse {
  isUsed(tag: Tag): boolean
  lastUseMs(entry: StateEntry): number
}

/** The counters of flow state. */
export interface StateCounters {
  readonly connections: number
}

/** The connection table of one host. */
export class FlowState {
  readonly limit: number
  /** The numbers of IPv6 addresses. */
  readonly book = new AddressBook()
  readonly fragments = new FragmentTable()
  readonly served = new ServedPorts()
  readonly #keys = new TupleTable<StateKey>()
  readonly #entries: StateEntry[] = []
  /** Oldest first. Another host may have completed some of them. */
  readonly #halfOpen = new Set<StateEntry>()
  /** The number of entries for which there was no room. They came from the datapath, a file or another host. */
  lost = 0
  #hand = 0
  #keepsClosedUntilMs = 0
  /** Restricts SNAT to this host's source ports. Without it, all ports are available. */
  ports: PortSource | undefined

  constructor(limit: number = limits.entries) {
    this.limit = limit
  }

  get size(): number {
    return this.#entries.length
  }

  /** Half-open entries are evicted for new ones, so a SYN flood cannot lock out other clients. */
  get isFull(): boolean {
    return this.#entries.length >= this.limit && this.#oldestHalfOpen() === undefined
  }

  #oldestHalfOpen(): StateEntry | undefined {
    for (const entry of this.#halfOpen) {
      if (entry.isHalfOpen) return entry
      this.#halfOpen.delete(entry)
    }
    return undefined
  }

  find(
    zone: number,
    kind: KeyKind,
    protocol: number,
    src: number,
    dst: number,
    ports: number,
  ): StateKey | undefined {
    return this.#keys.find(zoneWord(zone, kind, protocol), src, dst, ports)
  }

  *entries(): IterableIterator<StateEntry> {
    yield* this.#entries
  }

  /** Returns a copy of the entry list, which can be read incrementally. */
  snapshot(): readonly StateEntry[] {
    return this.#entries.slice()
  }

  /** Removes an entry if it is in the table. */
  remove(entry: StateEntry, tags: Tag[]): void {
    if (this.#entries[entry.place] === entry) this.#removeAt(entry.place, tags)
  }

  /**
   * Checks the next entries and removes the expired ones. Returns their tags. Surviving replicated entries
   * are passed to `renew`.
   */
  sweep(nowMs: number, use: FlowUse, renew?: (entry: StateEntry) => void): Tag[] {
    const tags: Tag[] = []
    this.fragments.sweep(nowMs)
    this.book.sweep()
    this.served.sweep(nowMs, tags)
    const count = Math.max(limits.entriesPerSweep, Math.ceil(this.#entries.length / 20))
    for (let left = Math.min(count, this.#entries.length); left > 0; left--) {
      if (this.#hand >= this.#entries.length) this.#hand = 0
      const entry = this.#entries[this.#hand]
      if (entry === undefined) break
      const isKept = nowMs < this.#keepsClosedUntilMs && isClosing(entry)
      if (!isKept && !isAlive(entry, nowMs, use)) {
        this.#removeAt(this.#hand, tags)
        continue
      }
      this.#hand++
      if (entry.share !== undefined) renew?.(entry)
    }
    return tags
  }

  /**
   * Keeps the closed connections for a while after a restart. Other hosts may have missed their end, and would
   * otherwise restore them as open, which holds their source ports for hours.
   */
  keepClosed(nowMs: number): void {
    this.#keepsClosedUntilMs = nowMs + limits.keepClosedMs
  }

  /** Removes all entries of a deleted zone. */
  forget(zone: number): void {
    const tags: Tag[] = []
    for (let at = this.#entries.length - 1; at >= 0; at--)
      if (((this.#entries[at]?.zoneNumber ?? 0) & ~zoneIpv6) === zone) this.#removeAt(at, tags)
  }

  /** Adds an entry that was last used at `nowMs`, if there is room. */
  add(entry: StateEntry, nowMs: number, tags: Tag[]): void {
    const { forward, backward } = entry
    if (this.isFull) {
      this.lost++
      return
    }
    if (!this.#keys.add(forward)) return
    // A connection from an address and port to itself has the same key in both directions.
    if (!isSameTuple(forward, backward) && !this.#keys.add(backward)) {
      this.#keys.delete(forward)
      return
    }
    const evicted = this.#entries.length < this.limit ? undefined : this.#oldestHalfOpen()
    if (evicted !== undefined) this.remove(evicted, tags)
    if (entry.isHalfOpen) this.#halfOpen.add(entry)
    entry.lastSeenMs = nowMs
    entry.place = this.#entries.length
    this.#entries.push(entry)
    if ((entry.zoneNumber & zoneIpv6) !== 0)
      for (const number of numbersOf(entry)) this.book.hold(number)
    tags.push(forward.tag, backward.tag)
    this.served.count(entry, 1, tags)
  }

  /** Removes an entry that another one replaces. */
  replace(old: StateEntry, by: StateEntry, tags: Tag[]): void {
    by.version = old.version + 1
    // Hosts that had the old entry must get the new one.
    if (old.share !== undefined) by.share = { ...old.share, version: old.version }
    this.remove(old, tags)
  }

  /** Updates a connection for a packet with the given TCP flags. */
  use({ entry, isForward }: StateKey, flags: number, nowMs: number, tags: Tag[]): void {
    const wasClosing = isClosing(entry)
    const before = flagsOf(entry)
    const silentMs = nowMs - Math.min(entry.resetMs ?? nowMs, nowMs)
    entry.lastSeenMs = nowMs
    if (!isForward) entry.replied = true
    const isOpening = (flags & tcpSyn) !== 0 && (flags & (tcpFin | tcpRst)) === 0
    if (isForward && !isOpening) {
      entry.isHalfOpen = false
      this.#halfOpen.delete(entry)
    } else if (isForward && wasClosing) {
      entry.isHalfOpen = true
      this.#halfOpen.add(entry)
    }
    if (wasClosing && (isOpening || (flags === 0 && silentMs >= limits.reviveMs))) {
      entry.finForward = false
      entry.finBackward = false
      entry.resetMs = undefined
    }
    if ((flags & tcpFin) !== 0 && isForward) entry.finForward = true
    if ((flags & tcpFin) !== 0 && !isForward) entry.finBackward = true
    if ((flags & tcpRst) !== 0) entry.resetMs = nowMs
    if (flagsOf(entry) !== before) entry.version++
    // The packets of a closing connection must reach the agent, so its flows change.
    if (isClosing(entry) !== wasClosing) tags.push(...closingTags(entry))
  }

  #removeAt(at: number, tags: Tag[]): void {
    const entry = this.#entries[at]
    const last = this.#entries.pop()
    if (entry === undefined) return
    if (last !== undefined && last !== entry) {
      this.#entries[at] = last
      last.place = at
    }
    entry.place = -1
    this.served.count(entry, -1, tags)
    this.#halfOpen.delete(entry)
    this.#keys.delete(entry.forward)
    this.#keys.delete(entry.backward)
    if ((entry.zoneNumber & zoneIpv6) !== 0)
      for (const number of numbersOf(entry)) this.book.release(number)
    tags.push(entry.forward.tag, entry.backward.tag, fullTag(entry.zoneNumber))
    if (this.#entries.length === this.limit - 1) tags.push(fullTag(0))
  }
}

function numbersOf({ forward, backward }: StateEntry): readonly number[] {
  return [forward.src, forward.dst, backward.src, backward.dst]
}

function isAlive(entry: StateEntry, nowMs: number, use: FlowUse): boolean {
  // Other hosts report usage only periodically, so a replicated entry lives longer by that interval.
  const isReplicated = entry.share !== undefined && entry.share.hosts.length > 0
  const limitMs = idleLimitMs(entry) + (isReplicated ? renewalMs(entry) : 0)
  if (nowMs - entry.lastSeenMs < limitMs) return true
  if (use.isUsed(entry.forward.tag) || use.isUsed(entry.backward.tag))
    entry.lastSeenMs = Math.max(entry.lastSeenMs, use.lastUseMs(entry))
  return nowMs - entry.lastSeenMs < limitMs
}

/** Returns the interval at which other hosts are notified that an entry is still in use. */
export function renewalMs(entry: StateEntry): number {
  return idleLimitMs(entry) / 3
}

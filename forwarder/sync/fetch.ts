/**
 * Bulk transfers of flow state. A starting agent fetches the shared state from all hosts. When a port moves,
 * its new host fetches its state from the previous hosts. A host that was unresponsive gets a full transfer
 * when it responds again.
 */

import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { StateEntry } from '../../simulator/state/entry.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import type { StateRecord } from './message.ts'
import type { StatePeers } from './peers.ts'
import { firstShare } from './record.ts'

/** The limits of bulk transfers. */
export const limits = {
  /** The time for which packets are held while a response is outstanding. */
  waitMs: 2_000,
  /** The number of concurrent responses. The oldest is dropped first. */
  answers: 1024,
} as const

/** The dependencies of bulk transfers. */
export interface FetchDependencies {
  readonly topology: VirtualTopology
  readonly peers: StatePeers
  add(host: string, record: StateRecord): void
  recordOf(entry: StateEntry): StateRecord | undefined
  hasRoom(host: string): boolean
}

interface Transfer {
  readonly host: string
  readonly entries: readonly StateEntry[]
  readonly request: number | undefined
  at: number
}

/** Sends fetch requests and streams the responses to them. */
export class StateFetch {
  readonly #dependencies: FetchDependencies
  /** The deadline of each outstanding request. */
  readonly #deadlines = new Map<number, number>()
  #next = 1
  #transfers: Transfer[] = []

  constructor(dependencies: FetchDependencies) {
    this.#dependencies = dependencies
  }

  isExpecting(nowMs: number): boolean {
    for (const endsMs of this.#deadlines.values()) if (endsMs > nowMs) return true
    return false
  }

  /** Requests the state of a port, or all state shared with this host if `port` is empty. */
  request(host: string, port: string, nowMs: number): void {
    const request = this.#next++
    this.#deadlines.set(request, nowMs + limits.waitMs)
    this.#dependencies.add(host, { kind: 'fetch', request, port })
  }

  /** Completes a request. Returns whether it was the last one. */
  end(request: number): boolean {
    return this.#deadlines.delete(request) && this.#deadlines.size === 0
  }

  /** Expires requests. Returns whether that left none outstanding. */
  tick(nowMs: number): boolean {
    if (this.#deadlines.size === 0) return false
    for (const [request, endsMs] of this.#deadlines)
      if (endsMs <= nowMs) this.#deadlines.delete(request)
    return this.#deadlines.size === 0
  }

  nextMs(): number {
    return Math.min(Number.POSITIVE_INFINITY, ...this.#deadlines.values())
  }

  /** Returns the latest deadline, or 0 if no request is outstanding. */
  endMs(): number {
    return Math.max(0, ...this.#deadlines.values())
  }

  /** Starts a response, which `pump` sends. */
  respond(host: string, port: string, request: number | undefined): void {
    const entries = port === '' ? this.#sharedWith(host) : this.#ofPort(port, host)
    if (port === '') this.#sendAffinities(host)
    if (this.#transfers.length >= limits.answers) this.#transfers.shift()
    this.#transfers.push({ host, entries, request, at: 0 })
  }

  /** Sends as many records as the channels have room for. */
  pump(): void {
    if (this.#transfers.length === 0) return
    this.#transfers = this.#transfers.filter((transfer) => !this.#continue(transfer))
  }

  /** Returns whether everything was sent. */
  #continue(transfer: Transfer): boolean {
    const { host, entries, request } = transfer
    while (transfer.at < entries.length) {
      if (!this.#dependencies.hasRoom(host)) return false
      const entry = entries[transfer.at++]
      if (entry === undefined || entry.place < 0) continue
      const record = this.#dependencies.recordOf(entry)
      if (record !== undefined) this.#dependencies.add(host, record)
    }
    if (request !== undefined) this.#dependencies.add(host, { kind: 'done', request })
    return true
  }

  /** Returns the entries that a host has or should have. Their original sender may also have restarted. */
  #sharedWith(host: string): readonly StateEntry[] {
    const { peers, topology } = this.#dependencies
    const found: StateEntry[] = []
    for (const entry of topology.state.entries()) {
      const { share } = entry
      if (share === undefined) continue
      if (!share.hosts.includes(host)) {
        const isIts = peers.hostOf(share.ingress) === host
        if (!isIts && !peers.of(share.ingress, [share.egress]).includes(host)) continue
        share.hosts = [...share.hosts, host]
      }
      found.push(entry)
    }
    return found
  }

  /** Returns the entries in a port's zone, and the entries of devices whose packets may have crossed the port. */
  #ofPort(port: string, host: string): readonly StateEntry[] {
    const { zones, state } = this.#dependencies.topology
    const found: StateEntry[] = []
    for (const entry of state.entries()) {
      const zone = zones.at(entry.zoneNumber)
      if (zone?.kind === 'port' && zone.id === port) found.push(entry)
      else if (zone !== undefined && this.#mayCross(entry, zone, port)) {
        found.push(entry)
        entry.share ??= firstShare(entry, [], '', '')
        if (!entry.share.hosts.includes(host)) entry.share.hosts = [...entry.share.hosts, host]
      }
    }
    return found
  }

  /**
   * An entry has no ports if it was restored from a flow, taken from the datapath or created before the other hosts
   * joined. It may then cross any port, unless it belongs to the chains of an exterior one.
   */
  #mayCross({ share }: StateEntry, zone: Zone, port: string): boolean {
    const { peers, topology } = this.#dependencies
    if (share?.ingress || share?.egress)
      return peers.canReplace(port, share.ingress) || peers.canReplace(port, share.egress)
    return zone.kind !== 'port' || topology.ports.get(zone.id)?.peer !== undefined
  }

  #sendAffinities(host: string): void {
    for (const vip of this.#dependencies.topology.balancers.vips())
      for (const { client, member } of vip.sticks())
        this.#dependencies.add(host, {
          kind: 'stick',
          vip: vip.id,
          member,
          client: client >>> 0,
          ageMs: 0,
        })
  }
}

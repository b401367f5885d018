/**
 * The addresses that this host's containers have resolved. The forwarding worker has a copy of those that are in a
 * group. Removing an address cuts its connections, so only the worker removes one, after it has found none. A client
 * may never look a name up again, so an address also stays while it is used or its name still resolves to it.
 *
 *   lookup ──▶ unconfirmed ── the worker has opened it ──▶ open ── expired, evicted ───▶ leaving ── unused ──▶ removed
 *                 ▲  ▲                                       │                              │
 *                 │  └──── a new group, or a new list ───────┘                              │
 *                 └─────── in use, looked up again, or no response from the worker ─────────┘
 *
 * Only an open address, whose `confirmed` equals its `version`, is returned to a client without a call of the worker.
 */

import { LRUCache } from 'lru-cache'
import pMap from 'p-map'
import { isWorkerDown } from '../../core/worker/down.ts'
import { membersOf, type Releasable } from '../../core/worker/resolved.ts'
import { assertInvariant } from '../../runtime/invariant.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'
import { errorMessage } from '../../values/error.ts'
import {
  AddressFile,
  type AddressLine,
  type FileLine,
  isAliasLine,
  type NameExpiry,
} from './address-file.ts'
import { Aliases } from './aliases.ts'
import { chooseEvicted, isExpired } from './eviction.ts'
import type { ResolvedName } from './lookups.ts'

/** The limits of stored addresses. */
export const limits = {
  perEndpoint: 4_096,
  /** Eviction starts when less room is left, so that lookups need not wait for it. */
  reserve: 256,
  /** The number of addresses that one eviction examines. */
  batch: 1_024,
  namesPerAddress: 16,
  /** The names that one sweep resolves again for an endpoint, in all and at a time. The others wait for their turn. */
  rechecks: 256,
  rechecksAtOnce: 8,
  /** The endpoints whose names are resolved again at a time. */
  endpointsAtOnce: 16,
  /** The removed addresses that are remembered for each endpoint, to explain denials. */
  expired: 256,
  /** The shortest time for which an address is kept. Clients cache addresses beyond their TTL. */
  holdMs: 3_600_000,
  /** Each removal reads the whole connection table. These bound how often, and the worker's share of time. */
  pauseMs: 100,
  share: 1 / 20,
  /** A call also takes long if the worker is starting, which must not delay removals for minutes. */
  pauseMsMax: 5_000,
} as const

/** The calls of the forwarding worker, which reject if it is not running, and of the upstream servers. */
export interface AddressWorker {
  /** Resolves when the datapath allows the addresses. */
  open(addresses: readonly ResolvedAddress[]): Promise<void>
  /** Removes addresses from groups, whatever their connections. */
  close(addresses: readonly ResolvedAddress[]): Promise<void>
  /** Removes the addresses that have no open connection and no packet within `idleMs`, and returns which. */
  release(addresses: readonly Releasable[], idleMs: number): Promise<readonly boolean[]>
  /** Returns the current addresses of a name, or undefined if no server gives an answer. */
  resolve(endpoint: string, name: string, isIpv6: boolean): Promise<readonly string[] | undefined>
}

/** An address of an answer, with the groups that it is to join. */
export interface Grant {
  readonly address: string
  readonly ttlS: number
  readonly groups: readonly string[]
  /** Set if the container has not asked. The names that it has asked for then stay ahead. */
  readonly isPrefetched?: boolean
}

/** An address with its groups and names. */
export type Allowed = Readonly<Pick<Stored, 'address' | 'groups' | 'names'>>

interface Stored extends Releasable {
  groups: readonly string[]
  /** The most recent first. */
  names: readonly NameExpiry[]
  /** Counts the events after which the worker's copy may differ. `confirmed` is the last that it has caught up with. */
  version: number
  confirmed: number
  /** Whether the worker is examining the address, and no lookup has returned it since. */
  isLeaving: boolean
  /** The number of the last sweep that has resolved its names again. */
  checkedIn?: number
}

/** The addresses of all endpoints. */
export class ResolvedAddresses {
  readonly aliases = new Aliases((lines) => this.#file.append(lines))
  /** By endpoint and address, the least recently resolved first. */
  readonly #tables = new Map<string, Map<string, Stored>>()
  /** The names of the removed addresses that were allowed, by endpoint and address, the oldest first. */
  readonly #expired = new Map<string, LRUCache<string, readonly string[]>>()
  /** The revoked memberships that the worker may still have. */
  #closing: readonly ResolvedAddress[] = []
  #sweeps = 0
  readonly #file: AddressFile
  readonly #worker: AddressWorker
  readonly #holdMs: number
  /** The endpoints whose last lookup found no room. */
  readonly full = new Set<string>()
  readonly #evicting = new Map<string, Promise<void>>()
  readonly #scope: Scope
  readonly #expiry: Loop
  readonly #removals = new KeyedMutex()
  /** The time from which the connection table may be read again. */
  #nextRemovalMs = 0

  /** Loads the addresses of the previous agent. */
  constructor(scope: Scope, path: string, worker: AddressWorker, holdMs: number = limits.holdMs) {
    this.#scope = scope
    this.#worker = worker
    this.#holdMs = holdMs
    this.#expiry = scope.loop({
      name: 'dns-address-expiry',
      firstMs: idle,
      pass: () => this.#sweep(),
    })
    this.#file = new AddressFile(scope, path, {
      current: () => [...this.#all().map(lineOf), ...this.aliases.lines()],
      restore: (lines) => this.#restore(lines),
    })
  }

  endpoints(): readonly string[] {
    return [...new Set([...this.#tables.keys(), ...this.aliases.endpoints()])]
  }

  /** Returns what a new worker must know before it adopts flows. */
  members(): readonly ResolvedAddress[] {
    return this.#all().flatMap(membersOf)
  }

  namesOf(endpoint: string, address: string): readonly string[] {
    return (this.#tables.get(endpoint)?.get(address)?.names ?? []).map(([name]) => name)
  }

  /** Returns whether a DNS entry allows an address. */
  isAllowed(endpoint: string, address: string): boolean {
    return (this.#tables.get(endpoint)?.get(address)?.groups.length ?? 0) > 0
  }

  expiredNamesOf(endpoint: string, address: string): readonly string[] {
    return this.#expired.get(endpoint)?.peek(address) ?? []
  }

  resolvedBy(endpoint: string): readonly ResolvedName[] {
    return [...(this.#tables.get(endpoint)?.values() ?? [])].flatMap(({ address, names }) =>
      names.map(([name, expiresMs]) => ({ name, address, expiresMs })),
    )
  }

  /**
   * Stores the addresses of an answer. Returns true if all are open already, and otherwise a promise of whether
   * they have been opened. An address without groups is only remembered, and is skipped if there is no room.
   */
  add(endpoint: string, name: string, grants: readonly Grant[]): true | Promise<boolean> {
    if (this.#hasRoom(endpoint, grants)) return this.#store(endpoint, name, grants)
    if (grants.some(({ groups }) => groups.length > 0))
      return this.#addLater(endpoint, name, grants)
    void this.#evict(endpoint)
    return true
  }

  /** Returns the addresses that an endpoint may connect to. */
  allowedFor(endpoint: string): readonly Allowed[] {
    return [...(this.#tables.get(endpoint)?.values() ?? [])].flatMap(
      ({ address, groups, names }) => (groups.length > 0 ? { address, groups, names } : []),
    )
  }

  /** Gives a new endpoint the addresses that its container has resolved earlier. */
  inherit(endpoint: string, allowed: readonly Allowed[]): void {
    if (this.#tables.has(endpoint)) return
    const copies = allowed.map(({ address, groups, names }) =>
      Object.assign(this.#touch(endpoint, address), { groups, names }),
    )
    if (copies.length === 0) return
    this.#file.append(copies.map(lineOf))
    // The worker may not know the endpoint's list yet, so the next lookup calls it again.
    void this.#open(new Map(copies.map((copy) => [copy, copy.confirmed])))
  }

  /** Deletes the addresses of a deleted endpoint. The worker does that by itself. */
  forget(endpoint: string): void {
    this.full.delete(endpoint)
    this.#expired.delete(endpoint)
    const hadAliases = this.aliases.forget(endpoint)
    if (this.#tables.delete(endpoint) || hadAliases) this.#file.append([[endpoint]])
  }

  /** Makes the next lookups of an endpoint call the worker, which drops its copy when the egress list changes. */
  distrust(endpoint: string): void {
    for (const stored of this.#tables.get(endpoint)?.values() ?? []) stored.version++
  }

  /** Adds an endpoint's addresses to the groups of new entries, which `groupsOf` returns for a name of an address. */
  regroup(endpoint: string, groupsOf: (name: string, address: string) => readonly string[]): void {
    const versions = new Map<Stored, number>()
    for (const stored of this.#tables.get(endpoint)?.values() ?? []) {
      const { address, groups, names } = stored
      const added = names
        .flatMap(([name]) => groupsOf(name, address))
        .filter((group) => !groups.includes(group))
      if (added.length === 0) continue
      stored.groups = [...new Set([...groups, ...added])]
      stored.isLeaving = false
      versions.set(stored, ++stored.version)
    }
    if (versions.size === 0) return
    this.#file.append([...versions.keys()].map(lineOf))
    void this.#open(versions)
  }

  /** Removes addresses from the groups that must not have them. Returns false if the worker is not running. */
  async revoke(
    isForbidden: (group: string, address: string, endpoint: string) => boolean,
  ): Promise<boolean> {
    const isAbsent = ({ port, group, address }: ResolvedAddress) =>
      this.#tables.get(port)?.get(address)?.groups.includes(group) !== true
    const revoked = this.#all().flatMap((stored) => {
      const groups = stored.groups.filter((group) =>
        isForbidden(group, stored.address, stored.port),
      )
      if (groups.length === 0) return []
      stored.groups = stored.groups.filter((group) => !groups.includes(group))
      this.#file.append([lineOf(stored)])
      return membersOf({ ...stored, groups })
    })
    this.#closing = [...this.#closing.filter(isAbsent), ...revoked]
    try {
      if (this.#closing.length > 0) await this.#worker.close(this.#closing)
    } catch (error) {
      if (isWorkerDown(error)) return false
      throw error
    }
    this.#closing = []
    return true
  }

  get #sweepMs(): number {
    return this.#holdMs / 12
  }

  /** Adds the addresses of a file. Those that this agent has resolved meanwhile are newer. */
  #restore(lines: readonly FileLine[]): void {
    const newer = this.#all()
    this.#tables.clear()
    for (const line of lines)
      if (isAliasLine(line)) this.aliases.put(line)
      else this.#restoreAddress(line)
    for (const stored of newer) {
      this.#touch(stored.port, stored.address)
      this.#tables.get(stored.port)?.set(stored.address, stored)
    }
  }

  #restoreAddress([port, address, groups, names]: AddressLine): void {
    if (address === undefined) {
      this.#tables.delete(port)
      this.aliases.forget(port)
    } else if (groups === undefined) this.#tables.get(port)?.delete(address)
    else Object.assign(this.#touch(port, address), { groups, names })
  }

  /** Removes the expired addresses that are not in use, unless their names still resolve to them. */
  async #sweep(): Promise<number> {
    this.#sweeps++
    const found = await pMap(
      [...this.#tables.values()],
      (table) => this.#findGone([...table.values()].filter(isExpired)),
      { concurrency: limits.endpointsAtOnce },
    )
    const gone = found.flat()
    // A lookup may have returned an address meanwhile.
    await this.#release(() => gone.filter(isExpired), this.#holdMs)
    return [...this.#tables.values()].some(({ size }) => size > 0) ? this.#sweepMs : idle
  }

  /** Returns those of one endpoint's expired addresses to which no name resolves. The longest unchecked go first. */
  async #findGone(expired: readonly Stored[]): Promise<readonly Stored[]> {
    const questions = new Set<string>()
    const chosen = expired
      .toSorted((a, b) => (a.checkedIn ?? 0) - (b.checkedIn ?? 0))
      .filter(({ address, groups, names }) => {
        const keys = groups.length > 0 ? names.map(([name]) => questionOf(name, address)) : []
        const added = keys.filter((key) => !questions.has(key))
        if (questions.size + added.length > limits.rechecks) return false
        for (const key of added) questions.add(key)
        return true
      })
    for (const stored of chosen) stored.checkedIn = this.#sweeps
    const answers = new Map<string, ReturnType<AddressWorker['resolve']>>()
    const areGone = await pMap(chosen, (stored) => this.#recheck(stored, answers), {
      concurrency: limits.rechecksAtOnce,
    })
    return chosen.filter((_, at) => areGone[at])
  }

  /** Renews an allowed address if one of its names returns it. Returns whether it is certain that none does. */
  async #recheck(
    stored: Stored,
    answers: Map<string, ReturnType<AddressWorker['resolve']>>,
  ): Promise<boolean> {
    const { port, address, groups, names } = stored
    const isIpv6 = address.includes(':')
    let isCertain = true
    for (const [name] of groups.length > 0 ? names : []) {
      if (this.#scope.signal.aborted) return false
      const key = questionOf(name, address)
      const answer = answers.get(key) ?? this.#worker.resolve(port, name, isIpv6)
      answers.set(key, answer)
      const current = await answer
      isCertain &&= current !== undefined
      if (current?.includes(address) !== true) continue
      const renewed: NameExpiry = [name, Date.now() + this.#holdMs]
      stored.names = stored.names.map((resolved) =>
        resolved[0] === name && resolved[1] < renewed[1] ? renewed : resolved,
      )
      if (this.#tables.get(port)?.get(address) === stored) this.#file.append([lineOf(stored)])
      return false
    }
    return isCertain
  }

  #all(): readonly Stored[] {
    return [...this.#tables.values()].flatMap((table) => [...table.values()])
  }

  #hasRoom(endpoint: string, grants: readonly Grant[]): boolean {
    const table = this.#tables.get(endpoint)
    const added = grants.filter(({ address }) => table?.has(address) !== true).length
    const room = limits.perEndpoint - (table?.size ?? 0) - added
    if (added > 0 && room < limits.reserve) void this.#evict(endpoint)
    return added === 0 || room >= 0
  }

  async #addLater(endpoint: string, name: string, grants: readonly Grant[]): Promise<boolean> {
    for (let examined = 0; examined < limits.perEndpoint; examined += limits.batch) {
      await this.#evict(endpoint)
      if (!this.#tables.has(endpoint)) return false
      if (this.#hasRoom(endpoint, grants)) return this.#store(endpoint, name, grants)
    }
    this.full.add(endpoint)
    return false
  }

  #store(endpoint: string, name: string, grants: readonly Grant[]): true | Promise<boolean> {
    const nowMs = Date.now()
    const lines: AddressLine[] = []
    const unconfirmed = new Map<Stored, number>()
    for (const { address, ttlS, groups, isPrefetched } of grants) {
      const stored = this.#touch(endpoint, address)
      const keepMs = Math.max(ttlS * 1000, this.#holdMs)
      const before = stored.names.find(([known]) => known === name)?.[1] ?? 0
      // The margin saves a write for each repeated lookup.
      const expiresMs = before >= nowMs + keepMs ? before : nowMs + Math.ceil(keepMs * 1.1)
      const [latest] = stored.names
      stored.names = withName(stored.names, [name, expiresMs])
      if (isPrefetched && latest !== undefined && latest[0] !== name)
        stored.names = withName(stored.names, latest)
      const added = groups.filter((group) => !stored.groups.includes(group))
      if (added.length > 0) {
        stored.groups = [...stored.groups, ...added]
        stored.version++
      }
      if (added.length > 0 || expiresMs !== before) lines.push(lineOf(stored))
      if (groups.length > 0 && stored.confirmed !== stored.version)
        unconfirmed.set(stored, stored.version)
    }
    const opening = unconfirmed.size === 0 || this.#open(unconfirmed)
    this.#file.append(lines)
    return opening
  }

  async #open(versions: ReadonlyMap<Stored, number>): Promise<boolean> {
    try {
      await this.#worker.open([...versions.keys()].flatMap(membersOf))
    } catch (error) {
      if (!isWorkerDown(error))
        this.#scope.warn(`cannot allow resolved addresses: ${errorMessage(error)}`)
      return false
    }
    for (const [stored, version] of versions) {
      assertInvariant(version <= stored.version, 'the version of a resolved address only grows')
      stored.confirmed = version
    }
    return true
  }

  /** Returns the record of an address, which is created if necessary and becomes the most recent. */
  #touch(port: string, address: string): Stored {
    const table = this.#tables.get(port) ?? new Map<string, Stored>()
    this.#tables.set(port, table)
    const fresh = { port, address, groups: [], names: [], version: 0, confirmed: -1 }
    const stored = table.get(address) ?? { ...fresh, isLeaving: false }
    table.delete(address)
    table.set(address, stored)
    this.#expired.get(port)?.delete(address)
    stored.isLeaving = false
    this.#expiry.within(this.#sweepMs)
    return stored
  }

  #evict(endpoint: string): Promise<void> {
    const choose = () =>
      chooseEvicted([...(this.#tables.get(endpoint)?.values() ?? [])]).slice(0, limits.batch)
    const evicting =
      this.#evicting.get(endpoint) ??
      this.#release(choose, 0)
        .catch((error) =>
          this.#scope.warn(`cannot evict resolved addresses: ${errorMessage(error)}`),
        )
        .finally(() => this.#evicting.delete(endpoint))
    this.#evicting.set(endpoint, evicting)
    return evicting
  }

  /** Waits for its turn, and then has the worker examine the addresses that `choose` returns. */
  #release(choose: () => readonly Stored[], idleMs: number): Promise<void> {
    const { clock, signal } = this.#scope
    return this.#removals.take('', async () => {
      const pauseMs = this.#nextRemovalMs - clock.now()
      if (pauseMs > 0) await clock.sleep(pauseMs, signal)
      if (!signal.aborted) await this.#releaseNow(choose(), idleMs)
    })
  }

  async #releaseNow(chosen: readonly Stored[], idleMs: number): Promise<void> {
    const { clock } = this.#scope
    if (chosen.length === 0) return
    for (const stored of chosen) {
      stored.isLeaving = true
      // A lookup from now on calls the worker, which handles that call after the removal.
      stored.version++
    }
    const begunMs = clock.now()
    const leaving = chosen.map(({ port, address, groups }) => ({ port, address, groups }))
    let removed: readonly boolean[] | undefined
    let failure: unknown
    try {
      removed = await this.#worker.release(leaving, idleMs)
    } catch (error) {
      // Without a response, all addresses stay.
      if (!isWorkerDown(error)) failure = error
    }
    const spentMs = clock.now() - begunMs
    const lines: AddressLine[] = []
    for (const [at, stored] of chosen.entries()) {
      const { port, address } = stored
      const table = this.#tables.get(port)
      if (!stored.isLeaving || table?.get(address) !== stored) continue
      if (removed?.[at] === true) {
        assertInvariant(stored.confirmed < stored.version, 'a leaving address is not open')
        table.delete(address)
        this.full.delete(port)
        if (stored.groups.length > 0) this.#noteExpired(stored)
        lines.push([port, address])
      } else this.#touch(port, address)
    }
    this.#file.append(lines)
    const pauseMs = removed === undefined ? 0 : Math.min(spentMs / limits.share, limits.pauseMsMax)
    this.#nextRemovalMs = clock.now() + Math.max(limits.pauseMs, pauseMs)
    if (failure !== undefined) throw failure
  }

  #noteExpired({ port, address, names }: Stored): void {
    const expired = this.#expired.get(port) ?? new LRUCache({ max: limits.expired })
    this.#expired.set(port, expired)
    expired.set(
      address,
      names.map(([name]) => name),
    )
  }
}

function questionOf(name: string, address: string): string {
  return `${name} ${address.includes(':')}`
}

/** Puts a name first. A name that is dropped passes its time on, because the address must not expire earlier. */
function withName(names: readonly NameExpiry[], added: NameExpiry): readonly NameExpiry[] {
  const others = names.filter(([name]) => name !== added[0])
  const dropped = others.splice(limits.namesPerAddress - 1)
  return [[added[0], Math.max(added[1], ...dropped.map(([, expiresMs]) => expiresMs))], ...others]
}

function lineOf({ port, address, groups, names }: Stored): AddressLine {
  return [port, address, groups, names]
}

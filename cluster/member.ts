/**
 * The running member of a cluster. Separate loops keep a slow part from delaying the others:
 *
 *   local          the host's address, the service port, etcd's process, and the certificates of a voter
 *   remote         the roster, a new authority, the certificate of a client, and the snapshots
 *   registration   the host's record
 *   controller     controller.ts
 *
 * Only a present member starts etcd, adopts a roster or writes its record:
 *
 *   start ──▶ unconfirmed ── identity/presence.ts ──▶ present ── `pauseFor` ──▶ paused ──▶ the agent restarts
 *                  │                                  │  │  ▲                     │
 *                  ▼                                  │  │  └── the work fails ───┘
 *                copy ◀── another machine is this host┘  └── the cluster has removed it ──▶ revoked
 *
 * A copy, and a host that the voters refuse, stop their etcd.
 */
import { existsSync, rmSync } from 'node:fs'
import { writeSecretFile } from '../files/file.ts'
import { migrateSnapshots } from '../migrations/cluster-snapshots.ts'
import type { Problem } from '../problems/index.ts'
import { Emitter } from '../runtime/emitter.ts'
import { assertInvariant } from '../runtime/invariant.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onEvent, onStore } from '../runtime/trigger.ts'
import { until } from '../runtime/wait.ts'
import { canonicalAddress } from '../topology/cidr.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import { isStoreOutage } from '../topology/error.ts'
import type { Store } from '../topology/store/store.ts'
import { errorMessage } from '../values/error.ts'
import { fieldsOf } from '../values/fields.ts'
import { contains } from '../values/lookup.ts'
import { settleCredentials } from './access/credential-change.ts'
import { searchRoster } from './access/exchange.ts'
import { Successor } from './access/successor.ts'
import { findPlace, type PlaceOptions } from './checks.ts'
import { ClusterController } from './controller.ts'
import { isDue, readAuthority, readCredentials, serialOf } from './credentials.ts'
import { unavailable } from './error.ts'
import { EtcdSupervisor } from './etcd/supervisor.ts'
import { handlersOf } from './handlers.ts'
import { type ActiveMember, type ClusterDependencies, issueOwn, trustOf } from './host.ts'
import { Presence } from './identity/presence.ts'
import { keepRecord, register } from './identity/registration.ts'
import {
  addressesOf,
  type ClusterMembership,
  noEndpoints,
  publicAddressOf,
  saveMembership,
  storeEndpoints,
} from './membership.ts'
import { callAny, callHost, requestedPlace } from './protocol.ts'
import {
  isNewer,
  isVoterIn,
  ports,
  type Roster,
  limits as rosterLimits,
  type Succession,
  voterAddresses,
} from './roster.ts'
import { ClusterService } from './service.ts'
import { Snapshots } from './snapshots.ts'

const limits = {
  /** The intervals of the loops. */
  localMs: 2_000,
  remoteMs: 2_000,
  retry: { firstMs: 1_000, mostMs: 2_000 },
  /** The interval at which a host asks for the roster while its store works. */
  rosterMs: 60_000,
  /** The delay of a check of the host's record, and the interval of checks without a cause. */
  repairMs: 1_000,
  recordMs: 600_000,
} as const

/** The tasks whose failure is a problem. */
type Task = 'service' | 'etcd' | 'renewal' | 'snapshot'

/** The kinds whose changes concern the controller. */
const hostKinds: ReadonlySet<string> = new Set(['hostAlive', 'removedHost'])

/** A member from the start of its agent to its end. */
export class Member implements ActiveMember {
  readonly host: ClusterDependencies
  membership: ClusterMembership
  store: Store | undefined
  /** Emits after the membership or `isRevoked` may have changed. */
  readonly changes = new Emitter()
  readonly etcd: EtcdSupervisor
  readonly snapshots: Snapshots
  readonly presence = new Presence(this)
  readonly successor: Successor
  readonly #scope: Scope
  readonly #deletionGuard: DeletionGuard
  readonly #service: ClusterService
  readonly #failures = new Map<Task, string>()
  readonly #local: Loop
  readonly #remote: Loop
  #serial: string | undefined
  /** Whether the host has asked to leave. Its record then stays as it is. */
  #isLeaving = false
  #rosterMs = 0
  /** Set while another operation has etcd's process. */
  #isPaused = false

  constructor(
    scope: Scope,
    host: ClusterDependencies,
    membership: ClusterMembership,
    deletionGuard: DeletionGuard,
  ) {
    this.host = host
    this.membership = membership
    this.#scope = scope
    this.#deletionGuard = deletionGuard
    this.successor = new Successor(this)
    const warn = (text: string) => scope.warn(text)
    const onSuccession = (succession: Succession | undefined, via: string) => {
      if (this.successor.offer(succession, via)) this.#remote.within(0)
    }
    this.etcd = scope.own(new EtcdSupervisor(this))
    this.snapshots = new Snapshots(this)
    this.#service = scope.own(new ClusterService(handlersOf(this, { warn, onSuccession }), warn))
    const settings = { firstMs: idle, retry: limits.retry }
    this.#local = scope.loop({ ...settings, name: 'cluster-local', pass: () => this.#runLocal() })
    this.#remote = scope.loop({
      ...settings,
      name: 'cluster-remote',
      pass: () => this.#runRemote(),
    })
    // A handover takes over etcd's process, so the last pass must end however long it takes. etcd keeps running.
    scope.onClose(() => this.#local.stop())
    scope.addProblems('the cluster', () => this.problems)
  }

  /** Whether the cluster has revoked this host's certificate. */
  get isRevoked(): boolean {
    const { isRefused, roster } = this.membership
    return isRefused === true || contains(roster.revoked, this.#serial)
  }

  /** Whether an operator has removed this host. */
  get isRemoved(): boolean {
    return this.isRevoked || this.store?.get('removedHost', this.host.hostId) !== undefined
  }

  /** The endpoints of the store for this machine. */
  get endpoints(): readonly string[] {
    return this.presence.isConfirmed
      ? storeEndpoints(this.membership, this.host.hostId)
      : noEndpoints
  }

  get problems(): readonly Problem[] {
    const absent = this.presence.problems
    if (!this.presence.isConfirmed) return absent
    if (this.isRevoked) return [{ code: 'cluster-revoked' }]
    return [
      ...absent,
      ...this.successor.problems,
      ...this.etcd.problems,
      ...[...this.#failures].map(
        ([task, reason]): Problem => ({
          code: `cluster-${task}-failed`,
          reason,
        }),
      ),
    ]
  }

  /** Starts etcd if this host has a seat. It does not wait for other hosts. */
  async start(): Promise<void> {
    settleCredentials(this.host.files)
    await this.#attempt('snapshot', async () => migrateSnapshots(this.host.files.snapshots))
    await this.#local.run()
    this.#remote.within(0)
  }

  /** Takes the store as soon as it is open. */
  follow(store: Store): void {
    const scope = this.#scope
    const controller = new ClusterController(scope, this)
    assertInvariant(this.store === undefined, 'a member starts one controller')
    this.store = store
    scope.loop({
      name: 'cluster-controller',
      triggers: [onStore(store, ({ kind }) => hostKinds.has(kind)), onEvent(this.changes)],
      retry: limits.retry,
      pass: async () => (this.#isPresent ? controller.pass() : limits.remoteMs),
    })
    scope.loop({
      name: 'cluster-registration',
      // Whoever changes the record of this host changes the roster, or the host in the topology.
      triggers: [
        onEvent(this.changes, () => this.#isListedWrongly, limits.repairMs),
        onStore(
          store,
          ({ kind, id }) => kind === 'host' && id === this.host.hostId,
          limits.repairMs,
        ),
      ],
      retry: limits.retry,
      pass: () => this.#register(store),
    })
    this.#remote.within(0)
  }

  adopt(roster: Roster): void {
    const before = this.membership.roster
    if (!this.#isPresent || !isNewer(roster, before)) return
    this.save({ roster })
    this.#local.within(0)
    this.#remote.within(0)
    // The store may still be connected to a member of the previous generation.
    if (roster.generation !== before.generation) this.host.restart()
  }

  /** Returns whether the options of a command name other addresses than those of this host. */
  isElsewhere({ address, advertise }: PlaceOptions): boolean {
    const { host, membership } = this
    return (
      (address !== undefined && findPlace(host, address)?.address !== membership.address) ||
      (advertise !== undefined && canonicalAddress(advertise) !== publicAddressOf(membership))
    )
  }

  /** Notifies the cluster whether this host stays. @throws StoreError */
  async announce(state: 'member' | 'leaving'): Promise<void> {
    this.#isLeaving = state === 'leaving'
    try {
      await register(this.host, this.membership, state)
    } catch (error) {
      this.#isLeaving = false
      throw error
    }
  }

  /** Stores a step of the encryption's rollout, and restarts the agent. Returns false during another operation. */
  restartWith(change: Partial<Pick<ClusterMembership, 'encrypts' | 'migrates'>>): boolean {
    if (!this.#isPresent) return false
    this.save(change)
    this.host.restart()
    return true
  }

  async pauseFor<T>(work: () => Promise<T>): Promise<T> {
    assertInvariant(!this.#isPaused, "one operation at a time has etcd's process")
    this.#isPaused = true
    await this.#local.run()
    try {
      return await work()
    } catch (error) {
      this.#isPaused = false
      throw error
    }
  }

  /** Resolves with true as soon as this host has no seat, and with false after `withinMs` or when the agent stops. */
  untilUnseated(withinMs: number): Promise<boolean> {
    const { signal, clock } = this.#scope
    return until(this.changes, () => !this.hasSeat, { withinMs, signal, clock })
  }

  /** Like `untilUnseated`, but also resolves with true as soon as the seat has the current address of this host. */
  untilSeatIsCurrent(withinMs: number): Promise<boolean> {
    const { signal, clock } = this.#scope
    const isCurrent = () => !this.hasSeat || !this.#isListedWrongly
    return until(this.changes, isCurrent, { withinMs, signal, clock })
  }

  /** Whether this member may change etcd's process and the roster. */
  get #isActive(): boolean {
    return !this.#isPaused && !this.#scope.signal.aborted
  }

  get #isPresent(): boolean {
    return this.#isActive && this.presence.isConfirmed
  }

  /** Whether the roster may have another address for this host. It lists only some hosts without a seat. */
  get #isListedWrongly(): boolean {
    const { members, contacts } = this.membership.roster
    const own = publicAddressOf(this.membership)
    const seat = members.find(({ host }) => host === this.host.hostId)
    if (seat !== undefined) return seat.address !== own
    return contacts.length < rosterLimits.contacts && !contacts.includes(own)
  }

  save(change: Partial<ClusterMembership>): void {
    saveMembership(this.host.files, { ...this.membership, ...change })
    this.membership = { ...this.membership, ...change }
    this.changes.emit()
  }

  /** Whether this host runs etcd. */
  get hasSeat(): boolean {
    return this.membership.roster.members.some(({ host }) => host === this.host.hostId)
  }

  async #attempt(task: Task, work: () => Promise<void>): Promise<void> {
    try {
      await work()
      this.#failures.delete(task)
    } catch (error) {
      this.#failures.set(task, errorMessage(error))
    }
  }

  async #runLocal(): Promise<number> {
    if (!this.#isActive) return limits.localMs
    const { files, etcd } = this.host
    await this.presence.check()
    // The outdated roster of a refused host may still give it a seat.
    const { isCopy, isRefused } = this.membership
    if (!this.#isPresent || isRefused) {
      if (isCopy || isRefused) await etcd.stop()
      return limits.localMs
    }
    if (this.#serial === undefined) {
      this.#serial = serialOf(readCredentials(files).key)
      this.changes.emit()
    }
    if (!this.presence.hasAddress) return limits.localMs
    await this.#attempt('etcd', async () => {
      await this.#renewOwn()
      await this.etcd.pass()
    })
    await this.#attempt('service', async () => {
      await this.#service.serve(this.membership.address, readCredentials(files)).catch((error) => {
        unavailable(`TCP port ${ports.service}: ${fieldsOf(error).code ?? errorMessage(error)}`)
      })
    })
    return limits.localMs
  }

  /** A host with the key of the authority issues its own certificate. It gives up the key with its seat. */
  async #renewOwn(): Promise<void> {
    const { host, membership } = this
    if (!isVoterIn(membership.roster, host.hostId)) return rmSync(host.files.caKey, { force: true })
    const authority = readAuthority(host.files)
    if (authority !== undefined && isDue(readCredentials(host.files).cert, addressesOf(membership)))
      await issueOwn(host, authority, membership)
  }

  async #runRemote(): Promise<number> {
    if (!this.#isPresent || this.isRevoked) return limits.remoteMs
    const store = this.store?.problem === undefined ? this.store : undefined
    const isOnline = store !== undefined
    const { clock } = this.#scope
    const isUnsettled = this.etcd.isFailing || this.membership.peers !== undefined
    try {
      if (!isOnline || isUnsettled || clock.now() > this.#rosterMs) {
        await searchRoster(this, this.successor, isOnline)
        this.#rosterMs = clock.now() + limits.rosterMs
      }
    } finally {
      await this.#attempt('renewal', async () => {
        if (this.#isActive) await this.successor.pass()
        if (this.#isActive) await this.#fetchCredentials()
      })
      if (this.#isActive) await this.#followStore(store)
    }
    return isOnline ? limits.remoteMs : limits.remoteMs / 2
  }

  /** `store` is undefined unless it works. */
  async #followStore(store: Store | undefined): Promise<void> {
    // An operator has restored or recovered the cluster, which confirms the loss of the newer objects.
    const isRestored = this.membership.replicated !== this.membership.roster.generation
    if (
      isRestored &&
      this.#deletionGuard.problems.some(({ code }) => code === 'etcd-objects-missing')
    )
      this.#deletionGuard.confirm('store')
    if (store !== undefined) await this.#attempt('snapshot', () => this.#saveState(store))
  }

  /** Keeps this host's record right. Returns the delay until the next check. */
  async #register(store: Store): Promise<number> {
    if (!this.#isPresent || this.isRemoved || this.#isLeaving || store.problem !== undefined)
      return limits.remoteMs / 2
    try {
      const outcome = await keepRecord(this)
      if (outcome === 'superseded') this.presence.markCopy()
      return outcome === 'conflict' ? limits.repairMs : limits.recordMs
    } catch (error) {
      if (isStoreOutage(store, error)) return limits.remoteMs / 2
      throw error
    }
  }

  /** Gets from a voter what this host cannot create by itself. */
  async #fetchCredentials(): Promise<void> {
    const { host, membership } = this
    const { files, hostId } = host
    if (existsSync(files.caKey)) return
    const { roster } = membership
    const members = roster.members.filter((member) => member.host !== hostId)
    const voters = voterAddresses({ ...roster, members })
    // The authority may change while a call is under way.
    const keep = (file: string, text: string) => this.#isActive && writeSecretFile(file, text)
    if (isDue(readCredentials(files).cert, addressesOf(membership))) {
      const renew = (at: string) =>
        callHost(at, 'certificate', requestedPlace(membership), trustOf(this))
      keep(files.certificate, (await callAny(voters, renew)).certificate)
      this.#local.within(0)
    }
    if (!isVoterIn(roster, hostId)) return
    keep(
      files.caKey,
      (await callAny(voters, (at) => callHost(at, 'authority', {}, trustOf(this)))).key,
    )
    this.changes.emit()
  }

  /** Records the generation of the replica, and takes a snapshot if one is due. */
  async #saveState(store: Store): Promise<void> {
    const { replicated, roster } = this.membership
    if (replicated !== roster.generation) this.save({ replicated: roster.generation })
    await this.snapshots.saveIfDue(store)
  }
}

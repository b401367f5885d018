/**
 * The running member of a cluster. Separate loops keep a slow part from delaying the others:
 *
 *   local          the service port, etcd's process, and the certificates of a voter
 *   remote         the roster, the certificate of a client, and the snapshots
 *   registration   the host's record
 *   controller     controller.ts
 */
import { existsSync, rmSync } from 'node:fs'
import { hostname } from 'node:os'
import { ApiError } from '../api/error.ts'
import { Emitter } from '../runtime/emitter.ts'
import { idle, type Loop } from '../runtime/loop.ts'
import type { Scope } from '../runtime/scope.ts'
import { onStore } from '../runtime/trigger.ts'
import { until } from '../runtime/wait.ts'
import { errorMessage } from '../text/error.ts'
import { writeSecretFile } from '../text/file.ts'
import type { Problem } from '../text/problem/index.ts'
import { subnetOf } from '../topology/cidr.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import { isStoreOutage } from '../topology/error.ts'
import type { Store } from '../topology/store/store.ts'
import { findPlace } from './checks.ts'
import { ClusterController } from './controller.ts'
import { isDue, readAuthority, readCredentials, serialOf } from './credentials.ts'
import { unavailable } from './error.ts'
import { EtcdSupervisor } from './etcd/supervisor.ts'
import { handlersOf } from './handlers.ts'
import { type ClusterDependencies, issueOwn, type MemberView, withEtcd } from './host.ts'
import { type ClusterMembership, saveMembership } from './membership.ts'
import { callAny, callHost, type Trust } from './protocol.ts'
import { type HostRecord, put } from './registry.ts'
import { isNewer, ports, type Roster, voterAddresses } from './roster.ts'
import { ClusterService } from './service.ts'
import { Snapshots } from './snapshots.ts'

const limits = {
  /** The intervals of the loops. */
  localMs: 2_000,
  remoteMs: 2_000,
  retry: { firstMs: 1_000, mostMs: 2_000 },
  /** The interval at which a host asks for the roster while its store works. */
  rosterMs: 60_000,
} as const

/** The tasks whose failure is a problem. */
type Task = 'service' | 'etcd' | 'renewal' | 'snapshot'

/** The kinds whose changes concern the controller. */
const hostKinds: ReadonlySet<string> = new Set(['hostAlive', 'removedHost'])

/** Writes this host's record. @throws StoreError */
export async function register(
  host: ClusterDependencies,
  membership: ClusterMembership,
  state: HostRecord['state'] = 'member',
): Promise<void> {
  const record = ownRecord(host, membership.address, state)
  await withEtcd(host, membership, (client) => client.txn([], [put('host', record)]))
}

/** Returns this host's record. */
export function ownRecord(
  { hostId: id, files }: ClusterDependencies,
  address: string,
  state: HostRecord['state'] = 'member',
): HostRecord {
  const serial = serialOf(readCredentials(files).key)
  return { id, name: hostname(), address, serial, state, sinceMs: Date.now() }
}

/** A member from the start of its agent to its end. */
export class Member implements MemberView {
  readonly host: ClusterDependencies
  membership: ClusterMembership
  store: Store | undefined
  /** Emits after the membership or `isRevoked` may have changed. */
  readonly changes = new Emitter()
  readonly etcd: EtcdSupervisor
  readonly snapshots: Snapshots
  readonly #scope: Scope
  readonly #deletionGuard: DeletionGuard
  readonly #service: ClusterService
  readonly #failures = new Map<Task, string>()
  readonly #local: Loop
  readonly #remote: Loop
  #serial: string | undefined
  #isRegistered = false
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
    this.etcd = scope.own(new EtcdSupervisor(this))
    this.snapshots = new Snapshots(this)
    this.#service = scope.own(new ClusterService(handlersOf(this)))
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
    return this.membership.roster.revoked.includes(this.#serial ?? '')
  }

  get problems(): readonly Problem[] {
    if (this.isRevoked) return [{ code: 'cluster-revoked' }]
    const down = this.membership.roster.members.filter(({ isDown }) => isDown)
    return [
      ...this.etcd.problems,
      ...[...this.#failures].map(
        ([task, reason]): Problem => ({
          code: `cluster-${task}-failed`,
          reason,
        }),
      ),
      ...down.map(
        ({ host, address }): Problem => ({
          code: 'cluster-voter-down',
          host: this.store?.get('host', host)?.name ?? address,
        }),
      ),
    ]
  }

  /** Starts etcd if this host has a seat. It does not wait for other hosts. */
  async start(): Promise<void> {
    await this.#local.run()
    this.#remote.within(0)
  }

  /** Takes the store as soon as it is open. */
  follow(store: Store): void {
    const scope = this.#scope
    const controller = new ClusterController(scope, this)
    this.store = store
    scope.loop({
      name: 'cluster-controller',
      triggers: [onStore(store, ({ kind }) => hostKinds.has(kind))],
      retry: limits.retry,
      pass: () => controller.pass(),
    })
    scope.loop({
      name: 'cluster-registration',
      retry: limits.retry,
      pass: () => this.#register(store),
    })
    this.#remote.within(0)
  }

  adopt(roster: Roster): void {
    const before = this.membership.roster
    if (!this.#isActive || !isNewer(roster, before)) return
    this.#save({ roster })
    this.#local.within(0)
    this.#remote.within(0)
    // The store may still be connected to a member of the previous generation.
    if (roster.generation !== before.generation) this.host.restart()
  }

  /** Runs `work` while this member leaves etcd's process and the roster alone. A success ends in a restart. */
  async pauseFor<T>(work: () => Promise<T>): Promise<T> {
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

  /** Whether this member may change etcd's process and the roster. */
  get #isActive(): boolean {
    return !this.#isPaused && !this.#scope.signal.aborted
  }

  #save(change: Partial<ClusterMembership>): void {
    saveMembership(this.host.files, { ...this.membership, ...change })
    this.membership = { ...this.membership, ...change }
    this.changes.emit()
  }

  /** Whether this host runs etcd. */
  get hasSeat(): boolean {
    return this.membership.roster.members.some(({ host }) => host === this.host.hostId)
  }

  get #trust(): Trust {
    return { ...readCredentials(this.host.files), revoked: this.membership.roster.revoked }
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
    const { files } = this.host
    await this.#attempt('etcd', async () => {
      await this.#renewOwn()
      await this.etcd.pass()
    })
    await this.#attempt('service', async () => {
      const credentials = readCredentials(files)
      if (this.#serial === undefined) {
        this.#serial = serialOf(credentials.key)
        this.changes.emit()
      }
      this.#followAddress()
      await this.#service.serve(this.membership.address, credentials).catch((error) => {
        unavailable(`TCP port ${ports.service}: ${Object(error).code ?? errorMessage(error)}`)
      })
    })
    return limits.localMs
  }

  #followAddress(): void {
    const { address, subnet } = this.membership
    if (findPlace(this.host, address) !== undefined) return
    const place = findPlace(this.host, subnetOf(subnet))
    if (place === undefined) return
    this.#save(place)
    this.host.restart()
  }

  /** A host with the key of the authority issues its own certificate. It gives up the key with its seat. */
  async #renewOwn(): Promise<void> {
    const { host, membership } = this
    if (!this.hasSeat) return rmSync(host.files.caKey, { force: true })
    const authority = readAuthority(host.files)
    const { cert, key } = readCredentials(host.files)
    const { address } = membership
    if (authority !== undefined && isDue(cert, address))
      await issueOwn(host, authority, { key, address })
  }

  async #runRemote(): Promise<number> {
    if (!this.#isActive || this.isRevoked) return limits.remoteMs
    const store = this.store?.problem === undefined ? this.store : undefined
    const isOnline = store !== undefined
    try {
      if (!isOnline || this.etcd.isFailing || this.#scope.clock.now() > this.#rosterMs)
        await this.#exchangeRosters(isOnline)
    } finally {
      await this.#attempt('renewal', () => this.#fetchCredentials())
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

  /** Asks one voter, or every known host if the store is unreachable. Rejects if a new roster cannot be saved. */
  async #exchangeRosters(isOnline: boolean): Promise<void> {
    const { roster, address } = this.membership
    const others = [...voterAddresses(roster), ...roster.contacts].filter((one) => one !== address)
    const trust = this.#trust
    const ask = async (at: string) =>
      this.adopt((await callHost(at, 'roster', { roster }, trust)).roster)
    const results = await Promise.allSettled(isOnline ? [callAny(others, ask)] : others.map(ask))
    // Any host may be down. The store and the controller report the hosts that matter.
    for (const result of results)
      if (result.status === 'rejected' && !(result.reason instanceof ApiError)) throw result.reason
    this.#rosterMs = this.#scope.clock.now() + limits.rosterMs
  }

  /** Writes this host's record once. Returns the delay until the next attempt. */
  async #register(store: Store): Promise<number> {
    if (this.#isRegistered) return idle
    const isRemoved = this.isRevoked || store.get('removedHost', this.host.hostId) !== undefined
    if (!this.#isActive || isRemoved || store.problem !== undefined) return limits.remoteMs / 2
    try {
      await register(this.host, this.membership)
    } catch (error) {
      if (isStoreOutage(store, error)) return limits.remoteMs / 2
      throw error
    }
    this.#isRegistered = true
    return idle
  }

  /** Gets from a voter what this host cannot create by itself. */
  async #fetchCredentials(): Promise<void> {
    const { files } = this.host
    const { roster, address } = this.membership
    if (existsSync(files.caKey)) return
    const voters = voterAddresses(roster).filter((one) => one !== address)
    if (isDue(readCredentials(files).cert, address)) {
      const renew = (at: string) => callHost(at, 'certificate', { address }, this.#trust)
      writeSecretFile(files.certificate, (await callAny(voters, renew)).certificate)
    }
    if (!this.hasSeat) return
    const { key } = await callAny(voters, (at) => callHost(at, 'authority', {}, this.#trust))
    writeSecretFile(files.caKey, key)
    this.#local.within(0)
  }

  /** Records the generation of the replica, and takes a snapshot if one is due. */
  async #saveState(store: Store): Promise<void> {
    const { replicated, roster } = this.membership
    if (replicated !== roster.generation) this.#save({ replicated: roster.generation })
    await this.snapshots.saveIfDue(store)
  }
}

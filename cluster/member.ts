/**
 * The running member of a cluster. Three loops keep a slow part from delaying the others:
 *
 *   local        the service port, etcd's process, and the certificates of a voter
 *   remote       the roster, the certificate of a client, the host's record and the snapshots
 *   controller   controller.ts
 */
import { existsSync, rmSync } from 'node:fs'
import { hostname } from 'node:os'
import { Poller } from '../driver/poller.ts'
import { errorMessage } from '../text/error.ts'
import { writeSecretFile } from '../text/file.ts'
import type { Problem } from '../text/problem/index.ts'
import { subnetOf } from '../topology/cidr.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Store } from '../topology/store/store.ts'
import { limits as backupLimits, createBackup, listSnapshots, saveSnapshot } from './backup.ts'
import { findPlace } from './checks.ts'
import { Controller } from './controller.ts'
import { isDue, readAuthority, readCredentials, serialOf } from './credentials.ts'
import { unavailable } from './error.ts'
import { handlersOf, type MemberView } from './handlers.ts'
import { type ClusterHost, followRoster, issueOwn, withEtcd, writeRevoked } from './host.ts'
import { type Membership, saveMembership } from './membership.ts'
import { callAny, callHost, type Trust } from './protocol.ts'
import { type HostRecord, put } from './registry.ts'
import { isNewer, ports, type Roster, voterAddresses } from './roster.ts'
import { ClusterService } from './service.ts'

const limits = {
  /** The intervals of the loops. */
  localMs: 2_000,
  remoteMs: 2_000,
  /** The interval at which a host asks for the roster while its store works. */
  rosterMs: 60_000,
} as const

/** The tasks whose failure is a problem. */
type Task = 'service' | 'etcd' | 'renewal' | 'snapshot'

/** The kinds whose changes concern the controller. */
const hostKinds: ReadonlySet<string> = new Set(['hostAlive', 'removedHost'])

/** Writes this host's record. @throws StoreError */
export async function register(
  host: ClusterHost,
  membership: Membership,
  state: HostRecord['state'] = 'member',
): Promise<void> {
  const record = ownRecord(host, membership.address, state)
  await withEtcd(host, membership, (client) => client.txn([], [put('host', record)]))
}

/** Returns this host's record. */
export function ownRecord(
  { hostId: id, files }: ClusterHost,
  address: string,
  state: HostRecord['state'] = 'member',
): HostRecord {
  const serial = serialOf(readCredentials(files).key)
  return { id, name: hostname(), address, serial, state, sinceMs: Date.now() }
}

/** A member from the start of its agent to its end. */
export class Member implements MemberView {
  readonly host: ClusterHost
  membership: Membership
  store: Store | undefined
  readonly #held: DeletionGuard
  readonly #service: ClusterService
  readonly #controller: Controller
  readonly #failures = new Map<Task, string>()
  readonly #local = new Poller(() => this.#runLocal())
  readonly #remote = new Poller(() => this.#runRemote())
  readonly #control = new Poller(() => this.#controller.pass())
  /** The serial numbers in the revocation list on disk. */
  #revoked: string | undefined
  #serial: string | undefined
  #isRegistered = false
  #rosterMs = 0
  /** The number of consecutive passes that have found etcd stopped. */
  #starts = 0
  /** Set while another operation has etcd's process, and after the end. */
  #isPaused = false

  constructor(host: ClusterHost, membership: Membership, held: DeletionGuard) {
    this.host = host
    this.membership = membership
    this.#held = held
    this.#service = new ClusterService(handlersOf(this))
    this.#controller = new Controller(this)
  }

  /** Whether the cluster has revoked this host's certificate. */
  get isRevoked(): boolean {
    return this.membership.roster.revoked.includes(this.#serial ?? '')
  }

  get problems(): readonly Problem[] {
    if (this.isRevoked) return [{ code: 'cluster-revoked' }]
    const down = this.membership.roster.members.filter(({ isDown }) => isDown)
    return [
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
    this.#local.start(limits.localMs)
    this.#remote.start()
  }

  /** Takes the store as soon as it is open. */
  follow(store: Store): void {
    this.store = store
    store.watch(({ changes }) => {
      if (changes.some(({ kind }) => hostKinds.has(kind))) this.#control.within(0)
    })
    this.#control.start()
    this.#remote.within(0)
  }

  adopt(roster: Roster): void {
    const before = this.membership.roster
    if (this.#isPaused || !isNewer(roster, before)) return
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

  /** Ends the loops. etcd keeps running. */
  async close(): Promise<void> {
    this.#isPaused = true
    for (const poller of [this.#local, this.#remote, this.#control]) poller.stop()
    await this.#local.run()
    this.#service.close()
    this.#controller.close()
  }

  #save(change: Partial<Membership>): void {
    saveMembership(this.host.files, { ...this.membership, ...change })
    this.membership = { ...this.membership, ...change }
  }

  get #hasSeat(): boolean {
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
    if (this.#isPaused) return limits.localMs
    const { files } = this.host
    await this.#attempt('etcd', () => this.#superviseEtcd())
    await this.#attempt('service', async () => {
      const credentials = readCredentials(files)
      this.#serial ??= serialOf(credentials.key)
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

  async #superviseEtcd(): Promise<void> {
    const { host, membership } = this
    const { files, etcd } = host
    if (!this.#hasSeat) {
      await followRoster(host, membership)
      return rmSync(files.caKey, { force: true })
    }
    const authority = readAuthority(files)
    // The remote loop fetches the key. Until then, etcd may only be running for an earlier seat.
    if (authority === undefined) return etcd.stop()
    const { cert, key } = readCredentials(files)
    const { address, roster } = membership
    if (isDue(cert, address)) await issueOwn(host, authority, { key, address })
    if (this.#revoked !== roster.revoked.join() || !existsSync(files.revoked))
      await writeRevoked(host, authority, roster.revoked)
    this.#revoked = roster.revoked.join()
    this.#starts = (await followRoster(host, membership)) ? 0 : this.#starts + 1
    if (this.#starts > 2) unavailable(etcd.failure)
  }

  async #runRemote(): Promise<number> {
    const { store } = this
    if (this.#isPaused || this.isRevoked) return limits.remoteMs
    const isOnline = store !== undefined && store.problem === undefined
    if (!isOnline || this.#starts > 0 || performance.now() > this.#rosterMs)
      await this.#exchangeRosters(isOnline).catch(() => {})
    await this.#attempt('renewal', () => this.#fetchCredentials())
    if (this.#isPaused) return limits.remoteMs
    // An operator has restored or recovered the cluster, which confirms the loss of the newer objects.
    const isRestored = this.membership.replicated !== this.membership.roster.generation
    if (isRestored && this.#held.problems.some(({ code }) => code === 'etcd-objects-missing'))
      this.#held.confirm('store')
    if (isOnline) await this.#attempt('snapshot', () => this.#report(store))
    return isOnline ? limits.remoteMs : limits.remoteMs / 2
  }

  /** Asks one voter, or every known host if the store is unreachable. */
  async #exchangeRosters(isOnline: boolean): Promise<void> {
    const { roster, address } = this.membership
    const others = [...voterAddresses(roster), ...roster.contacts].filter((one) => one !== address)
    const ask = async (at: string) =>
      this.adopt((await callHost(at, 'roster', { roster }, this.#trust)).roster)
    this.#rosterMs = performance.now() + limits.rosterMs
    await (isOnline ? callAny(others, ask) : Promise.allSettled(others.map(ask)))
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
    if (!this.#hasSeat) return
    const { key } = await callAny(voters, (at) => callHost(at, 'authority', {}, this.#trust))
    writeSecretFile(files.caKey, key)
    this.#local.within(0)
  }

  /** Does the work that needs etcd. */
  async #report(store: Store): Promise<void> {
    const { host, membership } = this
    const { generation, members } = membership.roster
    if (membership.replicated !== generation) this.#save({ replicated: generation })
    if (!this.#isRegistered && store.get('removedHost', host.hostId) === undefined)
      this.#isRegistered = await register(host, membership).then(
        () => true,
        () => false,
      )
    if (!members.some((one) => one.host === host.hostId && one.isVoter)) return
    const [last] = listSnapshots(host.files.snapshots)
    const ageMs = Math.abs(Date.now() - Date.parse(last?.time ?? '1970-01-01'))
    if (ageMs >= (host.timers.snapshot ?? backupLimits.intervalMs))
      saveSnapshot(host.files.snapshots, await createBackup(host, membership, store))
  }
}

/**
 * The cluster that MidoNet manages by itself. A single host loads the rest of this folder only for a command.
 *
 *   operations.ts ─ bootstrap.ts, recovery/, move.ts     the commands, which end in a restart of the agent
 *   member.ts ─ identity/, etcd/, service.ts             every member
 *             └ controller.ts ─ access/                  the host of etcd's leader, and the other voters
 */

import type { ClusterRequest, ClusterResult, ClusterSource, ClusterStatus } from '../api/cluster.ts'
import { ApiError } from '../api/error.ts'
import { type Outcome, takeOutcome } from '../core/restart.ts'
import type { Settings } from '../core/settings.ts'
import type { Scope } from '../runtime/scope.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Store } from '../topology/store/store.ts'
import { withTimeout } from '../values/error.ts'
import { EtcdProcess } from './etcd/process.ts'
import type { ClusterDependencies } from './host.ts'
import { openHostStore } from './host-store.ts'
import { HostWriteBack } from './hosts/write-back.ts'
import type { Member } from './member.ts'
import { clusterFiles, readMembership } from './membership.ts'
import { withCluster } from './settings.ts'

const limits = {
  /** The delay of a restart, which lets the response reach the client. */
  responseMs: 50,
  /** The part of the time for a shutdown that a snapshot may take. */
  snapshotMs: 2_000,
} as const

/** The operations that can end in a restart, of which only one may run. */
const exclusive: ReadonlySet<string> = new Set([
  'init',
  'join',
  'restore',
  'recover',
  'rotate',
  'follow',
  'address',
  'reconnect',
  'leave',
])

/** Stops the etcd of a state directory, if it is running. Its data stays. */
export function stopEtcd({
  stateDir,
  runDir,
}: Record<'stateDir' | 'runDir', string>): Promise<void> {
  return new EtcdProcess(clusterFiles(stateDir), runDir).stop()
}

/** The agent's part in a cluster. */
export class Cluster implements ClusterSource {
  readonly #scope: Scope
  readonly #host: ClusterDependencies
  readonly #outcome: Outcome = takeOutcome()
  #member: Member | undefined
  #store: Store | undefined
  #isChanging = false
  #isRestarting = false

  constructor(
    scope: Scope,
    dependencies: Omit<ClusterDependencies, 'files' | 'etcd' | 'clock' | 'signal'>,
  ) {
    const { clock, signal } = scope
    const { stateDir, runDir } = dependencies.settings
    const files = clusterFiles(stateDir)
    const restart: ClusterDependencies['restart'] = (handover) => {
      this.#isRestarting = true
      scope.onClose(scope.clock.after(limits.responseMs, () => dependencies.restart(handover)))
    }
    this.#scope = scope
    this.#host = {
      ...dependencies,
      files,
      etcd: new EtcdProcess(files, runDir),
      restart,
      clock,
      signal,
    }
  }

  /** The running member. It is undefined before `openStore`, and unless MidoNet manages this host's cluster. */
  get member(): Member | undefined {
    return this.#member
  }

  /** The URL of the store, which changes with the voters. It is undefined unless this host is a member. */
  get storeUrl(): string | undefined {
    return this.#member && withCluster(this.#host.settings, this.#member.membership).store
  }

  /**
   * Starts the member. Returns the settings with those of the cluster, which may just have got a new address.
   * @throws ApiError beside an outdated agent, before anything is changed
   */
  async start(deletionGuard: DeletionGuard): Promise<Settings> {
    const { settings, files, etcd } = this.#host
    const membership = readMembership(files)
    // An interrupted `init` may have left its etcd running.
    if (membership === undefined) await etcd.stop()
    else {
      const { checkOtherAgents } = await import('./outdated.js')
      await checkOtherAgents({ host: this.#host, membership })
      const { Member } = await import('./member.js')
      this.#member = new Member(this.#scope, this.#host, membership, deletionGuard)
      await this.#member.start()
    }
    return withCluster(settings, this.#member?.membership)
  }

  /** Opens the store. `settings` must be the result of `start`. @throws StoreError */
  async openStore(settings: Settings, deletionGuard: DeletionGuard): Promise<Store> {
    const scope = this.#scope
    const member = this.#member
    const { hostId, links, timers } = this.#host
    const writeBack = new HostWriteBack(hostId, links)
    const url = member === undefined ? settings.store : `etcd://${member.endpoints.join()}`
    const store = scope.own(
      await openHostStore({ ...settings, store: url }, hostId, {
        deletionGuard,
        leaseMs: timers.lease,
        writeBack,
        currentEndpoints: member && (() => member.endpoints),
      }),
    )
    scope.addProblems('the store', () => [store.problem, ...(store.warnings ?? [])])
    scope.addProblems('the write-back', () => writeBack.problems)
    this.#store = store
    member?.follow(store)
    if (member !== undefined && settings.managedSocket !== undefined)
      scope.onDrain(() => this.#saveLastSnapshot(member, store))
    return store
  }

  /** etcd stops with the managed plugin, and the next start may be that of another version. */
  async #saveLastSnapshot({ snapshots }: Member, store: Store): Promise<void> {
    if (this.#isRestarting || store.problem !== undefined) return
    const isLate = () => new Error('the snapshot before the stop of the plugin took too long')
    await withTimeout(limits.snapshotMs, snapshots.saveIfDue(store, 0), isLate)
  }

  async status(): Promise<ClusterStatus> {
    const isChanging = this.#isChanging || this.#isRestarting
    const base = { agentStarted: performance.timeOrigin, isChanging, ...this.#outcome }
    if (this.#member === undefined)
      return {
        ...base,
        mode: this.#host.settings.store.startsWith('etcd:') ? 'external' : 'single',
      }
    const { describeCluster } = await import('./status.js')
    return { ...base, mode: 'member', cluster: await describeCluster(this.#member) }
  }

  async operate(request: ClusterRequest, report: (line: string) => void): Promise<ClusterResult> {
    const isExclusive = exclusive.has(request.operation)
    const store = this.#store
    if (store === undefined || this.#isRestarting || (isExclusive && this.#isChanging))
      throw new ApiError('BUSY', 'another cluster command is running on this host; try again')
    if (isExclusive) this.#isChanging = true
    try {
      const { operate } = await import('./operations.js')
      const result = await operate(
        { host: this.#host, member: this.#member, store, report },
        request,
      )
      return { ...result, restarts: isExclusive && this.#isRestarting }
    } finally {
      if (isExclusive) this.#isChanging = false
    }
  }
}

/**
 * The cluster that MidoNet manages by itself. A single host loads the rest of this folder only for a command.
 *
 *   operations.ts ─ enter.ts, found.ts, move.ts     the commands, which end in a restart of the agent
 *   member.ts ─ etcd-process.ts, service.ts         every member
 *             └ controller.ts ─ voters.ts           the host of etcd's leader
 */

import { type Outcome, takeOutcome } from '../agent/restart.ts'
import type { ClusterRequest, ClusterResult, ClusterSource, ClusterStatus } from '../api/cluster.ts'
import { ApiError } from '../api/error.ts'
import type { Problem } from '../text/problem/index.ts'
import type { DeletionGuard } from '../topology/deletion-guard.ts'
import type { Store } from '../topology/store/store.ts'
import { EtcdProcess } from './etcd-process.ts'
import type { ClusterHost } from './host.ts'
import type { Member } from './member.ts'
import { clusterFiles, readMembership } from './membership.ts'
import { withCluster } from './settings.ts'

/** The operations that can end in a restart, of which only one may run. */
const exclusive: ReadonlySet<string> = new Set(['init', 'join', 'restore', 'recover', 'leave'])

/** Stops the etcd of a state directory, if it is running. Its data stays. */
export function stopEtcd({
  stateDir,
  runDir,
}: Record<'stateDir' | 'runDir', string>): Promise<void> {
  return new EtcdProcess(clusterFiles(stateDir), runDir).stop()
}

/** The agent's part in a cluster. */
export class Cluster implements ClusterSource {
  readonly #host: ClusterHost
  readonly #outcome: Outcome = takeOutcome()
  #member: Member | undefined
  #store: Store | undefined
  #isChanging = false
  #isRestarting = false

  constructor(parts: Omit<ClusterHost, 'files' | 'etcd'>) {
    const files = clusterFiles(parts.settings.stateDir)
    const restart: ClusterHost['restart'] = (handover) => {
      this.#isRestarting = true
      // The delay lets the response reach the client.
      setTimeout(() => parts.restart(handover), 50)
    }
    this.#host = { ...parts, files, etcd: new EtcdProcess(files, parts.settings.runDir), restart }
  }

  get problems(): readonly Problem[] {
    return this.#member?.problems ?? []
  }

  /** The URL of the store, which changes with the voters. It is undefined unless this host is a member. */
  get storeUrl(): string | undefined {
    return this.#member && withCluster(this.#host.settings, this.#member.membership).store
  }

  /** Starts the member, and then opens the store. */
  async open(held: DeletionGuard, openStore: () => Promise<Store>): Promise<Store> {
    const membership = readMembership(this.#host.files)
    // An interrupted `init` may have left its etcd running.
    if (membership === undefined) await this.#host.etcd.stop()
    else this.#member = new (await import('./member.js')).Member(this.#host, membership, held)
    await this.#member?.start()
    this.#store = await openStore()
    this.#member?.follow(this.#store)
    return this.#store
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

  async close(): Promise<void> {
    await this.#member?.close()
  }
}

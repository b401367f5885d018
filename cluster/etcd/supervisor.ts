/** Keeps the etcd of this host as the roster says. It needs no key of the authority. */
import { existsSync } from 'node:fs'
import type { Problem } from '../../problems/index.ts'
import { StoreError } from '../../topology/error.ts'
import { errorMessage } from '../../values/error.ts'
import { unavailable } from '../error.ts'
import type { ClusterDependencies } from '../host.ts'
import { type ClusterMembership, publicAddressOf, tlsFilesOf } from '../membership.ts'
import type { RosterMember } from '../roster.ts'
import { EtcdAdmins } from './admin.ts'
import { lookUpEtcd } from './binary.ts'
import { blamesData, damagedMember, diagnoseAlarm } from './corruption.ts'
import { repairLearners } from './maintenance.ts'
import { conflictOf, type EtcdPlan } from './process.ts'
import { EtcdRestarts, type SupervisedMember } from './restarts.ts'
import { saveRevocationList } from './revocation.ts'

const limits = {
  /** The interval at which a member asks its etcd for alarms. */
  alarmMs: 10_000,
  /** A process that has run for this time has started, although it answers nothing without a quorum. */
  startMs: 30_000,
  /** More consecutive starts are a problem. */
  starts: 2,
} as const

/** The supervisor of one member. */
export class EtcdSupervisor {
  readonly #member: SupervisedMember
  readonly #admins: EtcdAdmins
  readonly #restarts: EtcdRestarts
  /** The serial numbers in the revocation list on disk. */
  #revoked: string | undefined
  /** The data directory that the other fields describe. */
  #data: string | undefined
  /** The starts since etcd last worked, the time of the last one, and the message with which it has ended. */
  #starts: { count: number; lastMs: number; failure?: string } = { count: 0, lastMs: 0 }
  /** The reason why etcd must not be started on its data. */
  #obstacle: Problem | undefined
  #alarms: readonly Problem[] = []
  #alarmMs = 0

  constructor(member: SupervisedMember) {
    this.#member = member
    this.#admins = new EtcdAdmins(tlsFilesOf(member.host.files))
    this.#restarts = new EtcdRestarts(member, this.#admins)
  }

  /** Whether etcd has not worked since its last start, or cannot be started. */
  get isFailing(): boolean {
    return this.#starts.count > 0 || this.#obstacle !== undefined
  }

  /** The problems that have a remedy of their own. `pass` rejects for the others. */
  get problems(): readonly Problem[] {
    const { failure = '' } = this.#starts
    const damage = blamesData(failure) ? damagedMember(this.#member, failure) : []
    return [this.#obstacle ?? damage, this.#alarms, this.#restarts.problems].flat()
  }

  /** Rejects if etcd does not run although it should. */
  async pass(): Promise<void> {
    const program = this.#seat && (await lookUpEtcd()).program
    const { host, membership } = this.#member
    const { files, etcd } = host
    const { revoked } = membership.roster
    const own = this.#seat
    const plan = planOf(host, membership)
    if (plan?.data !== this.#data) this.#forget(plan?.data)
    if (own === undefined || plan === undefined) return void (await followRoster(host, membership))
    if (this.#revoked !== revoked.join() || !existsSync(files.revoked))
      saveRevocationList(files, revoked)
    this.#revoked = revoked.join()
    // A voter that starts empty has forgotten its votes and the changes that it has confirmed.
    const isLost = own.isVoter && !existsSync(`${plan.data}/member/wal`)
    this.#obstacle = isLost ? damagedMember(this.#member, `${plan.data} has no data`) : undefined
    if (!etcd.runsOn(plan.data)) {
      this.#restarts.reset()
      this.#alarms = []
      const conflict = program && conflictOf(program, plan)
      if (conflict !== undefined) this.#obstacle ??= { code: 'cluster-etcd-version', ...conflict }
      if (this.#obstacle !== undefined) return etcd.stop()
      if (this.#starts.count > 0) this.#starts.failure = etcd.failure
    }
    if (await followRoster(host, membership)) await this.#watch(own, plan)
    else
      this.#starts = {
        ...this.#starts,
        count: this.#starts.count + 1,
        lastMs: this.#member.host.clock.now(),
      }
    const { count, failure = '' } = this.#starts
    if (count > limits.starts && !blamesData(failure)) unavailable(failure)
  }

  close(): void {
    this.#admins.close()
  }

  get #seat(): RosterMember | undefined {
    const { host, membership } = this.#member
    return membership.roster.members.find((member) => member.host === host.hostId)
  }

  #forget(data: string | undefined): void {
    this.#data = data
    this.#starts = { count: 0, lastMs: 0 }
    this.#obstacle = undefined
    this.#alarms = []
    this.#restarts.reset()
    this.#admins.close()
  }

  /** Looks after a process that is running. */
  async #watch(own: RosterMember, plan: EtcdPlan): Promise<void> {
    const { membership, store } = this.#member
    const nowMs = this.#member.host.clock.now()
    if (nowMs - this.#starts.lastMs > limits.startMs) this.#starts = { count: 0, lastMs: 0 }
    // The start of the agent must not wait for other hosts.
    if (store === undefined) return
    if (this.#starts.count > 0 || this.#alarms.length > 0 || nowMs > this.#alarmMs) {
      this.#alarmMs = nowMs + limits.alarmMs
      await this.#inspect(own, plan)
    }
    if (this.#obstacle === undefined) await this.#restarts.pass(own, plan)
    this.#admins.close([membership.address])
  }

  async #inspect(own: RosterMember, { listen, data }: EtcdPlan): Promise<void> {
    const status = await this.#admins.statusAt(listen)
    if (status === undefined) return
    this.#starts = { count: 0, lastMs: 0 }
    // A learner can neither compare nor update the members, and the voters report the alarm.
    if (!own.isVoter) return
    this.#alarms = status.hasCorruption
      ? await diagnoseAlarm(this.#member, this.#admins).catch((error) => [
          { code: 'cluster-corruption-unknown', reason: errorMessage(error) } as const,
        ])
      : []
    if (status.leader === undefined) return
    try {
      await repairLearners({ admin: this.#admins.at(listen), status }, data)
    } catch (error) {
      // The store reports an outage, and the check before a new version reports entries that are still wrong.
      if (!(error instanceof StoreError)) throw error
    }
  }
}

/** Starts or stops etcd as the roster says. Returns false if it had to be started. */
export async function followRoster(
  host: ClusterDependencies,
  membership: ClusterMembership,
): Promise<boolean> {
  const { etcd, files } = host
  const plan = planOf(host, membership)
  if (plan === undefined) await etcd.stop()
  else if (!existsSync(files.revoked)) saveRevocationList(files, membership.roster.revoked)
  const wasRunning = plan === undefined || (await etcd.ensure(plan))
  etcd.retireData(plan?.data)
  return wasRunning
}

/** Returns undefined if this host has no seat. */
function planOf(
  { etcd, hostId, timers }: ClusterDependencies,
  membership: ClusterMembership,
): EtcdPlan | undefined {
  const { generation, members } = membership.roster
  const own = members.find(({ host }) => host === hostId)
  return (
    own && {
      hostId,
      data: etcd.dataOf(generation, own.id),
      address: publicAddressOf(membership),
      listen: membership.address,
      members,
      corruptionCheckMs: timers.corruptionCheck,
    }
  )
}

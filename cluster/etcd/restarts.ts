/**
 * The restart of an outdated member: for a new program, and to end the connections of a removed host, because etcd
 * checks a certificate only when a connection begins. The voters take turns through a key with a lease. Its holder
 * also checks that the other voters have a quorum, because one of them may be down.
 */
import { randomBytes } from 'node:crypto'
import type { Problem } from '../../problems/index.ts'
import { errorMessage } from '../../values/error.ts'
import { unavailable } from '../error.ts'
import { type MemberView, withEtcd } from '../host.ts'
import { readRecords } from '../registry.ts'
import type { RosterMember } from '../roster.ts'
import type { Snapshots } from '../snapshots.ts'
import type { EtcdAdmin, EtcdAdmins } from './admin.ts'
import { type EtcdProgram, lookUpEtcd } from './binary.ts'
import { conflictOf, type EtcdPlan, type Outdated } from './process.ts'
import {
  groupByData,
  handOverLeadership,
  keepsQuorum,
  type Survey,
  surveyVoters,
  workingStatus,
} from './survey.ts'

const turnKey = '/midonet-cluster/restart'

const limits = {
  /** The turn of a member that does not return ends after this time. */
  turnS: 60,
  /** Revocations that follow each other within this time share a round. */
  quietMs: 4_000,
  /** The longest delay for further revocations and for hosts that are joining. */
  postponeMs: 60_000,
  /** Two voters have no quorum without each other. They restart anyway if no third has come after this time. */
  pairMs: 30_000,
  /** Any other wait is a problem after this time. */
  patienceMs: 120_000,
} as const

/** A member that takes snapshots. */
export interface SupervisedMember extends MemberView {
  readonly snapshots: Pick<Snapshots, 'last' | 'save'>
}

/** The reason why a restart waits. An ordinary one ends by itself. */
interface Delay {
  readonly reason: string
  readonly isOrdinary?: boolean
}

/** The restarts of one member. */
export class EtcdRestarts {
  problems: readonly Problem[] = []
  readonly #member: SupervisedMember
  readonly #admins: EtcdAdmins
  /** The time since which the process has been outdated. */
  #dueMs: number | undefined
  #revoked = { serials: '', sinceMs: 0 }
  /** The revision at which this host has taken the turn. */
  #turn: number | undefined
  /** The id of the program before whose start this host has taken a snapshot. */
  #savedFor: string | undefined

  constructor(member: SupervisedMember, admins: EtcdAdmins) {
    this.#member = member
    this.#admins = admins
  }

  /** Forgets a process that has ended. */
  reset(): void {
    this.problems = []
    this.#dueMs = undefined
  }

  /** Restarts the running process if it is outdated and has its turn. */
  async pass(own: RosterMember, plan: EtcdPlan): Promise<void> {
    const { host, membership } = this.#member
    const { program, obstacle } = await lookUpEtcd()
    const outdated = host.etcd.outdated(program)
    if (!outdated.program && !outdated.revocations) {
      this.reset()
      return this.#endTurn()
    }
    this.#dueMs ??= this.#member.host.clock.now()
    const conflict = program && conflictOf(program, plan)
    const delay =
      program === undefined
        ? { reason: obstacle }
        : conflict !== undefined
          ? { reason: `the installed etcd ${program.version} cannot use its data` }
          : await this.#restart(own, plan, program, outdated).catch(
              (error): Delay => ({ reason: errorMessage(error), isOrdinary: true }),
            )
    if (delay === undefined) return this.reset()
    const { reason, isOrdinary } = delay
    const problems: Problem[] = []
    if (conflict !== undefined) problems.push({ code: 'cluster-etcd-version-held', ...conflict })
    if (isOrdinary !== true || this.#waitedMs > limits.patienceMs) {
      if (outdated.revocations && membership.roster.revoked.length > 0)
        problems.push({ code: 'cluster-removal-pending', reason })
      else if (conflict === undefined) problems.push({ code: 'cluster-restart-pending', reason })
    }
    this.problems = problems
    await this.#endTurn()
  }

  get #waitedMs(): number {
    return this.#member.host.clock.now() - (this.#dueMs ?? 0)
  }

  /** Returns undefined after the restart. */
  async #restart(
    own: RosterMember,
    plan: EtcdPlan,
    program: EtcdProgram,
    outdated: Outdated,
  ): Promise<Delay | undefined> {
    if (!outdated.program && (await this.#expectsRevocations()))
      return { reason: 'it waits for further changes of the hosts', isOrdinary: true }
    const isAlone = this.#member.membership.roster.members.every(({ id }) => id === own.id)
    if (isAlone) await this.#saveBefore(program)
    else if (own.isVoter) {
      const delay = await this.#takeTurn(own, program)
      if (delay !== undefined) return delay
    }
    await this.#member.host.etcd.restart(plan)
    this.#admins.close()
    return undefined
  }

  /** A join that fails and is repeated revokes its first certificate, and a restart could make it fail again. */
  async #expectsRevocations(): Promise<boolean> {
    const { host, membership } = this.#member
    const serials = membership.roster.revoked.join()
    if (serials !== this.#revoked.serials)
      this.#revoked = { serials, sinceMs: this.#member.host.clock.now() }
    if (this.#waitedMs >= limits.postponeMs) return false
    if (this.#member.host.clock.now() - this.#revoked.sinceMs < limits.quietMs) return true
    const { working } = await surveyVoters(this.#member, this.#admins)
    // No host can join without a quorum.
    if (working.length === 0) return false
    return (await withEtcd(host, membership, readRecords)).host.some(
      ({ state, sinceMs }) => state === 'joining' && Date.now() - sinceMs < limits.postponeMs,
    )
  }

  /** Returns undefined as soon as this voter may stop. */
  async #takeTurn(own: RosterMember, program: EtcdProgram): Promise<Delay | undefined> {
    const other = { reason: 'another voter is restarting', isOrdinary: true }
    const first = await surveyVoters(this.#member, this.#admins)
    const { admin } = first.working[0] ?? {}
    if (admin !== undefined && (await admin.client.range({ key: turnKey })).entries.length > 0)
      return other
    const early = this.#delayOf(first, own)
    if (early !== undefined || admin === undefined) return early ?? other
    if (!(await this.#lock(admin))) return other
    await this.#saveBefore(program)
    // Another voter may have had its turn since the first survey.
    const survey = await surveyVoters(this.#member, this.#admins)
    const late = this.#delayOf(survey, own)
    if (late !== undefined) return { ...late, isOrdinary: true }
    // A member compares its data with that of the others when it starts, and a difference would keep it down.
    if ((await groupByData(survey.working)).length > 1)
      return { reason: 'the data of the voters differs; etcd reports that within 5 minutes' }
    await handOverLeadership(survey, own.id)
    return undefined
  }

  #delayOf(survey: Survey, own: RosterMember): Delay | undefined {
    const { working, down } = survey
    if (working.some(({ status }) => status.hasCorruption))
      return { reason: 'the data of a voter is damaged' }
    if (keepsQuorum(survey, own.id)) return undefined
    if (down.length === 0)
      return working.length === 1 || this.#waitedMs > limits.pairMs
        ? undefined
        : { reason: 'the cluster has only two voters', isOrdinary: true }
    const name = down.find(({ id }) => id !== own.id)?.name
    if (working.length === 0 || name === undefined)
      return { reason: 'the cluster has no quorum; start its voters' }
    return {
      reason:
        `the voter ${name} is down, so the cluster would lose its quorum; ` +
        `start it, or run midonet host remove ${name} if it will not return`,
    }
  }

  async #lock({ client }: EtcdAdmin): Promise<boolean> {
    const lease = randomBytes(8).readBigUInt64BE() >> 1n
    await client.grantLease(lease, limits.turnS)
    const { succeeded, revision } = await client.txn(
      [{ key: turnKey, modifiedBy: 0 }],
      [{ put: turnKey, value: this.#member.host.hostId, lease }],
    )
    if (succeeded) this.#turn = revision
    return succeeded
  }

  /** Passes the turn on as soon as this member works. */
  async #endTurn(): Promise<void> {
    const modifiedBy = this.#turn
    const { address } = this.#member.membership
    if (modifiedBy === undefined || (await workingStatus(this.#admins, address)) === undefined)
      return
    this.#turn = undefined
    // If this fails, the lease ends the turn.
    await this.#admins
      .at(address)
      .client.txn([{ key: turnKey, modifiedBy }], [{ delete: turnKey }])
      .catch(() => {})
  }

  /** Takes a snapshot if the version changes. */
  async #saveBefore(program: EtcdProgram): Promise<void> {
    const { id, version } = program
    const { host, membership, store, snapshots } = this.#member
    if (this.#savedFor === id || !host.etcd.outdated(program).program) return
    if ((await this.#admins.statusAt(membership.address))?.version === version) return
    if (store === undefined) unavailable('the agent is starting')
    await snapshots
      .save(store)
      .catch((error) =>
        unavailable(`the snapshot before etcd ${version} has failed: ${errorMessage(error)}`),
      )
    this.#savedFor = id
  }
}

/** The diagnosis of etcd's alarm CORRUPT, and of a member that cannot start on its data. */
import type { Problem } from '../../problems/index.ts'
import { unavailable } from '../error.ts'
import type { EtcdAdmins } from './admin.ts'
import type { SupervisedMember } from './restarts.ts'
import { groupByData, nameOf, surveyVoters } from './survey.ts'

/** etcd's fatal messages for data that differs from that of its peers, or that it cannot read. */
const damage = [
  /data inconsistency|corrupt|crc mismatch|checksum|cannot unmarshal|wal(pb)?: /i,
  /invalid database|bolt|freepages|page \d+|snapshot file doesn't exist/i,
  /failed to (open database|recover|unmarshal|read WAL|open WAL)/i,
]
/** These causes can come with the same words, and a new copy of the data does not cure them. */
const environment = /no space left|permission denied|read-only|allocate/i

/** Returns whether the message with which etcd has ended blames its data. */
export function blamesData(failure: string): boolean {
  const message = failure.replace(/; see \/.*$/, '')
  return damage.some((pattern) => pattern.test(message)) && !environment.test(message)
}

/** Returns the problem of a member whose own data is unusable. */
export function damagedMember(member: SupervisedMember, reason: string): Problem {
  const { host, membership, snapshots } = member
  const others = membership.roster.members.filter(
    (member) => member.isVoter && member.host !== host.hostId,
  )
  const isVoter = membership.roster.members.some(
    (member) => member.isVoter && member.host === host.hostId,
  )
  // The only voter, or one of two, cannot be removed while it is down.
  return isVoter && others.length < 2
    ? { code: 'cluster-data-lost', reason, snapshot: snapshots.last?.path }
    : { code: 'cluster-voter-damaged', reason, host: nameOf(member, host.hostId) }
}

/**
 * Finds the cause of the alarm, and ends the alarm if all voters have the same data, as they do after the removal of
 * the damaged one. @throws StoreError; ApiError if too few voters respond
 */
export async function diagnoseAlarm(
  member: SupervisedMember,
  admins: EtcdAdmins,
): Promise<readonly Problem[]> {
  const { working, down } = await surveyVoters(member, admins)
  const [largest = [], ...rest] = await groupByData(working)
  const differing = rest.flat()
  const reason = 'etcd has raised the alarm CORRUPT, and accepts no changes'
  const hasMajority = largest.length * 2 > working.length + down.length
  if (!hasMajority && down[0] !== undefined) unavailable(`the voter ${down[0].name} is down`)
  if (!hasMajority)
    return [{ code: 'cluster-data-lost', reason, snapshot: member.snapshots.last?.path }]
  const suspects = differing.length > 0 ? differing : down
  if (suspects.length === 0) await largest[0]?.admin.disarm('corrupt')
  return suspects.map(({ name }) => ({ code: 'cluster-voter-damaged', reason, host: name }))
}

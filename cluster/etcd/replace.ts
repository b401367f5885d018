/**
 * `midonet cluster replace-voter`. It only removes the member, which needs no write to the store and so also works
 * during an alarm. The controller then gives the free seat to a host, which copies the data from the leader.
 */
import { poll, retry } from '../../runtime/wait.ts'
import { StoreError } from '../../topology/error.ts'
import { refuse } from '../error.ts'
import { findHost } from '../hosts/commands.ts'
import { tlsFilesOf } from '../membership.ts'
import type { RosterMember } from '../roster.ts'
import { EtcdAdmins } from './admin.ts'
import type { SupervisedMember } from './restarts.ts'
import { groupByData, handOverLeadership, keepsQuorum, nameOf, surveyVoters } from './survey.ts'

const limits = {
  /** etcd rejects a removal for 5 seconds after a member has connected. */
  removal: { everyMs: 500, withinMs: 15_000 },
  successor: { everyMs: 500, withinMs: 90_000 },
} as const

/** Replaces the member of a host, and waits until the cluster has as many voters as before. @throws ApiError */
export async function replaceVoter(
  member: SupervisedMember,
  text: string,
  report: (line: string) => void,
): Promise<void> {
  const { host, store } = member
  const { members } = member.membership.roster
  const found = store && findHost(store, 'host', text)
  if (found === undefined) refuse(`no host is named ${text}; see midonet cluster status`)
  const name = nameOf(member, found.id)
  const seat = members.find((member) => member.host === found.id)
  if (seat === undefined)
    refuse(`${name} is not a voter, so it has no data to replace; see midonet cluster status`)
  const admins = new EtcdAdmins(tlsFilesOf(host.files))
  try {
    const isTransient = (error: unknown) => error instanceof StoreError
    await retry(host, limits.removal, isTransient, () => removeSeat(member, admins, seat))
  } finally {
    admins.close()
  }
  report(`removed the etcd of ${name} from the cluster; waiting for its successor`)
  const kept = members.filter((member) => member !== seat && member.isVoter).map(({ id }) => id)
  const successor = await poll(host, limits.successor, () =>
    member.membership.roster.members.find(
      ({ id, isVoter }) => isVoter && id !== seat.id && !kept.includes(id),
    ),
  )
  if (successor !== undefined)
    return report(`${nameOf(member, successor.host)} has copied the data, and is a voter`)
  refuse(
    `no host has taken the vote of ${name} yet; check with midonet status on ${name} that its agent runs ` +
      'and has a suitable etcd. The cluster keeps trying',
  )
}

/** It can be repeated after each step. */
async function removeSeat(
  member: SupervisedMember,
  admins: EtcdAdmins,
  { id, host }: RosterMember,
): Promise<void> {
  const name = nameOf(member, host)
  const survey = await surveyVoters(member, admins)
  const others = survey.working.filter((voter) => voter.id !== id)
  const down = survey.down.filter((voter) => voter.id !== id).map((voter) => voter.name)
  const restore = `midonet cluster restore --force ${member.snapshots.last?.path ?? 'FILE'}`
  const [first] = others
  if (first === undefined || !keepsQuorum(survey, id))
    refuse(
      down.length > 0
        ? `the cluster has no quorum without ${name}; start ${down.join(' and ')} first`
        : `the cluster has no quorum without ${name}; if its data is damaged, return to a backup with ${restore}`,
    )
  const [, differing] = await groupByData(others)
  if (differing !== undefined)
    refuse(
      `the other voters differ in their data, so ${name} could get a damaged copy; replace the voter that ` +
        `midonet cluster status names, or return to a backup with ${restore}`,
    )
  await handOverLeadership(survey, id)
  if ((await first.admin.members()).some((member) => member.id === id)) await first.admin.remove(id)
  await first.admin.disarm('corrupt')
}

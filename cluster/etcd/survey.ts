/** The voters as one host finds them: which of them work, and whether their data agrees. */
import { StoreError } from '../../topology/error.ts'
import { unavailable } from '../error.ts'
import type { MemberView } from '../host.ts'
import { reachableMembers } from '../membership.ts'
import type { EtcdAdmin, EtcdAdmins, EtcdStatus } from './admin.ts'

/** A voter that has a leader, and has applied all changes. */
export interface WorkingVoter {
  readonly id: string
  readonly name: string
  readonly admin: EtcdAdmin
  readonly status: EtcdStatus
}

/** All voters. */
export interface Survey {
  readonly working: readonly WorkingVoter[]
  readonly down: readonly Pick<WorkingVoter, 'id' | 'name'>[]
}

/** Returns the word by which a command names a host. */
export function nameOf({ store }: MemberView, host: string): string {
  const name = store?.get('host', host)?.name ?? ''
  const isUnique = store?.list('host').filter((host) => host.name === name).length === 1
  return isUnique && /^\w[\w.-]*$/.test(name) ? name : host
}

/** Asks each member. etcd's own list decides which members vote, because the roster follows it with a delay. */
export async function surveyVoters(member: MemberView, admins: EtcdAdmins): Promise<Survey> {
  const seats = reachableMembers(member.membership, member.host.hostId)
  const found = await Promise.all(
    seats.map(async ({ id, host, address }) => {
      const status = await workingStatus(admins, address)
      if (status?.id !== id) return []
      return [{ id, name: nameOf(member, host), admin: admins.at(address), status }]
    }),
  )
  const working = found.flat()
  const listed = await working[0]?.admin.members()
  const voters =
    listed?.filter(({ isLearner }) => !isLearner) ?? seats.filter(({ isVoter }) => isVoter)
  return {
    working: working.filter(({ id }) => voters.some((voter) => voter.id === id)),
    down: voters
      .filter(({ id }) => !working.some((voter) => voter.id === id))
      .map(({ id }) => ({
        id,
        name: nameOf(member, seats.find((seat) => seat.id === id)?.host ?? id),
      })),
  }
}

/** Returns the status of a member if it can serve a read, which needs a quorum and the latest data. */
export async function workingStatus(
  admins: EtcdAdmins,
  address: string,
): Promise<EtcdStatus | undefined> {
  const status = await admins.statusAt(address)
  if (status?.leader === undefined) return undefined
  try {
    await admins.at(address).client.range({ key: '/' })
    return status
  } catch (error) {
    if (error instanceof StoreError) return undefined
    throw error
  }
}

/** Returns whether the voters other than one have a quorum. */
export function keepsQuorum({ working, down }: Survey, without: string): boolean {
  return working.filter(({ id }) => id !== without).length * 2 > working.length + down.length
}

/**
 * Groups voters by their data, the largest group first. An alarm does not identify the damaged member: a damaged
 * leader blames a follower, and old releases name none. @throws StoreError; ApiError during a compaction
 */
export async function groupByData(
  voters: readonly WorkingVoter[],
): Promise<readonly (readonly WorkingVoter[])[]> {
  const hashesAt = (revision: number) =>
    Promise.all(voters.map(({ admin }) => admin.hash(revision)))
  // An alarm stops all writes, so even the revisions must be equal then.
  const isFrozen = voters.every(({ status }) => status.hasCorruption)
  const current = await hashesAt(0)
  const revisions = current.map(({ revision }) => revision)
  const isComparable = isFrozen || new Set(revisions).size === 1
  const hashes = isComparable ? current : await hashesAt(Math.min(...revisions))
  if (!isFrozen && new Set(hashes.map(({ compacted }) => compacted)).size > 1)
    unavailable('the voters are compacting their data; try again')
  const keys = hashes.map(({ hash, revision }) => `${hash}/${isFrozen && revision}`)
  return [...new Set(keys)]
    .map((key) => voters.filter((_, at) => keys[at] === key))
    .sort((a, b) => b.length - a.length)
}

/** Moves the leadership from a member to another voter, which spares the cluster an election. */
export async function handOverLeadership({ working }: Survey, from: string): Promise<void> {
  const leader = working.find(({ id, status }) => id === from && status.leader === id)
  const successor = working.find(({ id }) => id !== from)
  if (leader !== undefined && successor !== undefined) await leader.admin.moveLeader(successor.id)
}

/**
 * The promotion, repair and defragmentation of etcd's members, and recovery from a full database. etcd compacts its
 * history by itself.
 */
import { StoreError } from '../../topology/error.ts'
import type { EtcdAdmin, EtcdStatus } from './admin.ts'
import { readStoredCluster } from './database.ts'

/** A file is defragmented when half of it and this many bytes are free. */
const freeBytes = 100 * 2 ** 20

/** A new learner normally catches up within this time. */
const catchUpMs = 10_000

/** Promotes a learner. The rejection of a young one is no failure, so the controller asks again without a backoff. */
export async function promoteSoon(admin: EtcdAdmin, id: string, ageMs: number): Promise<void> {
  try {
    await admin.promote(id)
  } catch (error) {
    if (!(error instanceof StoreError) || ageMs > catchUpMs) throw error
  }
}

/**
 * Corrects the voters that a release from 3.5.1 to 3.5.19 has left as learners in a member's database. A later release
 * corrects an entry only when that voter starts, so the member that was upgraded last keeps them all. Any update of a
 * voter writes its entry again.
 */
export async function repairLearners({ admin, status }: Responding, data: string): Promise<void> {
  if (!(Number(/^3\.5\.(\d+)/.exec(status.version)?.[1]) >= 20)) return
  const { learners = [] } = readStoredCluster(data) ?? {}
  if (learners.length === 0) return
  for (const {
    id,
    isLearner,
    urls: [url],
  } of await admin.members())
    if (learners.includes(id) && !isLearner && url !== undefined) await admin.setUrl(id, url)
}

/** A voter that responds. */
export interface Responding {
  readonly admin: EtcdAdmin
  readonly status: EtcdStatus
}

/**
 * Defragments the members one at a time, because each serves nothing in the meantime. The leader hands over its role
 * instead, and its successor continues. Call this only on the leader, while all voters respond.
 */
export async function maintainMembers(
  voters: readonly Responding[],
  least = freeBytes,
): Promise<void> {
  const leader = voters.find(({ status }) => status.id === status.leader)
  if (leader === undefined) return
  const followers = voters.filter((voter) => voter !== leader)
  const full = await leader.admin.alarmed('full')
  if (full.length > 0) {
    // The revision is already compacted if an earlier attempt failed later.
    await leader.admin.client.compact(leader.status.revision).catch(() => {})
    // No write succeeds anyway, so the leader keeps its role.
    for (const { admin } of [...followers, leader]) await admin.defragment()
    return leader.admin.disarm('full')
  }
  const isSparse = ({ status: { size, used } }: Responding) =>
    size - used > Math.max(least, size / 2)
  for (const { admin } of followers.filter(isSparse)) await admin.defragment()
  if (!isSparse(leader)) return
  const [successor] = followers
  await (successor ? leader.admin.moveLeader(successor.status.id) : leader.admin.defragment())
}

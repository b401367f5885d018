/** Defragmentation of etcd's members, and recovery from a full database. etcd compacts its history by itself. */
import type { EtcdAdmin, EtcdStatus } from './admin.ts'

/** A file is defragmented when half of it and this many bytes are free. */
const freeBytes = 100 * 2 ** 20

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
  const followers = voters.filter((one) => one !== leader)
  const full = await leader.admin.fullMembers()
  if (full.length > 0) {
    // The revision is already compacted if an earlier attempt failed later.
    await leader.admin.client.compact(leader.status.revision).catch(() => {})
    // No write succeeds anyway, so the leader keeps its role.
    for (const { admin } of [...followers, leader]) await admin.defragment()
    for (const member of full) await leader.admin.disarm(member)
    return
  }
  const isSparse = ({ status: { size, used } }: Responding) =>
    size - used > Math.max(least, size / 2)
  for (const { admin } of followers.filter(isSparse)) await admin.defragment()
  if (!isSparse(leader)) return
  const [successor] = followers
  await (successor ? leader.admin.moveLeader(successor.status.id) : leader.admin.defragment())
}

/** The data of `midonet cluster status`. It asks each member of etcd, so it also works without a quorum. */
import { X509Certificate } from 'node:crypto'
import type { ClusterHostStatus, MemberStatus } from '../api/cluster.ts'
import { describeProblems } from '../text/problem/index.ts'
import { StoreError } from '../topology/error.ts'
import { waitProblem } from '../topology/recovery.ts'
import { fingerprintOf, readCredentials } from './credentials.ts'
import { EtcdAdmins } from './etcd/admin.ts'
import { targetOf } from './etcd/voters.ts'
import { isEncrypted } from './host.ts'
import type { Member } from './member.ts'
import { reachableMembers, tlsFilesOf } from './membership.ts'
import { type Records, readRecords, stayingHosts, wantedVoters } from './registry.ts'

/** Returns the state of the cluster as this member sees it. */
export async function describeCluster(member: Member): Promise<MemberStatus> {
  const { host: own, membership, store } = member
  const { generation } = membership.roster
  const members = reachableMembers(membership, own.hostId)
  const admins = new EtcdAdmins(tlsFilesOf(own.files))
  const statuses = await Promise.all(members.map(({ address }) => admins.statusAt(address)))
  const seats = members.map((one, at) => {
    const status = statuses[at]?.id === one.id ? statuses[at] : undefined
    return { ...one, status, isWorking: one.isVoter && status?.leader !== undefined }
  })
  const working = seats.filter(({ isWorking }) => isWorking)
  const asked = working.find(({ status }) => status?.leader === status?.id) ?? working[0]
  let records: Records | undefined
  try {
    records = asked && (await readRecords(admins.at(asked.address).client))
  } catch (error) {
    // A missing quorum permits a recovery, so no other failure may look like it.
    if (!(error instanceof StoreError)) throw error
  } finally {
    admins.close()
  }
  const ids = new Set([
    ...(store?.list('host') ?? []).map(({ id }) => id),
    ...seats.map(({ host }) => host),
  ])
  const hosts = [...ids].map((id): ClusterHostStatus => {
    const seat = seats.find(({ host }) => host === id)
    const record = records?.host.find((one) => one.id === id)
    const { status } = seat ?? {}
    const isAlive = store?.get('hostAlive', id) !== undefined
    return {
      id,
      name: store?.get('host', id)?.name ?? record?.name ?? id,
      address: id === own.hostId ? membership.address : (record?.address ?? seat?.address),
      isLocal: id === own.hostId,
      role: seat === undefined ? 'client' : seat.isVoter ? 'voter' : 'learner',
      isLeader: status !== undefined && status.leader === status.id,
      agent: records === undefined ? 'unknown' : isAlive ? 'alive' : 'down',
      etcd: seat && (status === undefined ? 'down' : status.leader ? 'up' : 'no-leader'),
      etcdVersion: status?.version,
      etcdBytes: status?.size,
    }
  })
  const voters = seats.filter(({ isVoter }) => isVoter).length
  const { ca, cert } = readCredentials(own.files)
  const staying = records && stayingHosts(records).length
  return {
    id: fingerprintOf(ca).slice(0, 12),
    generation,
    hasQuorum: records !== undefined,
    voters,
    votersWanted: records && targetOf(staying ?? 0, wantedVoters(records)),
    mayStop: working.filter(({ host }) => host !== own.hostId).length * 2 > voters,
    encrypts: isEncrypted(own, membership),
    certificateExpires: new Date(new X509Certificate(cert).validTo).toISOString(),
    lastSnapshot: member.snapshots.last,
    hosts: hosts.toSorted((a, b) => a.name.localeCompare(b.name)),
    problems: describeProblems([
      ...member.problems,
      ...[store?.problem, store && waitProblem(store)].filter((one) => one !== undefined),
    ]),
  }
}

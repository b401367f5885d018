/** The state of a cluster's hosts and of etcd's members. It asks each member, so it also works without a quorum. */
import { X509Certificate } from 'node:crypto'
import type { ClusterHostStatus, JoiningHost, MemberStatus } from '../api/cluster.ts'
import { describeProblems } from '../problems/index.ts'
import { orAfter } from '../runtime/wait.ts'
import { StoreError } from '../topology/error.ts'
import type { Store } from '../topology/store/store.ts'
import { fingerprintOf, readCredentials } from './credentials.ts'
import { EtcdAdmins, type EtcdStatus } from './etcd/admin.ts'
import { targetOf } from './etcd/voters.ts'
import { isEncrypted } from './host.ts'
import type { Member } from './member.ts'
import { publicAddressOf, reachableMembers, tlsFilesOf } from './membership.ts'
import { type Records, readRecords, stayingHosts, wantedVoters } from './registry.ts'
import type { RosterMember } from './roster.ts'
import { describeTraffic } from './tunnels.ts'

/** The time limit of a read through the store's connection. It equals that of two probes of a member. */
const storeMs = 4_000

/** A member of etcd with its answer. */
interface Seat extends RosterMember {
  readonly status: EtcdStatus | undefined
}

/** The answers of etcd. */
interface Survey {
  readonly seats: readonly Seat[]
  readonly records: Records | undefined
  readonly hasQuorum: boolean
  /** True if the store works although no member has answered, so that the probes prove nothing. */
  readonly isInconclusive: boolean
}

/** Returns the state of the cluster as this member sees it. verdict.ts adds the tunnels and the other problems. */
export async function describeCluster(member: Member): Promise<MemberStatus> {
  const { host: own, membership, store } = member
  const survey = await askMembers(member)
  const { seats, records, hasQuorum, isInconclusive } = survey
  const ids = new Set([
    ...(store?.list('host') ?? []).map(({ id }) => id),
    ...seats.map(({ host }) => host),
  ])
  const voters = seats.filter(({ isVoter }) => isVoter)
  const working = voters.filter((voter) => (isInconclusive ? !voter.isDown : isWorking(voter)))
  const { ca, cert } = readCredentials(own.files)
  const staying = records && stayingHosts(records).length
  return {
    id: fingerprintOf(ca).slice(0, 12),
    generation: membership.roster.generation,
    hasQuorum,
    voters: voters.length,
    votersWanted: records && targetOf(staying ?? 0, wantedVoters(records)),
    mayStop: working.filter(({ host }) => host !== own.hostId).length * 2 > voters.length,
    ...describeTraffic(store, isEncrypted(own, membership) ? own.hostId : undefined),
    certificateExpires: new Date(new X509Certificate(cert).validTo).toISOString(),
    lastSnapshot: member.snapshots.last,
    hosts: [...ids]
      .map((id) => describeHost(member, survey, id))
      .sort((a, b) => a.name.localeCompare(b.name)),
    joining: joiningHosts(records).filter(({ id }) => !ids.has(id)),
    problems: describeProblems(member.problems),
  }
}

function isWorking({ isVoter, status }: Seat): boolean {
  return isVoter && status?.leader !== undefined
}

async function askMembers({ host, membership, store }: Member): Promise<Survey> {
  const admins = new EtcdAdmins(tlsFilesOf(host.files))
  // The handshake of a new connection can exceed the time limit on a busy host, so one failure proves nothing.
  const ask = async (member: RosterMember): Promise<Seat> => {
    const status =
      (await admins.statusAt(member.address)) ?? (await admins.statusAt(member.address))
    return { ...member, status: status?.id === member.id ? status : undefined }
  }
  try {
    const [isStoreWorking, seats] = await Promise.all([
      store !== undefined && readsQuorum(store),
      Promise.all(reachableMembers(membership, host.hostId).map(ask)),
    ])
    const working = seats.filter(isWorking)
    const asked = working.find(({ status }) => status?.leader === status?.id) ?? working[0]
    const records = asked && (await unlessOutage(readRecords(admins.at(asked.address).client)))
    const isInconclusive = isStoreWorking && working.length === 0
    return { seats, records, hasQuorum: isStoreWorking || records !== undefined, isInconclusive }
  } finally {
    admins.close()
  }
}

/** Returns whether a linearizable read, which needs a quorum, succeeds on the connection that the agent has. */
async function readsQuorum(store: Store): Promise<boolean> {
  if (store.problem?.code === 'store-unreachable') return false
  const read = unlessOutage(store.check(() => {}).then(() => true))
  return (await orAfter(storeMs, read, false)) === true
}

/** A missing quorum permits a recovery, so no other failure may look like it. */
async function unlessOutage<T>(work: Promise<T>): Promise<T | undefined> {
  try {
    return await work
  } catch (error) {
    if (error instanceof StoreError) return undefined
    throw error
  }
}

function describeHost(
  { host: own, membership, store }: Member,
  { seats, records, hasQuorum, isInconclusive }: Survey,
  id: string,
): ClusterHostStatus {
  const seat = seats.find(({ host }) => host === id)
  const record = records?.host.find((record) => record.id === id)
  const { status } = seat ?? {}
  const isLocal = id === own.hostId
  // A replica that does not follow etcd lists the agents of an earlier time.
  const isCurrent = hasQuorum && store !== undefined && store.problem?.code !== 'store-unreachable'
  const isAlive = store?.get('hostAlive', id) !== undefined
  const etcd = status === undefined ? 'down' : status.leader ? 'up' : 'no-leader'
  return {
    id,
    name: store?.get('host', id)?.name ?? record?.name ?? id,
    address: isLocal ? publicAddressOf(membership) : (record?.address ?? seat?.address),
    isLocal,
    role: seat === undefined ? 'client' : seat.isVoter ? 'voter' : 'learner',
    isLeader: status !== undefined && status.leader === status.id,
    agent: !isCurrent ? 'unknown' : isAlive ? 'alive' : 'down',
    etcd: seat && (isInconclusive ? 'unknown' : etcd),
    etcdVersion: status?.version,
    etcdBytes: status?.size,
    encryption: store?.get('hostKey', id)?.mode ?? 'off',
  }
}

function joiningHosts(records: Records | undefined): readonly JoiningHost[] {
  return (records?.host ?? [])
    .filter(({ state }) => state === 'joining')
    .map(({ id, name, address, sinceMs }) => ({
      id,
      name,
      address,
      since: new Date(sinceMs).toISOString(),
    }))
}

/** The operations behind `midonet cluster`. Each checks first, and can be interrupted and repeated. */
import type { ClusterRequest, ClusterResult } from '../api/cluster.ts'
import { describeProblems } from '../problems/index.ts'
import { StoreError } from '../topology/error.ts'
import type { Store } from '../topology/store/store.ts'
import { manageTokens } from './access/tokens.ts'
import { createBackup } from './backup.ts'
import { createCluster, greet, joinCluster } from './bootstrap.ts'
import { fingerprintOf, readCredentials } from './credentials.ts'
import { refuse } from './error.ts'
import { replaceVoter } from './etcd/replace.ts'
import { type ClusterDependencies, type Report, withEtcd } from './host.ts'
import { reconnect, setAddress } from './identity/address.ts'
import { hasTwinAt } from './identity/twin.ts'
import type { Member } from './member.ts'
import { publicAddressOf } from './membership.ts'
import { disown, moveOut } from './move.ts'
import { whenStoreResponds } from './patience.ts'
import { recover, restore, rotate } from './recovery/recovery.ts'
import { put } from './registry.ts'
import { describeCluster } from './status.ts'
import { parseToken } from './token.ts'

const handoverMs = 120_000

type RequestOf<K> = Extract<ClusterRequest, { readonly operation: K }>

/** The inputs of an operation. */
export interface OperationDependencies {
  readonly host: ClusterDependencies
  /** Undefined on a single host. */
  readonly member: Member | undefined
  readonly store: Store
  readonly report: Report
}

/** Runs an operation. @throws ApiError; StoreError */
export async function operate(
  dependencies: OperationDependencies,
  request: ClusterRequest,
): Promise<ClusterResult> {
  const { host, member, store, report } = dependencies
  if (member?.presence.isConfirmed === false && !['leave', 'address'].includes(request.operation))
    refuse(describeProblems(member.presence.problems)[0]?.message ?? 'the agent is starting')
  if (request.operation === 'init') return init(dependencies, request)
  if (request.operation === 'join') return join(dependencies, request)
  if (request.operation === 'restore') return restore(dependencies, request, report).then(done)
  if (member === undefined && request.operation === 'leave') {
    report('this host is not in a cluster')
    return {}
  }
  if (member === undefined)
    refuse(
      host.settings.store.startsWith('etcd:')
        ? 'this host uses an etcd that MidoNet does not manage; use etcdctl instead'
        : 'this host is not in a cluster; run midonet cluster init, or midonet cluster join TOKEN',
    )
  switch (request.operation) {
    case 'backup':
      return {
        text: await whenStoreResponds(store, () => createBackup(host, member.membership, store)),
      }
    case 'recover':
      return recover(member, report).then(done)
    case 'rotate':
      return rotate(member, store, report).then(done)
    case 'follow':
      return member.successor.follow().then(done)
    case 'address':
      return setAddress(member, request, report).then(done)
    case 'reconnect':
      return reconnect(member, report).then(done)
    case 'leave':
      return leave({ member, store, report }, request.force).then(done)
    case 'replace-voter':
      return replaceVoter(member, request.host, report).then(done)
    case 'voters':
      return whenStoreResponds(store, () => setVoters(member, request.count)).then(done)
    default:
      return whenStoreResponds(store, () => manageTokens(member, request))
  }
}

async function setVoters(
  { host, membership }: Member,
  count: RequestOf<'voters'>['count'],
): Promise<void> {
  await withEtcd(host, membership, (client) =>
    client.txn([], [put('setting', { id: 'voters', value: count })]),
  )
}

function done(): ClusterResult {
  return {}
}

async function init({ host, member, report }: OperationDependencies, request: RequestOf<'init'>) {
  if (member === undefined) await createCluster(host, request, report)
  else if (member.membership.encrypts !== request.encrypts)
    refuse('this host is already in a cluster with other options; run midonet cluster leave first')
  else if (member.isElsewhere(request)) refuseElsewhere(member)
  else report('this host is already in a cluster')
  return {}
}

async function join(
  { host, member, store, report }: OperationDependencies,
  request: RequestOf<'join'>,
): Promise<ClusterResult> {
  const token = parseToken(request.token)
  if (member === undefined) await joinCluster(host, { ...request, token, own: store }, report)
  else if (fingerprintOf(readCredentials(host.files).ca) !== token.fingerprint) {
    const isAlone = store.list('host').length === 1 && store.problem === undefined
    if (!isAlone || member.isRemoved)
      refuse('this host belongs to another cluster; run midonet cluster leave first')
    await greet(host, token, report)
    report('this host is the only one in its cluster, and leaves that first')
    await leave({ member, store, report }, false)
    return { repeats: true }
  } else if (member.isRemoved)
    refuse('this host was removed from the cluster; run midonet cluster leave first')
  else if (member.isElsewhere(request)) refuseElsewhere(member)
  else report('this host is already a member of the cluster')
  return {}
}

function refuseElsewhere({ membership }: Member): never {
  return refuse(
    `this host is already a member at ${publicAddressOf(membership)}; change that with midonet cluster address`,
  )
}

async function leave(
  { member, store, report }: { member: Member; store: Store; report: Report },
  force: boolean,
): Promise<void> {
  const { host } = member
  if (!member.presence.isConfirmed) return await leaveUnconfirmed(member, force)
  if (!force && !member.isRemoved) await whenStoreResponds(store, () => handOver(member, report))
  else if (!member.isRemoved && store.problem === undefined)
    // A host that leaves keeps its token, unlike one that is removed.
    await member.announce('leaving').catch((error) => {
      if (!(error instanceof StoreError)) throw error
    })
  await member.pauseFor(async () =>
    host.restart(() => moveOut(host, member.membership, member.isRemoved)),
  )
}

async function handOver(member: Member, report: Report): Promise<void> {
  const { hasQuorum, hosts } = await describeCluster(member)
  const remedy = 'repair the cluster first, or add --force to leave without it'
  if (!hasQuorum) refuse(`the cluster has no quorum; ${remedy}`)
  if (hosts.length === 1) return
  const { ledger } = member.membership.roster
  if (ledger.hosts.every(({ id, noVote }) => noVote === true || id === member.host.hostId))
    refuse('no other host may vote; add one, or add --force to leave the cluster without a voter')
  // A host without a vote must not get one now.
  await member.announce('leaving')
  if (!member.hasSeat) return
  report('handing over the vote of this host')
  if (await member.untilUnseated(handoverMs)) return
  await member.announce('member')
  refuse(`no other host has taken over the vote of this host; ${remedy}`)
}

/** A machine that may be a copy must not remove the original from the cluster. */
async function leaveUnconfirmed(member: Member, force: boolean): Promise<void> {
  const { host, membership } = member
  const address = publicAddressOf(membership)
  if (!force && !(await hasTwinAt(host.files, address)))
    refuse(
      `no machine at ${address} answers as this host. If this one is a copy, add --force, which gives it a new id ` +
        'and no networks; otherwise run midonet cluster address first',
    )
  await member.pauseFor(async () => host.restart(() => disown(host)))
}

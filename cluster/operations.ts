/** The operations behind `midonet cluster`. Each checks first, and can be interrupted and repeated. */
import { existsSync } from 'node:fs'
import type { ClusterRequest, ClusterResult } from '../api/cluster.ts'
import { errorMessage } from '../text/error.ts'
import { writeSecretFile } from '../text/file.ts'
import { openMemoryStore } from '../topology/store/memory.ts'
import type { Store } from '../topology/store/store.ts'
import { importText } from '../topology/store/transfer.ts'
import { createBackup, parseBackup } from './backup.ts'
import { checkConflicts, createCluster, joinCluster, type Report } from './bootstrap.ts'
import { checkClock, findPlace } from './checks.ts'
import { digestOf, fingerprintOf, readAuthority, readCredentials } from './credentials.ts'
import { refuse } from './error.ts'
import { installEtcd, installedEtcd } from './etcd/process.ts'
import { replaceVoter } from './etcd/replace.ts'
import { createGeneration, type Origin } from './generation.ts'
import { type ClusterDependencies, issueOwn, withEtcd } from './host.ts'
import { type Member, register } from './member.ts'
import { saveMembership } from './membership.ts'
import { moveOut, using } from './move.ts'
import { put, readRecords, remove } from './registry.ts'
import { voterAddresses } from './roster.ts'
import { describeCluster } from './status.ts'
import { formatToken, newToken, parseToken } from './token.ts'

const limits = { tokens: 100, handoverMs: 120_000 } as const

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
  if (request.operation === 'init') return init(dependencies, request)
  if (request.operation === 'join') return join(dependencies, request)
  if (request.operation === 'restore') return restore(dependencies, request)
  const { host, member, store, report } = dependencies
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
      return { text: await createBackup(host, member.membership, store) }
    case 'recover':
      return recover(member, report)
    case 'leave':
      return leave(member, request.force, report)
    case 'replace-voter':
      await replaceVoter(member, request.host, report)
      return {}
    case 'voters':
      await withEtcd(host, member.membership, (client) =>
        client.txn([], [put('setting', { id: 'voters', value: request.count })]),
      )
      return {}
    default:
      return manageTokens(member, request)
  }
}

async function init({ host, member, report }: OperationDependencies, request: RequestOf<'init'>) {
  const { address, encrypts } = request
  if (member === undefined) await createCluster(host, { address, encrypts }, report)
  else if (member.membership.encrypts !== encrypts || isElsewhere(member, address))
    refuse('this host is already in a cluster with other options; run midonet cluster leave first')
  else report('this host is already in a cluster')
  return {}
}

async function join(
  { host, member, store, report }: OperationDependencies,
  request: RequestOf<'join'>,
) {
  const token = parseToken(request.token)
  const { address } = request
  if (member === undefined) await joinCluster(host, { token, address, own: store }, report)
  else if (fingerprintOf(readCredentials(host.files).ca) !== token.fingerprint)
    refuse('this host belongs to another cluster; run midonet cluster leave first')
  else if (isRemoved(member))
    refuse('this host was removed from the cluster; run midonet cluster leave first')
  else if (isElsewhere(member, address))
    refuse(`this host is a member at ${member.membership.address}; run midonet cluster leave first`)
  else report('this host is already a member of the cluster')
  return {}
}

function isElsewhere({ host, membership }: Member, address: string | undefined): boolean {
  return address !== undefined && findPlace(host, address)?.address !== membership.address
}

function isRemoved({ isRevoked, store, host }: Member): boolean {
  return isRevoked || store?.get('removedHost', host.hostId) !== undefined
}

function manageTokens(
  { host, membership }: Member,
  request: RequestOf<'token' | 'tokens' | 'revoke'>,
): Promise<ClusterResult> {
  return withEtcd(host, membership, async (client) => {
    const valid = (await readRecords(client)).token.filter((one) => one.expiresMs > Date.now())
    const describe = ({ id, expiresMs }: (typeof valid)[number]) => ({
      id,
      expires: new Date(expiresMs).toISOString(),
    })
    if (request.operation === 'tokens') return { tokens: valid.map(describe) }
    if (request.operation === 'revoke') {
      const id = request.id.length > 6 ? parseToken(request.id).id : request.id
      const known = valid.find((one) => one.id === id)
      if (known === undefined)
        refuse(`no valid token has the id ${id}; midonet cluster token list shows the ids`)
      await client.txn([], [remove('token', id)])
      return { tokens: [describe(known)] }
    }
    if (valid.length >= limits.tokens)
      refuse(
        `the cluster has ${limits.tokens} tokens; remove one with midonet cluster token revoke ID`,
      )
    const fingerprint = fingerprintOf(readCredentials(host.files).ca)
    const token = newToken(voterAddresses(membership.roster), fingerprint)
    const record = {
      id: token.id,
      digest: digestOf(token.secret),
      expiresMs: Date.now() + request.ttlMs,
    }
    await client.txn([], [put('token', record)])
    return { text: formatToken(token), tokens: [describe(record)] }
  })
}

async function restore(
  { host, member, store, report }: OperationDependencies,
  request: RequestOf<'restore'>,
) {
  const backup = parseBackup(request.text)
  await using(openMemoryStore(), async (scratch) => {
    await importText(scratch, backup.topology).catch((error) =>
      refuse(`the topology of the backup is invalid: ${errorMessage(error)}`, error),
    )
    if (member === undefined) await checkConflicts(scratch, store, host.hostId)
    else if (scratch.get('removedHost', host.hostId) !== undefined || isRemoved(member))
      refuse('this host was removed from the cluster; restore the backup on another host')
  })
  report(`checked the backup of ${backup.created}`)
  const { address } = request
  if (member === undefined) {
    await createCluster(host, { address, encrypts: backup.encrypts, backup }, report)
    return {}
  }
  const { authority } = backup
  const { ca, key } = readCredentials(host.files)
  if (fingerprintOf(authority.certificate) !== fingerprintOf(ca))
    refuse('the backup is from another cluster; run midonet cluster leave first')
  if (isElsewhere(member, address))
    refuse(`this host is a member at ${member.membership.address}; omit --address`)
  if ((await installedEtcd()) === undefined)
    refuse(`this host has no suitable etcd; ${installEtcd}`)
  if ((await describeCluster(member)).hasQuorum) {
    if (!request.force)
      refuse(
        'the cluster is working, and a restore undoes its changes since the backup; add --force',
      )
    report(`to undo this, restore ${await member.snapshots.save(store)}`)
  }
  await replaceGeneration(member, { authority, backup }, async () => {
    writeSecretFile(host.files.caKey, authority.key)
    await issueOwn(host, authority, { key, address: member.membership.address })
  })
  report('restored the store on this host; the other hosts follow by themselves')
  return {}
}

async function recover(member: Member, report: Report): Promise<ClusterResult> {
  const { host, membership } = member
  const { members, generation } = membership.roster
  if (isRemoved(member)) refuse('this host was removed from the cluster; use another host')
  const status = await describeCluster(member)
  if (status.hasQuorum) {
    report('the cluster has a quorum, so there is nothing to recover')
    return {}
  }
  const own = members.find((one) => one.host === host.hostId && one.isVoter)
  const data = own && host.etcd.dataOf(generation, own.id)
  const authority = readAuthority(host.files)
  if (data === undefined || authority === undefined || !existsSync(`${data}/member/wal`))
    refuse(
      'this host has no data of etcd; run the command on a surviving voter, or midonet cluster restore FILE',
    )
  report('checked that the cluster has no quorum')
  await replaceGeneration(member, { authority, data })
  report('this host is now the only voter; the other hosts follow by themselves')
  return {}
}

function replaceGeneration(
  member: Member,
  origin: Omit<Origin, 'address' | 'previous'>,
  prepare?: () => Promise<void>,
): Promise<void> {
  checkClock()
  return member.pauseFor(async () => {
    const { host, membership } = member
    await prepare?.()
    const { address, roster: previous } = membership
    const roster = await createGeneration(host, { ...origin, address, previous })
    saveMembership(host.files, { ...membership, roster })
    host.restart()
  })
}

async function leave(member: Member, force: boolean, report: Report): Promise<ClusterResult> {
  const { host } = member
  if (!force && !member.isRevoked) {
    const { hasQuorum, hosts } = await describeCluster(member)
    const remedy = 'repair the cluster first, or add --force to leave without it'
    if (!hasQuorum) refuse(`the cluster has no quorum; ${remedy}`)
    // A host without a vote must not get one now.
    if (hosts.length > 1) await register(host, member.membership, 'leaving')
    if (member.hasSeat && hosts.length > 1) {
      report('handing over the vote of this host')
      if (!(await member.untilUnseated(limits.handoverMs))) {
        await register(host, member.membership)
        refuse(`no other host has taken over the vote of this host; ${remedy}`)
      }
    }
  }
  await member.pauseFor(async () =>
    host.restart(() => moveOut(host, member.membership, member.isRevoked)),
  )
  return {}
}

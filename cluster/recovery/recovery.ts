/** `recover`, `restore` and `rotate`: the ways in which a member becomes the only voter of a new generation. */

import type { ClusterRequest } from '../../api/cluster.ts'
import { writeSecretFile } from '../../files/file.ts'
import { formatProblem } from '../../problems/index.ts'
import { formatRead } from '../../topology/host-format.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { errorMessage } from '../../values/error.ts'
import { changeCredentials } from '../access/credential-change.ts'
import { amendRoster } from '../access/draft.ts'
import { type Backup, parseBackup } from '../backup.ts'
import { checkConflicts, createCluster } from '../bootstrap.ts'
import { checkClock } from '../checks.ts'
import { type Authority, fingerprintOf, readAuthority, readCredentials } from '../credentials.ts'
import { refuse } from '../error.ts'
import { requireEtcd } from '../etcd/binary.ts'
import { type ClusterDependencies, issueOwn, type Report } from '../host.ts'
import type { Member } from '../member.ts'
import { saveMembership } from '../membership.ts'
import { using } from '../move.ts'
import { whenStoreResponds } from '../patience.ts'
import type { HostRecord } from '../registry.ts'
import { voterAddresses } from '../roster.ts'
import { type Content, createGeneration } from './generation.ts'
import { confirmLostQuorum, ownData, requireNoRefusal, type Standing } from './standing.ts'

/** Restores a backup, on a member or on a single host. @throws ApiError; StoreError */
export async function restore(
  { host, member, store }: { host: ClusterDependencies; member: Member | undefined; store: Store },
  request: Extract<ClusterRequest, { readonly operation: 'restore' }>,
  report: Report,
): Promise<void> {
  const backup = parseBackup(request.text)
  await using(openMemoryStore(), async (scratch) => {
    await importText(scratch, backup.topology).catch((error) =>
      refuse(`the topology of the backup is invalid: ${errorMessage(error)}`, error),
    )
    if (member === undefined) await checkConflicts(scratch, store, host.hostId)
    else if (scratch.get('removedHost', host.hostId) !== undefined || member.isRemoved)
      refuse('this host was removed from the cluster; restore the backup on another host')
  })
  report(`checked the backup of ${backup.created}`)
  if (member === undefined)
    return await createCluster(host, { ...request, encrypts: backup.encrypts, backup }, report)
  if (member.isElsewhere(request))
    refuse(`this host is a member at ${member.membership.address}; omit --address and --advertise`)
  const authority = authorityFor(member, backup)
  await requireEtcd()
  report('checking whether the cluster has a quorum')
  if ((await confirmLostCluster(member)) === undefined) {
    if (!request.force)
      refuse(
        'the cluster is working, and a restore undoes its changes since the backup; add --force',
      )
    report(
      `to undo this, run: midonet cluster restore --force ${await member.snapshots.save(store)}`,
    )
  }
  await replaceGeneration(member, { authority, backup })
  report('restored the store on this host; the other hosts follow by themselves')
}

/** A backup from before a rotation must not bring its authority back. Without the current key, a new one is made. */
function authorityFor({ host, membership }: Member, { authority }: Backup): Authority | undefined {
  const fingerprint = fingerprintOf(authority.certificate)
  if (fingerprint === fingerprintOf(readCredentials(host.files).ca)) return authority
  if (!membership.roster.ledger.formerAuthorities.includes(fingerprint))
    refuse('the backup is from another cluster; run midonet cluster leave first')
  return readAuthority(host.files)
}

/** A removed host sees no quorum either. It may learn of its removal only during the wait. @throws ApiError */
async function confirmLostCluster(member: Member): Promise<readonly Standing[] | undefined> {
  const requireMember = () => {
    if (member.isRemoved) refuse(formatProblem({ code: 'cluster-revoked' }))
  }
  requireMember()
  const standings = await confirmLostQuorum(member)
  requireMember()
  if (standings !== undefined) await requireNoRefusal(member)
  return standings
}

/** Continues the cluster on this host after its quorum is lost. @throws ApiError */
export async function recover(member: Member, report: Report): Promise<void> {
  await requireEtcd()
  report('checking that the cluster has lost its quorum')
  const standings = await confirmLostCluster(member)
  if (standings === undefined)
    return report(
      member.store?.problem?.code === 'store-unreachable'
        ? 'the cluster has a quorum, so there is nothing to recover; this host cannot reach it'
        : 'the cluster has a quorum, so there is nothing to recover',
    )
  const [own, ...others] = standings
  const better = others.find(({ revision = -1 }) => revision > (own?.revision ?? -1))
  if (better !== undefined) {
    const name = member.store?.get('host', better.id)?.name ?? better.address
    refuse(
      `the voter ${name} is running and has newer data; run midonet cluster recover there, or stop its agent`,
    )
  }
  report('checked that the cluster has no quorum')
  for (const { host, address, isVoter } of member.membership.roster.members) {
    if (!isVoter || host === member.host.hostId) continue
    const standing = others.find(({ id }) => id === host)
    if (standing !== undefined && !standing.isEtcdSilent) continue
    const voter = `the voter ${member.store?.get('host', host)?.name ?? address}`
    const silent = standing === undefined ? voter : `the etcd of ${voter}`
    report(`warning: ${silent} did not answer; changes that only it has are not kept`)
  }
  const { files, hostId } = member.host
  const isFollowed =
    readAuthority(files) !== undefined ||
    member.membership.roster.ledger.hosts.some(({ id, noVote }) => id === hostId && !noVote)
  await continueAlone(member)
  report(
    isFollowed
      ? 'this host is now the only voter; the other hosts follow by themselves'
      : 'this host is now the only voter. The other hosts do not accept it as one, so each must leave and join again',
  )
}

/** Starts a new generation from the data of this host's etcd, or else from its replica. */
export function continueAlone(member: Member): Promise<void> {
  const authority = readAuthority(member.host.files)
  const data = ownData(member)
  return replaceGeneration(
    member,
    data ? { authority, data } : { authority, backup: fromReplica(member) },
  )
}

/** Replaces the certificate authority. @throws ApiError; StoreError */
export async function rotate(member: Member, store: Store, report: Report): Promise<void> {
  const { host, membership } = member
  const data = ownData(member)
  if (data === undefined || readAuthority(host.files) === undefined)
    refuse(
      `only a voter can do this; run the command on ${voterAddresses(membership.roster).join(' or ')}`,
    )
  const names = await whenStoreResponds(store, () => revokeUnlisted(member, store))
  report(`these hosts get a new certificate: ${names.toSorted().join(', ')}`)
  await replaceGeneration(member, { authority: undefined, data })
  report(
    'created a new certificate authority; the other hosts follow by themselves, and all tokens have ended',
  )
}

/** Revokes the certificates of removed hosts, and returns the names of the others. It can be repeated. */
async function revokeUnlisted(member: Member, store: Store): Promise<readonly string[]> {
  const { host } = member
  await store.check(() => {})
  return amendRoster(member, (draft) => {
    // Only the hosts that `midonet host list` shows keep their access.
    const nameOf = (id: string) =>
      store.get('removedHost', id) === undefined ? store.get('host', id)?.name : undefined
    const seated = (id: string) => draft.members.some((member) => member.host === id)
    const leaving = draft.ledger.hosts.filter(({ id }) => nameOf(id) === undefined)
    if (leaving.some(({ id }) => id === host.hostId))
      refuse('this host was removed from the cluster')
    if (leaving.some(({ id }) => seated(id)))
      refuse(
        'the cluster is still taking the vote of a removed host; repeat the command in a few seconds',
      )
    for (const { serial } of leaving) draft.revoke(serial)
    return draft.ledger.hosts.flatMap(({ id }) => nameOf(id) ?? [])
  })
}

/** Every host has the whole topology. The other hosts write their records again when they follow. */
function fromReplica({ host, membership: { roster }, store }: Member): Content {
  if (store?.get('host', host.hostId) === undefined)
    refuse(
      'this host has no copy of the topology; use another host, or midonet cluster restore FILE',
    )
  const { generation, members, revoked, ledger } = roster
  // The records make the controller notify the former voters, which may return with a quorum of their own.
  const hosts = members.flatMap(({ host: id, address }): HostRecord | [] => {
    const serial = ledger.hosts.find((host) => host.id === id)?.serial
    const name = store.get('host', id)?.name ?? id
    if (serial === undefined) return []
    return { id, name, address, serial, state: 'member', sinceMs: Date.now(), format: formatRead }
  })
  const voters = members.length > 4 ? 5 : 3
  return { generation, voters, hosts, revoked, ledger, topology: exportText(store) }
}

/** Without an `authority`, a new one replaces the current one. */
function replaceGeneration(
  member: Member,
  origin: { authority: Authority | undefined; backup?: Content; data?: string },
): Promise<void> {
  checkClock()
  return member.pauseFor(async () => {
    const { host, membership } = member
    const { files } = host
    const previous = membership.roster
    const authority = origin.authority ?? (await (await import('../x509.js')).createAuthority())
    const replaced = origin.authority ? undefined : fingerprintOf(readCredentials(files).ca)
    await host.etcd.stop()
    await changeCredentials(files, previous.generation, async () => {
      writeSecretFile(files.ca, authority.certificate)
      writeSecretFile(files.caKey, authority.key)
      await issueOwn(host, authority, membership)
      const roster = await createGeneration(host, {
        ...origin,
        authority,
        replaced,
        place: membership,
        previous,
      })
      saveMembership(files, { ...membership, roster })
    })
    host.restart()
  })
}

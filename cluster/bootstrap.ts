/** `init`, `join`, and `restore` on a new host: the ways in which a single host becomes a member. */

import { mkdirSync, rmSync } from 'node:fs'
import { hostname } from 'node:os'
import { ApiError } from '../api/error.ts'
import { findMergeConflicts } from '../backup/merge.ts'
import { version } from '../core/version.ts'
import { hasWireGuard } from '../datapath/linux/wireguard.ts'
import { writeSecretFile } from '../files/file.ts'
import { retry } from '../runtime/wait.ts'
import { oldestPeer, outdatedHosts } from '../topology/host-format.ts'
import { awaitOtherHosts } from '../topology/recovery.ts'
import type { Draft, Store } from '../topology/store/store.ts'
import { hasCode } from '../values/error.ts'
import type { Backup } from './backup.ts'
import {
  checkClock,
  checkSettings,
  choosePlace,
  findPlace,
  type PlaceOptions,
  sourceFor,
  withAdvertised,
  withPorts,
} from './checks.ts'
import { fingerprintOf, newKey, ownIdentity, publicKeyOf } from './credentials.ts'
import { checkWireGuard } from './encryption/readiness.ts'
import { refuse } from './error.ts'
import { lookUpEtcd, requireEtcd } from './etcd/binary.ts'
import { type ClusterDependencies, issueOwn, type Report } from './host.ts'
import { openHostStore } from './host-store.ts'
import type { ClusterMembership, Place } from './membership.ts'
import { moveIn, using } from './move.ts'
import { refuseOutdated } from './outdated.ts'
import { callAny, callHost, orNothing, protocolVersion, requestedPlace } from './protocol.ts'
import { createGeneration, startGeneration } from './recovery/generation.ts'
import { ports, voterAddresses } from './roster.ts'
import { withCluster } from './settings.ts'
import type { Token } from './token.ts'
import { checkTunnelPort, chooseTunnelPort } from './tunnel-port.ts'

const limits = { conflictsShown: 50, admission: { everyMs: 500, withinMs: 20_000 } } as const

/** The options of a new cluster. */
export interface NewClusterSettings extends PlaceOptions {
  readonly encrypts: boolean
  readonly backup?: Backup
}

/** Creates a cluster on this host, and restarts the agent as its member. @throws ApiError */
export async function createCluster(
  host: ClusterDependencies,
  options: NewClusterSettings,
  report: Report,
): Promise<void> {
  const { encrypts, backup } = options
  checkSettings(host)
  checkClock()
  checkEncryption(host, encrypts)
  if (encrypts && !hasWireGuard())
    refuse(
      'the kernel of this host has no WireGuard, which encrypts the traffic between hosts; ' +
        `install a kernel with the module wireguard${backup ? '' : ', or add --no-encrypt'}`,
    )
  if (encrypts) await checkWireGuard(host)
  await requireEtcd()
  const place = withAdvertised(choosePlace(host, options.address), options.advertise)
  await host.etcd.stop()
  await withPorts(place.address, async () => {})
  report(`checked the ports, the clock and etcd; ${describePlace(place)}`)
  // This host has no replica from which it could notice a restore, so it must wait for those that have one.
  const prepare = backup
    ? (draft: Draft) => awaitOtherHosts(draft, host.hostId)
    : await chooseTunnelPort(host, encrypts, report)
  const authority = backup?.authority ?? (await (await import('./x509.js')).createAuthority())
  const key = newKey()
  saveCredentials(host, authority.certificate, key)
  writeSecretFile(host.files.caKey, authority.key)
  await issueOwn(host, authority, place)
  report('created the certificates')
  const roster = await createGeneration(host, { place, authority, backup })
  report(backup ? `restored the backup of ${backup.created}` : 'created the store')
  const replicated = roster.generation
  const membership: ClusterMembership = { format: 1, ...place, encrypts, roster, replicated }
  host.restart(async () => {
    await startGeneration(host, membership)
    return moveIn(host, membership, prepare)
  })
}

/** Joins the cluster of a token, and restarts the agent as its member. @throws ApiError */
export async function joinCluster(
  host: ClusterDependencies,
  { token, own, ...options }: PlaceOptions & { readonly token: Token; readonly own: Store },
  report: Report,
): Promise<void> {
  checkSettings(host)
  const { ca, voter } = await greet(host, token, report)
  const chosen = choosePlace(host, options.address, await sourceFor(voter, ports.service))
  const place = withAdvertised(chosen, options.advertise)
  const key = newKey()
  const request = {
    token: { id: token.id, secret: token.secret },
    host: host.hostId,
    name: hostname(),
    ...requestedPlace(place),
    publicKey: publicKeyOf(key),
    hasWireGuard: hasWireGuard(),
  }
  await host.etcd.stop()
  const voters = [voter, ...token.addresses.filter((address) => address !== voter)]
  // A revocation restarts the members of etcd, and no voter can answer meanwhile.
  const isTransient = (error: unknown) => hasCode(error, 'TIMEOUT')
  const admission = await withPorts(place.address, () =>
    retry(host, limits.admission, isTransient, () =>
      callAny(voters, (at) => callHost(at, 'join', request, { ca })),
    ),
  ).catch(explain('no voter can admit this host', 'check the cluster with midonet cluster status'))
  const { certificate, roster, encrypts } = admission
  const membership: ClusterMembership = {
    format: 1,
    ...place,
    encrypts,
    roster,
    replicated: roster.generation,
  }
  try {
    saveCredentials(host, ca, key)
    writeSecretFile(host.files.certificate, certificate)
    report(`received a certificate; ${describePlace(place)}`)
    await checkAdmission(host, membership, admission.closed, report)
    await using(
      openHostStore(withCluster(host.settings, membership), undefined),
      async (cluster) => {
        refuseOutdated(outdatedHosts(cluster, oldestPeer.format).map(({ name }) => name))
        await checkConflicts(cluster, own, host.hostId)
        if (encrypts) await checkWireGuard(host, cluster)
        await checkTunnelPort(host, cluster, encrypts, report)
      },
    )
  } catch (error) {
    // If no voter takes the certificate back, the cluster revokes it after a few minutes.
    const trust = { ca, cert: certificate, key }
    await orNothing(callAny(voters, (at) => callHost(at, 'withdraw', {}, trust)))
    for (const name of ['ca', 'certificate', 'key'] as const)
      rmSync(host.files[name], { force: true })
    throw error
  }
  report('found no conflict with the networks of the cluster')
  host.restart(() => moveIn(host, membership))
}

async function checkAdmission(
  host: ClusterDependencies,
  { roster, encrypts, advertised }: ClusterMembership,
  closed: readonly number[],
  report: Report,
): Promise<void> {
  checkEncryption(host, encrypts)
  const voters = voterAddresses(roster)
  const sources = await Promise.all(voters.map((at) => sourceFor(at, ports.store)))
  if (sources.every((source) => source === undefined))
    refuse(
      `cannot connect to TCP port ${ports.store} of ${voters.join(' or ')}; open it in the firewall`,
    )
  const ofNat = advertised === undefined ? '. Behind 1:1 NAT, it needs --advertise' : ''
  if (ownIdentity(host.files).noVote) report('the token gives this host no right to vote')
  else if (closed.length > 0)
    report(
      `warning: the cluster cannot reach TCP port ${closed.join(', ')} of this host, ` +
        `so it cannot become a voter${ofNat}`,
    )
  else {
    const { obstacle } = await lookUpEtcd()
    if (obstacle !== undefined) report(`warning: this host cannot become a voter: ${obstacle}`)
  }
}

function describePlace({ address, advertised }: Place): string {
  return `this host has the address ${address}${advertised ? `, and advertises ${advertised}` : ''}`
}

/** Lists what prevents a merge. @throws ApiError */
export async function checkConflicts(cluster: Store, own: Store, hostId: string): Promise<void> {
  const conflicts = await findMergeConflicts(cluster, own, hostId)
  if (conflicts.length === 0) return
  const more = conflicts.length - limits.conflictsShown
  const lines = [
    ...conflicts.slice(0, limits.conflictsShown),
    ...(more > 0 ? [`and ${more} more`] : []),
  ]
  refuse(`this host conflicts with the cluster, so nothing was changed:\n  ${lines.join('\n  ')}`)
}

/** Finds a voter, and checks it before the secret is sent. @throws ApiError */
export function greet(
  host: ClusterDependencies,
  token: Token,
  report: Report,
): Promise<{ ca: string; voter: string }> {
  const others = token.addresses.filter((address) => findPlace(host, address) === undefined)
  if (others.length === 0)
    refuse(
      `the token names ${token.addresses.join(' and ')}, which is an address of this host too; ` +
        'on the first host, run midonet cluster address ADDRESS with an address that this host can reach, ' +
        'and then midonet cluster token',
    )
  return callAny(others, async (voter) => {
    const hello = await callHost(voter, 'hello', {}, {})
    if (fingerprintOf(hello.ca) !== token.fingerprint)
      throw new ApiError(
        'TIMEOUT',
        `${voter} belongs to another cluster than the token, or has rotated its authority`,
      )
    if (hello.protocol !== protocolVersion)
      refuse(
        `version ${version} cannot join a cluster of version ${hello.version}; upgrade the older one`,
      )
    // The store shows all agents, but only after an admission, whose withdrawal restarts the voters' etcd.
    if (/^0\.[12]\./.test(hello.version)) refuseOutdated([voter])
    checkClock(hello.nowMs)
    report(`checked the identity, the version and the clock of the cluster at ${voter}`)
    return { ca: hello.ca, voter }
  }).catch(
    explain(
      'cannot reach the cluster',
      `open TCP ports ${ports.store} to ${ports.service} between the hosts, or get a new token`,
    ),
  )
}

function explain(problem: string, remedy: string): (error: unknown) => never {
  return (error) => {
    if (!(error instanceof ApiError) || error.code !== 'TIMEOUT') throw error
    return refuse(`${problem} (${error.message}); ${remedy}`, error)
  }
}

/** A host whose setting contradicts the cluster would share no tunnel zone with the others. */
function checkEncryption({ settings: { encrypt } }: ClusterDependencies, encrypts: boolean): void {
  if (encrypt !== (encrypts ? 'off' : 'on')) return
  refuse(
    `the cluster ${encrypts ? 'encrypts' : 'does not encrypt'} its traffic, but this host has the setting ` +
      `encrypt=${encrypt}; remove it or set it to migrate, and restart the agent`,
  )
}

/** Replaces the leftovers of an interrupted attempt. */
function saveCredentials({ files }: ClusterDependencies, ca: string, key: string): void {
  mkdirSync(files.folder, { recursive: true, mode: 0o700 })
  rmSync(files.caKey, { force: true })
  writeSecretFile(files.ca, ca)
  writeSecretFile(files.key, key)
}

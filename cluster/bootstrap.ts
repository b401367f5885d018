/** `init`, `join`, and `restore` on a new host: the ways in which a single host becomes a member. */
import { mkdirSync, rmSync } from 'node:fs'
import { hostname } from 'node:os'
import { version } from '../agent/version.ts'
import { ApiError } from '../api/error.ts'
import { hasWireGuard } from '../datapath/linux/wireguard.ts'
import { findMergeConflicts } from '../driver/recovery/merge.ts'
import { writeSecretFile } from '../text/file.ts'
import type { Store } from '../topology/store/store.ts'
import type { Backup } from './backup.ts'
import { checkClock, checkSettings, choosePlace, sourceFor, withPorts } from './checks.ts'
import { fingerprintOf, newKey, publicKeyOf } from './credentials.ts'
import { checkWireGuard } from './encryption/readiness.ts'
import { refuse } from './error.ts'
import { installEtcd, installedEtcd } from './etcd/process.ts'
import { createGeneration } from './generation.ts'
import { type ClusterDependencies, issueOwn } from './host.ts'
import { openHostStore } from './host-store.ts'
import type { ClusterMembership } from './membership.ts'
import { moveIn, using } from './move.ts'
import { callAny, callHost, protocolVersion } from './protocol.ts'
import { ports, voterAddresses } from './roster.ts'
import { withCluster } from './settings.ts'
import type { Token } from './token.ts'

const conflictsShown = 50

/** Receives a line of progress. */
export type Report = (line: string) => void

/** The options of a new cluster. */
export interface NewClusterSettings {
  readonly address: string | undefined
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
  if ((await installedEtcd()) === undefined)
    refuse(`this host has no suitable etcd; ${installEtcd}`)
  const place = choosePlace(host, options.address)
  await host.etcd.stop()
  await withPorts(place.address, async () => {})
  report(`checked the ports, the clock and etcd; this host has the address ${place.address}`)
  const authority = backup?.authority ?? (await (await import('./x509.js')).createAuthority())
  const key = newKey()
  saveCredentials(host, authority.certificate, key)
  writeSecretFile(host.files.caKey, authority.key)
  await issueOwn(host, authority, { key, address: place.address })
  report('created the certificates')
  const roster = await createGeneration(host, { address: place.address, authority, backup })
  report(backup ? `restored the backup of ${backup.created}` : 'created the store')
  const replicated = roster.generation
  host.restart(() =>
    moveIn(host, { format: 1, ...place, encrypts, roster, replicated }, backup !== undefined),
  )
}

/** Joins the cluster of a token, and restarts the agent as its member. @throws ApiError */
export async function joinCluster(
  host: ClusterDependencies,
  { token, address, own }: { token: Token; address: string | undefined; own: Store },
  report: Report,
): Promise<void> {
  checkSettings(host)
  const { ca, voter } = await greet(token, report)
  const place = choosePlace(host, address, await sourceFor(voter, ports.service))
  const key = newKey()
  const request = {
    token: { id: token.id, secret: token.secret },
    host: host.hostId,
    name: hostname(),
    address: place.address,
    publicKey: publicKeyOf(key),
    hasWireGuard: hasWireGuard(),
  }
  await host.etcd.stop()
  const voters = [voter, ...token.addresses.filter((one) => one !== voter)]
  const { certificate, roster, encrypts, closed } = await withPorts(place.address, () =>
    callAny(voters, (at) => callHost(at, 'join', request, { ca })),
  ).catch(explain('no voter can admit this host', 'check the cluster with midonet cluster status'))
  checkEncryption(host, encrypts)
  const sources = await Promise.all(voterAddresses(roster).map((at) => sourceFor(at, ports.store)))
  if (sources.every((one) => one === undefined))
    refuse(`cannot connect to TCP port ${ports.store} of ${voter}; open it in the firewall`)
  report(`received a certificate; this host has the address ${place.address}`)
  if (closed.length > 0)
    report(
      `warning: the cluster cannot reach TCP port ${closed.join(', ')} of this host, so it cannot become a voter`,
    )
  else if ((await installedEtcd()) === undefined)
    report(`warning: this host cannot become a voter; ${installEtcd}`)
  saveCredentials(host, ca, key)
  writeSecretFile(host.files.certificate, certificate)
  const membership: ClusterMembership = {
    format: 1,
    ...place,
    encrypts,
    roster,
    replicated: roster.generation,
  }
  await using(openHostStore(withCluster(host.settings, membership), undefined), async (cluster) => {
    await checkConflicts(cluster, own, host.hostId)
    if (encrypts) await checkWireGuard(host, cluster)
  })
  report('found no conflict with the networks of the cluster')
  host.restart(() => moveIn(host, membership))
}

/** Lists what prevents a merge. @throws ApiError */
export async function checkConflicts(cluster: Store, own: Store, hostId: string): Promise<void> {
  const conflicts = await findMergeConflicts(cluster, own, hostId)
  if (conflicts.length === 0) return
  const more = conflicts.length - conflictsShown
  const lines = [...conflicts.slice(0, conflictsShown), ...(more > 0 ? [`and ${more} more`] : [])]
  refuse(`this host conflicts with the cluster, so nothing was changed:\n  ${lines.join('\n  ')}`)
}

/** Finds a voter, and checks it before the secret is sent. */
function greet(token: Token, report: Report): Promise<{ ca: string; voter: string }> {
  return callAny(token.addresses, async (voter) => {
    const hello = await callHost(voter, 'hello', {}, {})
    if (fingerprintOf(hello.ca) !== token.fingerprint)
      throw new ApiError('TIMEOUT', `${voter} belongs to another cluster than the token`)
    if (hello.protocol !== protocolVersion)
      refuse(
        `version ${version} cannot join a cluster of version ${hello.version}; upgrade the older one`,
      )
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

/**
 * The start of a generation: a new etcd with this host as its only member. `init` starts an empty one, `restore` fills
 * it from a backup, and `recover` and `rotate` copy this host's data. The new etcd listens on the loopback address
 * until it is complete, and nothing refers to it before the caller saves the returned roster.
 */
import { renameSync, rmSync } from 'node:fs'
import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { type Lifetime, poll } from '../../runtime/wait.ts'
import { importToEtcd } from '../../topology/store/etcd/import.ts'
import { signRoster, signSuccession } from '../access/signature.ts'
import type { Backup } from '../backup.ts'
import { type Authority, ownIdentity, readCredentials } from '../credentials.ts'
import { refuse } from '../error.ts'
import { EtcdAdmins, type EtcdStatus } from '../etcd/admin.ts'
import { saveRevocationList } from '../etcd/revocation.ts'
import { followRoster } from '../etcd/supervisor.ts'
import type { ClusterDependencies } from '../host.ts'
import { ownRecord } from '../identity/registration.ts'
import {
  addressesOf,
  type ClusterMembership,
  type Place,
  publicAddressOf,
  tlsFilesOf,
} from '../membership.ts'
import { completeRoster, put, putRoster, readRecords, writeRecords } from '../registry.ts'
import { type Ledger, type Roster, limits as rosterLimits } from '../roster.ts'

const loopback = '127.0.0.1'
/** A small host is slow to start etcd, and to read the data of a recovery. An etcd that fails is noticed at once. */
const startMs = 120_000

/** The origin of a generation. */
export interface Origin {
  readonly place: Place & { readonly peers?: readonly string[] | undefined }
  readonly authority: Authority
  /** The fingerprint of the authority that `authority` replaces. */
  readonly replaced?: string | undefined
  /** The roster that this host had until now. */
  readonly previous?: Roster | undefined
  readonly backup?: Content | undefined
  /** The data directory to copy. */
  readonly data?: string | undefined
}

/** The part of a backup that becomes the content of etcd. */
export type Content = Pick<
  Backup,
  'generation' | 'voters' | 'hosts' | 'revoked' | 'ledger' | 'topology'
>

/** Creates the data directory of a new generation, and returns its roster. etcd is stopped afterwards. */
export async function createGeneration(host: ClusterDependencies, origin: Origin): Promise<Roster> {
  const { etcd, files, hostId } = host
  const { place, authority, previous, backup } = origin
  const address = publicAddressOf(place)
  const earlier = Math.max(previous?.generation ?? 0, backup?.generation ?? 0)
  // The time exceeds even those generations that neither this host nor the backup knows.
  const generation = Math.max(Math.floor(Date.now() / 1000), earlier + 1)
  const data = join(files.folder, 'etcd.new')
  const admins = new EtcdAdmins({ ...tlsFilesOf(files), timeouts: 'long' })
  await etcd.stop()
  rmSync(data, { recursive: true, force: true })
  try {
    if (origin.data !== undefined) await cp(origin.data, data, { recursive: true })
    saveRevocationList(files, revocationsOf(origin).listed)
    const bootstrap = { generation, keepsData: origin.data !== undefined }
    const members = [{ host: hostId, address }]
    await etcd.ensure({ hostId, data, address, listen: loopback, members, bootstrap })
    const { id } = await waitForLeader(host, admins, loopback, bootstrap)
    const { client } = admins.at(loopback)
    if (backup !== undefined) await importToEtcd(client, backup.topology)
    const records = await readRecords(client)
    const others = (backup?.hosts ?? records.host).filter((host) => host.id !== hostId)
    const known = [...(previous?.members ?? []), ...others].map((peer) => peer.address)
    const contacts = [...new Set([...(place.peers ?? []), ...known, ...(previous?.contacts ?? [])])]
    const complete = { ...origin, previous: previous && completeRoster(previous, records) }
    const unsigned: Roster = {
      generation,
      version: 0,
      members: [{ id, host: hostId, address, isVoter: true, isDown: false }],
      contacts: contacts
        .filter((contact) => !addressesOf(place).includes(contact))
        .slice(0, rosterLimits.contacts),
      revoked: revocationsOf(complete).listed,
      ledger: nextLedger(host, complete, generation),
    }
    const roster = signRoster(unsigned, authority.key)
    await writeRecords(client, [
      ...[...others, ownRecord(host, place)].map((record) => put('host', record)),
      ...(backup === undefined ? [] : [put('setting', { id: 'voters', value: backup.voters })]),
      putRoster(roster),
    ])
    admins.close()
    await etcd.stop()
    rmSync(etcd.dataOf(generation, id), { recursive: true, force: true })
    renameSync(data, etcd.dataOf(generation, id))
    return roster
  } finally {
    admins.close()
    await etcd.stop()
    rmSync(data, { recursive: true, force: true })
  }
}

/** Starts the etcd of a new generation between two agents, and waits until it serves. @throws ApiError */
export async function startGeneration(
  host: ClusterDependencies,
  membership: ClusterMembership,
): Promise<void> {
  const { clock, etcd, files } = host
  const admins = new EtcdAdmins(tlsFilesOf(files))
  await followRoster(host, membership)
  try {
    // The agent has shut down, so its signal must not end this wait.
    await waitForLeader({ clock, etcd }, admins, membership.address)
  } finally {
    admins.close()
  }
}

/** Returns the revocations that a new generation inherits: all of them, and those that its roster has room for. */
function revocationsOf({ backup, previous, replaced }: Origin) {
  const all = [...new Set([...(backup?.revoked ?? []), ...(previous?.revoked ?? [])])]
  // No certificate of a replaced authority is valid.
  const room = replaced === undefined ? rosterLimits.revoked : rosterLimits.revokedOfFormer
  return { all, listed: all.slice(-room) }
}

/** Returns the ledger of a new generation. It continues that of this host, or else that of the backup. */
function nextLedger({ files }: ClusterDependencies, origin: Origin, generation: number): Ledger {
  const { place, authority, replaced, previous, backup } = origin
  const known = [previous?.ledger, backup?.ledger].find((ledger) => ledger?.hosts.length)
  const base = known ?? { hosts: [], tokens: [], formerAuthorities: [] }
  const { all: revoked } = revocationsOf(origin)
  const { id, serial } = ownIdentity(files)
  // The founder has used no token.
  const own = {
    token: '',
    ...base.hosts.find((host) => host.serial === serial),
    id,
    serial,
    noVote: false,
    hadKey: true,
  }
  const hosts = base.hosts
    .filter((host) => host.serial !== serial && !revoked.includes(host.serial))
    .map((host) => (replaced === undefined ? host : { ...host, hadKey: false }))
  // A restore must not revive a revoked token, and a token names its authority.
  const tokens = backup === undefined && replaced === undefined ? base.tokens : []
  const ledger = { ...base, hosts: [...hosts, own], tokens }
  if (replaced === undefined) return ledger
  const announced = { ca: authority.certificate, generation, address: publicAddressOf(place) }
  return {
    ...ledger,
    formerAuthorities: [...base.formerAuthorities, replaced].slice(-rosterLimits.authorities),
    succession: signSuccession(announced, readCredentials(files).key),
  }
}

/** Waits until the local etcd has a leader. @throws ApiError if it ends or does not respond */
export async function waitForLeader(
  host: Lifetime & { readonly etcd: Pick<ClusterDependencies['etcd'], 'isRunning' | 'failure'> },
  admins: Pick<EtcdAdmins, 'statusAt'>,
  address: string,
  { keepsData = false } = {},
): Promise<EtcdStatus> {
  // After a crash that has left the database ahead of the log, --force-new-cluster of etcd 3.5.30 fails every time.
  const otherSource = keepsData
    ? ". This host's data is unchanged, but may be damaged; run the command on another voter, or restore a backup: " +
      'midonet cluster restore FILE'
    : ''
  const led = await poll(host, { everyMs: 50, withinMs: startMs }, async () => {
    const status = await admins.statusAt(address)
    if (status?.leader !== undefined) return status
    return host.etcd.isRunning
      ? undefined
      : refuse(`etcd did not start: ${host.etcd.failure}${otherSource}`)
  })
  if (led !== undefined) return led
  const remedy = 'check the load of the CPUs and the disk, and repeat the command'
  return refuse(`etcd has not responded within ${startMs / 1000} seconds; ${remedy}`)
}

/**
 * The start of a generation: a new etcd with this host as its only member. `init` starts an empty one, `restore` fills
 * it from a backup, and `recover` copies this host's data. The new etcd listens on the loopback address until it is
 * complete, and nothing refers to it before the caller saves the returned roster.
 */
import { renameSync, rmSync } from 'node:fs'
import { cp } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { importToEtcd } from '../topology/store/etcd/import.ts'
import type { Backup } from './backup.ts'
import type { Authority } from './credentials.ts'
import { refuse } from './error.ts'
import { EtcdAdmins, type EtcdStatus } from './etcd/admin.ts'
import { writeRevoked } from './etcd/supervisor.ts'
import type { ClusterDependencies } from './host.ts'
import { ownRecord } from './member.ts'
import { tlsFilesOf } from './membership.ts'
import { put, putRoster, readRecords, revoke, writeRecords } from './registry.ts'
import { type Roster, limits as rosterLimits } from './roster.ts'

const loopback = '127.0.0.1'
const startMs = 20_000

/** The origin of a generation. */
export interface Origin {
  readonly address: string
  readonly authority: Authority
  /** The roster that this host had until now. */
  readonly previous?: Roster | undefined
  readonly backup?: Backup | undefined
  /** The data directory to copy. */
  readonly data?: string | undefined
}

/** Creates the data directory of a new generation, and returns its roster. etcd is stopped afterwards. */
export async function createGeneration(host: ClusterDependencies, origin: Origin): Promise<Roster> {
  const { etcd, files, hostId } = host
  const { address, authority, previous, backup } = origin
  const earlier = Math.max(previous?.generation ?? 0, backup?.generation ?? 0)
  // The time exceeds even those generations that neither this host nor the backup knows.
  const generation = Math.max(Math.floor(Date.now() / 1000), earlier + 1)
  const revoked = [...new Set([...(backup?.revoked ?? []), ...(previous?.revoked ?? [])])]
  const data = join(files.folder, 'etcd.new')
  const admins = new EtcdAdmins(tlsFilesOf(files))
  await etcd.stop()
  rmSync(data, { recursive: true, force: true })
  try {
    if (origin.data !== undefined) await cp(origin.data, data, { recursive: true })
    await writeRevoked(host, authority, revoked)
    const bootstrap = { generation, keepsData: origin.data !== undefined }
    const members = [{ host: hostId, address }]
    await etcd.ensure({ hostId, data, address, listen: loopback, members, bootstrap })
    const { id } = await waitForLeader(host, admins, loopback)
    const { client } = admins.at(loopback)
    if (backup !== undefined) await importToEtcd(client, backup.topology)
    const others = (backup?.hosts ?? (await readRecords(client)).host).filter(
      (one) => one.id !== hostId,
    )
    const known = [...(previous?.members ?? []), ...others].map((one) => one.address)
    const contacts = [...new Set([...known, ...(previous?.contacts ?? [])])]
    const roster: Roster = {
      generation,
      version: 0,
      members: [{ id, host: hostId, address, isVoter: true, isDown: false }],
      contacts: contacts.filter((one) => one !== address).slice(0, rosterLimits.contacts),
      revoked: revoked.slice(-rosterLimits.revoked),
    }
    await writeRecords(client, [
      ...[...others, ownRecord(host, address)].map((one) => put('host', one)),
      ...revoked.map(revoke),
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

/** Waits until the local etcd has a leader. @throws ApiError with etcd's last message */
export async function waitForLeader(
  { etcd }: ClusterDependencies,
  admins: EtcdAdmins,
  address: string,
): Promise<EtcdStatus> {
  for (const endMs = performance.now() + startMs; performance.now() < endMs; await sleep(50)) {
    const status = await admins.statusAt(address)
    if (status?.leader !== undefined) return status
    if (!etcd.isRunning) break
  }
  return refuse(`etcd did not start: ${etcd.failure}`)
}

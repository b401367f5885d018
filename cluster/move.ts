/**
 * The move of a host's topology between its embedded store and a cluster. These functions run between two agents,
 * so no write can get lost. Until they commit (membership.ts), an interruption leaves the host as it was.
 */

import { randomUUID } from 'node:crypto'
import { existsSync, renameSync, rmSync } from 'node:fs'
import { hostname } from 'node:os'
import { join } from 'node:path'
import { mergeTopology } from '../backup/merge.ts'
import { saveHostId } from '../core/host/host-id.ts'
import { openMemoryStore } from '../topology/store/memory.ts'
import { openStore } from '../topology/store/open.ts'
import type { Draft, Reader, Store } from '../topology/store/store.ts'
import { exportText, importText } from '../topology/store/transfer.ts'
import { errorMessage } from '../values/error.ts'
import { discardKey } from './encryption/key.ts'
import { followRoster } from './etcd/supervisor.ts'
import type { ClusterDependencies } from './host.ts'
import { openHostStore } from './host-store.ts'
import { removeHost } from './hosts/removal.ts'
import { register } from './identity/registration.ts'
import { type ClusterMembership, saveMembership } from './membership.ts'
import { withCluster } from './settings.ts'

/** Runs `work` on a store, and closes it. */
export async function using<T>(
  opening: Promise<Store>,
  work: (store: Store) => Promise<T>,
): Promise<T> {
  const store = await opening
  try {
    return await work(store)
  } finally {
    await store.close()
  }
}

/** Merges the embedded store into the cluster, and makes this host a member. `prepare` changes the cluster first. */
export async function moveIn(
  host: ClusterDependencies,
  membership: ClusterMembership,
  prepare?: (draft: Draft, own: Reader) => void,
): Promise<undefined> {
  const { settings, hostId, files } = host
  const replica = join(settings.stateDir, 'replica')
  // A replica of another cluster would look like the state before a restore.
  rmSync(replica, { recursive: true, force: true })
  discardKey(settings.stateDir)
  await followRoster(host, membership)
  await using(openStore(settings.store), (own) =>
    using(openHostStore(withCluster(settings, membership), hostId), async (cluster) => {
      if (prepare !== undefined) await cluster.transact((draft) => prepare(draft, own))
      await mergeTopology(cluster, own, hostId)
    }),
  )
  await register(host, membership)
  saveMembership(files, membership)
  moveAside(folderOf(host), 'before-cluster')
}

/**
 * Copies the cluster's topology without the other hosts into the embedded store, and ends the membership. Returns a
 * warning if the cluster still lists this host.
 */
export async function moveOut(
  host: ClusterDependencies,
  membership: ClusterMembership,
  isRevoked: boolean,
): Promise<string | undefined> {
  const { settings, hostId, files } = host
  const warning = await using(
    openHostStore(withCluster(settings, membership), hostId),
    async (cluster) => {
      const text = await using(openMemoryStore(), async (copy) => {
        await importText(copy, exportText(cluster))
        for (const { id } of copy.list('host'))
          if (id !== hostId) await removeHost(copy, id, { force: true })
        await copy.transact((draft) => {
          for (const { id } of draft.list('removedHost')) draft.delete('removedHost', id)
        })
        return exportText(copy)
      })
      moveAside(folderOf(host), 'before-cluster')
      await using(openStore(settings.store), (own) => importText(own, text))
      const isListed = cluster.get('host', hostId) !== undefined && cluster.list('host').length > 1
      rmSync(files.membership)
      try {
        if (isListed && !isRevoked) await removeHost(cluster, hostId, { force: true })
        return undefined
      } catch (error) {
        return (
          `the cluster may still list this host (${errorMessage(error)}); ` +
          `if so, run midonet host remove ${hostname()} on one of its hosts`
        )
      }
    },
  )
  await deleteAccess(host)
  return warning
}

/** Makes the copy of a member a new single host. The topology belongs to the original, so it takes none along. */
export async function disown(host: ClusterDependencies): Promise<string> {
  moveAside(folderOf(host), 'before-cluster')
  saveHostId(host.settings.stateDir, randomUUID())
  rmSync(host.files.membership)
  await deleteAccess(host)
  return (
    'this host has a new id and no networks; remove the containers and the MidoNet networks that came with the copy, ' +
    'with docker rm and docker network rm'
  )
}

async function deleteAccess({ settings, files, etcd }: ClusterDependencies): Promise<void> {
  discardKey(settings.stateDir)
  await etcd.stop()
  etcd.retireData()
  const { ca, caKey, certificate, key, revoked } = files
  for (const path of [ca, caKey, certificate, key, revoked, join(settings.stateDir, 'replica')])
    rmSync(path, { recursive: true, force: true })
}

function folderOf({ settings }: ClusterDependencies): string {
  return settings.store.replace(/^leveldb:|\/+$/g, '')
}

function moveAside(folder: string, suffix: string): void {
  if (!existsSync(folder)) return
  rmSync(`${folder}.${suffix}`, { recursive: true, force: true })
  renameSync(folder, `${folder}.${suffix}`)
}

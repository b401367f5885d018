/**
 * The restore of a single host from a backup, in one transaction. The agent runs it for `midonet restore`, and
 * the command runs it directly if the agent is stopped.
 */
import { mkdirSync, readdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { ApiError } from '../api/error.ts'
import type { Links } from '../datapath/link.ts'
import { DriverError } from '../driver/error.ts'
import { writeSecretFile } from '../files/file.ts'
import { StoreError, TopologyError } from '../topology/error.ts'
import { kinds } from '../topology/model.ts'
import { openMemoryStore } from '../topology/store/memory.ts'
import { Objects } from '../topology/store/objects.ts'
import type { Draft, Store } from '../topology/store/store.ts'
import {
  countExported,
  type Export,
  exportText,
  putEntry,
  readExport,
  withLine,
} from '../topology/store/transfer.ts'
import { restoreTopology } from './restore.ts'

/** The number of replaced topologies that are kept. */
const savedMax = 10

/** The outcome of a restore. */
export interface Restored {
  readonly objects: number
  /** The file with the replaced topology. It is absent if the store was empty. */
  readonly saved?: string
  /** False if an earlier version wrote the backup, whose truncation would then go unnoticed. */
  readonly isComplete: boolean
}

/** The host that is restored. */
export interface RestoreTarget {
  readonly settings: { readonly store: string; readonly stateDir: string }
  readonly store: Store
  /** The id of the host after the restore. */
  readonly hostId: string | undefined
  readonly links: Pick<Links, 'list'>
}

/** Parses and validates a backup. @throws ApiError code `INVALID_REQUEST` */
export async function readBackup(
  { store: url }: { readonly store: string },
  text: string,
): Promise<Export> {
  if (url.startsWith('etcd:'))
    throw new ApiError(
      'INVALID_REQUEST',
      'this host uses etcd, so a restore would affect the whole cluster; use midonet cluster restore, or ' +
        'with your own etcd, restore an etcd snapshot or run midonet store import on an empty etcd',
    )
  const scratch = await openMemoryStore()
  try {
    const backup = readExport(text)
    if (backup.entries.length === 0)
      throw new StoreError('FORMAT', 'the file is incomplete: it has no objects')
    await scratch
      .check((draft) => {
        for (const entry of backup.entries) putEntry(draft, entry)
      })
      .catch((error) => Promise.reject(withLine(error, backup)))
    return backup
  } catch (error) {
    if (!(error instanceof StoreError || error instanceof TopologyError)) throw error
    throw new ApiError('INVALID_REQUEST', error.message, { cause: error })
  } finally {
    await scratch.close()
  }
}

/**
 * Returns the id that the host must have after the restore. It differs from `own` on a rebuilt host.
 * @throws ApiError code `CONFLICT` if the backup belongs to several other hosts
 */
export function hostIdOf({ entries }: Export, own: string | undefined): string | undefined {
  const ids = entries.flatMap(({ kind, id }) => (kind === 'host' ? id : []))
  if (ids.length === 0 || (own !== undefined && ids.includes(own))) return own
  if (ids.length === 1) return ids[0]
  const remedy = "write this host's former id to the file host-id in the state directory"
  throw new ApiError(
    'CONFLICT',
    `the backup has several hosts (${ids.slice(0, 10).join(', ')}); ${remedy}`,
  )
}

/** Replaces the topology, and saves the replaced one. @throws ApiError code `CONFLICT`; StoreError */
export async function restoreBackup(
  { settings, store, hostId, links }: RestoreTarget,
  backup: Export,
): Promise<Restored> {
  const interfaces = new Set(links.list().map(({ name }) => name))
  const work = (draft: Draft) => {
    // Earlier transactions of the same commit are visible only in the draft.
    const current = snapshotOf(draft)
    restoreTopology(draft, { backup: backup.entries, current, hostId, interfaces })
    return current
  }
  try {
    // A restore that cannot succeed must not displace a saved topology.
    await store.check(work)
    const { value } = await store.transact((draft) =>
      save(settings.stateDir, exportText(work(draft))),
    )
    return {
      objects: backup.entries.length,
      isComplete: backup.isComplete,
      ...(value !== undefined && { saved: value }),
    }
  } catch (error) {
    if (!(error instanceof TopologyError || error instanceof DriverError)) throw error
    const problem = error.message.replace(/^midonet: /, '')
    throw new ApiError(
      'CONFLICT',
      `the backup conflicts with the current networks, so nothing was changed: ${problem}`,
      { cause: error },
    )
  }
}

/** Restores the host of a running agent, whose id cannot change. @throws ApiError */
export async function restoreRunningHost(target: RestoreTarget, text: string): Promise<Restored> {
  const backup = await readBackup(target.settings, text)
  if (hostIdOf(backup, target.hostId) === target.hostId) return restoreBackup(target, backup)
  throw new ApiError(
    'CONFLICT',
    'the backup is from a host with another id; if this host replaces it, stop the agent and repeat the command',
  )
}

function snapshotOf(draft: Draft): Objects {
  const objects = new Objects()
  for (const kind of kinds) for (const value of draft.list(kind)) objects.set(kind, value)
  return objects
}

function save(stateDir: string, text: string): string | undefined {
  if (countExported(text) === 0) return undefined
  const folder = join(stateDir, 'replaced')
  mkdirSync(folder, { recursive: true, mode: 0o700 })
  const name = `${new Date().toISOString().replaceAll(/[-:]/g, '')}.jsonl`
  writeSecretFile(join(folder, name), text)
  const older = readdirSync(folder).filter(
    (file) => file !== name && /^\d{8}T[\d.]+Z\.jsonl$/.test(file),
  )
  for (const file of older.sort().slice(0, 1 - savedMax)) rmSync(join(folder, file))
  return join(folder, name)
}

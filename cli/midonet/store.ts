/** `midonet store export` and `midonet store import`. */
import { existsSync, statSync } from 'node:fs'
import { pipeline } from 'node:stream/promises'
import { etcdAccessOf, openHostStore } from '../../cluster/host-store.ts'
import type { Settings } from '../../core/settings.ts'
import { writeSecretFile } from '../../files/file.ts'
import { StoreError } from '../../topology/error.ts'
import { EtcdClient } from '../../topology/store/etcd/client.ts'
import { importToEtcd } from '../../topology/store/etcd/import.ts'
import { endpointsOf } from '../../topology/store/etcd/open.ts'
import { countExported, exportText, importText } from '../../topology/store/transfer.ts'
import { errorMessage } from '../../values/error.ts'
import { CommandError } from './error.ts'
import { readArgument } from './input.ts'

/** Requests an export from the local agent. */
export type ExportFromAgent = () => Promise<string>

/** Exports the configured store. If the agent has locked the store, the agent performs the export. */
export async function exportTopology(
  settings: Settings,
  fromAgent: ExportFromAgent,
): Promise<string> {
  // Opening a missing store would create an empty one, and its export would pass for a backup.
  const folder = folderOf(settings.store)
  if (folder !== undefined && !existsSync(folder))
    throw new CommandError(
      `the store ${folder} does not exist or is not accessible; check MIDONET_STORE, and run the command as root`,
    )
  try {
    const store = await openHostStore(settings, undefined)
    try {
      return exportText(store)
    } finally {
      await store.close()
    }
  } catch (error) {
    if (error instanceof StoreError && error.code === 'LOCKED') return fromAgent()
    throw error
  }
}

/** Returns the folder of an embedded store. */
export function folderOf(url: string): string | undefined {
  return /^leveldb:(.+?)\/*$/.exec(url)?.[1]
}

/** Reads a file, or standard input for `-`. The limit is just below the longest string of Node.js. */
export function readTopology(file: string): Promise<string> {
  return readArgument(file, 500)
}

/** Writes an export to a file that only its owner can read, or to standard output for `-`. */
export async function writeTopology(file: string, text: string): Promise<void> {
  const objects = `${countExported(text)} objects`
  try {
    if (file === '-') return await pipeline([text], process.stdout, { end: false })
    const isReplaced = statSync(file, { throwIfNoEntry: false })?.isFile() === true
    writeSecretFile(file, text)
    console.error(`wrote ${objects} to ${file}${isReplaced ? ', replacing its content' : ''}`)
  } catch (error) {
    throw new CommandError(`cannot write ${file}: ${errorMessage(error).replace(/, \w+ '.*/, '')}`)
  }
}

/** Imports a file or a store URL into the store `to`, and returns the number of objects. */
export async function importTopology(
  settings: Settings,
  from: string,
  to: string,
  fromAgent: ExportFromAgent,
): Promise<number> {
  const isStore = /^(leveldb|etcd):/.test(from)
  const text = isStore
    ? await exportTopology({ ...settings, store: from }, fromAgent)
    : await readTopology(from)
  if (to.startsWith('etcd:')) return importAtEtcd(settings, to, text)
  const store = await openHostStore({ ...settings, store: to }, undefined)
  try {
    return await importText(store, text)
  } finally {
    await store.close()
  }
}

async function importAtEtcd(settings: Settings, url: string, text: string): Promise<number> {
  const endpoints = endpointsOf(url)
  const client = new EtcdClient({ ...etcdAccessOf(settings), endpoints, timeouts: 'long' })
  try {
    return await importToEtcd(client, text)
  } finally {
    client.close()
  }
}

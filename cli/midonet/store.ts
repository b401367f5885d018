/** `midonet store export` and `midonet store import`. */
import { readFileSync, writeFileSync } from 'node:fs'
import { etcdAccessOf, openHostStore } from '../../agent/host/host.ts'
import type { Settings } from '../../agent/settings.ts'
import { decodeText } from '../../text/decode.ts'
import { StoreError } from '../../topology/error.ts'
import { EtcdClient } from '../../topology/store/etcd/client.ts'
import { importToEtcd } from '../../topology/store/etcd/import.ts'
import { endpointsOf } from '../../topology/store/etcd/open.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'

/** Requests an export from the local agent. */
export type ExportFromAgent = () => Promise<string>

/** Exports the configured store. If the agent has locked the store, the agent performs the export. */
export async function exportTopology(
  settings: Settings,
  fromAgent: ExportFromAgent,
): Promise<string> {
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

/** Writes an export to a file that only its owner can read. */
export function writeTopology(file: string, text: string): void {
  writeFileSync(file, text, { mode: 0o600 })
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
    : decodeText(readFileSync(from))
  if (to.startsWith('etcd:')) return importAtEtcd(settings, to, text)
  const store = await openHostStore({ ...settings, store: to }, undefined)
  try {
    return await importText(store, text)
  } finally {
    await store.close()
  }
}

async function importAtEtcd(settings: Settings, url: string, text: string): Promise<number> {
  const client = new EtcdClient({ endpoints: endpointsOf(url), ...etcdAccessOf(settings) })
  try {
    return await importToEtcd(client, text)
  } finally {
    client.close()
  }
}

/** Opens an etcd store: `etcd://h1:2379,h2:2379,h3:2379`. */
import { randomUUID } from 'node:crypto'
import type { DeletionGuard } from '../../deletion-guard.ts'
import { StoreError } from '../../error.ts'
import { type EtcdAccess, EtcdClient } from './client.ts'
import { Lease } from './lease.ts'
import { openReplicaFile } from './replica.ts'
import { EtcdStore, type WriteBack } from './store.ts'

/** The settings of an etcd store besides its URL. */
export interface EtcdSettings extends Omit<EtcdAccess, 'endpoints'> {
  /** The host whose lease holds ephemeral objects. The default is a random id for this process. */
  readonly host?: string | undefined
  /** The replica's directory. Without a replica, the store cannot start while etcd is unreachable. */
  readonly replicaDir?: string | undefined
  /** The place for a temporary copy, from which the replica or an embedded store is read if its disk is unwritable. */
  readonly copyDir?: string | undefined
  /** The guard that pauses mass deletions from etcd. */
  readonly deletionGuard?: DeletionGuard | undefined
  /** Adds the host's objects to an etcd that was restored. Without it, they are lost. */
  readonly writeBack?: WriteBack | undefined
  /** The lifetime of the host's lease, a multiple of 1000; for tests. */
  readonly leaseMs?: number | undefined
}

/** How long opening waits for etcd if there is a replica, and otherwise for each part of the topology. */
const limits = { withReplicaMs: 2_500, withoutMs: 10_000 } as const

/** Opens the store. @throws StoreError UNREACHABLE without etcd and replica, UNSUPPORTED for an invalid URL */
export async function openEtcdStore(url: string, options: EtcdSettings = {}): Promise<EtcdStore> {
  const client = new EtcdClient({ ...options, endpoints: endpointsOf(url) })
  const { file, snapshot, origin } = await openReplicaFile(options.replicaDir, options.copyDir)
  const host = options.host ?? randomUUID()
  const lease = new Lease(client, host, options.leaseMs)
  const { objects, revision } = snapshot
  const { deletionGuard, writeBack } = options
  const store = new EtcdStore({
    client,
    lease,
    host,
    deletionGuard,
    writeBack,
    replica: file,
    objects,
    revision,
    origin,
  })
  const waitMs = origin === undefined ? limits.withoutMs : limits.withReplicaMs
  if ((await store.reached(waitMs)) || origin !== undefined) return store
  const { failure } = store
  await store.close()
  throw failure
}

/** Returns the endpoints in a URL. @throws StoreError code `UNSUPPORTED` */
export function endpointsOf(url: string): readonly string[] {
  const endpoints = url.slice('etcd://'.length).split(',')
  const isEndpoint = (endpoint: string) =>
    /^(\[[0-9a-fA-F:]+\]|[0-9A-Za-z.-]+):\d{1,5}$/.test(endpoint)
  if (url.startsWith('etcd://') && endpoints.every(isEndpoint)) return endpoints
  const message = 'specify the host and port of each member, as in etcd://h1:2379,h2:2379,h3:2379'
  throw new StoreError('UNSUPPORTED', message)
}

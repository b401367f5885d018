/** The store of this host, with the replica and the endpoints that a cluster needs. */
import type { Settings } from '../core/settings.ts'
import type { EtcdAccess } from '../topology/store/etcd/client.ts'
import type { EtcdSettings } from '../topology/store/etcd/open.ts'
import { openStore } from '../topology/store/open.ts'
import type { Store } from '../topology/store/store.ts'
import { followEndpoints } from './settings.ts'

/** Opens the configured store on behalf of `host`. @throws StoreError */
export function openHostStore(
  settings: Settings,
  host: string | undefined,
  options: Pick<EtcdSettings, 'deletionGuard' | 'leaseMs' | 'writeBack' | 'currentEndpoints'> = {},
): Promise<Store> {
  return openStore(settings.store, {
    host,
    ...etcdAccessOf(settings),
    ...(host !== undefined && {
      replicaDir: `${settings.stateDir}/replica`,
      copyDir: `${settings.runDir}/store-copy`,
      currentEndpoints: followEndpoints(settings.stateDir, host),
    }),
    ...options,
  })
}

/** Returns the configured TLS files and credentials for etcd. */
export function etcdAccessOf(settings: Settings): Omit<EtcdAccess, 'endpoints'> {
  return {
    caFile: settings.storeCa,
    certFile: settings.storeCert,
    keyFile: settings.storeKey,
    user: settings.storeUser,
    password: settings.storePassword,
  }
}

/** etcd of other Debian releases, in folders that `etcd-cluster.ts` runs it from. */
import { packageRoot } from './package-root.ts'

/** The folder with the etcd of Debian's `suite`. @throws RootError */
export function etcdRoot(suite: string): string {
  return packageRoot(`etcd-${suite}`, suite, ['etcd-server', 'etcd-client'])
}

/** Where the newest etcd is, unless a run is for another one. */
export function newestEtcd(): string {
  return process.env.MIDONET_ETCD_ROOT ?? etcdRoot('sid')
}

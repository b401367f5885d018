/** Loads that take etcd to its limits, for the tests and the benchmark of the store. */
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { ClusterError, type EtcdCluster } from './etcd-cluster.ts'

/** The etcd options for `exhaustQuota`. */
export const smallQuota = ['--quota-backend-bytes', '8000000'] as const
/** The etcd options for `writeRevisions`. */
export const largeQuota = ['--quota-backend-bytes', '8000000000'] as const

/** The number of keys in each revision of `writeRevisions`. */
export const keysPerRevision = 60

/** An address group that exceeds etcd's request size. */
export const hugeGroup = {
  id: 'huge',
  addresses: Array.from(
    { length: 65_536 },
    (_, at) => `2001:db8:1111:2222:3333:4444:5555:${at.toString(16)}`,
  ),
}

/** Writes until etcd has no space, and returns the last revision. @throws ClusterError */
export async function exhaustQuota(cluster: EtcdCluster): Promise<number> {
  const client = new EtcdClient({ endpoints: cluster.endpoints.split(',') })
  let revision = 0
  try {
    for (let n = 0; n < 200; n++)
      revision = (await client.txn([], [{ put: 'filler', value: 'v'.repeat(500_000) }])).revision
  } catch (error) {
    if (Object(error).code === 'NO_SPACE') return revision
    throw error
  } finally {
    client.close()
  }
  throw new ClusterError('etcd accepted 100 MB; start it with smallQuota')
}

/** Writes revisions of keys that belong to another application. */
export async function writeRevisions(cluster: EtcdCluster, revisions: number): Promise<void> {
  const client = new EtcdClient({ endpoints: cluster.endpoints.split(',') })
  const value = 'v'.repeat(300)
  let left = revisions
  const write = async () => {
    while (left > 0) {
      const folder = `/other/${left-- % 100}`
      const puts = Array.from({ length: keysPerRevision }, (_, n) => ({
        put: `${folder}/${n}`,
        value,
      }))
      await client.txn([], puts)
    }
  }
  try {
    await Promise.all(Array.from({ length: 8 }, write))
  } finally {
    client.close()
  }
}

/** The jobs that test the store on real etcd clusters. */
import { against, type Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/etcd/disk-full'], shards: ['default'] },
  { files: ['system/etcd/etcd-fault'], shards: ['default', 'faults'] },
  { files: ['system/etcd/etcd-linear'], shards: ['faults'] },
  { files: ['system/etcd/etcd-merge'], shards: ['faults'] },
  { files: ['system/etcd/etcd-restore'], shards: ['default', 'faults'] },
  { files: ['system/etcd/etcd-store'], shards: ['default'] },
  { files: ['system/etcd/etcd-upkeep'], shards: ['faults'] },
  { files: ['system/etcd/etcd-tls'], shards: ['faults'] },
  { files: ['system/etcd/etcd-trouble'], shards: ['default'] },
  ...(['trixie', 'sid'] as const).flatMap((suite) =>
    ['store', 'fault', 'linear', 'trouble', 'restore'].map(
      (file): Job => ({
        files: [`system/etcd/etcd-${file}`],
        shards: ['versions'],
        ...against('etcd', suite),
      }),
    ),
  ),
]

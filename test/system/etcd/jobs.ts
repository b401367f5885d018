/** The jobs that test the store on real etcd clusters. */
import { against, type Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/etcd/disk-full'], shards: ['features'] },
  { files: ['system/etcd/etcd-fault'], shards: ['faults'] },
  { files: ['system/etcd/etcd-linear'], shards: ['faults', 'search'] },
  { files: ['system/etcd/etcd-merge'], shards: ['faults'] },
  { files: ['system/etcd/etcd-restore'], shards: ['faults', 'search'] },
  { files: ['system/etcd/etcd-store'], shards: ['features'] },
  { files: ['system/etcd/etcd-upkeep'], shards: ['faults'] },
  { files: ['system/etcd/etcd-tls'], shards: ['faults'] },
  { files: ['system/etcd/etcd-trouble'], shards: ['features'] },
  ...(['trixie', 'sid'] as const).flatMap((suite) =>
    ['store', 'fault', 'linear', 'trouble', 'restore'].map(
      (file): Job => ({
        files: [`system/etcd/etcd-${file}`],
        shards: ['optional'],
        ...against('etcd', suite),
      }),
    ),
  ),
]

/** The jobs that test what a managed cluster reports, its remedies, and `midonet cluster encrypt`. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { name: 'cluster-alerts', files: ['system/verdict/alerts'], shards: ['default'] },
  { name: 'cluster-remedies', files: ['system/verdict/remedies'], shards: ['faults'] },
  {
    name: 'cluster-compose',
    files: ['system/verdict/compose'],
    shards: ['versions'],
    needs: ['conda-compose'],
  },
  {
    name: 'cluster-encrypt',
    files: ['system/verdict/encrypt'],
    shards: ['ovs-cluster'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
  },
]

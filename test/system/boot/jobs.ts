/** The jobs that test boot orders, and sequences of events in a cluster. */
import { against, type Job } from '../../runner/job.ts'

const restarts = { name: 'failed-starts', files: ['system/boot/failed-starts'] }

export const jobs: readonly Job[] = [
  { ...restarts, shards: ['faults'], needs: ['plugin'] },
  { ...restarts, shards: ['versions'], ...against('docker', 'sid', ['plugin']) },
  { files: ['system/boot/cluster-history'], shards: ['soaks'], needs: ['conda-compose'] },
]

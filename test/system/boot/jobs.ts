/** The jobs that test boot orders, and sequences of events in a cluster. */
import { against, type Job, soak } from '../../runner/job.ts'

const restarts = { name: 'failed-starts', files: ['system/boot/failed-starts'] }

export const jobs: readonly Job[] = [
  { ...restarts, shards: ['faults'], needs: ['plugin'] },
  { ...restarts, shards: ['optional'], ...against('docker', 'sid', ['plugin']) },
  { files: ['system/boot/cluster-history'], ...soak, needs: ['conda-compose'] },
]

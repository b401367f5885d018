/** The jobs that test `midonet run` and `midonet policy report`. */
import { against, type Job } from '../../runner/job.ts'

const run = { name: 'sandbox', files: ['system/sandbox/run'] }

export const jobs: readonly Job[] = [
  { ...run, shards: ['default', 'faults'] },
  { ...run, shards: ['optional'], ...against('docker', 'sid') },
  { name: 'sandbox-guide', files: ['system/sandbox/guide'], shards: ['faults'], needs: ['redis'] },
  {
    name: 'sandbox-services',
    files: ['system/sandbox/services'],
    shards: ['faults'],
    needs: ['redis'],
  },
  { name: 'sandbox-lists', files: ['system/sandbox/lists'], shards: ['faults'] },
  { name: 'sandbox-host', files: ['system/sandbox/host'], shards: ['faults'] },
  {
    name: 'sandbox-plugin',
    files: ['system/sandbox/plugin'],
    shards: ['install'],
    needs: ['plugin'],
  },
  { name: 'sandbox-faults', files: ['system/sandbox/faults'], shards: ['faults'] },
]

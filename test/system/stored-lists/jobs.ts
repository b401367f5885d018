/** The jobs that test stored lists and a host's default egress list on Docker Engines. */
import { latestPlugin } from '../../compat/releases.ts'
import { against, type Job } from '../../runner/job.ts'

const single = { name: 'stored-lists', files: ['system/stored-lists/single'] }

export const jobs: readonly Job[] = [
  { ...single, match: ['basics:*'], variant: 'basics', shards: ['default'] },
  { ...single, shards: ['faults'] },
  { ...single, shards: ['optional'], ...against('docker', 'sid') },
  { name: 'stored-lists-hosts', files: ['system/stored-lists/hosts'], shards: ['faults'] },
  { files: ['system/stored-lists/server-names'], shards: ['faults'], needs: [latestPlugin] },
]

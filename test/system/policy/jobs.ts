/** The jobs that test network policies on Docker Engines. */
import { against, type Job } from '../../runner/job.ts'

const lists = { files: ['system/policy/lists'] }

export const jobs: readonly Job[] = [
  { ...lists, match: ['basics:*'], variant: 'basics', shards: ['default'] },
  { ...lists, shards: ['faults'] },
  { files: ['system/policy/lists-hosts'], shards: ['faults'] },
  ...(['trixie', 'sid'] as const).map(
    (suite): Job => ({ ...lists, shards: ['versions'], ...against('docker', suite) }),
  ),
]

/** The jobs that test network policies on Docker Engines. */
import { against, type Job } from '../../runner/job.ts'

const lists = { files: ['system/policy/lists'] }
const dns = { name: 'dns-proxy', files: ['system/policy/dns'] }

export const jobs: readonly Job[] = [
  { ...lists, match: ['basics:*'], variant: 'basics', shards: ['default'] },
  { ...lists, shards: ['faults'] },
  { files: ['system/policy/lists-hosts'], shards: ['faults'] },
  { ...dns, shards: ['default', 'faults'] },
  ...(['trixie', 'sid'] as const).flatMap((suite) =>
    [lists, dns].map((job): Job => ({ ...job, shards: ['versions'], ...against('docker', suite) })),
  ),
]

/** The jobs that test the DNS proxy. */
import { against, type Job } from '../../runner/job.ts'

const dns = { name: 'dns-proxy', files: ['system/policy/dns'] } as const

export const jobs: readonly Job[] = [
  { ...dns, shards: ['default', 'faults'] },
  { ...dns, shards: ['versions'], ...against('docker', 'trixie') },
  { ...dns, shards: ['versions'], ...against('docker', 'sid') },
]

/** The job that tests egress lists with real client programs. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/clients/clients'], shards: ['versions'], needs: ['client-packages'] },
]

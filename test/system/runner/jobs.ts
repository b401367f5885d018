/** The tests of the runner that need root. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [{ files: ['system/runner/cpu-group'], shards: ['features'] }]

/** The jobs that test the diagnostics of network policies. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/policy/diagnostics'], shards: ['faults'] },
  { files: ['system/policy/record'], shards: ['features'] },
  { files: ['system/policy/record-console'], shards: ['features'], needs: ['console-packages'] },
  {
    name: 'policy-console',
    files: ['system/policy/console'],
    shards: ['faults'],
    needs: ['console-packages'],
  },
]

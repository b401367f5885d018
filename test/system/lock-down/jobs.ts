/** The jobs that test `midonet observe`, `enforce` and `allow`. */
import type { Job } from '../../runner/job.ts'

const files = ['system/lock-down/lock-down']
const needs = ['conda-compose', 'docker-trixie'] as const

export const jobs: readonly Job[] = [
  { files, shards: ['versions'], needs },
  { files: ['system/lock-down/refusals'], name: 'lock-down-refusals', shards: ['faults'], needs },
  {
    files: ['system/lock-down/elsewhere'],
    name: 'lock-down-elsewhere',
    shards: ['faults'],
    needs: ['plugin'],
  },
]

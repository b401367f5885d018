/** The jobs that test other machines than the one that runs the tests. */
import type { Job } from '../../runner/job.ts'

const shards = ['hardware'] as const

export const jobs: readonly Job[] = [
  {
    files: ['system/hardware/arm64'],
    shards,
    needs: ['arm64-bookworm', 'arm64-machine'],
    isOnline: true,
    processors: 2,
  },
  // On one emulated processor, etcd and two agents can need most of AVA's time limit to start.
  {
    files: ['system/hardware/cards'],
    shards,
    guest: { kernel: '6.1', processors: 2, options: ['--cards'] },
  },
  // On newer kernels, this runsc takes every network namespace for the host's.
  {
    files: ['system/hardware/gvisor'],
    shards: ['optional'],
    needs: ['gvisor'],
    guest: { kernel: '6.1' },
  },
  { files: ['system/hardware/counters'], shards, guest: { kernel: '5.10' } },
  {
    files: ['system/hardware/host'],
    variant: 'lockdown',
    shards: ['optional'],
    guest: { kernel: '6.1', options: ['--parameter', 'lockdown=confidentiality'] },
  },
  { files: ['system/hardware/many-cpus'], shards, guest: { kernel: '6.1', processors: 64 } },
]

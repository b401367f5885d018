/** The jobs that test the agent's commands, CNI, console and diagnostics. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/agent/bind-vlan'], shards: ['kernels'], guest: { kernel: '6.1' } },
  { files: ['system/agent/cli'], shards: ['features'] },
  { files: ['system/agent/cni'], shards: ['default'] },
  {
    files: ['system/agent/console'],
    match: ['the map draws*'],
    shards: ['default'],
    needs: ['console-packages'],
  },
  { files: ['system/agent/console'], shards: ['features'], needs: ['console-packages'] },
  { files: ['system/agent/console-changes'], shards: ['features'], needs: ['console-packages'] },
  { files: ['system/agent/console-map'], shards: ['features'], needs: ['console-packages'] },
  { files: ['system/agent/environment'], shards: ['features'] },
  { files: ['system/agent/full-disk'], shards: ['faults'] },
  { files: ['system/agent/nomad'], shards: ['versions'], needs: ['conda-nomad'] },
  { files: ['system/agent/podman'], shards: ['versions'], needs: ['podman-trixie'] },
  {
    files: ['system/agent/podman'],
    variant: 'podman-6',
    shards: ['optional'],
    needs: ['podman-experimental'],
    env: { PODMAN_VERSION: '6' },
  },
  { files: ['system/agent/released-output'], shards: ['install'] },
  { files: ['system/agent/released-state'], shards: ['features'] },
  { files: ['system/agent/vanilla'], shards: ['features'] },
  { files: ['system/agent/why'], shards: ['features'] },
  { files: ['system/agent/why-hosts'], shards: ['soaks'] },
]

/** The jobs that test Swarms with the managed plugin. */
import { against, type Job, soak } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  {
    files: ['system/swarm/swarm'],
    match: ['a service is found by name*'],
    shards: ['default'],
    needs: ['plugin'],
  },
  { files: ['system/swarm/swarm'], shards: ['faults'], needs: ['plugin'] },
  { files: ['system/swarm/swarm-churn'], ...soak, needs: ['plugin'] },
  { files: ['system/swarm/swarm-cluster'], shards: ['install'], needs: ['plugin'] },
  { files: ['system/swarm/swarm-fault'], shards: ['faults'], needs: ['plugin'] },
  { files: ['system/swarm/swarm-maintenance'], shards: ['faults'], needs: ['plugin'] },
  { files: ['system/swarm/swarm-vip-names'], shards: ['faults'], needs: ['plugin'] },
  ...(['trixie', 'sid'] as const).map(
    (suite): Job => ({
      files: ['system/swarm/swarm'],
      shards: ['optional'],
      match: ['a port published in ingress mode*'],
      ...against('docker', suite, ['plugin']),
    }),
  ),
]

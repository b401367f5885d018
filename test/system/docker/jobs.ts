/** The jobs that test the driver on Docker Engines. */
import { against, type Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/docker/complaints'], shards: ['faults'] },
  { files: ['system/docker/compose'], shards: ['versions'], needs: ['docker-sid'] },
  { files: ['system/docker/connections'], shards: ['default', 'soaks'] },
  { files: ['system/docker/docker'], shards: ['default'] },
  { files: ['system/docker/docker-alike'], shards: ['default'] },
  { files: ['system/docker/docker-hosts'], shards: ['default'] },
  { files: ['system/docker/fast-path'], shards: ['default'] },
  { files: ['system/docker/publish'], shards: ['default'] },
  { files: ['system/docker/soak'], shards: ['default', 'soaks'] },
  { files: ['system/docker/survive'], shards: ['default'] },
  { files: ['system/docker/tenant'], shards: ['default'] },
  { files: ['system/docker/way-out'], shards: ['default'] },
  ...(['trixie', 'sid'] as const).flatMap((suite) =>
    ['docker', 'docker-alike', 'docker-hosts'].map(
      (file): Job => ({
        files: [`system/docker/${file}`],
        shards: ['versions'],
        ...against('docker', suite),
      }),
    ),
  ),
]

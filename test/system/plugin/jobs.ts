/** The jobs that test the managed plugin and its upgrades. */
import { against, type Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/plugin/plugin'], shards: ['default', 'install'], needs: ['plugin'] },
  { files: ['system/plugin/plugin-alone'], shards: ['install'], needs: ['plugin'] },
  ...(['trixie', 'sid'] as const).map(
    (suite): Job => ({
      files: ['system/plugin/plugin-alone'],
      shards: ['versions'],
      ...against('docker', suite, ['plugin']),
    }),
  ),
]

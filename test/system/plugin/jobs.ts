/** The jobs that test the managed plugin and its upgrades. */
import { latestPlugin } from '../../compat/releases.ts'
import { against, type Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  {
    files: ['system/plugin/plugin'],
    shards: ['default', 'install'],
    needs: ['plugin', 'firewall-trixie'],
  },
  { files: ['system/plugin/plugin-alone'], shards: ['install'], needs: ['plugin'] },
  {
    files: ['system/plugin/upgrade'],
    shards: ['install'],
    needs: ['plugin', latestPlugin],
  },
  { files: ['system/plugin/datapath-choice'], shards: ['ovs'], guest: { kernel: '6.1' } },
  {
    files: ['system/plugin/plugin-datapath'],
    shards: ['ovs'],
    needs: ['plugin', latestPlugin],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3072 },
  },
  ...(['trixie', 'sid'] as const).map(
    (suite): Job => ({
      files: ['system/plugin/plugin-alone'],
      shards: ['optional'],
      ...against('docker', suite, ['plugin']),
    }),
  ),
]

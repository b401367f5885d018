/** The jobs that test the managed plugin and its upgrades. */
import { releases } from '../../compat/releases.ts'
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
    needs: ['plugin', ...releases.map((release) => `plugin-${release}` as const)],
  },
  { files: ['system/plugin/datapath-choice'], shards: ['ovs-cluster'], guest: { kernel: '6.1' } },
  {
    files: ['system/plugin/plugin-datapath'],
    shards: ['ovs-cluster'],
    needs: ['plugin', 'plugin-472bb45'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3072 },
  },
  { files: ['system/docker/reboot'], shards: ['faults'] },
  {
    files: ['system/docker/reboot'],
    match: [1, 2, 3, 4, 5].map((boot) => `boot ${boot}:*`),
    shards: ['versions'],
    ...against('docker', 'sid'),
  },
  ...['vpn', 'lan-address'].flatMap((name): Job[] => [
    { files: [`system/recipes/${name}`], shards: ['faults'] },
    { files: [`system/recipes/${name}`], shards: ['versions'], ...against('docker', 'sid') },
  ]),
  ...(['trixie', 'sid'] as const).map(
    (suite): Job => ({
      files: ['system/plugin/plugin-alone'],
      shards: ['versions'],
      ...against('docker', suite, ['plugin']),
    }),
  ),
]

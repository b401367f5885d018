/** The jobs that test the DNS forwarder, with the proxy's address in the settings of dockerd. */
import { against, type Job } from '../../runner/job.ts'

const forwarder = { name: 'dns-forwarder', files: ['system/dns/forwarder'] }
const setting = { name: 'dns-setting', files: ['system/dns/setting'] }

export const jobs: readonly Job[] = [
  { ...forwarder, match: ['basics:*'], variant: 'basics', shards: ['default'] },
  { ...forwarder, shards: ['faults'], needs: ['client-packages'] },
  { ...setting, shards: ['faults'] },
  { name: 'dns-plugin', files: ['system/dns/plugin'], shards: ['faults'], needs: ['plugin'] },
  ...[forwarder, setting].map(
    (job): Job => ({
      ...job,
      shards: ['optional'],
      ...against('docker', 'sid', ['client-packages']),
    }),
  ),
]

/** The jobs that test the driver on Docker Engines. */
import { latestPlugin } from '../../compat/releases.ts'
import { against, type Job, soak } from '../../runner/job.ts'

const filesOf = (...names: string[]) => names.map((name) => `system/docker/${name}`)

/** A job whose files share one Engine; see `lab/docker/shared-engine.ts`. */
const bundle = (...names: string[]) => ({ files: filesOf(...names), isBundled: true })

export const jobs: readonly Job[] = [
  { files: ['system/docker/vip-label'], shards: ['features'] },
  { ...bundle('docker', 'observe'), shards: ['default'] },
  { ...bundle('life-cycle', 'compose', 'publish'), shards: ['features'] },
  {
    ...bundle('tenant', 'security-groups'),
    match: ['the same address of two tenants*', 'members of a security group*'],
    shards: ['default'],
  },
  { ...bundle('tenant', 'security-groups', 'egress', 'isolation'), shards: ['features'] },
  { files: filesOf('agentless'), shards: ['default'] },
  { files: filesOf('agentless'), ...soak, shards: ['optional'] },
  { files: filesOf('user-reports'), shards: ['faults', 'optional'] },
  { files: filesOf('compose'), shards: ['optional'], needs: ['docker-sid'] },
  { files: filesOf('connections'), shards: ['soaks', 'optional'] },
  { files: filesOf('differential'), ...soak },
  { files: filesOf('docker-alike'), shards: ['versions'] },
  { files: filesOf('docker-hosts'), shards: ['versions'] },
  {
    files: filesOf('docker-hosts'),
    variant: 'guarantees',
    match: ['*reach each other across engines', '*the tunnel port'],
    shards: ['default'],
  },
  { files: filesOf('attach'), shards: ['faults'], needs: ['docker-sid', 'conda-compose'] },
  ...(['trixie', 'sid'] as const).map(
    (suite): Job => ({
      files: filesOf('attach'),
      match: ['!Compose*'],
      shards: ['optional'],
      ...against('docker', suite),
    }),
  ),
  { files: filesOf('uplink-hosts'), shards: ['install'] },
  { files: filesOf('other-versions'), match: ['a rule that*'], shards: ['default'] },
  { files: filesOf('other-versions'), shards: ['faults'] },
  { files: filesOf('upgrade-hosts'), shards: ['install'], needs: [latestPlugin] },
  { files: filesOf('proxy-clients'), shards: ['soaks'] },
  { files: filesOf('fault-table'), shards: ['faults', 'optional'] },
  { files: filesOf('fault-table-hosts'), shards: ['faults'] },
  { ...bundle('vip-ports'), shards: ['faults'] },
  { files: filesOf('vip-views'), shards: ['faults'] },
  { files: filesOf('write-back'), shards: ['faults'] },
  { files: filesOf('replace-host'), shards: ['faults'] },
  { files: filesOf('vip-names'), shards: ['faults'] },
  { files: filesOf('vip-names'), shards: ['optional'], ...against('docker', 'sid') },
  { files: filesOf('label-at-boot'), shards: ['faults'] },
  { files: filesOf('label-faults'), shards: ['faults'] },
  { files: filesOf('real-timers'), shards: ['faults'] },
  { files: filesOf('reboot'), shards: ['faults', 'optional'] },
  {
    files: filesOf('reboot'),
    match: [1, 2, 3, 4, 5].map((boot) => `boot ${boot}:*`),
    shards: ['optional'],
    ...against('docker', 'sid'),
  },
  { files: filesOf('soak'), ...soak },
  { files: filesOf('survive'), shards: ['faults', 'optional'] },
  { ...bundle('docker', 'publish'), shards: ['optional'], ...against('docker', 'trixie') },
  {
    ...bundle('docker', 'publish', 'ipv6-only'),
    shards: ['versions'],
    ...against('docker', 'sid'),
  },
  {
    files: filesOf('survive'),
    match: ['*Docker*'],
    shards: ['optional'],
    ...against('docker', 'sid'),
  },
  ...(['trixie', 'sid'] as const).flatMap((suite) =>
    ['docker-alike', 'docker-hosts'].map(
      (file): Job => ({ files: filesOf(file), shards: ['optional'], ...against('docker', suite) }),
    ),
  ),
]

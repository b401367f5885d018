/** The jobs that test network policies on Docker Engines. */
import { latestPlugin } from '../../compat/releases.ts'
import { against, type Job, soak } from '../../runner/job.ts'

const lists = { files: ['system/policy/lists'] }
const swarm = { name: 'lists-swarm', files: ['system/policy/swarm'] }
const dns = { name: 'dns-proxy', files: ['system/policy/dns'] }
const history = { files: ['system/policy/history'] }
const historyNeeds = ['conda-compose', latestPlugin] as const
/** A short soak need not draw any of these events. */
const mistakes = [
  '9,up,bridge-at-start:1,connect-bridge:1,bridge-only:1,shared-proxy:1,misspell-label:1',
  '8,up,connect-network:1,drop-override:2,hook:2,drop-driver:1',
].join(' ')
const tls = { name: 'lists-tls', files: ['system/policy/tls'] }
const labels = { files: ['system/policy/labels'] }
const closed = { name: 'closed-interfaces', files: ['system/policy/closed'] }
const paths = { files: ['system/policy/dns-paths'] }
const names = { name: 'dns-names', files: ['system/policy/names'] }

export const jobs: readonly Job[] = [
  { ...lists, match: ['basics:*'], variant: 'basics', shards: ['default'] },
  { ...lists, shards: ['faults'] },
  { files: ['system/policy/traffic'], shards: ['features'] },
  {
    name: 'traffic-ovs',
    files: ['system/policy/traffic'],
    match: ['basics:*'],
    shards: ['optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
    env: { MIDONET_DATAPATH: 'ovs' },
  },
  { name: 'proxied-clients', files: ['system/policy/proxied'], shards: ['features'] },
  { files: ['system/policy/lists-hosts'], shards: ['faults'] },
  { ...history, variant: 'fixed', shards: ['features'] },
  { ...history, ...soak, needs: historyNeeds },
  // A short soak need not draw this first event.
  {
    ...history,
    variant: 'upgrade',
    shards: ['soaks'],
    needs: historyNeeds,
    env: { HISTORY: '7,upgrade' },
  },
  {
    ...history,
    variant: 'closed',
    shards: ['soaks'],
    needs: ['conda-compose'],
    env: { HISTORY: mistakes },
  },
  { ...history, ...soak, shards: ['search'], ...against('docker', 'sid', historyNeeds) },
  {
    files: ['system/policy/parity'],
    ...soak,
    needs: ['resolver-packages', 'conda-cares', 'conda-clients'],
  },
  { ...labels, shards: ['faults'] },
  { files: ['system/policy/selection'], shards: ['faults'], needs: ['conda-compose'] },
  {
    name: 'lists-services',
    files: ['system/policy/services'],
    shards: ['versions'],
    needs: ['docker-trixie', 'conda-compose'],
  },
  { files: ['system/policy/lost-options'], shards: ['faults'] },
  { files: ['system/policy/two-networks'], shards: ['faults'] },
  { ...closed, shards: ['faults'] },
  { ...dns, shards: ['default', 'faults'] },
  { files: ['system/policy/dns-restart'], shards: ['faults'] },
  { ...tls, shards: ['default', 'faults'] },
  {
    files: ['system/policy/tls-clients'],
    shards: ['versions'],
    needs: ['client-packages', 'conda-clients'],
  },
  { ...closed, shards: ['optional'], ...against('docker', 'sid') },
  { files: ['system/policy/image-platform'], shards: ['versions'], ...against('docker', 'sid') },
  { ...names, shards: ['faults'] },
  { ...paths, shards: ['faults'] },
  { ...paths, shards: ['optional'], ...against('docker', 'sid') },
  { ...names, shards: ['optional'], ...against('docker', 'sid') },
  {
    name: 'lists-example',
    files: ['system/policy/example'],
    shards: ['versions'],
    needs: ['docker-trixie', 'conda-compose'],
  },
  { ...swarm, shards: ['faults'], needs: ['plugin'] },
  {
    ...swarm,
    shards: ['optional'],
    ...against('docker', 'sid', ['plugin']),
  },
  {
    name: 'lists-ovs',
    files: [...lists.files, ...dns.files, ...paths.files],
    match: [
      'basics: only*',
      'UDP entries*',
      'a lookup opens*',
      'a large answer*',
      'a stream outlives*',
      'a query to a container*',
    ],
    shards: ['optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
    env: { MIDONET_DATAPATH: 'ovs' },
  },
  {
    ...tls,
    name: 'lists-tls-ovs',
    shards: ['optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
    env: { MIDONET_DATAPATH: 'ovs' },
  },
  ...(['trixie', 'sid'] as const).flatMap((suite) =>
    [lists, dns, labels].map(
      (job): Job => ({ ...job, shards: ['optional'], ...against('docker', suite) }),
    ),
  ),
]

/** The jobs that test the Open vSwitch datapath. They need its kernel module, so they run in guests. */
import type { Job } from '../runner/job.ts'

type Group = Pick<Job, 'files' | 'isBundled'>

/** One guest; the first file names it. */
const group = (...names: readonly string[]): Group => ({
  files: names.map((name) => `guest/${name}`),
})

/** The shared datapath suites and a real agent. One process saves loading ava under emulation again. */
const core: Group = { ...group('datapath-ovs', 'datapath-ovs-track', 'agent-ovs'), isBundled: true }

/**
 * Files share a guest only if they work in network namespaces of their own. The others leave a
 * datapath in the guest's network, which the next agent would adopt.
 */
const datapath = [
  core,
  group(
    'datapath-ovs-kernel',
    'datapath-ovs-conntrack',
    'datapath-ovs-netfilter',
    'fairness-ovs',
    'adoption-ovs',
  ),
  group('hosts-ovs', 'tunnel-ovs'),
]

/** The gate runs these subjects on eBPF. */
const subjects = ['policy', 'group', 'service', 'balance', 'balance6', 'six', 'l2'].map((name) =>
  group(`${name}-ovs`),
)

export const jobs: readonly Job[] = [
  {
    ...group('agent-ovs'),
    match: ['containers reach each other*'],
    shards: ['default'],
    guest: { kernel: '6.1' },
  },
  ...datapath.map((group): Job => ({ ...group, shards: ['ovs'], guest: { kernel: '6.1' } })),
  { ...group('docker-ovs'), shards: ['ovs'], guest: { kernel: '6.1', processors: 2 } },
  ...[...subjects, group('vtep-ovs'), group('isolation-ovs'), group('scale-ovs')].map(
    (group): Job => ({ ...group, shards: ['optional'], guest: { kernel: '6.1' } }),
  ),
  ...[...datapath, ...subjects].map(
    (group): Job => ({ ...group, shards: ['optional'], guest: { kernel: '6.12' } }),
  ),
]

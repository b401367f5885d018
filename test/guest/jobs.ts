/** The jobs that test the Open vSwitch datapath. They need its kernel module, so they run in guests. */
import type { Job } from '../runner/job.ts'

/** Each entry is one guest; the first file names it. */
const inDefault = [
  ['datapath-ovs', 'datapath-ovs-kernel', 'datapath-ovs-conntrack', 'fairness-ovs'],
  ['datapath-ovs-track', 'datapath-ovs-netfilter'],
  ['agent-ovs', 'tunnel-ovs'],
]
const longOnly = [
  ['hosts-ovs'],
  ['policy-ovs'],
  ['group-ovs'],
  ['service-ovs'],
  ['balance-ovs'],
  ['six-ovs'],
  ['l2-ovs'],
]

const filesOf = (names: readonly string[]) => names.map((name) => `guest/${name}`)

export const jobs: readonly Job[] = [
  ...inDefault.map(
    (names): Job => ({ files: filesOf(names), shards: ['default'], guest: { kernel: '6.1' } }),
  ),
  ...[...longOnly, ['fast-path-ovs'], ['vtep-ovs']].map(
    (names): Job => ({ files: filesOf(names), shards: ['ovs'], guest: { kernel: '6.1' } }),
  ),
  { files: ['guest/docker-ovs'], shards: ['ovs'], guest: { kernel: '6.1', processors: 2 } },
  ...[...inDefault, ...longOnly].map(
    (names): Job => ({ files: filesOf(names), shards: ['kernels'], guest: { kernel: '6.12' } }),
  ),
]

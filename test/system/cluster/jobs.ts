/** The jobs that test several hosts with one etcd. */
import { latestPlugin } from '../../compat/releases.ts'
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/cluster/pid-file'], shards: ['features'] },
  ...['access', 'identity', 'recovery'].map(
    (file): Job => ({
      files: [`system/cluster/${file}`],
      name: `cluster-${file}`,
      shards: ['faults'],
    }),
  ),
  { files: ['system/cluster/join'], name: 'cluster-join', shards: ['default'] },
  {
    files: ['system/cluster/sequences'],
    name: 'cluster-sequences',
    shards: ['optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 4_096 },
    env: { MIDONET_TEST_ENCRYPT: 'on' },
  },
  { files: ['system/cluster/balance-hosts'], shards: ['faults'] },
  { files: ['system/cluster/balance6-hosts'], shards: ['soaks'] },
  { files: ['system/cluster/vip-hosts'], shards: ['features'] },
  {
    files: ['system/cluster/vip-label'],
    name: 'vip-label-hosts',
    shards: ['features'],
    needs: ['conda-compose'],
  },
  { files: ['system/cluster/hosts'], shards: ['default'] },
  {
    files: ['system/cluster/hosts-encryption'],
    shards: ['encryption', 'optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
    // managed-encryption covers the eBPF datapath.
    env: { MIDONET_TEST_DATAPATH: 'ovs' },
  },
  { files: ['system/cluster/hosts-fail-closed'], shards: ['faults'] },
  { files: ['system/cluster/hosts-fairness'], shards: ['features'] },
  { files: ['system/cluster/hosts-fault'], shards: ['faults', 'search'] },
  { files: ['system/cluster/hosts-narrow'], shards: ['features'] },
  { files: ['system/cluster/hosts-ports'], shards: ['faults'] },
  { files: ['system/cluster/hosts-state'], shards: ['features'] },
  { files: ['system/cluster/hosts-underlay'], shards: ['features'] },
  { files: ['system/cluster/l2-hosts'], shards: ['faults'] },
  { files: ['system/cluster/managed'], shards: ['faults'] },
  {
    files: ['system/cluster/managed-encryption'],
    shards: ['encryption'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
  },
  { files: ['system/cluster/managed-members'], shards: ['faults'] },
  {
    files: ['system/cluster/managed-upgrade'],
    shards: ['install'],
    needs: ['plugin', latestPlugin],
  },
  { files: ['system/cluster/tutorial'], name: 'cluster-tutorial', shards: ['install'] },
  { files: ['system/cluster/policy-hosts'], shards: ['features'] },
  { files: ['system/cluster/service-hosts'], shards: ['faults'] },
  { files: ['system/cluster/six-hosts'], shards: ['faults'] },
  ...['hosts', 'hosts-state', 'hosts-fairness', 'hosts-underlay', 'hosts-narrow'].map(
    (file): Job => ({
      files: [`system/cluster/${file}`],
      shards: ['optional'],
      guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
      env: { MIDONET_TEST_DATAPATH: 'ovs' },
    }),
  ),
  { name: 'cluster-alerts', files: ['system/cluster/alerts'], shards: ['features'] },
  { name: 'cluster-remedies', files: ['system/cluster/remedies'], shards: ['faults'] },
  {
    name: 'cluster-compose',
    files: ['system/cluster/compose'],
    shards: ['versions'],
    needs: ['conda-compose', 'docker-trixie', 'docker-sid'],
  },
  {
    name: 'cluster-encrypt',
    files: ['system/cluster/encrypt'],
    shards: ['optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 3_072 },
  },
  { name: 'cluster-full-disk', files: ['system/cluster/full-disk'], shards: ['faults'] },
  { files: ['system/cluster/one-voter'], shards: ['faults'] },
  { files: ['system/cluster/released-cluster'], shards: ['install'], needs: ['bundled-etcd'] },
  { files: ['system/cluster/slow-recovery'], shards: ['faults'] },
  { files: ['system/cluster/three-voters'], shards: ['faults'], needs: ['bundled-etcd'] },
  {
    files: ['system/cluster/etcd-versions'],
    shards: ['versions'],
    needs: [latestPlugin, 'bundled-etcd'],
  },
  {
    files: ['system/cluster/etcd-plugin'],
    shards: ['install'],
    needs: ['plugin', latestPlugin],
  },
  { files: ['system/cluster/failover'], shards: ['faults'] },
  {
    files: ['system/cluster/failover-encrypted'],
    shards: ['optional'],
    guest: { kernel: '6.1', processors: 2, memoryMb: 4_096 },
  },
  { files: ['system/cluster/swarm-port'], shards: ['faults'] },
  { files: ['system/cluster/kernel-probe'], shards: ['features'] },
]

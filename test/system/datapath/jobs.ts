/** The jobs that test the eBPF datapath on one host. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/datapath/balance'], shards: ['default'] },
  { files: ['system/datapath/datapath-agent'], shards: ['default'] },
  { files: ['system/datapath/datapath-ct'], shards: ['default', 'soaks'] },
  { files: ['system/datapath/datapath-ebpf'], shards: ['default'] },
  { files: ['system/datapath/datapath-full'], shards: ['default'] },
  { files: ['guest/netfilter-full'], shards: ['kernels'], guest: { kernel: '6.1' } },
  { files: ['system/datapath/datapath-isolation'], shards: ['default', 'soaks'] },
  {
    files: ['datapath-links', 'link-monitor', 'interface-restore'].map(
      (file) => `system/datapath/${file}`,
    ),
    shards: ['default'],
  },
  { files: ['system/datapath/datapath-netfilter'], shards: ['default', 'soaks'] },
  { files: ['system/datapath/datapath-outage'], shards: ['default'] },
  { files: ['system/datapath/datapath-program'], shards: ['default'] },
  { files: ['system/datapath/datapath-race'], shards: ['default'] },
  { files: ['system/datapath/datapath-sizes'], shards: ['default'] },
  { files: ['system/datapath/datapath-scale'], shards: ['soaks'] },
  { files: ['system/datapath/foreign-programs'], shards: ['default'] },
  { files: ['system/datapath/l2'], shards: ['default'] },
  { files: ['system/datapath/noisy-neighbor'], shards: ['soaks'] },
  { files: ['system/datapath/policy'], shards: ['default'] },
  { files: ['system/datapath/service'], shards: ['default'] },
  { files: ['system/datapath/six'], shards: ['default'] },
  // The verifiers and helper functions of these kernels differ.
  ...(['5.10', '6.1', '6.12'] as const).map(
    (kernel): Job => ({
      name: 'ebpf',
      files: ['ct', 'program', 'scale'].map((file) => `system/datapath/datapath-${file}`),
      shards: ['kernels'],
      guest: { kernel },
      // Millions of packets would take an emulated machine an hour.
      match: [
        '!*filled to its limit*',
        '!*1000 ports*',
        '!*floods on two CPUs*',
        '!*any number of short ones*',
        '!*short connections never evict*',
        // The datapath does not use redirect_peer there.
        ...(kernel === '5.10' ? ['!*follow the peer of a veth*'] : []),
      ],
    }),
  ),
]

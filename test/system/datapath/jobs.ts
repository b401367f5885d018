/** The jobs that test the eBPF datapath on one host. */
import type { Job } from '../../runner/job.ts'

export const jobs: readonly Job[] = [
  { files: ['system/datapath/balance'], shards: ['default'] },
  { files: ['system/datapath/datapath-agent'], shards: ['features'] },
  { files: ['system/datapath/datapath-ct'], shards: ['features', 'search'] },
  { files: ['system/datapath/datapath-ebpf'], shards: ['features', 'search'] },
  { files: ['system/datapath/datapath-full'], shards: ['features'] },
  { files: ['guest/netfilter-full'], shards: ['kernels'], guest: { kernel: '6.1' } },
  { files: ['system/datapath/datapath-isolation'], shards: ['features', 'search'] },
  {
    files: ['datapath-links', 'link-monitor', 'interface-restore'].map(
      (file) => `system/datapath/${file}`,
    ),
    shards: ['features'],
  },
  { files: ['system/datapath/datapath-names'], shards: ['default', 'search'] },
  { files: ['system/datapath/datapath-netfilter'], shards: ['features', 'search'] },
  { files: ['system/datapath/datapath-outage'], shards: ['features'] },
  { files: ['system/datapath/datapath-program'], shards: ['features'] },
  { files: ['system/datapath/datapath-race'], shards: ['features'] },
  { files: ['system/datapath/datapath-sizes'], shards: ['features'] },
  { files: ['system/datapath/datapath-scale'], shards: ['soaks'] },
  { files: ['system/datapath/foreign-programs'], shards: ['features'] },
  { files: ['system/datapath/l2'], match: ['*tenants reach their VLANs*'], shards: ['default'] },
  // The gate runs these suites across three hosts.
  ...['l2', 'policy', 'service', 'six'].map(
    (file): Job => ({ files: [`system/datapath/${file}`], shards: ['optional'] }),
  ),
  { files: ['system/datapath/noisy-neighbor'], shards: ['soaks', 'search'] },
  // The verifiers and helper functions of these kernels differ. The gate has the oldest one that is supported.
  ...(['5.10', '6.1', '6.12'] as const).map(
    (kernel): Job => ({
      name: 'ebpf',
      files: ['ct', 'names', 'program', 'scale'].map((file) => `system/datapath/datapath-${file}`),
      shards: [kernel === '5.10' ? 'kernels' : 'optional'],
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

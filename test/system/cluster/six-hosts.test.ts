import test from 'ava'
import { testSix } from '../../lab/six-suite.ts'
import { openSpread } from '../../lab/spread.ts'

// The ordinary run has balancing and policy over three hosts.
if (process.env.MIDONET_LONG === '1')
  testSix(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
else test.skip('IPv6 over three hosts: in the long run', () => undefined)

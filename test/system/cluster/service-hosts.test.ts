import test from 'ava'
import { testServices } from '../../lab/service-suite.ts'
import { openSpread } from '../../lab/spread.ts'

// The ordinary run has balancing and policy over three hosts.
if (process.env.MIDONET_LONG === '1')
  testServices(test, { datapath: 'ebpf', open: () => openSpread('ebpf'), meters: true })
else test.skip('DHCP, limits and traces over three hosts: in the long run', () => undefined)

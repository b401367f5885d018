import test from 'ava'
import { testL2 } from '../../lab/l2-suite.ts'
import { openSpread } from '../../lab/spread.ts'

// Spanning trees take their time, most of all on a machine with much else to do.
if (process.env.MIDONET_LONG === '1')
  testL2(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })
else test.skip('VLANs, mirrors and services over three hosts: in the long run', () => undefined)

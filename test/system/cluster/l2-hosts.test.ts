/** The VLAN, mirror and service insertion suite on three hosts. */
import test from 'ava'
import { testL2 } from '../../lab/l2-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testL2(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })

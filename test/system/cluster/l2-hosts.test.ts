/** The VLAN, mirror and service insertion suite on three hosts. */
import test from 'ava'
import { openSpread } from '../../lab/hosts/spread.ts'
import { testL2 } from '../../lab/suites/l2-suite.ts'

testL2(test, { datapath: 'ebpf', open: () => openSpread('ebpf') })

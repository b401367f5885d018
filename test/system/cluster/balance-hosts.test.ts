/** The load balancing suite on three hosts. */
import test from 'ava'
import { openSpread } from '../../lab/hosts/spread.ts'
import { testBalance } from '../../lab/suites/balance-suite.ts'

testBalance(test, { datapath: 'ebpf', usesFlowState: true, open: () => openSpread('ebpf') })

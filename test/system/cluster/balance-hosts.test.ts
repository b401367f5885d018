/** The load balancing suite on three hosts. */
import test from 'ava'
import { testBalance } from '../../lab/balance-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testBalance(test, { datapath: 'ebpf', usesFlowState: true, open: () => openSpread('ebpf') })

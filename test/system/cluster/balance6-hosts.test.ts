/** The load balancing suite with IPv6 on three hosts. */
import test from 'ava'
import { testBalance } from '../../lab/balance-suite.ts'
import { openSpread } from '../../lab/spread.ts'

testBalance(test, {
  datapath: 'ebpf',
  family: 6,
  usesFlowState: true,
  open: () => openSpread('ebpf'),
})

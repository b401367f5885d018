/** The load balancing suite with IPv6 on three hosts. */
import test from 'ava'
import { openSpread } from '../../lab/hosts/spread.ts'
import { testBalance } from '../../lab/suites/balance-suite.ts'

testBalance(test, {
  datapath: 'ebpf',
  family: 6,
  usesFlowState: true,
  open: () => openSpread('ebpf'),
})

/** Runs in a guest (test/vm): load balancing on the kernel module, with real sockets. */
import test from 'ava'
import { guest } from '../lab/stage.ts'
import { testBalance } from '../lab/suites/balance-suite.ts'

testBalance(test, { datapath: 'ovs', open: async () => guest })

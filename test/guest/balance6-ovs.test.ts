/** Runs in a guest (test/vm): IPv6 load balancing on the kernel module, with real sockets. */
import test from 'ava'
import { guest } from '../lab/stage.ts'
import { testBalance } from '../lab/suites/balance-suite.ts'

testBalance(test, { datapath: 'ovs', family: 6, open: async () => guest })

/** Runs in a guest (test/vm): load balancing on the kernel module, with real sockets. */
import test from 'ava'
import { testBalance } from '../lab/balance-suite.ts'
import { guest } from '../lab/stage.ts'

testBalance(test, { datapath: 'ovs', open: async () => guest })

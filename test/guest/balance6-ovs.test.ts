/** Runs in a guest (test/vm): IPv6 load balancing on the kernel module, with real sockets. */
import test from 'ava'
import { testBalance } from '../lab/balance-suite.ts'
import { guest } from '../lab/stage.ts'

testBalance(test, { datapath: 'ovs', family: 6, open: async () => guest })

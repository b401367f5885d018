/** Runs in a guest (test/vm): IPv6 on the kernel module, with real sockets. */
import test from 'ava'
import { guest } from '../lab/stage.ts'
import { testSix } from '../lab/suites/six-suite.ts'

testSix(test, { datapath: 'ovs', open: async () => guest })

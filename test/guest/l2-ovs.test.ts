/** Runs in a guest (test/vm): VLANs, mirrors, services on the kernel module, with real sockets. */
import test from 'ava'
import { guest } from '../lab/stage.ts'
import { testL2 } from '../lab/suites/l2-suite.ts'

testL2(test, { datapath: 'ovs', open: async () => guest })

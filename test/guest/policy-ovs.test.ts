/** Runs in a guest (test/vm): a firewall and NAT on the kernel module, with real sockets. */
import test from 'ava'
import { guest } from '../lab/stage.ts'
import { testPolicy } from '../lab/suites/policy-suite.ts'

testPolicy(test, { datapath: 'ovs', open: async () => guest })

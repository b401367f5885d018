/** Runs in a guest (test/vm): a firewall and NAT on the kernel module, with real sockets. */
import test from 'ava'
import { testPolicy } from '../lab/policy-suite.ts'
import { guest } from '../lab/stage.ts'

testPolicy(test, { datapath: 'ovs', open: async () => guest })

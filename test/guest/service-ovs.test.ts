/** Runs in a guest (test/vm): DHCP, path MTU and traces on the kernel module, with real sockets. */
import test from 'ava'
import { guest } from '../lab/stage.ts'
import { testServices } from '../lab/suites/service-suite.ts'

testServices(test, { datapath: 'ovs', open: async () => guest, meters: false })

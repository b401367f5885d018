/** Runs in a guest (test/vm): bursts of first packets and large floods on the kernel module. */
import test from 'ava'
import { openOvsDatapath } from '../../datapath/ovs/ovs-datapath.ts'
import { testBursts, testFlood } from '../lab/suites/scale-suite.ts'

testBursts(test, openOvsDatapath)
testFlood(test, openOvsDatapath, { ports: 1_000, hosts: 256, family: 6 })

/** Runs in a guest (test/vm): the module's connections against the shared suites. */
import test from 'ava'
import { testCt } from '../datapath/suite-ct.ts'
import { testTracking } from '../datapath/suite-track.ts'
import { restoreForAllKinds } from './ovs-world.ts'

testTracking(test, restoreForAllKinds)
testCt(test, restoreForAllKinds)

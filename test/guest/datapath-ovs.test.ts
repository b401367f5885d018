/** Runs in a guest (test/vm): the datapath of the kernel module against the shared suite. */
import test from 'ava'
import { testDatapath } from '../datapath/suite.ts'
import { testSensor } from '../datapath/suite-sensor.ts'
import { restore } from './ovs-world.ts'

testDatapath(test, restore)
testSensor(test, restore)

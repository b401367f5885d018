/** Runs in a guest (test/vm): isolation on the Open vSwitch module. */

import test from 'ava'
import type { World } from '../datapath/net.ts'
import { scaled } from '../effort.ts'
import { testHostilePort } from '../isolation/hostile.ts'
import { testHostileEgress } from '../isolation/policy-egress.ts'
import { testHostileIngress } from '../isolation/policy-ingress.ts'
import { testHostileTls } from '../isolation/policy-tls.ts'
import { interfaces, testIsolation } from '../isolation/suite.ts'
import { addInterfaces, restore } from './ovs-world.ts'

addInterfaces(interfaces)

function restoreWithoutConnections(): World {
  const world = restore()
  const { connections } = world.datapath
  for (const connection of [...(connections?.list() ?? [])]) connections?.remove(connection)
  return world
}

testIsolation(test, restoreWithoutConnections)
for (const testProperty of [testHostilePort, testHostileEgress, testHostileIngress, testHostileTls])
  testProperty(test, restoreWithoutConnections, {
    numRuns: scaled(100),
    interruptAfterTimeLimit: 120_000,
  })

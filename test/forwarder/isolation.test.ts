/** The isolation suite on the memory datapath, with its connection tracking, with prepared flows, and with flow state. */

import test from 'ava'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { scaled } from '../effort.ts'
import { testHostilePort } from '../isolation/hostile.ts'
import { testHostileEgress } from '../isolation/policy-egress.ts'
import { testHostileIngress } from '../isolation/policy-ingress.ts'
import { testHostileTls } from '../isolation/policy-tls.ts'
import { testPrepared } from '../isolation/prepared.ts'
import { testIsolation } from '../isolation/suite.ts'

for (const [name, options] of [
  ['tracker: ', {}],
  ['prepared flows: ', { guard: true }],
  ['flow state: ', { track: false }],
] as const) {
  const world = () => memoryWorld(new MemoryDatapath(options))
  testIsolation(test, world, name)
  for (const testProperty of [
    testHostilePort,
    testHostileEgress,
    testHostileIngress,
    testHostileTls,
  ])
    testProperty(test, world, { numRuns: scaled(200) }, name)
}

testPrepared(test, () => memoryWorld(new MemoryDatapath({ guard: true })))

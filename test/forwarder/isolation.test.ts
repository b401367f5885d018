/** The isolation suite on the memory datapath, with datapath connection tracking and with flow state. */
import test from 'ava'
import { MemoryDatapath } from '../datapath/memory-datapath.ts'
import { memoryWorld } from '../datapath/memory-world.ts'
import { scaled } from '../effort.ts'
import { testHostilePort } from '../isolation/hostile.ts'
import { testIsolation } from '../isolation/suite.ts'

for (const [name, track] of [
  ['tracker: ', true],
  ['flow state: ', false],
] as const) {
  const world = () => memoryWorld(new MemoryDatapath({ track }))
  testIsolation(test, world, name)
  testHostilePort(test, world, { numRuns: scaled(200) }, name)
}

import test from 'ava'
import { DatapathError } from '../../datapath/datapath.ts'
import { captures, fromHex } from '../packet/captures.ts'
import { MemoryDatapath } from './memory-datapath.ts'
import { memoryWorld } from './memory-world.ts'
import { exact } from './net.ts'
import { testDatapath } from './suite.ts'
import { testCt, testOwnTable } from './suite-ct.ts'
import { testGuards } from './suite-guard.ts'
import { testTcp } from './suite-tcp.ts'
import { testOwners, testTracking } from './suite-track.ts'

const hello = fromHex(captures.udpHello)

testDatapath(test, () => memoryWorld(new MemoryDatapath()))
testTracking(test, () => memoryWorld(new MemoryDatapath()))
testOwners(test, () => memoryWorld(new MemoryDatapath()))
testCt(test, () => memoryWorld(new MemoryDatapath()))
testOwnTable(test, () => memoryWorld(new MemoryDatapath()))
testGuards(test, () => memoryWorld(new MemoryDatapath({ guard: true })))
testTcp(test, () => memoryWorld(new MemoryDatapath()))

test('idle time follows the clock that was given', (t) => {
  let now = 1000
  const datapath = new MemoryDatapath({ now: () => now })
  const port = datapath.addPort('a0')
  const id = datapath.install(exact(hello, port.number), [])
  datapath.inject('a0', hello)
  now += 250
  t.is(datapath.stats(id)?.idleMs, 250)
})

test('a full flow table rejects new flows', (t) => {
  const datapath = new MemoryDatapath({ flowsMax: 1 })
  datapath.install(exact(hello, 1), [])
  const error = t.throws(() => datapath.install(exact(hello, 2), []), {
    instanceOf: DatapathError,
  })
  t.is(error?.code, 'ENOSPC')
  t.notThrows(() => datapath.install(exact(hello, 1), []))
})

test('upcalls beyond the queue capacity are counted as lost', (t) => {
  const datapath = new MemoryDatapath({ queueMax: 2 })
  datapath.addPort('a0')
  for (let count = 0; count < 5; count++) datapath.inject('a0', hello)
  const { misses, upcalls, lost } = datapath.counters()
  t.deepEqual([misses, upcalls, lost], [5, 2, 3])
})

test('deleting an interface removes its port', (t) => {
  const datapath = new MemoryDatapath()
  const before = datapath.addPort('a0')
  datapath.loseInterface('a0')
  t.deepEqual(datapath.ports(), [])
  t.throws(() => datapath.inject('a0', hello), { instanceOf: DatapathError })
  datapath.gainInterface('a0')
  t.not(datapath.addPort('a0').number, before.number)
})

/** The time for which a query reads the backlog. Under a flood, each read waits for a round of the worker. */
import test from 'ava'
import { limits as apiLimits } from '../../api/routes.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { limits, TrafficReader } from '../../traffic/reader.ts'
import { manualClock, VirtualClock } from '../runtime/virtual-clock.ts'

const backlogReads = 48
/** The duration of a read on a host that is short of CPU time. */
const readMs = 900

/** The port `noisy` floods, and every other has a long backlog. */
function openFlood() {
  const read: string[] = []
  const countOf = (port: string) => read.filter((queried) => queried === port).length
  const traffic = new Emitter()
  const clock = manualClock(0)
  async function call(_: string, asked: readonly string[] = ['noisy']) {
    clock.ms += readMs
    read.push(...asked)
    traffic.emit({ losses: [{ port: 'noisy' }] } as never)
    return asked.some((port) => port === 'noisy' || countOf(port) < backlogReads)
  }
  return { reader: new TrafficReader({ call, traffic } as never, clock), clock, countOf }
}

test('the report of a flooding container does not wait for the end of its backlog', async (t) => {
  const { reader, clock } = openFlood()
  await reader.readPorts(['noisy'])
  t.true(clock.now() <= limits.incompleteMs + readMs)
})

test('a port without losses is read completely beside a flood', async (t) => {
  for (const ports of [['quiet'], ['noisy', 'quiet']]) {
    const { reader, countOf } = openFlood()
    await reader.readPorts(ports)
    t.is(countOf('quiet'), backlogReads)
    t.true(countOf('noisy') <= 2)
  }
})

test('a query for all ports says before its timeout that the backlog has not ended', async (t) => {
  const { reader, clock } = openFlood()
  t.is(await reader.read(limits.backlogMs), 'part')
  t.true(clock.now() < apiLimits.responseMs)
})

const never = () => new Promise<never>(() => {})

for (const [title, timelyReads, settled, expected] of [
  ['the first read', 0, async () => {}, 'nothing'],
  ['a later read', 2, async () => {}, 'part'],
  ['a watcher', 2, never, 'nothing'],
] as const)
  test(`a query ends at its time limit if ${title} stalls`, async (t) => {
    const clock = new VirtualClock()
    let reads = 0
    const call = () => (reads++ < timelyReads ? clock.sleep(readMs).then(() => true) : never())
    const reader = new TrafficReader({ call } as never, clock)
    reader.waitFor(settled)
    let progress: string | undefined
    void reader.read(limits.backlogMs).then((result) => {
      progress = result
    })
    await clock.until(() => progress !== undefined)
    t.deepEqual([progress, clock.now()], [expected, limits.backlogMs])
  })

/** The number of reads for which a report waits. Under a flood, each waits for a round of the worker. */
import test from 'ava'
import { limits } from '../../forwarder/observe/traffic.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { TrafficReader } from '../../traffic/reader.ts'

const backlogReads = 3 * limits.finalSteps

/** Returns the reads of each port. The port `noisy` floods, and every other has a long backlog. */
async function readsOf(ports: readonly string[]): Promise<number[]> {
  const read: string[] = []
  const countOf = (port: string) => read.filter((queried) => queried === port).length
  const traffic = new Emitter()
  async function call(_: string, asked: readonly string[]) {
    read.push(...asked)
    traffic.emit({ losses: [{ port: 'noisy' }] } as never)
    return asked.some((port) => port === 'noisy' || countOf(port) < backlogReads)
  }
  const reader = new TrafficReader({ call, traffic } as never)
  await reader.readPorts(ports)
  return ports.map(countOf)
}

test('the report of a flooding container does not wait for the end of its backlog', async (t) => {
  t.deepEqual(await readsOf(['noisy']), [limits.finalSteps])
})

test('a port without losses is read completely beside a flood', async (t) => {
  t.deepEqual(await readsOf(['quiet']), [backlogReads])
  t.deepEqual(await readsOf(['noisy', 'quiet']), [limits.finalSteps, backlogReads])
})

/**
 * What one container's flood of SYNs takes from others. All four are members of one security group:
 *
 *    processor 0:  a ── connections, round trips ── b
 *    processor 1:  flooder ── SYNs ──> target
 *
 * Without the flood the flooder spins, so that only the network differs. Half of its SYNs are let in, and
 * stay half open; the others the group refuses.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { Engine } from '../system/lab/engine.ts'
import { portCount } from './connection-load.ts'
import { command, firstPort, makeGroup, newConnections, pairTo, start } from './connection-pairs.ts'
import { client, compare, type Measure, median, oneCpu, roundTrips, row } from './docker.ts'
import type { Row } from './row.ts'

const load = new URL('flood-load.js', import.meta.url).pathname

/** Measures the rows `flood-others-…`. */
export async function benchFlood(): Promise<Row[]> {
  const engine = await Engine.start()
  try {
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'one')
    const member = await makeGroup(engine, 'one')
    await command(engine, ['chain web add rule proto udp dst-port 11111 type accept'])
    const calm = await pairTo(engine, await start(engine, 'asker', member), 'b', member, [], oneCpu)
    const server = ['nsenter', '-t', String(calm.server), '-n', '--'] as const
    engine.spawn(...server, ...oneCpu, 'sockperf', 'server', '-p', '11111')
    const flooded = { ...calm, name: 'flooded' }
    const attack = await pairTo(engine, await start(engine, 'flooder', member), 'target', member)
    // Its kernel would reset what the target answers.
    await client(engine, attack, 'iptables', '-A', 'INPUT', '-p', 'tcp', '-j', 'DROP')
    const addresses = [await engine.address('flooder', 'one'), attack.address]
    const flood = ['flood', ...addresses, String(firstPort), String(2 * portCount)]
    const rates: number[] = []
    const beside =
      (measure: Measure): Measure =>
      async (pair) => {
        const stop = await startLoad(engine, attack.client, pair === flooded ? flood : ['spin'])
        const figure = await measure(pair)
        const rate = await stop()
        if (pair === flooded) rates.push(rate)
        return figure
      }
    const made = await compare(beside(newConnections(engine, 1, oneCpu)), [flooded, calm])
    const trips = await compare(beside(roundTrips(engine)), [flooded, calm])
    console.log(`flood-others: beside ${median(rates).toFixed()} SYNs a second`)
    return [
      row('flood-others-conn', '1/s', made, flooded, calm, 0.9),
      row('flood-others-rr', '1/s', trips, flooded, calm, 0.9),
    ]
  } finally {
    await engine.close()
  }
}

/** Runs flood-load.ts in the network of a process. Returns what ends it and tells its rate. */
async function startLoad(
  engine: Engine,
  pid: number,
  words: readonly string[],
): Promise<() => Promise<number>> {
  const inside = ['nsenter', '-t', String(pid), '-n', '--', 'taskset', '-c', '1'] as const
  const child = engine.spawn(...inside, process.execPath, load, ...words)
  assert(child.stdout !== null)
  child.stderr?.pipe(process.stderr)
  const exit = once(child, 'exit')
  const lines = createInterface(child.stdout)[Symbol.asyncIterator]()
  assert.equal((await lines.next()).value, 'begun')
  return async () => {
    child.stdin?.end()
    const { value } = await lines.next()
    assert.equal((await exit)[0], 0, 'the load outlasts what is measured beside it')
    return Number(value)
  }
}

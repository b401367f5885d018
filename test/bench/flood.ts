/**
 * The effect of one container's SYN flood or port scan on other containers. All four are in one security
 * group:
 *
 *    processor 0:  a ── connections, round trips ── b
 *    processor 1:  flooder ── SYNs ──> target
 *
 * In the baseline the flooder spins, so that only the network load differs. The group allows half of the
 * SYNs, which remain half-open, and denies the rest. The scan cycles through all ports.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createInterface } from 'node:readline'
import { Engine } from '../lab/engine.ts'
import { command, firstPort, makeGroup, newConnections, pairTo, start } from './connection-pairs.ts'
import {
  client,
  compare,
  echoServer,
  type Measure,
  median,
  oneCpu,
  type Pair,
  roundTrips,
  row,
} from './docker.ts'
import type { Row } from './row.ts'
import { portCount } from './socket-address.ts'

const load = new URL('flood-load.js', import.meta.url).pathname

/** Measures the rows `flood-others-…` and `scan-others-…`. */
export async function* benchFlood(): AsyncGenerator<Row> {
  const engine = await Engine.start()
  try {
    await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'one')
    const member = await makeGroup(engine, 'one')
    await command(engine, ['chain web add rule proto udp dst-port 11111 type accept'])
    const calm = await pairTo(engine, await start(engine, 'asker', member), 'b', member, [], oneCpu)
    const server = ['nsenter', '-t', String(calm.server), '-n', '--'] as const
    engine.spawn(...server, ...echoServer)
    const attack = await pairTo(engine, await start(engine, 'flooder', member), 'target', member)
    // The flooder's kernel would otherwise reset the target's replies.
    await client(engine, attack, 'iptables', '-A', 'INPUT', '-p', 'tcp', '-j', 'DROP')
    const addresses = [await engine.address('flooder', 'one'), attack.address]
    const measure = (name: string, first: number, count: number) =>
      measureBeside(engine, calm, attack.client, name, [...addresses, `${first}`, `${count}`])
    // The scan runs first, because the flood exhausts the flooder's connection limit.
    yield* await measure('scan', 1, 65_535)
    yield* await measure('flood', firstPort, 2 * portCount)
  } finally {
    await engine.close()
  }
}

/** Measures the rows of one load. `flooder` is a PID, and `words` are the arguments of flood-load.ts. */
async function measureBeside(
  engine: Engine,
  calm: Pair,
  flooder: number,
  name: string,
  words: readonly string[],
): Promise<Row[]> {
  const troubled = { ...calm, name: `beside a ${name}` }
  const rates: number[] = []
  const beside =
    (measure: Measure): Measure =>
    async (pair) => {
      const stop = await startLoad(
        engine,
        flooder,
        pair === troubled ? ['flood', ...words] : ['spin'],
      )
      const figure = await measure(pair)
      const rate = await stop()
      if (pair === troubled) rates.push(rate)
      return figure
    }
  const made = await compare(beside(newConnections(engine, 1, oneCpu)), [troubled, calm])
  const trips = await compare(beside(roundTrips(engine)), [troubled, calm])
  console.log(`${name}-others: beside ${median(rates).toFixed()} SYNs a second`)
  return [
    row(`${name}-others-conn`, '1/s', made, troubled, calm, 0.9),
    row(`${name}-others-rr`, '1/s', trips, troubled, calm, 0.9),
  ]
}

/** Runs flood-load.ts in a process's network namespace. The returned function stops it and returns its rate. */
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

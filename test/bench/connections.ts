/**
 * The rate of new connections and their upcalls, compared with Docker's bridge without rules: within a
 * network, through a router, into a security group, to a load balancer, and to and from the outside.
 */
import { Engine } from '../lab/engine.ts'
import { command, makeGroup, newConnections, pairTo, start, type Way } from './connection-pairs.ts'
import { benchStanding, serveOutside, wayBehindLink, waysOutside } from './connections-outside.ts'
import { compare, type Pair, row } from './docker.ts'
import type { Row } from './row.ts'

const vip = '203.0.113.7'

/** Measures the single-host rows of `conn` with the default settings. */
export function benchConnections(): AsyncGenerator<Row> {
  return onEngine(async function* (engine, same, peer) {
    yield* measureWays(engine, await waysInside(engine, same, peer), 'conn-upcalls')
  })
}

/** Measures the rows for egress and published ports. */
export function benchOutside(): AsyncGenerator<Row> {
  return onEngine(async function* (engine, same, peer) {
    const outside = serveOutside(engine, same, peer)
    const ways = await waysOutside(engine, ...outside)
    yield* await benchStanding(engine, ...outside)
    yield* measureWays(engine, ways, 'conn-upcalls-outside')
  })
}

/** Measures egress in NAT mode. */
export function benchLink(): AsyncGenerator<Row> {
  return onEngine(async function* (engine, same, peer) {
    const way = await wayBehindLink(engine, ...serveOutside(engine, same, peer))
    yield* measureWays(engine, [way], 'conn-upcalls-link')
  })
}

async function* onEngine(
  measure: (engine: Engine, same: Pair, peer: Pair) => AsyncGenerator<Row>,
): AsyncGenerator<Row> {
  const engine = await Engine.start()
  try {
    const network = ['network', 'create', '--driver']
    const router = ['-o', 'org.midonet.router=bench']
    await engine.mustDocker(...network, 'midonet', '--subnet', '10.1.0.0/24', ...router, 'bench1')
    await engine.mustDocker(...network, 'midonet', '--subnet', '10.2.0.0/24', ...router, 'bench2')
    await engine.mustDocker(...network, 'bridge', '--subnet', '10.3.0.0/24', 'plain')
    const same = await pairTo(engine, await start(engine, 'bench-a', 'bench1'), 'same', 'bench1')
    const peer = await pairTo(engine, await start(engine, 'bench-p', 'plain'), 'peer', 'plain')
    yield* measure(engine, same, peer)
  } finally {
    await engine.close()
  }
}

/** Yields a row for each path, and a row called `name` for the highest number of upcalls. */
export async function* measureWays(
  engine: Engine,
  ways: readonly Way[],
  name: string,
): AsyncGenerator<Row> {
  const upcalls = new Map<string, number>()
  for (const way of ways) {
    const { measure, rounds, ours, peer, goal } = way
    yield row(way.name, '1/s', await compare(measure, [ours, peer], rounds), ours, peer, goal)
    upcalls.set(way.name, await countUpcalls(engine, way))
  }
  yield worstOf(name, upcalls)
}

async function waysInside(engine: Engine, same: Pair, peer: Pair): Promise<Way[]> {
  const to = (name: string, network: string) => pairTo(engine, same.client, name, network)
  const against = { measure: newConnections(engine), peer }
  const routed = await to('routed', 'bench2')
  const grouped = await to('grouped', await makeGroup(engine, 'bench1'))
  await balance(engine, [await to('member1', 'bench1'), await to('member2', 'bench1')])
  return [
    { name: 'conn-same', ours: same, goal: 1.2, ...against },
    { name: 'conn-routed', ours: routed, goal: 1.15, ...against },
    { name: 'conn-group', ours: grouped, goal: 1, ...against },
    { name: 'conn-vip', ours: { ...same, name: 'vip', address: vip }, goal: 1, ...against },
  ]
}

/** Creates a VIP that forwards every port to the same port of a member. */
function balance(engine: Engine, members: readonly Pair[]): Promise<void> {
  const create = 'load-balancer front pool all create'
  return command(engine, [
    'load-balancer create name front router bench',
    'load-balancer front create pool name all',
    ...members.map(({ address }) => `${create} member address ${address} protocol-port 0`),
    `${create} vip address ${vip} protocol-port 0`,
  ])
}

/** Counts the upcalls that 10,000 connections cause. */
async function countUpcalls(engine: Engine, { measure, ours }: Way): Promise<number> {
  const upcalls = async () => {
    const { stdout } = await engine.midonet('dpctl', 'show')
    return Number(/upcalls:(\d+)/.exec(stdout)?.[1])
  }
  const before = await upcalls()
  const made = await measure(ours)
  return (((await upcalls()) - before) * 10_000) / made
}

function worstOf(name: string, upcalls: ReadonlyMap<string, number>): Row {
  const each = [...upcalls].map(([way, count]) => `${way} ${count.toFixed()}`)
  console.log(`${name}: ${each.join(', ')}`)
  const ours = Math.max(...upcalls.values())
  return { name, unit: 'of 10000', ours, peer: null, goal: 20, better: 'lower' }
}

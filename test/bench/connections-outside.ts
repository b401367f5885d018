/**
 * External traffic compared with Docker's bridge: throughput, round trips, and new connections, both egress
 * and to published ports.
 */
import { type Engine, EngineError, hostAddress, outsideAddress } from '../lab/engine.ts'
import { firstPort, load, newConnections, pairTo, start, type Way } from './connection-pairs.ts'
import {
  client,
  compare,
  echoServer,
  type Measure,
  type Pair,
  roundTrips,
  row,
  tcpStream,
} from './docker.ts'
import type { Row } from './row.ts'
import { portCount } from './socket-address.ts'

const seconds = '1'

/** Starts the external servers, and returns pairs that connect the clients of `ours` and `peer` to them. */
export function serveOutside(engine: Engine, ours: Pair, peer: Pair): readonly [Pair, Pair] {
  const away = ['ip', 'netns', 'exec', 'outside'] as const
  engine.spawn(...away, 'iperf3', '-s')
  engine.spawn(...away, ...echoServer)
  for (const mode of ['answer', 'answer-udp'])
    engine.spawn(...away, process.execPath, load, mode, String(firstPort))
  return [
    { ...ours, name: 'outside', address: outsideAddress },
    { ...peer, name: 'peer outside', address: outsideAddress },
  ]
}

/** Measures established connections between the pairs from `serveOutside`. */
export async function benchStanding(engine: Engine, ours: Pair, peer: Pair): Promise<Row[]> {
  const stream = await compare(tcpStream(engine), [ours, peer])
  const trips = await compare(roundTrips(engine, 0.02), [ours, peer], 151)
  return [
    row('stream-outside', 'Gbit/s', stream, ours, peer, 1.1),
    row('rr-outside', '1/s', trips, ours, peer, 1.1),
  ]
}

/** Returns the egress and ingress paths for new connections of the pairs from `serveOutside`. */
export async function waysOutside(engine: Engine, ours: Pair, peer: Pair): Promise<Way[]> {
  const measure = newConnections(engine)
  return [
    { name: 'conn-outside', measure, ours, peer, goal: 1.2 },
    {
      name: 'conn-published',
      measure: publishedConnections(engine),
      ours: await publish(engine, 'bench1', 8000),
      peer: await publish(engine, 'plain', 9000),
      goal: 1.2,
    },
    { name: 'udp-question-outside', measure: udpQuestions(engine), ours, peer, goal: 1 },
  ]
}

/** Returns the egress of a container in a subnet that two routers use, so that its uplink performs NAT. */
export async function wayBehindLink(engine: Engine, ours: Pair, peer: Pair): Promise<Way> {
  for (const name of ['twin1', 'twin2'])
    await engine.mustDocker(
      ...['network', 'create', '--driver', 'midonet', '--ipam-driver', 'midonet'],
      ...['--subnet', '10.4.0.0/24', '-o', `org.midonet.router=${name}`, name],
    )
  const linked = { ...ours, name: 'link', client: await start(engine, 'bench-twin', 'twin1') }
  const measure = newConnections(engine, 0.2)
  return { name: 'conn-link', measure, rounds: 41, ours: linked, peer, goal: 0.95 }
}

function udpQuestions(engine: Engine): Measure {
  const ask = [process.execPath, load, 'ask-udp'] as const
  return async (pair) =>
    Number(await client(engine, pair, ...ask, pair.address, String(firstPort), seconds))
}

/** Starts a container that publishes its ports from `port` upwards. The pair is named after that port. */
async function publish(engine: Engine, network: string, port: number): Promise<Pair> {
  const last = portCount - 1
  const options = ['-p', `${port}-${port + last}:${firstPort}-${firstPort + last}`]
  return { ...(await pairTo(engine, 0, String(port), network, options)), address: hostAddress }
}

function publishedConnections(engine: Engine): Measure {
  return async ({ name, address }) => {
    const words = [load, 'ask', address, name, seconds]
    const { code, stdout, stderr } = await engine.outside(process.execPath, ...words)
    if (code !== 0) throw new EngineError(`published port ${name}: ${stderr}`)
    return Number(stdout)
  }
}

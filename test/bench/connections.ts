/**
 * New connections between containers, and what they cost the agent: on one network, by a router, and
 * into a security group of a hundred rules, against Docker's own bridge without any.
 */
import { Engine, EngineError, image } from '../system/lab/engine.ts'
import { portCount } from './connection-load.ts'
import { client, compare, type Measure, type Pair, row } from './docker.ts'
import type { Row } from './row.ts'

const load = new URL('connection-load.js', import.meta.url).pathname
const firstPort = 7000
const rules = 100

export async function benchConnections(): Promise<Row[]> {
  const engine = await Engine.start()
  try {
    const network = ['network', 'create', '--driver']
    const router = ['-o', 'org.midonet.router=bench']
    await engine.mustDocker(...network, 'midonet', '--subnet', '10.1.0.0/24', ...router, 'bench1')
    await engine.mustDocker(...network, 'midonet', '--subnet', '10.2.0.0/24', ...router, 'bench2')
    await engine.mustDocker(...network, 'bridge', '--subnet', '10.3.0.0/24', 'plain')
    await makeGroup(engine)
    const asks = await start(engine, 'bench-a', 'bench1')
    const same = await pairTo(engine, asks, 'same', 'bench1')
    const routed = await pairTo(engine, asks, 'routed', 'bench2')
    const group = 'name=bench1,driver-opt=org.midonet.security-groups=web'
    const grouped = await pairTo(engine, asks, 'grouped', group)
    const peer = await pairTo(engine, await start(engine, 'bench-p', 'plain'), 'peer', 'plain')
    const medians = await compare(newConnections(engine), [same, routed, grouped, peer])
    return [
      row('conn-same', '1/s', medians, same, peer, 1.2),
      row('conn-routed', '1/s', medians, routed, peer, 1.15),
      row('conn-group', '1/s', medians, grouped, peer, 1),
      await countUpcalls(engine, grouped),
    ]
  } finally {
    await engine.close()
  }
}

/** One that lets in what its last rule says. */
async function makeGroup(engine: Engine): Promise<void> {
  const words = ['chain create name web']
  for (let at = 1; at < rules; at++)
    words.push(`chain web add rule src 10.9.${at}.0/24 proto tcp dst-port ${at} type accept`)
  words.push(
    `chain web add rule proto tcp dst-port ${firstPort}-${firstPort + portCount - 1} type accept`,
  )
  const { code, stderr } = await engine.midonet('cli', ...words.flatMap((one) => ['-e', one]))
  if (code !== 0) throw new EngineError(`no group: ${stderr}`)
}

export async function start(engine: Engine, name: string, network: string): Promise<number> {
  await engine.mustDocker(
    ...['run', '-d', '--name', name, '--network', network, image, 'sleep', '1000000'],
  )
  return Number(await engine.mustDocker('inspect', '-f', '{{.State.Pid}}', name))
}

export async function pairTo(
  engine: Engine,
  asks: number,
  name: string,
  network: string,
): Promise<Pair> {
  const server = await start(engine, `bench-${name}`, network)
  const inside = ['nsenter', '-t', String(server), '-n', '--'] as const
  engine.spawn(...inside, process.execPath, load, 'answer', String(firstPort))
  const address = await engine.mustDocker(
    ...['inspect', '-f', '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}'],
    `bench-${name}`,
  )
  return { name, client: asks, server, address: address.trim() }
}

export function newConnections(engine: Engine, seconds = 1): Measure {
  return async (pair) =>
    Number(
      await client(
        engine,
        pair,
        process.execPath,
        load,
        'ask',
        pair.address,
        String(firstPort),
        String(seconds),
      ),
    )
}

/** Packets that the agent sees of ten thousand connections. */
async function countUpcalls(engine: Engine, pair: Pair): Promise<Row> {
  const upcalls = async () => {
    const { stdout } = await engine.midonet('dpctl', 'show')
    return Number(/upcalls:(\d+)/.exec(stdout)?.[1])
  }
  const before = await upcalls()
  const made = await newConnections(engine)(pair)
  const ours = (((await upcalls()) - before) * 10_000) / made
  return { name: 'conn-upcalls', unit: 'of 10000', ours, peer: null, goal: 20, better: 'lower' }
}

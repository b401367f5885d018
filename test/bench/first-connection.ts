/**
 * The first TCP connection of a new container, including address resolution, compared with Docker's bridge. Every
 * round uses a client that has never sent a packet.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { Engine, hostAddress, outsideAddress } from '../lab/engine.ts'
import { firstPort, load, pairTo, start } from './connection-pairs.ts'
import { client, compare, type Pair, row } from './docker.ts'
import type { Row } from './row.ts'

const rounds = 15
/** The kernel's own packets after a container's start have ended by then. */
const settleMs = 500
const publishedPort = 8000

/** Measures the rows `first-connection` and `first-upcalls`. */
export async function benchFirstConnection(): Promise<Row[]> {
  const engine = await Engine.start()
  try {
    await engine.mustDocker('network', 'create', '-d', 'midonet', 'ours')
    await engine.mustDocker('network', 'create', '-d', 'bridge', 'peer')
    const ours = await pairTo(engine, 0, 'ours', 'ours', ['-p', `${publishedPort}:${firstPort}`])
    const peer = await pairTo(engine, 0, 'peer', 'peer')
    engine.spawn(
      'ip',
      'netns',
      'exec',
      'outside',
      process.execPath,
      load,
      'answer',
      String(firstPort),
    )
    let count = 0
    const newClient = async (pair: Pair): Promise<Pair> => {
      const pid = await start(engine, `client${count++}`, pair.name)
      await sleep(settleMs)
      return { ...pair, client: pid }
    }
    const first = (address: string, port = firstPort) => [
      process.execPath,
      load,
      'first',
      address,
      String(port),
    ]
    const connect = async (pair: Pair) => Number(await client(engine, pair, ...first(pair.address)))
    const times = await compare(
      async (pair) => connect(await newClient(pair)),
      [ours, peer],
      rounds,
    )

    const upcalls = async () => Number(/upcalls:(\d+)/.exec(await engine.dpctl('show'))?.[1])
    const fresh = await newClient(ours)
    const before = await upcalls()
    await connect(fresh)
    await connect({ ...fresh, address: outsideAddress })
    const [node = '', ...words] = first(hostAddress, publishedPort)
    const { code, stderr } = await engine.outside(node, ...words)
    if (code !== 0) throw new Error(`the published port: ${stderr}`)
    const caused = (await upcalls()) - before
    return [
      { ...row('first-connection', 'µs', times, ours, peer, 2), better: 'lower' },
      {
        name: 'first-upcalls',
        unit: 'upcalls',
        ours: caused,
        peer: null,
        goal: 0,
        better: 'lower',
      },
    ]
  } finally {
    await engine.close()
  }
}

/** The cost of network policies: new connections, DNS lookups and container starts. */
import { setTimeout as sleep } from 'node:timers/promises'
import { formatIp } from '../../packet/address.ts'
import { lingerMs } from '../../policy/dns/proxy.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { lookUp, MockUpstream, setResolvers } from '../lab/dns-upstream.ts'
import { Engine, EngineError, outsideAddress } from '../lab/engine.ts'
import { measureClosure } from './closures.ts'
import { firstPort, newConnections, pairTo, start } from './connection-pairs.ts'
import { measureWays } from './connections.ts'
import { compareAttach, median } from './docker.ts'
import type { Row } from './row.ts'
import { portCount } from './socket-address.ts'

const entries = 100
const lookups = 2_000
const proxyDns = ['--dns', dnsProxyAddress] as const
const lists = ['ingress=proxy:8080', 'egress=db:5432 api.example.com:443 *.example.org:443']
const dockerResolver = '127.0.0.11'

/** Measures the rows of `policy`. */
export async function* benchPolicy(): AsyncGenerator<Row> {
  const engine = await Engine.start([], {}, (engine) => setResolvers(engine, outsideAddress))
  const upstream = new MockUpstream()
  try {
    await upstream.listen(outsideAddress, 53, await engine.namespaceOf('outside'))
    const create = ['network', 'create', '--driver']
    await engine.mustDocker(...create, 'midonet', '--subnet', '10.1.0.0/24', 'ruled')
    await engine.mustDocker(...create, 'midonet', '--subnet', '10.2.0.0/24', 'open')
    await engine.mustDocker(...create, 'bridge', '--subnet', '10.3.0.0/24', 'plain')
    await engine.sleeper('db', 'ruled')
    await engine.sleeper('idle', 'open')
    // No other container uses the DNS proxy yet, so each of these starts also starts the proxy.
    yield await compareStart('policy-start-first', engine, lingerMs)
    yield* compareConnections(engine)
    yield await compareStart('policy-start', engine)
    yield await compareLabelledStart(engine)
    yield await measureClosure(engine, 'ruled', 'plain')
    yield* await compareLookups(engine, upstream)
  } finally {
    upstream.close()
    await engine.close()
  }
}

async function compareStart(name: string, engine: Engine, pauseMs = 0): Promise<Row> {
  const attachment = ['name=ruled', ...lists.map((list) => `driver-opt=org.midonet.${list}`)].join()
  return {
    ...(await compareAttach(name, engine, attachment, 'open', proxyDns, pauseMs)),
    goal: 1.1,
  }
}

async function compareLabelledStart(engine: Engine): Promise<Row> {
  const flags = [...proxyDns, ...lists.map((list) => `--label=org.midonet.${list}`)]
  return {
    ...(await compareAttach('policy-start-label', engine, 'ruled', 'open', flags)),
    goal: 1.1,
  }
}

/** Both ends have a list of 100 entries of mixed kinds, of which only the last allows the connections. */
async function* compareConnections(engine: Engine): AsyncGenerator<Row> {
  const attachment = (direction: 'ingress' | 'egress', peer: string) => {
    const kinds = (at: number) => [
      `10.9.${at}.0/24`,
      `service${at}`,
      ...(direction === 'egress' ? [`api${at}.example.com`] : []),
    ]
    const others = Array.from({ length: entries - 1 }, (_, at) => {
      const peers = kinds(at)
      return `${peers[at % peers.length]}:${at + 1}`
    })
    const list = [...others, `${peer}:${firstPort}-${firstPort + portCount - 1}`].join(' ')
    return `name=ruled,driver-opt=org.midonet.${direction}=${list}`
  }
  const client = await start(engine, 'client', attachment('egress', 'bench-server'), proxyDns)
  const ours = await pairTo(engine, client, 'server', attachment('ingress', 'client'))
  const peer = await pairTo(engine, await start(engine, 'bench-p', 'plain'), 'peer', 'plain')
  const way = { name: 'conn-policy', measure: newConnections(engine), ours, peer, goal: 1 }
  yield* measureWays(engine, [way], 'conn-policy-upcalls')
}

/** Returns the median time that the proxy adds to a lookup through Docker's resolver on Docker's bridge. */
async function compareLookups(engine: Engine, upstream: MockUpstream): Promise<Row[]> {
  let count = 0
  upstream.records.set('known.example.org', ['44.1.0.1'])
  upstream.records.set('new.example.org', () => [formatIp(0x2c01_1000 + count++)])
  const egress = 'name=ruled,driver-opt=org.midonet.egress=*.example.org:443'
  await engine.sleeper('proxied', egress, ...proxyDns)
  await engine.sleeper('direct', 'plain', '--dns', outsideAddress)
  const sides = [await engine.namespaceOf('proxied'), await engine.namespaceOf('direct')]
  const rows: Row[] = []
  for (const kind of ['known', 'new']) {
    const times = sides.map((): number[] => [])
    for (let round = 0; round < 2 * lookups; round++) {
      const begunMs = performance.now()
      const { rcode } = await lookUp(sides[round % 2], dockerResolver, `${kind}.example.org`)
      if (rcode !== 'NOERROR') throw new EngineError(`a lookup failed with ${rcode}`)
      times[round % 2]?.push(performance.now() - begunMs)
      // The proxy drops queries beyond its rate.
      await sleep(1)
    }
    const [proxied = 0, direct = 0] = times.map(median)
    console.log(`dns-proxy-${kind}: ${proxied.toFixed(3)} ms, directly ${direct.toFixed(3)} ms`)
    const ours = proxied - direct
    rows.push({ name: `dns-proxy-${kind}`, unit: 'ms', ours, peer: null, goal: 2, better: 'lower' })
  }
  return [...rows, await compareRepeated(upstream, sides)]
}

/** Returns the median times of a repeated lookup, with a TTL of an hour and a server that is 20 ms away. */
async function compareRepeated(upstream: MockUpstream, sides: readonly string[]): Promise<Row> {
  Object.assign(upstream, { ttlS: 3_600, delayMs: 20 })
  const times = sides.map((): number[] => [])
  // In bursts, because the pause of the other side would let the CPUs sleep.
  for (let round = 0; round < 10; round++)
    for (let left = 50; left > 0; left--) {
      const begunMs = performance.now()
      const { rcode } = await lookUp(sides[round % 2], dockerResolver, 'known.example.org')
      if (rcode !== 'NOERROR') throw new EngineError(`a lookup failed with ${rcode}`)
      times[round % 2]?.push(performance.now() - begunMs)
    }
  const [ours = 0, peer = 0] = times.map(median)
  return { name: 'dns-proxy-repeated', unit: 'ms', ours, peer, goal: 0.05, better: 'lower' }
}

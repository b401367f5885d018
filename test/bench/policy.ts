/** The cost of network policies: new connections and container starts. */
import { lingerMs } from '../../policy/dns/proxy.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { MockUpstream, setResolvers } from '../lab/dns-upstream.ts'
import { Engine, outsideAddress } from '../lab/engine.ts'
import { measureClosure } from './closures.ts'
import { firstPort, newConnections, pairTo, start } from './connection-pairs.ts'
import { measureWays } from './connections.ts'
import { compareAttach } from './docker.ts'
import type { Row } from './row.ts'
import { portCount } from './socket-address.ts'

const entries = 100
const proxyDns = ['--dns', dnsProxyAddress] as const
const lists = ['ingress=proxy:8080', 'egress=db:5432 api.example.com:443 *.example.org:443']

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

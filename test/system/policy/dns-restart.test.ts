/** Lookups through the DNS proxy during an orderly restart of the agent. All of 44.1.0.0/16 is a server outside. */
import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import { main } from '../../lab/bundle.ts'
import { hostNamespaceOf, lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const server = '127.0.0.53'
const gates = `--import ${new URL('../../lab/programs/start-gates.js', import.meta.url).href}`
const upstream = new MockUpstream()
const opened: Sockets[] = []
let engine: Engine

const start = fixture(async () => {
  engine = await Engine.start([], { NODE_OPTIONS: gates }, (engine) => setResolvers(engine, server))
  await upstream.listen(server, 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await socketsIn(await engine.namespaceOf('outside')).serve(80)
  await engine.mustDocker(
    'network',
    'create',
    '-d',
    'midonet',
    '--ipv6',
    '--subnet',
    'fd00:6::/64',
    'net',
  )
})

test.afterEach.always((t) => {
  upstream.delayMs = 0
  if (!t.passed) t.log(engine.log('node'))
})

test.after.always(async () => {
  for (const closable of [...opened, upstream]) closable.close()
  await engine?.close()
})

function socketsIn(namespace: string): Sockets {
  const sockets = new Sockets(namespace)
  opened.push(sockets)
  return sockets
}

/** Starts a container with a list, and returns its namespace. */
async function container(name: string): Promise<string> {
  await start()
  const label = 'org.midonet.egress=*.example.com:80'
  await engine.sleeper(name, 'net', '--dns', dnsProxyAddress, '--label', label)
  return engine.namespaceOf(name)
}

/** Adds a name whose address is in a subnet that no container has resolved. */
function newName(): { readonly name: string; readonly address: string } {
  const number = upstream.records.size
  const [name, address] = [`n${number}.example.com`, `44.1.${number % 256}.${1 + (number >> 8)}`]
  upstream.records.set(name, [address])
  return { name, address }
}

test.serial('the C library resolves and connects throughout two restarts', async (t) => {
  await container('busy')
  upstream.delayMs = 20
  const known = newName().name
  // The client's end of the input ends the connection, after the server has sent the client's address.
  const connect = (name: string) => engine.exec('busy', 'sh', '-c', `nc ${name} 80 </dev/null`)
  const attempts = [connect(known)]
  let isRestarting = true
  const clients = (async () => {
    for (; isRestarting; await sleep(250)) attempts.push(connect(known), connect(newName().name))
  })()
  try {
    for (const _ of [1, 2]) {
      await engine.stopAgent()
      await engine.startAgent()
    }
  } finally {
    isRestarting = false
    await clients
  }
  const results = await Promise.all(attempts)
  t.deepEqual(
    results.filter(({ stdout }) => !/:\d+\n$/.test(stdout)),
    [],
  )
})

test.serial('a query that the stopping agent has received gets its answer', async (t) => {
  const namespace = await container('waiting')
  const { name, address } = newName()
  let stopped: Promise<void> | undefined
  upstream.delayMs = 200
  upstream.records.set(name, () => {
    stopped ??= engine.stopAgent()
    return [address]
  })
  const { addresses } = await lookUp(namespace, dnsProxyAddress, name)
  await stopped
  await engine.startAgent()
  t.deepEqual(addresses, [address])
  t.true(await (await socketsIn(namespace).connect(address, 80)).echoes())
})

test.serial(
  'the first queries of a container wait for the agent, but not for its worker',
  async (t) => {
    const namespace = await container('quiet')
    const sockets = socketsIn(namespace)
    await engine.stopAgent()
    await engine.sh('touch /run/hold-main /run/hold-worker')
    const started = engine.startAgent()
    t.teardown(() => engine.sh('rm -f /run/hold-*').then(() => started))
    await waitFor('the agent to pause', () => engine.sh('ls /run'), /hold-main.reached/)
    const queries = [dnsProxyAddress, dnsProxyAddress6].flatMap((proxy) =>
      (['udp', 'tcp'] as const).map((transport) => ({ ...newName(), proxy, transport })),
    )
    // None of the datagrams is repeated.
    const answers = queries.map(({ proxy, name, transport }) =>
      lookUp(namespace, proxy, name, { transport }),
    )
    await engine.sh('rm /run/hold-main')
    t.deepEqual(
      (await Promise.all(answers)).flatMap(({ addresses }) => addresses),
      queries.map(({ address }) => address),
    )
    const connections = Promise.all(queries.map(({ address }) => sockets.connect(address, 80)))
    await engine.sh('rm /run/hold-worker')
    for (const connection of await connections) t.true(await connection.echoes())
    await t.throwsAsync(sockets.connect(outsideAddress, 80))
  },
)

test.serial(
  'the link that an agent leaves is replaced if damaged, and removed if unused',
  async (t) => {
    const namespace = await container('last')
    const links = async () => (await engine.sh('ip -o link')).match(/\d: midonet-dns/g)?.length ?? 0
    for (const damage of [
      'set midonet-dns down',
      'set midonet-dns-in up',
      'delete midonet-dns-in',
    ]) {
      await engine.stopAgent()
      await engine.sh(`ip link ${damage}`)
      await engine.startAgent()
      const { name, address } = newName()
      t.deepEqual((await lookUp(namespace, dnsProxyAddress, name)).addresses, [address], damage)
    }
    await engine.stopAgent()
    t.is(await links(), 2)
    await engine.sh('"$0" "$1" --clean', process.execPath, main)
    t.is(await links(), 0)

    await engine.startAgent()
    await engine.stopAgent()
    t.is(await links(), 2)
    await engine.startAgent('022', { MIDONET_STORE: 'memory:' })
    await eventually(t, links, 0)
  },
)

/**
 * VIPs on two hosts whose agents have stopped before the first packet. Each host has a member, of which one has lists.
 * The member on host 0 is also on the clients' second network.
 */
import { once } from 'node:events'
import test from 'ava'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { hostAddress, outsideAddress } from '../../lab/engine.ts'
import { balancerObjects } from '../../lab/stage/balancer.ts'
import { askDatagram, assertEchoes, Sockets } from '../../lab/traffic/sockets.ts'
import { waitFor } from '../../wait.ts'

const families = [4, 6] as const
const vips = { 4: '10.1.0.100', 6: 'fd00:1::100' } as const
const labels = (...lists: string[]) => [
  ...lists.flatMap((list) => ['-l', `org.midonet.${list}`]),
  '--dns',
  '169.254.0.53',
]
const admitted = ['near', 'far@n2', 'm0', 'm1', 'host', outsideAddress]
const entries = admitted.flatMap((peer) => [`${peer}:80`, `${peer}:80-81/udp`])
const containers = {
  m0: [0, 'n1'],
  near: [0, 'n1', ...labels('ingress=none', 'egress=any:80 any:80-81/udp')],
  far: [0, 'n2'],
  stranger: [0, 'n1'],
  m1: [1, 'n1', ...labels(`ingress=${entries.join(' ')}`, 'egress=any:80 any:80-81/udp')],
} as const
/** A client misses one of the two members with a probability of 2^-23. */
const tries = Array.from({ length: 24 }, (_, at) => at)

let cluster: DockerCluster
const sockets = new Map<string, Sockets>()
const addresses = new Map<string, string>()
/** The members that have accepted TCP connections. */
const served: string[] = []
const socketsOf = (name: string, family: 4 | 6) => sockets.get(`${name} ${family}`) as Sockets

async function startContainers(): Promise<void> {
  for (const [name, [index, network, ...flags]] of Object.entries(containers)) {
    const engine = cluster.engine(index)
    addresses.set(`${name} 4`, await cluster.container(index, name, network, ...flags))
    addresses.set(`${name} 6`, await engine.address6(name, network))
    for (const family of families)
      sockets.set(`${name} ${family}`, new Sockets(await engine.namespaceOf(name), family))
  }
  await cluster.engine(0).mustDocker('network', 'connect', 'n2', 'm0')
  for (const name of ['m0', 'm1']) {
    const server = await socketsOf(name, 6).serve(80)
    server.on('connection', () => served.push(name))
    await socketsOf(name, 6).serveDatagrams(80)
  }
}

test.before(async (t) => {
  cluster = await DockerCluster.open(2)
  for (const [index, engine] of cluster.engines.entries()) {
    for (const n of [1, 2])
      await engine.mustDocker(
        ...['network', 'create', '-d', 'midonet', '--ipam-driver', 'midonet', '--ipv6'],
        ...['--subnet', `10.${n}.0.0/24`, '--subnet', `fd00:${n}::/64`],
        ...['-o', `org.midonet.bridge=n${n}`, '-o', 'org.midonet.router=shared', `n${n}`],
      )
    sockets.set(`outside${index} 4`, new Sockets(await engine.namespaceOf('outside')))
  }
  const entry = cluster.engine(0)
  for (const family of families)
    sockets.set(`host ${family}`, new Sockets(`/proc/${cluster.engine(1).pid}/ns/net`, family))
  await startContainers()
  const router = String((await entry.objects('network'))[0]?.router)
  const members = [...addresses].flatMap(([name, address]) => (name.startsWith('m') ? address : []))
  const published = [{ hostPort: 8080, port: 80 }]
  await entry.put(
    ...balancerObjects({ router, vips: Object.values(vips), members }).map(
      ([kind, value]) =>
        [kind, { ...value, ...(value.id.startsWith('front-0-') && { published }) }] as const,
    ),
  )
  for (const engine of cluster.engines) {
    await waitFor('the VIPs', async () => (await engine.status()).vips?.length, 4)
    await waitFor(
      'the published port',
      async () => (await engine.run('nft', 'list', 'ruleset')).stdout,
      /udp dport 8080/,
    )
  }
  for (const engine of cluster.engines) {
    await waitFor(
      'the prepared flows',
      async () => (await engine.status()).forwarding?.forwarder?.isPreparing,
      false,
    )
    t.deepEqual((await engine.status()).problems, [])
    await engine.stopAgent()
  }
})

test.after.always(async () => {
  for (const open of sockets.values()) open.close()
  await cluster?.close()
})

const paths = [
  ...families.flatMap((family) =>
    ['near', 'far', 'm0', 'm1', 'host'].map((name) => [name, family, vips[family], 80] as const),
  ),
  ...['outside0', 'outside1'].map((name) => [name, 4, hostAddress, 8080] as const),
  ['host', 4, '127.0.0.1', 8080] as const,
]

for (const [name, family, address, port] of paths)
  test.serial(
    `${name} reaches both members at ${address}, also with large datagrams`,
    async (t) => {
      const client = socketsOf(name, family)
      served.length = 0
      await assertEchoes(
        t,
        await Promise.all(tries.map(() => client.connect(address, port, 0, 10_000))),
      )
      t.deepEqual([...new Set(served)].sort(), ['m0', 'm1'])
      for (const _ of tries) {
        const bytes = Buffer.alloc(4_000, 'a datagram in three fragments')
        t.true(
          (await askDatagram(await client.datagrams(), address, port, bytes)).bytes.equals(bytes),
        )
      }
    },
  )

test.serial('a client keeps its address, although it uses one port for both hosts', async (t) => {
  const talks = []
  for (const at of tries)
    for (const name of ['outside0', 'outside1'])
      talks.push(await socketsOf(name, 4).connect(hostAddress, 8080, 20_000 + at))
  t.true(talks.every(({ seenAs }) => seenAs.includes(outsideAddress)))
  await assertEchoes(t, talks)
})

for (const family of families) {
  test.serial(`a list judges the real client: IPv${family}`, async (t) => {
    served.length = 0
    await Promise.allSettled(
      tries.map(() => socketsOf('stranger', family).connect(vips[family], 80, 0, 2_000)),
    )
    t.deepEqual([...new Set(served)], ['m0'])
  })

  test.serial(
    `one socket reaches a member directly and through the VIP: IPv${family}`,
    async (t) => {
      for (const _ of tries) {
        const socket = await socketsOf('far', family).datagrams()
        const direct = addresses.get(`m1 ${family}`) ?? ''
        for (const address of [direct, vips[family], direct]) {
          const answered = once(socket, 'message', { signal: AbortSignal.timeout(30_000) })
          socket.send('?', 80, address)
          t.is((await answered)[1].address, address)
        }
      }
    },
  )

  test.serial(`the error for a closed port returns through the VIP: IPv${family}`, async (t) => {
    // Linux sends six errors in a burst.
    for (const name of ['near', 'near', 'far', 'far', 'm1']) {
      const socket = await socketsOf(name, family).datagrams()
      socket.connect(81, vips[family], () => socket.send('?'))
      const [error] = await once(socket, 'error', { signal: AbortSignal.timeout(10_000) })
      t.is(error.code, 'ECONNREFUSED', name)
    }
  })
}

/**
 * Uplinks in a cluster of three engines. It starts with the agents of the releases, which build an uplink for every
 * router on every host, and is upgraded host by host under traffic.
 */
import test, { type ExecutionContext } from 'ava'
import type { Release } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { fixture } from '../../fixture.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { assertNoLoss, openConnection, startPings } from '../../lab/docker/plugin-traffic.ts'
import { type Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { eventually, waitFor } from '../../wait.ts'

const versions: readonly Release[] = ['472bb45', '544a776', '472bb45']
let cluster: DockerCluster | undefined
let engines: readonly Engine[] = []

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

test.after.always(() => cluster?.close())

test.afterEach.always('show the logs of the agents', (t) => cluster?.logFailure(t))

/** Creates a network on a router of the same name. */
function network(index: number, name: string, subnet: string, ...options: string[]) {
  const all = [`org.midonet.router=${name}`, `org.midonet.bridge=${name}`, ...options]
  const flags = ['-d', 'midonet', '--subnet', subnet, ...all.flatMap((option) => ['-o', option])]
  const ipam = name.startsWith('shared') ? ['--ipam-driver', 'midonet'] : []
  return engine(index).mustDocker('network', 'create', ...flags, ...ipam, name)
}

/** Returns the routers of a host's uplinks, and a note for each interface without a stored uplink. */
async function uplinksOn(index: number): Promise<readonly string[]> {
  const one = engine(index)
  const [uplinks, routers] = [await one.objects('uplink'), await one.objects('router')]
  const links: readonly string[] =
    (await one.run('ip', '-o', 'link')).stdout.match(/(?<=^\d+: )mu[0-9a-f]{11}/gm) ?? []
  const routerOf = (link: string) => uplinks.find((uplink) => uplink.interface === link)?.router
  return links
    .map((link) => String(routers.find(({ id }) => id === routerOf(link))?.name ?? link))
    .sort()
}

const releasedCluster = fixture(async () => {
  const programs = versions.map((release) => releasedProgram(release))
  cluster = await DockerCluster.open(programs.length, { programOf: (index) => programs[index] })
  engines = cluster.engines
  // The releases translate both of these subnets, although they never meet on a host.
  await network(0, 'red', '10.1.0.0/24')
  await network(1, 'blue', '10.1.0.0/24')
  for (const index of [0, 1]) await network(index, 'shared', '10.7.0.0/24')
  await network(2, 'tenant', '10.9.0.0/24', 'org.midonet.provider=edge')
  for (let n = 0; n < 6; n++) await network(0, `spare${n}`, `10.2.${n}.0/24`)
  await engine(0).sleeper('red', 'red', '--publish', '8080:7100')
  await engine(1).sleeper('blue', 'blue')
  await engine(2).sleeper('tenant', 'tenant', '--publish', '8080:7100')
  for (const index of [0, 1]) await engine(index).sleeper('shared', 'shared')
})

async function upgrade(index: number): Promise<void> {
  await engine(index).stopAgent()
  await engine(index).startAgent()
}

const spares = [0, 1, 2, 3, 4, 5].map((n) => `spare${n}`)
const containers = [
  [0, 'red'],
  [2, 'tenant'],
  [0, 'shared'],
] as const

const upgradedCluster = fixture(async () => {
  await releasedCluster()
  for (const index of versions.keys()) await upgrade(index)
})

test.serial(
  'a rolling upgrade removes the uplinks of other hosts, and loses no traffic',
  async (t) => {
    await releasedCluster()
    const all = ['blue', 'edge', 'red', 'shared', ...spares]
    for (const index of versions.keys())
      await eventually(
        t,
        () => uplinksOn(index),
        (found) => all.every((name) => found.includes(name)),
      )
    const remote = await engine(1).address('shared', 'shared')
    await waitFor('the other host', () => engine(0).reaches('shared', remote, 1), true)
    const streams = await Promise.all([
      startPings(engine(0), 'shared', remote),
      ...containers.map(([index, name]) => startPings(engine(index), name, outsideAddress)),
    ])
    // 544a776 translates pings in its agent, so this stream must be complete only until that agent stops.
    const blue = await startPings(engine(1), 'blue', outsideAddress)
    const connections = [
      await openConnection(engine(0), { port: 8080, server: 'red', serverPort: 7100 }),
      await openConnection(engine(2), { port: 8080, server: 'tenant', serverPort: 7100 }),
    ]
    const isTenant = (name: string) => name === 'tenant'
    const tenant = (await uplinksOn(2)).filter(isTenant)
    const wanted = [
      ['red', 'shared', ...spares],
      ['blue', 'shared'],
      ['edge', ...tenant],
    ]
    for (const index of [2, 0, 1]) {
      await assertNoLoss(t, blue)
      // 544a776 can lose an external packet of this container when a network changes, so the stream starts late.
      if (index === 1) streams.push(await startPings(engine(1), 'shared', outsideAddress))
      await upgrade(index)
      await eventually(t, () => uplinksOn(index), wanted[index] ?? [])
      for (const { roundTrip } of connections) await t.notThrowsAsync(roundTrip)
      await assertNewNetworkWorks(t, index)
      await assertNoLoss(t, ...streams)
    }
    for (const index of versions.keys()) {
      await eventually(t, () => uplinksOn(index), wanted[index] ?? [])
      await eventually(t, async () => (await engine(index).status()).problems, [])
    }
    t.true(await engine(1).reaches('blue', outsideAddress))
    // The subnet is now unique on its host. A new container is routed, while the running one has kept its mode.
    await engine(0).sleeper('later', 'red')
    const later = await engine(0).address('later', 'red')
    t.is((await engine(0).run('busybox', 'ping', '-c', '1', later)).code, 0)
    t.is((await engine(2).run('ip', 'route', 'show', 'root', '10.0.0.0/13')).stdout, '')
  },
)

/** Creates and removes a network on a host, while the hosts that are not upgraded yet follow it. */
async function assertNewNetworkWorks(t: ExecutionContext, index: number): Promise<void> {
  await network(index, 'new', '10.3.0.0/24')
  await engine(index).sleeper('new', 'new')
  t.true(await engine(index).reaches('new', outsideAddress))
  await engine(index).mustDocker('rm', '-f', 'new')
  await engine(index).mustDocker('network', 'rm', 'new')
}

test.serial('four uplinks on two hosts work with two link subnets', async (t) => {
  await upgradedCluster()
  // The existing uplinks would move into the free subnets.
  for (const [index, engine] of engines.entries()) {
    await engine.mustDocker(
      'rm',
      '-f',
      ...(await engine.mustDocker('ps', '-aq')).trim().split('\n'),
    )
    await engine.mustDocker('network', 'prune', '-f')
    await eventually(t, () => uplinksOn(index), [])
  }
  // These routes leave only 169.254.16.0/29 free.
  const beside = '24.0/21 20.0/22 18.0/23 17.0/24 16.128/25 16.64/26 16.32/27 16.16/28 16.8/29'
  const blocks = Array.from({ length: 16 }, (_, n) => `${16 * n}.0/20`)
  const taken = [...blocks.filter((block) => block !== '16.0/20'), ...beside.split(' ')]
  const script = taken
    .map((rest) => `ip route add 169.254.${rest} via ${outsideAddress}`)
    .join('; ')
  for (const index of [0, 2]) {
    t.is((await engine(index).run('sh', '-ec', script)).stderr, '')
    await network(index, 'shared2', '10.20.0.0/24')
    await engine(index).sleeper('server', 'shared2', '--publish', '9090:7200')
  }
  for (const index of [0, 2]) {
    // The subnet overlaps the server's, so the client has the link address of its uplink.
    await network(index, `client${index}`, '10.20.0.0/24')
    await engine(index).sleeper('client', `client${index}`)
  }
  const stored = async () =>
    (await engine(0).objects('uplink')).filter(({ hostAddress }) =>
      /^169.254.16.[15]\//.test(String(hostAddress)),
    ).length
  await eventually(t, stored, 4)
  for (const index of [0, 2]) {
    for (const name of ['client', 'server'])
      t.true(await engine(index).reaches(name, outsideAddress), name)
    // The client's address is also that of the other host's uplink on the server's router.
    const route = {
      client: 'client',
      address: hostAddress,
      port: 9090,
      server: 'server',
      serverPort: 7200,
    }
    await t.notThrowsAsync(openConnection(engine(index), route))
  }
})

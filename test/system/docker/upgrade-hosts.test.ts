/** A cluster of the latest release on an operator's etcd, which is upgraded host by host under traffic. */
import test, { type ExecutionContext } from 'ava'
import { latestRelease } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import {
  assertNoLoss,
  type Connection,
  openConnection,
  startPings,
} from '../../lab/docker/plugin-traffic.ts'
import { hostAddress } from '../../lab/engine.ts'
import { balancerObjects } from '../../lab/stage/balancer.ts'
import type { Pings } from '../../lab/traffic/pings.ts'
import { Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

test.serial('a cluster on an external etcd upgrades host by host', async (t) => {
  const cluster = await DockerCluster.start(t, 3, {}, releasedProgram(latestRelease))
  const hosts = [0, 1, 2]
  const addresses: string[] = []
  for (const index of hosts) {
    await cluster.network(index, 'shop', '10.7.0.0/24')
    addresses.push(await cluster.container(index, `web${index}`, 'shop', '--publish', '8080:7100'))
  }
  const streams: Pings[] = []
  const connections: Connection[] = []
  for (const index of hosts) {
    const [engine, server, next] = [
      cluster.engine(index),
      `web${index}`,
      addresses[(index + 1) % 3] ?? '',
    ]
    await waitFor('the next host', () => engine.reaches(server, next, 1), true)
    streams.push(await startPings(engine, server, next))
    connections.push(await openConnection(engine, { port: 8080, server, serverPort: 7100 }))
  }

  for (const index of hosts) {
    const engine = cluster.engine(index)
    await engine.stopAgent()
    await engine.startAgent()
    // The next host is still of the released version, except in the last round.
    const next = (index + 1) % 3
    const started = await cluster.container(index, `new${index}`, 'shop')
    const beside = await cluster.container(next, `beside${index}`, 'shop')
    addresses.push(started, beside)
    await waitFor('the other version', () => engine.reaches(`new${index}`, beside, 1), true)
    for (const { roundTrip } of connections) await t.notThrowsAsync(roundTrip)
    await assertNoLoss(t, ...streams)
  }
  t.is(new Set(addresses).size, 9)
  t.deepEqual(await cluster.engine(0).objects('recovery'), [], 'an upgrade is not a restore')
  for (const index of hosts) await eventually(t, () => cluster.codes(index), [])
})

const vip = '10.7.0.100'
const published = { hostPort: 8080, port: 80 }

/** Starts a pool with members on two hosts. Each host has a client on their network, on another, and outside. */
async function startPool(t: ExecutionContext, cluster: DockerCluster) {
  const members: string[] = []
  const clients: { name: string; connect: () => Promise<Talk> }[] = []
  for (const [index, engine] of cluster.engines.entries()) {
    const socketsOf = async (name: string) => {
      const sockets = new Sockets(await engine.namespaceOf(name))
      t.teardown(() => sockets.close())
      return sockets
    }
    await cluster.network(index, 'shop', '10.7.0.0/24')
    await cluster.network(index, 'office', '10.8.0.0/24', 'shop')
    await cluster.container(index, 'neighbor', 'shop')
    await cluster.container(index, 'routed', 'office')
    if (index > 0) {
      members.push(await cluster.container(index, 'member', 'shop'))
      await (await socketsOf('member')).serve(80)
    }
    for (const name of ['neighbor', 'routed', 'outside']) {
      const sockets = await socketsOf(name)
      const [host, port] = name === 'outside' ? [hostAddress, published.hostPort] : [vip, 80]
      clients.push({
        name: `${name} on h${index}`,
        connect: () => sockets.connect(host, port, 0, 10_000),
      })
    }
  }
  const router = String((await cluster.engine(0).objects('network'))[0]?.router)
  await cluster.engine(0).put(...balancerObjects({ router, vips: [vip], members, published }))
  return clients
}

/** An agent responds to a transaction only after it has applied all earlier ones. */
async function waitForFlows(cluster: DockerCluster): Promise<void> {
  for (const engine of cluster.engines) {
    await engine.put(['chain', { id: 'barrier' }])
    const isPreparing = async () => (await engine.status()).forwarding?.forwarder?.isPreparing
    await waitFor('the prepared flows', isPreparing, (value) => value !== true)
  }
}

test.serial(
  'the connections of a VIP survive the upgrade, and new ones then need no agent',
  async (t) => {
    const cluster = await DockerCluster.start(t, 3, {}, releasedProgram(latestRelease))
    const clients = await startPool(t, cluster)
    const open = async (when: string) => {
      // With four connections, most clients reach both members.
      const attempts = clients.flatMap(({ name, connect }) =>
        Array.from({ length: 4 }, async () => ({
          name: `${name}, opened ${when}`,
          talk: await connect().catch(() => undefined),
        })),
      )
      return Promise.all(attempts)
    }
    const assertWork = async (connections: Awaited<ReturnType<typeof open>>, when: string) => {
      const failures = connections.map(async ({ name, talk }) => {
        if (talk === undefined) return `${name}: no connection`
        if (await talk.echoes(undefined, 20_000)) return []
        return `${name}, seen as ${talk.seenAs}: ${talk.socket.errored?.message ?? 'stalled'}`
      })
      t.deepEqual((await Promise.all(failures)).flat(), [], when)
    }
    await waitForFlows(cluster)
    const established = await open('before the upgrade')
    await assertWork(established, 'before the upgrade')
    for (const [index, engine] of cluster.engines.entries()) {
      await engine.stopAgent()
      await engine.startAgent()
      await waitForFlows(cluster)
      const when = `after the upgrade of h${index}`
      established.push(...(await open(when)))
      await assertWork(established, when)
    }
    await waitForFlows(cluster)
    for (const engine of cluster.engines) await engine.stopAgent()
    const later = await open('without agents')
    await assertWork(later, 'without agents')
    for (const engine of cluster.engines) await engine.startAgent()
    await assertWork([...established, ...later], 'after the return of the agents')
  },
)

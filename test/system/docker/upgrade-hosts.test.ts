/** A cluster of released agents on an operator's etcd, which is upgraded host by host under traffic. */
import test from 'ava'
import { numberedReleases } from '../../compat/releases.ts'
import { releasedProgram } from '../../downloads/catalog.ts'
import { DockerCluster } from '../../lab/docker-cluster.ts'
import type { Pings } from '../../lab/pings.ts'
import {
  assertNoLoss,
  type Connection,
  openConnection,
  startPings,
} from '../../lab/plugin-traffic.ts'
import { eventually, waitFor } from '../../wait.ts'

for (const release of ['472bb45', ...numberedReleases] as const)
  test.serial(`a cluster of ${release} on an external etcd upgrades host by host`, async (t) => {
    const cluster = await DockerCluster.start(t, 3, {}, releasedProgram(release))
    const hosts = [0, 1, 2]
    const addresses: string[] = []
    for (const index of hosts) {
      await cluster.network(index, 'shop', '10.7.0.0/24')
      addresses.push(
        await cluster.container(index, `web${index}`, 'shop', '--publish', '8080:7100'),
      )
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
    // The agents of 472bb45 skip this object, so their replicas lack it.
    const removed = { id: 'former', name: 'former', time: '2026-01-01T00:00:00.000Z' }
    cluster.etcd.ctl('put', '/midonet/v1/removedHost/former', JSON.stringify(removed))

    for (const index of hosts) {
      const engine = cluster.engine(index)
      await engine.stopAgent()
      await engine.startAgent()
      await eventually(t, () => engine.objects('removedHost'), [removed])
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

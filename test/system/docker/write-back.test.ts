/** Running containers and their connections while etcd is restored from an older backup, or stalls. */

import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { importToEtcd } from '../../../topology/store/etcd/import.ts'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import { exportText } from '../../../topology/store/transfer.ts'
import { remedyIn } from '../../lab/cluster/commands.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { assertNoLoss, openConnection, startPings } from '../../lab/docker/plugin-traffic.ts'
import { outsideAddress } from '../../lab/engine.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { timers } from '../../lab/timers.ts'
import { eventually, waitFor } from '../../wait.ts'

/**
 * Starts three hosts and takes a backup. Afterwards `gone` ends, `web` gets its address on another host, and
 * more containers start, two of them on a new network and one with a policy. All of them have traffic.
 */
async function diverge<T>(t: ExecutionContext, backUp: (etcd: EtcdCluster) => T | Promise<T>) {
  const cluster = await DockerCluster.start(t, 3, timers({ writeBack: 8_000 }))
  const [h0, h1, h2] = [cluster.engine(0), cluster.engine(1), cluster.engine(2)]
  for (const index of [0, 1, 2]) await cluster.network(index, 'shop', '10.7.0.0/24')
  const old = await cluster.container(0, 'old', 'shop')
  const reused = await cluster.container(0, 'gone', 'shop')
  await cluster.container(1, 'gone2', 'shop', '--ip', '10.7.0.99')
  const backup = await backUp(cluster.etcd)
  await h0.mustDocker('rm', '-f', 'gone')
  await h1.mustDocker('rm', '-f', 'gone2')
  const web = await cluster.container(1, 'web', 'shop', '--publish', '8080:7100', '--ip', reused)
  t.is(web, reused)
  const db = await cluster.container(2, 'db', 'name=shop,driver-opt=org.midonet.ingress=web')
  for (const index of [0, 1]) await cluster.network(index, 'lab', '10.8.0.0/24')
  const job = await cluster.container(0, 'job', 'lab', '--publish', '8080:7100')
  const peer = await cluster.container(1, 'peer', 'lab')
  await waitFor('the policy', () => h1.reaches('web', db, 1), true)
  await waitFor('the new network', () => h1.reaches('peer', job, 1), true)
  const streams = [
    await startPings(h1, 'web', db),
    await startPings(h0, 'old', web),
    await startPings(h1, 'peer', job),
    await startPings(h0, 'job', outsideAddress),
  ]
  const connections = [
    await openConnection(h1, { port: 8080, server: 'web', serverPort: 7100 }),
    await openConnection(h0, { port: 8080, server: 'job', serverPort: 7100 }),
  ]
  const running = [old, web, db, job, peer]
  const stored = async () =>
    (await h0.objects('endpoint')).map(({ address }) => String(address).split('/')[0]).sort()

  /** Checks the cluster after a restore during which the agent of h2 was stopped, and starts that agent. */
  async function assertRecovered(): Promise<void> {
    await eventually(
      t,
      () => cluster.codes(0),
      (codes) => codes.includes('store-awaits-hosts'),
    )
    // The start waits until h2 is excused, and must not get the address of its container.
    const later = await cluster.container(0, 'later', 'shop')
    t.false(running.includes(later), later)
    await assertNoLoss(t, ...streams)
    await h2.startAgent()
    for (const index of [0, 1, 2]) await eventually(t, () => cluster.codes(index), [])
    await eventually(t, stored, [...running, later].sort())
    t.like(await h0.objects('recovery'), [{ unconfirmed: [], isWaiting: false }])
    for (const { roundTrip } of connections) await t.notThrowsAsync(roundTrip)
    await assertNoLoss(t, ...streams)
    t.true(await h0.reaches('later', web))
    t.true(await h0.isBlocked('later', db))
    const names = async () => (await h0.exec('later', 'cat', '/etc/hosts')).stdout
    await eventually(t, names, (text) => /\bdb\b/.test(text) && !/gone/.test(text))
  }
  return { cluster, backup, assertRecovered }
}

test.serial(
  'containers keep their traffic and addresses when a snapshot is restored',
  async (t) => {
    const { cluster, backup, assertRecovered } = await diverge(t, (etcd) => etcd.save())
    await cluster.engine(2).stopAgent()
    await cluster.etcd.restore(backup)
    await assertRecovered()
  },
)

test.serial('containers keep their traffic when a new etcd is filled from an export', async (t) => {
  const { cluster, backup, assertRecovered } = await diverge(t, async (etcd) => {
    const store = await openEtcdStore(etcd.url)
    t.teardown(() => store.close())
    return exportText(store)
  })
  await cluster.engine(2).stopAgent()
  const fresh = await EtcdCluster.start(1)
  t.teardown(() => fresh.stop())
  const client = new EtcdClient({ endpoints: [fresh.endpoints] })
  await importToEtcd(client, backup).finally(() => client.close())
  await cluster.etcd.restore(fresh.save(), 'another-cluster')
  await confirmLoss(cluster)
  await assertRecovered()
})

test.serial('the removal of a host that will not return ends the wait for it', async (t) => {
  const cluster = await DockerCluster.start(t, 2)
  const h0 = cluster.engine(0)
  for (const index of [0, 1]) await cluster.network(index, 'shop', '10.7.0.0/24')
  const backup = cluster.etcd.save()
  await cluster.container(0, 'web', 'shop')
  await cluster.engine(1).stopAgent()
  await cluster.etcd.restore(backup)
  const problems = async () => (await h0.status()).problems.join()
  const text = await eventually(t, problems, /until h1 have written/)
  const words = remedyIn(text, /midonet (host remove NAME)/)
    .replace('NAME', 'h1')
    .split(' ')
  // The snapshot contains the lease of h1, which looks like a running agent until it expires.
  await eventually(t, async () => (await h0.objects('hostAlive')).length, 1)
  t.like(await h0.midonet(...words), { code: 0, stderr: '' })
  await eventually(t, problems, '', 10_000)
  await cluster.container(0, 'later', 'shop')
})

/** Confirms the loss on h0, whose write-back then makes it small for the other hosts. */
async function confirmLoss(cluster: DockerCluster): Promise<void> {
  const isHeld = (codes: readonly string[]) => codes.includes('etcd-objects-missing')
  await waitFor('the deletion guard', () => cluster.codes(0), isHeld)
  await cluster.engine(0).midonet('repair', '--confirm', 'store')
}

test.serial('a network and a container are created while etcd stalls', async (t) => {
  const cluster = await DockerCluster.start(t, 1)
  const duringStall = async (work: () => Promise<string>) => {
    cluster.etcd.signal(0, 'SIGSTOP')
    await waitFor('the outage', () => cluster.codes(0), ['store-unreachable'])
    // The duration of the fault is longer than the time for which other changes wait.
    const resumed = sleep(5_000).then(() => cluster.etcd.signal(0, 'SIGCONT'))
    await t.notThrowsAsync(work)
    await resumed
  }
  await duringStall(() => cluster.network(0, 'shop', '10.7.0.0/24'))
  await duringStall(() => cluster.container(0, 'web', 'shop'))
  t.true(await cluster.engine(0).reaches('web', outsideAddress))
})

/** The stores of three agents on a real three-member etcd that is killed, paused, wiped and compacted. */
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { importTopology } from '../../../cli/midonet/store.ts'
import { readSettings } from '../../../core/settings.ts'
import { requestAddress, requestPool } from '../../../topology/ipam.ts'
import { kinds } from '../../../topology/model.ts'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import type { EtcdStore } from '../../../topology/store/etcd/store.ts'
import { openStore } from '../../../topology/store/open.ts'
import type { ChangeBatch } from '../../../topology/store/store.ts'
import { exportText } from '../../../topology/store/transfer.ts'
import { bindPort } from '../../../topology/tunnel.ts'
import { ClusterError, EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { clusterFaults } from '../../lab/etcd/etcd-faults.ts'
import { bridgePort } from '../../topology/fixture.ts'
import { eventually } from '../../wait.ts'

let cluster: EtcdCluster

test.before(async () => {
  cluster = await EtcdCluster.start()
})
test.after.always(() => cluster?.stop())

/** Empties the cluster, and opens a store for each host. */
async function openHosts(t: ExecutionContext, count = 3): Promise<readonly EtcdStore[]> {
  cluster.wipe()
  const stores = await Promise.all(
    Array.from({ length: count }, (_, n) => openEtcdStore(cluster.url, { host: `h${n}` })),
  )
  for (const store of stores) t.teardown(() => store.close())
  return stores
}

/** Every store must equal a newly opened store. */
async function checkSettled(t: ExecutionContext, stores: readonly EtcdStore[]): Promise<void> {
  const fresh = await openEtcdStore(cluster.url)
  t.teardown(() => fresh.close())
  const differing = (store: EtcdStore) =>
    kinds.filter((kind) => JSON.stringify(store.list(kind)) !== JSON.stringify(fresh.list(kind)))
  await eventually(t, () => stores.flatMap(differing), [])
}

function follow(store: EtcdStore): ChangeBatch[] {
  const batches: ChangeBatch[] = []
  store.watch((batch) => batches.push(batch))
  return batches
}

/** The delivered changes must form an unbroken sequence from an empty store to the current state. */
function checkDelivered(
  t: ExecutionContext,
  store: EtcdStore,
  batches: readonly ChangeBatch[],
): void {
  const seen = new Map<string, string | undefined>()
  let last = 0
  for (const { revision, changes } of batches) {
    t.true(revision > last)
    last = revision
    for (const { kind, id, value, before } of changes) {
      t.is(seen.get(`${kind}/${id}`), before && JSON.stringify(before), 'missed or repeated')
      seen.set(`${kind}/${id}`, value && JSON.stringify(value))
    }
  }
  for (const kind of kinds)
    for (const value of store.list(kind))
      t.is(seen.get(`${kind}/${value.id}`), JSON.stringify(value))
}

for (const { what, befall } of clusterFaults) {
  test.serial(
    `no address is duplicated and no change is lost or repeated while ${what}`,
    async (t) => {
      const stores = await openHosts(t)
      const received = stores.map(follow)
      const [first] = stores
      const made = await first?.transact((draft) =>
        requestPool(draft, { space: 'local', subnet: '10.1.0.0/16' }),
      )
      const pool = made?.value.id ?? ''
      let running = true
      const given: string[] = []
      let refused = 0
      const workers = stores.map(async (store) => {
        // The pause bounds the CPU load; the three hosts still collide often.
        for (; running; await delay(20)) {
          try {
            given.push((await store.transact((draft) => requestAddress(draft, pool))).value)
          } catch {
            refused += 1
          }
        }
      })
      const progress = () => {
        const target = given.length + 20
        return eventually(
          t,
          () => given.length,
          (count) => count >= target,
        )
      }
      try {
        await progress()
        await befall(cluster)
        await cluster.healthy()
        await progress()
      } finally {
        running = false
      }
      await Promise.all(workers)
      await checkSettled(t, stores)
      t.log({ given: given.length, refused })
      t.is(new Set(given).size, given.length, 'an address was allocated twice')
      const stand = new Set(first?.list('address').map(({ address }) => address))
      t.true(
        given.every((address) => stand.has(address)),
        'an address was lost',
      )
      for (const [n, store] of stores.entries()) checkDelivered(t, store, received[n] ?? [])
    },
  )
}

test.serial(
  'write skew: a new reference and the deletion of its target cannot both succeed',
  async (t) => {
    const [one, two] = await openHosts(t, 2)
    if (one === undefined || two === undefined) return t.fail()
    for (let round = 0; round < 30; round++) {
      const bridge = `br${round}`
      await one.transact((draft) => draft.put('bridge', { id: bridge, adminUp: true }))
      await eventually(t, () => two.get('bridge', bridge)?.id, bridge)
      const done = await Promise.allSettled([
        one.transact((draft) => draft.delete('bridge', bridge)),
        two.transact((draft) => draft.put('port', bridgePort(`p${round}`, { bridge }))),
      ])
      t.is(done.filter(({ status }) => status === 'fulfilled').length, 1)
    }
    await checkSettled(t, [one, two])
  },
)

test.serial('concurrent hosts never get the same name or tunnel key', async (t) => {
  const [one, two] = await openHosts(t, 2)
  if (one === undefined || two === undefined) return t.fail()
  await one.transact((draft) => {
    draft.put('bridge', { id: 'br', adminUp: true })
    for (const id of ['h0', 'h1']) draft.put('host', { id, name: id })
  })
  const take = (store: EtcdStore, host: string, n: number) =>
    store.transact((draft) => {
      draft.put('bridge', { id: `${host}-${n}`, name: `n${n}`, adminUp: true })
      draft.put('port', bridgePort(`p${host}-${n}`))
      bindPort(draft, { id: `p${host}-${n}`, host, interface: `i${n}` })
    })
  for (let n = 0; n < 20; n++) {
    const done = await Promise.allSettled([take(one, 'h0', n), take(two, 'h1', n)])
    t.is(done.filter(({ status }) => status === 'fulfilled').length, 1)
  }
  await checkSettled(t, [one, two])
  t.is(new Set(one.list('binding').map(({ tunnelKey }) => tunnelKey)).size, 20)
})

test.serial(
  "a host's ephemeral objects expire with its lease and are restored when it returns",
  async (t) => {
    const [one, two] = await openHosts(t, 2)
    if (one === undefined || two === undefined) return t.fail()
    await one.transact((draft) => {
      draft.put('host', { id: 'h0', name: 'zero' })
      draft.put('hostAlive', { id: 'h0', since: '2020-01-01T00:00:00Z' })
    })
    const aliveSince = () => two.get('hostAlive', 'h0')?.since
    await eventually(t, aliveSince, '2020-01-01T00:00:00Z')
    await one.close()
    // The lease has its real lifetime of 10 s here.
    await eventually(t, aliveSince, undefined, 60_000)
    t.truthy(two.get('host', 'h0'))
    const again = await openEtcdStore(cluster.url, { host: 'h0' })
    t.teardown(() => again.close())
    await again.transact((draft) =>
      draft.put('hostAlive', { id: 'h0', since: '2020-01-01T00:00:01Z' }),
    )
    await eventually(t, aliveSince, '2020-01-01T00:00:01Z')
    t.is(cluster.ctl('del', '/midonet/v1/hostAlive/h0'), '1\n')
    await eventually(t, () => cluster.objects().get('hostAlive/h0'), /2020-01-01T00:00:01Z/)
  },
)

test.serial('an agent starts from its replica, rejects writes, and catches up', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-replica-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const [one] = await openHosts(t, 1)
  const open = () => openEtcdStore(cluster.url, { host: 'h9', replicaDir: dir })
  await one?.transact((draft) => draft.put('bridge', { id: 'a', adminUp: true }))
  await (await open()).close()
  // The change bypasses the replica and is compacted, so only a snapshot reveals it.
  await one?.transact((draft) => draft.delete('bridge', 'a'))
  await one?.transact((draft) => draft.put('bridge', { id: 'b', adminUp: true }))
  cluster.ctl('compact', String(one?.etcdRevision))
  for (let at = 0; at < cluster.size; at++) await cluster.kill(at)
  const store = await open()
  t.teardown(() => store.close())
  t.truthy(store.get('bridge', 'a'))
  const refused = store.transact((draft) => draft.put('bridge', { id: 'c', adminUp: true }))
  await t.throwsAsync(refused, { code: 'UNREACHABLE', message: /forwarding continues/ })
  const received = follow(store)
  for (let at = 0; at < cluster.size; at++) cluster.run(at)
  await cluster.healthy()
  await eventually(t, () => store.get('bridge', 'b')?.id, 'b')
  t.is(store.get('bridge', 'a'), undefined)
  t.is(received.length, 1)
  await store.close()

  for (const name of readdirSync(dir).filter((file) => /\.(log|ldb)$/.test(file)))
    writeFileSync(join(dir, name), 'damaged on purpose')
  const rebuilt = await open()
  t.teardown(() => rebuilt.close())
  t.truthy(rebuilt.get('bridge', 'b'))
})

test.serial('a topology moves from LevelDB into etcd, and back', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-move-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  cluster.wipe()
  const settings = readSettings({ MIDONET_STATE_DIR: dir }, '/none')
  const [from, back] = [`leveldb:${dir}/from`, `leveldb:${dir}/back`]
  const moved = 5_000
  const local = await openStore(from)
  await local.transact((draft) => {
    // This exceeds the capacity of one etcd transaction.
    for (let n = 0; n < moved; n++) draft.put('bridge', { id: `b${n}`, adminUp: true })
  })
  const text = exportText(local)
  // The store is locked, as it is while an agent runs, so the export must come from the agent.
  const ask = async () => exportText(local)
  t.is(await importTopology(settings, from, cluster.url, ask), moved)
  await local.close()
  const never = () => Promise.reject(new ClusterError('no request is expected'))
  t.is(await importTopology(settings, cluster.url, back, never), moved)
  const target = await openStore(back)
  t.is(exportText(target), text)
  await target.close()
})

test.serial('a wiped etcd deletes nothing on a host', async (t) => {
  const [one] = await openHosts(t, 1)
  await one?.transact((draft) => draft.put('bridge', { id: 'a', adminUp: true }))
  const dir = mkdtempSync(join(tmpdir(), 'midonet-replica-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const open = () => openEtcdStore(cluster.url, { host: 'h9', replicaDir: dir })
  await (await open()).close()
  cluster.wipe()
  const store = await open()
  t.teardown(() => store.close())
  await eventually(t, () => store.problem?.code, 'etcd-empty')
  t.truthy(store.get('bridge', 'a'))
})

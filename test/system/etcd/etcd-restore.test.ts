/** etcd restored from its snapshot, or far ahead, while hosts are there, away, or come and go. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { EtcdClient } from '../../../topology/etcd/client.ts'
import { openEtcdStore } from '../../../topology/etcd/open.ts'
import type { EtcdStore } from '../../../topology/etcd/store.ts'
import { HeldRemovals } from '../../../topology/held-removals.ts'
import { isLong, seed } from '../../effort.ts'
import { EtcdCluster } from '../../lab/etcd-cluster.ts'

const hostCount = 3

/** Hosts that come and go, each with its replica. */
class Hosts {
  readonly cluster: EtcdCluster
  readonly #dir = mkdtempSync(join(tmpdir(), 'midonet-restore-'))
  readonly stores = new Map<number, EtcdStore>()
  readonly held = new HeldRemovals()

  constructor(t: ExecutionContext, cluster: EtcdCluster) {
    this.cluster = cluster
    t.teardown(async () => {
      for (const host of [...this.stores.keys()]) await this.leave(host)
      rmSync(this.#dir, { recursive: true, force: true })
    })
  }

  async come(host: number): Promise<EtcdStore> {
    const standing = this.stores.get(host)
    if (standing !== undefined) return standing
    const replicaDir = join(this.#dir, `${host}`)
    const options = { host: `h${host}`, replicaDir, held: this.held }
    const store = await openEtcdStore(this.cluster.url, options)
    this.stores.set(host, store)
    return store
  }

  async leave(host: number): Promise<void> {
    await this.stores.get(host)?.close()
    this.stores.delete(host)
  }

  /** What each host knows that is there. */
  names(): readonly string[] {
    return [...this.stores.values()].map((store) => namesOf(store))
  }

  /** Waits until all know the same as who reads etcd now. */
  async agree(t: ExecutionContext, what: string): Promise<void> {
    const fresh = await openEtcdStore(this.cluster.url)
    const wanted = namesOf(fresh)
    await fresh.close()
    await eventually(() => this.names().every((names) => names === wanted))
    t.deepEqual(new Set(this.names()), new Set([wanted]), what)
  }
}

function namesOf(store: EtcdStore): string {
  return store
    .list('bridge')
    .map(({ id }) => id)
    .join(' ')
}

async function eventually(holds: () => boolean, ms = 60_000): Promise<boolean> {
  for (const end = performance.now() + ms; !holds(); await delay(20))
    if (performance.now() > end) return false
  return true
}

const put = (store: EtcdStore, ...ids: readonly string[]) =>
  store.transact((draft) => {
    for (const id of ids) draft.put('bridge', { id, adminUp: true })
  })

/** Numbers that a seed decides. */
function dice(state: number): (below: number) => number {
  let at = state
  return (below) => {
    at = (Math.imul(at, 1_103_515_245) + 12_345) & 0x7fffffff
    return Math.floor((at / 0x80000000) * below)
  }
}

test.serial(
  'a host that was off while etcd was restored comes to what the others have',
  async (t) => {
    t.timeout(120_000)
    const cluster = await EtcdCluster.start(1)
    t.teardown(() => cluster.stop())
    const hosts = new Hosts(t, cluster)
    const first = await hosts.come(0)
    await put(first, ...Array.from({ length: 8 }, (_, n) => `old${n}`))
    const snapshot = cluster.save()
    for (const id of ['lost1', 'lost2', 'lost3']) await put(first, id)
    await hosts.leave(0)
    await cluster.restore(snapshot)
    // Beyond the revision that the first host knows: by numbers alone it would go on from there.
    const other = await hosts.come(1)
    for (let n = 0; n < 6; n++) await put(other, `new${n}`)
    const again = await hosts.come(0)
    await hosts.agree(t, 'after it came back')
    await put(again, 'latest')
    await hosts.agree(t, 'after it changed something')
  },
)

test.serial('restored again and again, all hosts agree, whoever was away', async (t) => {
  t.timeout(10 * 60_000)
  const cluster = await EtcdCluster.start(1)
  t.teardown(() => cluster.stop())
  const hosts = new Hosts(t, cluster)
  const below = dice(seed)
  t.log({ seed })
  const rounds = isLong ? 20 : 4
  let made = 0
  const work = async (count: number) => {
    for (let n = 0; n < count; n++) {
      const present = [...hosts.stores.values()]
      const store = present[below(present.length)] ?? (await hosts.come(below(hostCount)))
      await put(store, `b${String(made++).padStart(4, '0')}`)
      const some = store.list('bridge')
      if (below(4) === 0 && some.length > 20)
        await store.transact((draft) => draft.delete('bridge', some[below(some.length)]?.id ?? ''))
      const host = below(hostCount)
      if (below(3) === 0) await (hosts.stores.has(host) ? hosts.leave(host) : hosts.come(host))
    }
  }
  await put(await hosts.come(0), ...Array.from({ length: 30 }, (_, n) => `first${n}`))
  for (let round = 0; round < rounds; round++) {
    await work(5 + below(10))
    const snapshot = cluster.save()
    await work(below(10))
    await cluster.restore(snapshot)
    await work(5 + below(15))
    for (let host = 0; host < hostCount; host++) await hosts.come(host)
    await hosts.agree(t, `round ${round}, SEED=${seed}`)
  }
})

test.serial(
  'an old snapshot, or an empty etcd, takes nothing away until somebody says so',
  async (t) => {
    t.timeout(120_000)
    const cluster = await EtcdCluster.start(1)
    t.teardown(() => cluster.stop())
    const hosts = new Hosts(t, cluster)
    const store = await hosts.come(0)
    await put(store, 'a')
    const snapshot = cluster.save()
    await put(store, ...Array.from({ length: 9 }, (_, n) => `later${n}`))
    const before = namesOf(store)
    await cluster.restore(snapshot)
    t.true(await eventually(() => /lacks 9 of the 10/.test(store.problem ?? '')), store.problem)
    t.regex(store.problem ?? '', /another etcd, or restored.*midonet repair --confirm store/)
    t.deepEqual(hosts.held.problems, [store.problem ?? ''])
    t.is(namesOf(store), before)
    await t.throwsAsync(put(store, 'now'), { code: 'HELD' })
    // Nor after a restart.
    await hosts.leave(0)
    const again = await hosts.come(0)
    t.is(namesOf(again), before)
    t.true(await eventually(() => /lacks 9/.test(again.problem ?? '')))
    t.deepEqual(hosts.held.confirm('store'), ['store'])
    t.true(await eventually(() => again.problem === undefined))
    t.is(namesOf(again), 'a')

    await put(again, 'b')
    cluster.wipe()
    t.true(await eventually(() => /etcd has no topology/.test(again.problem ?? '')), again.problem)
    t.is(namesOf(again), 'a b')
  },
)

// Etcd reads all that a watch has missed for each thousand revisions of it, and is silent meanwhile.
for (const revisions of [4_900, 20_000])
  if (isLong)
    test.serial(
      `a host that missed ${60 * revisions} keys can change something soon`,
      async (t) => {
        t.timeout(10 * 60_000)
        const cluster = await EtcdCluster.start(1, '127.0.0.1', false, [
          ...['--quota-backend-bytes', '8000000000'],
        ])
        t.teardown(() => cluster.stop())
        const hosts = new Hosts(t, cluster)
        await put(await hosts.come(0), 'a')
        await hosts.leave(0)
        const client = new EtcdClient({ endpoints: cluster.endpoints.split(',') })
        t.teardown(() => client.close())
        let left = revisions
        const write = async () => {
          for (; left > 0; left--) {
            const keys = Array.from({ length: 60 }, (_, n) => `/other/${left % 100}/${n}`)
            const value = 'v'.repeat(300)
            await client.txn(
              [],
              keys.map((key) => ({ put: key, value })),
            )
          }
        }
        await Promise.all(Array.from({ length: 32 }, write))
        const began = performance.now()
        const store = await hosts.come(0)
        let isDone = false
        while (!isDone && performance.now() - began < 60_000)
          isDone = await put(store, 'b').then(
            () => true,
            () => false,
          )
        const tookMs = performance.now() - began
        t.log({ tookMs })
        t.true(isDone && tookMs < 20_000, `${tookMs} ms`)
      },
    )

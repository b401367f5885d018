/** Hosts that are online, offline or restarting while etcd is restored from a snapshot or runs far ahead. */

import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { HostWriteBack } from '../../../cluster/hosts/write-back.ts'
import { DeletionGuard } from '../../../topology/deletion-guard.ts'
import { openEtcdStore } from '../../../topology/store/etcd/open.ts'
import type { EtcdStore } from '../../../topology/store/etcd/store.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { addContainer, addHost, addNetwork, idOf } from '../../cluster/cluster-world.ts'
import { isLong, seed } from '../../effort.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { keysPerRevision, largeQuota, writeRevisions } from '../../lab/etcd/etcd-load.ts'
import { randomOf } from '../../lab/random.ts'
import { eventually, waitFor } from '../../wait.ts'

const hostCount = 3

/** Hosts that can be started and stopped, each with a replica. */
class Hosts {
  readonly cluster: EtcdCluster
  readonly #dir = mkdtempSync(join(tmpdir(), 'midonet-restore-'))
  readonly stores = new Map<number, EtcdStore>()
  readonly deletionGuard = new DeletionGuard()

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
    const writeBack = new HostWriteBack(`h${host}`, { find: () => undefined })
    const options = { host: `h${host}`, replicaDir, deletionGuard: this.deletionGuard, writeBack }
    const store = await openEtcdStore(this.cluster.url, options)
    this.stores.set(host, store)
    return store
  }

  async leave(host: number): Promise<void> {
    await this.stores.get(host)?.close()
    this.stores.delete(host)
  }

  /** Returns the view of each running host. */
  names(): readonly string[] {
    return [...this.stores.values()].map((store) => namesOf(store))
  }

  /** Waits until all hosts equal a newly opened store. */
  async agree(t: ExecutionContext, what: string): Promise<void> {
    const fresh = await openEtcdStore(this.cluster.url)
    const wanted = namesOf(fresh)
    await fresh.close()
    t.not(wanted, '')
    await waitFor(
      `all hosts to agree ${what}`,
      () => new Set(this.names()),
      new Set([wanted]),
      60_000,
    )
  }
}

function namesOf(store: EtcdStore): string {
  return store
    .list('bridge')
    .map(({ id }) => id)
    .join(' ')
}

/** Commits as soon as the store is online again. Any other error fails the test. */
async function commit(store: EtcdStore, work: (draft: Draft) => void): Promise<void> {
  const attempt = () =>
    store.transact(work).then(
      () => 'committed',
      (error) =>
        ['UNREACHABLE', 'RECOVERING'].includes(Object(error).code)
          ? String(error)
          : Promise.reject(error),
    )
  await waitFor('a commit', attempt, 'committed', 60_000)
  // The watch confirms a commit before its request returns, and a request that is still in flight
  // could be repeated at the restored etcd. The next transaction starts after that request has ended.
  await store.transact(() => {})
}

const put = (store: EtcdStore, ...ids: readonly string[]) =>
  commit(store, (draft) => {
    for (const id of ids) draft.put('bridge', { id, adminUp: true })
  })

test.serial('a host that was offline during a restore converges with the others', async (t) => {
  const cluster = await EtcdCluster.start(1)
  t.teardown(() => cluster.stop())
  const hosts = new Hosts(t, cluster)
  const first = await hosts.come(0)
  await put(first, ...Array.from({ length: 8 }, (_, n) => `old${n}`))
  const snapshot = cluster.save()
  for (const id of ['lost1', 'lost2', 'lost3']) await put(first, id)
  await hosts.leave(0)
  await cluster.restore(snapshot)
  // This passes the first host's revision, so revision numbers alone would let it resume.
  const other = await hosts.come(1)
  for (let n = 0; n < 6; n++) await put(other, `new${n}`)
  const again = await hosts.come(0)
  await hosts.agree(t, 'after it came back')
  await put(again, 'latest')
  await hosts.agree(t, 'after it changed something')
})

test.serial(
  'all hosts converge after repeated restores, whichever hosts were offline',
  async (t) => {
    const cluster = await EtcdCluster.start(1)
    t.teardown(() => cluster.stop())
    const hosts = new Hosts(t, cluster)
    const { below } = randomOf(seed)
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
          await commit(store, (draft) => draft.delete('bridge', some[below(some.length)]?.id ?? ''))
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
      await hosts.agree(t, `in round ${round}, SEED=${seed}`)
    }
  },
)

test.serial('an old snapshot or an empty etcd deletes nothing without confirmation', async (t) => {
  const cluster = await EtcdCluster.start(1)
  t.teardown(() => cluster.stop())
  const hosts = new Hosts(t, cluster)
  const store = await hosts.come(0)
  await put(store, 'a')
  const snapshot = cluster.save()
  await put(store, ...Array.from({ length: 9 }, (_, n) => `later${n}`))
  const before = namesOf(store)
  await cluster.restore(snapshot)
  await eventually(t, () => store.problem?.code, 'etcd-objects-missing')
  const loss = { code: 'etcd-objects-missing', source: 'store', gone: 9, all: 10 }
  t.deepEqual([store.problem, ...hosts.deletionGuard.problems], [loss, loss])
  t.is(namesOf(store), before)
  await t.throwsAsync(put(store, 'now'), { code: 'HELD' })
  // A restart deletes nothing either.
  await hosts.leave(0)
  const again = await hosts.come(0)
  t.is(namesOf(again), before)
  await eventually(t, () => again.problem?.code, 'etcd-objects-missing')
  t.deepEqual(hosts.deletionGuard.confirm('store'), ['store'])
  await eventually(t, () => again.problem, undefined)
  t.is(namesOf(again), 'a')

  await put(again, 'b')
  cluster.wipe()
  await eventually(t, () => again.problem?.code, 'etcd-empty')
  t.is(namesOf(again), 'a b')
})

for (const isRestored of [true, false])
  test.serial(
    `a host that was stopped during a compaction writes back ${isRestored ? 'after a' : 'nothing without a'} restore`,
    async (t) => {
      const cluster = await EtcdCluster.start(1)
      t.teardown(() => cluster.stop())
      const hosts = new Hosts(t, cluster)
      const store = await hosts.come(0)
      await commit(store, (draft) => {
        addHost(draft, 'h0')
        addNetwork(draft, 'h0', 'shop', 3)
      })
      const snapshot = cluster.save()
      await commit(store, (draft) => addContainer(draft, ['h0', 'shop', 'web']))
      await hosts.leave(0)
      if (isRestored) await cluster.restore(snapshot)
      // Neither the revision nor the guard keys now show whether the history is the same.
      for (let n = 0; n < 4; n++) cluster.ctl('put', '/other', String(n))
      const { header } = JSON.parse(cluster.ctl('put', '/other', 'last', '-w', 'json'))
      cluster.ctl('compact', String(header.revision))
      const again = await hosts.come(0)
      await put(again, 'latest')
      const keys = cluster.objects()
      t.deepEqual(
        [keys.has(`endpoint/${idOf('web')}`), keys.has('recovery/store')],
        [true, isRestored],
      )
    },
  )

// etcd rescans a watch's backlog for every 1,000 revisions, and sends nothing in the meantime.
for (const revisions of [4_900, 20_000])
  if (isLong)
    test.serial(
      `a host that missed ${keysPerRevision * revisions} keys catches up and commits`,
      async (t) => {
        const cluster = await EtcdCluster.start(1, '127.0.0.1', false, largeQuota)
        t.teardown(() => cluster.stop())
        const hosts = new Hosts(t, cluster)
        await put(await hosts.come(0), 'a')
        await hosts.leave(0)
        await writeRevisions(cluster, revisions)
        const store = await hosts.come(0)
        await put(store, 'b')
        t.is(namesOf(store), 'a b')
      },
    )

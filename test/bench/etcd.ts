/** The time that the store takes to reject a change that etcd cannot commit, and to catch up with etcd. */
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { openEtcdStore } from '../../topology/store/etcd/open.ts'
import type { EtcdStore } from '../../topology/store/etcd/store.ts'
import { ClusterError, EtcdCluster } from '../lab/etcd/etcd-cluster.ts'
import {
  exhaustQuota,
  hugeGroup,
  largeQuota,
  smallQuota,
  writeRevisions,
} from '../lab/etcd/etcd-load.ts'
import { waitFor } from '../wait.ts'
import type { Row } from './row.ts'

interface Setup {
  readonly cluster: EtcdCluster
  /** A store that has already committed a change. */
  readonly store: EtcdStore
  /** Opens another store on the same replica. */
  readonly open: () => Promise<EtcdStore>
}

export async function benchEtcd(): Promise<Row[]> {
  return [
    await row('etcd-refuse-too-large', 5_000, [], ({ store }) =>
      timeRefusal('TOO_LARGE', () =>
        store.transact((draft) => draft.put('addressGroup', hugeGroup)),
      ),
    ),
    await row('etcd-refuse-no-space', 2_000, smallQuota, async ({ cluster, store }) => {
      await exhaustQuota(cluster)
      return timeRefusal('NO_SPACE', () => put(store, 'b'))
    }),
    await row('etcd-refuse-unreachable', 3_000, [], async ({ cluster, store, open }) => {
      await store.close()
      await cluster.kill(0)
      const offline = await open()
      return timeRefusal('UNREACHABLE', () => put(offline, 'b'))
    }),
    // Beyond 5000 missed revisions the store reads a snapshot instead of resuming its watch.
    await row('etcd-catch-up-watch', 20_000, largeQuota, (setup) => timeCatchUp(setup, 4_900)),
    await row('etcd-catch-up-snapshot', 20_000, largeQuota, (setup) => timeCatchUp(setup, 20_000)),
  ]
}

async function row(
  name: string,
  goal: number,
  options: readonly string[],
  measure: (setup: Setup) => Promise<number>,
): Promise<Row> {
  const cluster = await EtcdCluster.start(1, '127.0.0.1', false, options)
  const replicaDir = mkdtempSync(join(tmpdir(), 'midonet-replica-'))
  const stores: EtcdStore[] = []
  const open = async () => {
    const store = await openEtcdStore(cluster.url, { host: 'h1', replicaDir })
    stores.push(store)
    return store
  }
  try {
    const store = await open()
    await put(store, 'a')
    const ours = await measure({ cluster, store, open })
    return { name, unit: 'ms', ours, peer: null, goal, better: 'lower' }
  } finally {
    for (const store of stores) await store.close()
    await cluster.stop()
    rmSync(replicaDir, { recursive: true, force: true })
  }
}

function put(store: EtcdStore, id: string): Promise<unknown> {
  return store.transact((draft) => draft.put('bridge', { id, adminUp: true }))
}

function outcomeOf(commit: Promise<unknown>): Promise<unknown> {
  return commit.then(
    () => 'committed',
    (error) => Object(error).code,
  )
}

async function timeRefusal(code: string, commit: () => Promise<unknown>): Promise<number> {
  const began = performance.now()
  const outcome = await outcomeOf(commit())
  if (outcome !== code) throw new ClusterError(`expected ${code}, but the outcome was ${outcome}`)
  return performance.now() - began
}

/** Measures from opening a store that has missed `revisions` until its first commit. */
async function timeCatchUp({ cluster, store, open }: Setup, revisions: number): Promise<number> {
  await store.close()
  await writeRevisions(cluster, revisions)
  const began = performance.now()
  const late = await open()
  await waitFor('a commit', () => outcomeOf(put(late, 'b')), 'committed', 120_000)
  return performance.now() - began
}

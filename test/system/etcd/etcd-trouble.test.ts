/** etcd's request size limit and quota, changes to its users, and proxy settings. */

import { spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type Socket } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { formatProblem } from '../../../problems/index.ts'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { importKey } from '../../../topology/store/etcd/follow.ts'
import { importToEtcd } from '../../../topology/store/etcd/import.ts'
import { type EtcdSettings, openEtcdStore } from '../../../topology/store/etcd/open.ts'
import type { EtcdStore } from '../../../topology/store/etcd/store.ts'
import { remedyIn } from '../../lab/cluster/commands.ts'
import { EtcdCluster } from '../../lab/etcd/etcd-cluster.ts'
import { exhaustQuota, hugeGroup, smallQuota } from '../../lab/etcd/etcd-load.ts'
import { eventually } from '../../wait.ts'

/** Starts a single-member etcd and opens a store on it. */
async function begin(
  t: ExecutionContext,
  words: readonly string[] = [],
  options: EtcdSettings = {},
): Promise<{ readonly cluster: EtcdCluster; readonly store: EtcdStore }> {
  const cluster = await EtcdCluster.start(1, '127.0.0.1', false, words)
  t.teardown(() => cluster.stop())
  const store = await openEtcdStore(cluster.url, { host: 'h1', ...options })
  t.teardown(() => store.close())
  return { cluster, store }
}

const bridge = (store: EtcdStore, id: string) =>
  store.transact((draft) => draft.put('bridge', { id, adminUp: true }))

const addresses = (count: number) =>
  Array.from({ length: count }, (_, at) => `10.${at >> 16}.${(at >> 8) & 255}.${at & 255}`)

const codesOf = (done: readonly PromiseSettledResult<unknown>[]) =>
  done.map((result) => (result.status === 'rejected' ? String(Object(result.reason).code) : 'done'))

test.serial('concurrent transactions are not rejected for their combined size', async (t) => {
  const { store } = await begin(t)
  const many = (of: number) =>
    store.transact((draft) => {
      for (let n = 0; n < 1_000; n++) draft.put('bridge', { id: `b${of}-${n}`, adminUp: true })
    })
  const counts = await Promise.allSettled([0, 1, 2, 3, 4].map(many))
  t.deepEqual(
    codesOf(counts),
    Array.from({ length: 5 }, () => 'done'),
  )
  const large = Array.from({ length: 8 }, (_, n) =>
    store.transact((draft) =>
      draft.put('addressGroup', { id: `g${n}`, addresses: addresses(20_000) }),
    ),
  )
  t.deepEqual(
    codesOf(await Promise.allSettled(large)),
    Array.from({ length: 8 }, () => 'done'),
  )
  t.is(store.list('bridge').length, 5_000)
})

test.serial(
  'an oversized object is named in the error, and other transactions succeed',
  async (t) => {
    const { store } = await begin(t)
    const done = await Promise.allSettled([
      bridge(store, 'before'),
      store.transact((draft) => draft.put('addressGroup', hugeGroup)),
      bridge(store, 'after'),
    ])
    t.deepEqual(codesOf(done), ['done', 'TOO_LARGE', 'done'])
    const [, refused] = done
    t.regex(
      String(refused?.status === 'rejected' && refused.reason),
      /addressGroup huge has 2\.\d MB/,
    )
    t.is(store.problem, undefined)
  },
)

test.serial('large objects are imported, and an oversized object blocks no agent', async (t) => {
  const { cluster, store } = await begin(t)
  const client = new EtcdClient({ endpoints: cluster.endpoints.split(',') })
  t.teardown(() => client.close())
  const textOf = (groups: readonly object[]) =>
    [
      '{"midonet":"topology","format":1}',
      ...groups.map((value) => JSON.stringify({ kind: 'addressGroup', value })),
      '',
    ].join('\n')
  const huge = textOf([hugeGroup])
  await t.throwsAsync(importToEtcd(client, huge), {
    code: 'TOO_LARGE',
    message: /^addressGroup\/huge is more than etcd accepts/,
  })
  // Agents stop replicating while the import marker exists.
  t.deepEqual((await client.range({ key: importKey })).entries, [])
  await store.transact(() => {})
  t.is(store.problem, undefined)
  const groups = Array.from({ length: 30 }, (_, n) => ({
    id: `g${n}`,
    addresses: addresses(5_000),
  }))
  t.is(await importToEtcd(client, textOf(groups)), 30)
  await eventually(t, () => store.list('addressGroup').length, 30)
})

test.serial('a full etcd is reported, and accepts changes again when space is freed', async (t) => {
  const { cluster, store } = await begin(t, smallQuota)
  await bridge(store, 'a')
  await exhaustQuota(cluster)
  await t.throwsAsync(bridge(store, 'b'), { code: 'NO_SPACE', message: /quota.*alarm disarm/ })
  t.is(store.problem?.code, 'etcd-quota-exceeded')
  const text = store.problem === undefined ? '' : formatProblem(store.problem)
  const run = (words: string) => cluster.ctl(...words.split(' '))
  const revision = remedyIn(
    run(remedyIn(text, /etcdctl (endpoint .*) shows/)),
    /"Revision" : (\d+)/,
  )
  for (const pattern of [/etcdctl (compact \w+)/, /etcdctl (defrag)/, /etcdctl (alarm \w+)/])
    run(remedyIn(text, pattern).replace('REVISION', revision))
  await eventually(t, () => store.problem, undefined)
  await bridge(store, 'b')
})

test.serial('users can change and authentication can be enabled while agents run', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-token-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const [key, pub] = [join(dir, 'key.pem'), join(dir, 'pub.pem')]
  for (const words of [
    ['genrsa', '-out', key, '2048'],
    ['rsa', '-in', key, '-pubout', '-out', pub],
  ])
    t.is(spawnSync('openssl', words).status, 0)
  const token = `jwt,pub-key=${pub},priv-key=${key},sign-method=RS256,ttl=5m`
  const login = { user: 'midonet', password: 'correct-horse' }
  const words = ['--auth-token', token, '--bcrypt-cost', '4']
  const { cluster, store } = await begin(t, words, login)
  await bridge(store, 'open')
  const root = ['--user', 'root:battery-staple']
  cluster.ctl('user', 'add', 'root:battery-staple')
  cluster.ctl('user', 'grant-role', 'root', 'root')
  cluster.ctl('role', 'add', 'midonet')
  cluster.ctl('role', 'grant-permission', 'midonet', '--prefix=true', 'readwrite', '/midonet/')
  cluster.ctl('user', 'add', 'midonet:correct-horse')
  cluster.ctl('user', 'grant-role', 'midonet', 'midonet')
  cluster.ctl('auth', 'enable')
  await bridge(store, 'with-a-token')
  cluster.ctl(...root, 'user', 'add', 'other:secret')
  await bridge(store, 'with-a-new-token')
  // Ephemeral objects need the lease, which is renewed with separate calls.
  await store.transact((draft) => {
    draft.put('host', { id: 'h1', name: 'one' })
    draft.put('hostAlive', { id: 'h1', since: '2020-01-01T00:00:00Z' })
  })
  const changed: string[] = []
  store.watch(({ changes }) => changed.push(...changes.map(({ kind }) => kind)))
  cluster.ctl(...root, 'user', 'add', 'another:one')
  const [, lease = ''] = cluster.ctl(...root, 'lease', 'list').split('\n')
  // The remaining time of a lease grows only when the lease is renewed.
  const remaining: number[] = []
  const readRemaining = () => {
    remaining.push(JSON.parse(cluster.ctl(...root, 'lease', 'timetolive', lease, '-w', 'json')).ttl)
    return remaining.slice(-2)
  }
  await eventually(t, readRemaining, ([before = 0, now = 0]) => now > before)
  await bridge(store, 'later')
  t.deepEqual(changed, ['bridge'], 'hostAlive did not expire with the lease')
  t.is(store.problem, undefined)
})

const proxies = ['http_proxy', 'https_proxy', 'grpc_proxy']

test.serial('the HTTP proxy in the environment is not used for etcd', async (t) => {
  const sockets = new Set<Socket>()
  const asked: string[] = []
  const proxy = createServer((socket) => {
    sockets.add(socket.on('error', () => {}))
    socket.on('data', (data) => asked.push(data.toString()))
  })
  await new Promise<void>((resolve) => proxy.listen(0, '127.0.0.1', resolve))
  t.teardown(() => {
    for (const name of proxies) delete process.env[name]
    for (const socket of sockets) socket.destroy()
    proxy.close()
  })
  const address = proxy.address()
  const url = `http://127.0.0.1:${typeof address === 'object' ? address?.port : 0}`
  for (const name of proxies) process.env[name] = url
  const { store } = await begin(t)
  await bridge(store, 'a')
  t.deepEqual(asked, [])
})

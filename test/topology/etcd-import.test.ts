/** Imports that exceed one transaction, against an in-memory etcd. */

import test from 'ava'
import { formatProblem } from '../../problems/index.ts'
import type { EtcdCalls } from '../../topology/store/etcd/client.ts'
import { etcdError, unreachable } from '../../topology/store/etcd/error.ts'
import { importToEtcd } from '../../topology/store/etcd/import.ts'
import { encodeTxn } from '../../topology/store/etcd/message.ts'
import type { ChangeBatch } from '../../topology/store/store.ts'
import { ScaleWorld } from './scale.ts'

const count = 5_000
const size = { hosts: 1, ports: 0, networkPorts: 1, networkHosts: 1 }
const header = '{"midonet":"topology","format":1}'
const line = (id: string) => JSON.stringify({ kind: 'bridge', value: { id, adminUp: true } })
const lines = Array.from({ length: count }, (_, at) => line(`b${at}`))
const text = [header, ...lines, ''].join('\n')

/** A fixture with a host that follows etcd, and the changes that it receives. */
async function begin() {
  const world = new ScaleWorld(size)
  const { store } = await world.openWhole(0)
  const received: ChangeBatch[] = []
  store.watch((batch) => received.push(batch))
  return { world, store, received }
}

/** Returns a client that fails permanently after a number of transactions. */
function breaking(client: EtcdCalls, after: number): EtcdCalls {
  let left = after
  return {
    rotate() {},
    close() {},
    grantLease: async () => {},
    renewLease: async () => 0,
    watch: (...all) => client.watch(...all),
    range: (query) => client.range(query),
    async txn(compare, then) {
      if (left-- <= 0) throw unreachable('broken')
      return client.txn(compare, then)
    },
  }
}

test('agents see an import of any size as one change', async (t) => {
  const { world, store, received } = await begin()
  t.is(await world.settle(() => importToEtcd(world.etcd.client(), text)), count)
  t.true(await world.clock.until(() => received.length > 0 && store.problem === undefined, 5_000))
  t.deepEqual(
    received.map(({ changes }) => changes.length),
    [count],
  )
  await world.settle(() => store.transact((draft) => draft.delete('bridge', 'b7')))
  t.is(store.list('bridge').length, count - 1)
  await world.close()
})

test('an interrupted import is invisible, and the next import replaces it', async (t) => {
  const { world, store, received } = await begin()
  const client = world.etcd.client()
  const broken = () => importToEtcd(breaking(client, 3), text)
  await t.throwsAsync(world.settle(broken), { code: 'UNREACHABLE' })
  await world.clock.until(() => false, 3_000)
  t.deepEqual(received, [])
  t.regex(store.problem ? formatProblem(store.problem) : '', /being imported/)
  const late = await world.openWhole(1).catch(() => undefined)
  t.is(late?.store.list('bridge').length, 0, 'nor by a host that starts now')
  const other = [header, line('only'), ''].join('\n')
  t.is(await world.settle(() => importToEtcd(client, other)), 1)
  t.true(await world.clock.until(() => received.length > 0, 5_000))
  t.deepEqual(store.list('bridge'), [{ id: 'only', adminUp: true }])
  await world.close()
})

test('a concurrent import and an import into a non-empty store are rejected', async (t) => {
  const { world, store } = await begin()
  const run = () => importToEtcd(world.etcd.client(), text)
  const both = await world.settle(() => Promise.allSettled([run(), run()]))
  const refused = both
    .filter((result) => result.status === 'rejected')
    .map(({ reason }) => reason.code)
  t.deepEqual(refused, ['CONFLICT'])
  await world.clock.until(() => store.list('bridge').length === count, 5_000)
  await t.throwsAsync(world.settle(run), { code: 'NOT_EMPTY' })
  const port = { id: 'p', kind: 'bridge', bridge: 'none', adminUp: true }
  const wrong = [header, JSON.stringify({ kind: 'port', value: port }), ''].join('\n')
  const empty = new ScaleWorld(size)
  const { revision } = empty.etcd
  const invalid = () => importToEtcd(empty.etcd.client(), wrong)
  await t.throwsAsync(empty.settle(invalid), { code: 'MISSING_REFERENCE' })
  t.is(empty.etcd.revision, revision, 'nothing was written')
  await world.close()
})

/** Returns a client whose etcd limits a transaction to `bytesMax`. */
function narrow(client: EtcdCalls, bytesMax: number): EtcdCalls {
  return {
    rotate() {},
    close() {},
    grantLease: async () => {},
    renewLease: async () => 0,
    watch: (...all) => client.watch(...all),
    range: (query) => client.range(query),
    async txn(compare, then) {
      if (encodeTxn(compare, then).length > bytesMax)
        throw etcdError('h1:2379', 'INVALID_ARGUMENT', 'etcdserver: request is too large')
      return client.txn(compare, then)
    },
  }
}

const group = (id: string, count: number) => {
  const addresses = Array.from(
    { length: count },
    (_, at) => `10.${at >> 16}.${(at >> 8) & 255}.${at & 255}`,
  )
  return JSON.stringify({ kind: 'addressGroup', value: { id, addresses } })
}

test('an import is split into batches within the request size limit', async (t) => {
  const { world, store } = await begin()
  const groups = Array.from({ length: 40 }, (_, at) => group(`g${at}`, 5_000))
  const client = narrow(world.etcd.client(), 1_572_864)
  const large = [header, ...groups, ''].join('\n')
  t.true(large.length > 2_000_000)
  t.is(await world.settle(() => importToEtcd(client, large)), 40)
  t.true(await world.clock.until(() => store.list('addressGroup').length === 40, 5_000))
  await world.close()
})

test('an oversized object is reported before the import blocks agents', async (t) => {
  const { world, store } = await begin()
  const client = narrow(world.etcd.client(), 30_000)
  const large = [header, line('small'), group('huge', 5_000), ''].join('\n')
  await t.throwsAsync(
    world.settle(() => importToEtcd(client, large)),
    {
      code: 'TOO_LARGE',
      message: /^addressGroup\/huge is more than etcd accepts.*--max-request-bytes/,
    },
  )
  t.is(world.etcd.revision, 1, 'nothing was written')
  await world.clock.until(() => false, 3_000)
  t.is(store.problem, undefined)
  await world.close()
})

test('an import that etcd rejects midway is rolled back', async (t) => {
  const { world, store, received } = await begin()
  const client = world.etcd.client()
  let puts = 0
  const full: EtcdCalls = {
    ...narrow(client, Number.POSITIVE_INFINITY),
    async txn(compare, then) {
      if (then.length > 100 && 'put' in (then[0] ?? {}) && ++puts > 3)
        throw etcdError(
          'h1:2379',
          'RESOURCE_EXHAUSTED',
          'etcdserver: mvcc: database space exceeded',
        )
      return client.txn(compare, then)
    },
  }
  await t.throwsAsync(
    world.settle(() => importToEtcd(full, text)),
    { code: 'NO_SPACE' },
  )
  t.true(await world.clock.until(() => store.problem === undefined, 5_000))
  t.deepEqual(received, [])
  await world.settle(() =>
    store.transact((draft) => draft.put('bridge', { id: 'a', adminUp: true })),
  )
  t.deepEqual(world.etcd.range({ key: '/midonet/v1/', end: '/midonet/v10' }).entries.length, 1)
  await world.close()
})

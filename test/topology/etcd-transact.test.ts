/** Lost replies, combined commits and independent commits, against an etcd in memory. */
import test, { type ExecutionContext } from 'ava'
import { unreachable } from '../../topology/store/etcd/error.ts'
import type { Draft } from '../../topology/store/store.ts'
import { describeCommit, logCommits } from '../lab/etcd/commit-log.ts'
import { hostId, ScaleWorld } from './scale.ts'

test('a commit that the watch has confirmed is not sent again', async (t) => {
  const world = new ScaleWorld({ hosts: 1, ports: 0, networkPorts: 1, networkHosts: 1 })
  const { client, store } = await world.openWhole(0)
  const send = client.txn.bind(client)
  let sentCount = 0
  client.txn = async (compare, operations) => {
    if (sentCount++ === 0) await send(compare, operations)
    await world.clock.sleep(100)
    throw unreachable('the connection was closed')
  }
  await world.settle(() =>
    store.transact((draft) => draft.put('bridge', { id: 'a', adminUp: true })),
  )
  await world.clock.until(() => sentCount > 1, 20_000)
  t.is(sentCount, 1)
  await world.close()
})

/** Opens two hosts. The first has one endpoint. `commits` describes the commits since then. */
async function openPair(t: ExecutionContext) {
  const world = new ScaleWorld({ hosts: 2, ports: 1, networkPorts: 1, networkHosts: 1 })
  t.teardown(() => world.close())
  const first = await world.openWhole(0)
  await world.fill(first)
  const second = await world.openWhole(1)
  const log = await world.settle(() => logCommits(world.etcd.client()))
  const commits = async () => {
    await world.clock.until(() => false, 100)
    return log.map(describeCommit)
  }
  /** Waits for transactions, and returns `ok` or the error code of each. */
  const outcomes = (...all: readonly Promise<unknown>[]) =>
    world.settle(() =>
      Promise.all(
        all.map((attempt) =>
          attempt.then(
            () => 'ok',
            (error) => error.code,
          ),
        ),
      ),
    )
  const id = first.store.list('endpoint')[0]?.id ?? ''
  return { world, one: first.store, two: second.store, id, commits, outcomes }
}

const putBridge = (id: string, name: string) => (draft: Draft) =>
  draft.put('bridge', { id, name, adminUp: true })

const changeEndpoint = (id: string, fields: object) => (draft: Draft) => {
  const endpoint = draft.get('endpoint', id)
  if (endpoint !== undefined) draft.put('endpoint', { ...endpoint, ...fields })
}

test('a transaction that fails does not affect the others in its commit', async (t) => {
  const { one, two, commits, outcomes } = await openPair(t)
  const halfDone = (draft: Draft) => {
    draft.put('chain', { id: 'half' })
    putBridge('b', 'red')(draft)
  }
  const jobs = [putBridge('a', 'red'), halfDone, putBridge('c', 'blue')]
  t.deepEqual(await outcomes(...jobs.map((job) => one.transact(job))), ['ok', 'CONFLICT', 'ok'])
  t.deepEqual(await commits(), ['serialized: bridge'])
  t.deepEqual(
    ['a', 'b', 'c'].map((id) => two.get('bridge', id)?.name),
    ['red', undefined, 'blue'],
  )
})

test('a failure on stale data is not reported from a combined commit', async (t) => {
  const { one, two, commits, outcomes } = await openPair(t)
  await outcomes(two.transact(putBridge('a', 'red')))
  await commits()
  const results = await outcomes(
    two.transact((draft) => draft.delete('bridge', 'a')),
    one.transact(putBridge('b', 'red')),
    one.transact(putBridge('c', 'blue')),
  )
  t.deepEqual(results, ['ok', 'ok', 'ok'])
})

test('a retry takes along the transactions that were queued in the meantime', async (t) => {
  const { world, one, two, commits, outcomes } = await openPair(t)
  const results = await outcomes(
    two.transact((draft) => draft.put('router', { id: 'winner', adminUp: true })),
    one.transact(putBridge('a', 'red')),
    world.clock.sleep(1).then(() => one.transact(putBridge('b', 'blue'))),
  )
  t.deepEqual(results, ['ok', 'ok', 'ok'])
  t.deepEqual(await commits(), ['serialized: router', 'serialized: bridge'])
})

test('a deferred transaction commits with the next one, after its delay, or on close', async (t) => {
  const { world, one, two, commits, outcomes } = await openPair(t)
  const defer = (id: string) => one.transact(putBridge(id, id), { deferMs: 1_000 })
  const first = defer('a')
  t.deepEqual(await commits(), [])
  await outcomes(
    first,
    one.transact((draft) => draft.put('chain', { id: 'next' })),
  )
  t.deepEqual(await commits(), ['serialized: bridge chain'])
  const began = world.clock.now()
  t.deepEqual(await outcomes(defer('b')), ['ok'])
  t.true(world.clock.now() - began >= 1_000)
  t.deepEqual(await outcomes(defer('c'), one.close()), ['ok', 'ok'])
  await commits()
  t.truthy(two.get('bridge', 'c'))
})

test('a sandbox and a name are recorded without a conflict with other hosts', async (t) => {
  const { world, one, two, id, commits, outcomes } = await openPair(t)
  const { refusals } = world.etcd
  await outcomes(
    two.transact(putBridge('a', 'red')),
    one.transact(changeEndpoint(id, { sandbox: '/run/netns/new' })),
    one.transact((draft) => draft.put('dockerName', { id, host: hostId(0), names: ['new'] })),
  )
  t.deepEqual(await commits(), ['serialized: bridge', 'independent: dockerName endpoint'])
  t.is(world.etcd.refusals, refusals)
})

test('a sandbox and a change by another host both survive, in either order', async (t) => {
  const { one, two, id, commits, outcomes } = await openPair(t)
  for (const [at, [first, second]] of (
    [
      [one, two],
      [two, one],
    ] as const
  ).entries()) {
    const fields = { sandbox: `/run/netns/${at}`, groupsLabel: `label${at}` }
    const fieldsOf = (store: typeof one) =>
      store === one ? { sandbox: fields.sandbox } : { groupsLabel: fields.groupsLabel }
    const jobs = [first, second].map((store) => store.transact(changeEndpoint(id, fieldsOf(store))))
    t.deepEqual(await outcomes(...jobs), ['ok', 'ok'])
    await commits()
    t.like(two.get('endpoint', id), fields)
  }
})

test('recording a sandbox does not bring back an endpoint that another host deleted', async (t) => {
  const { one, two, id, commits, outcomes } = await openPair(t)
  await outcomes(
    two.transact((draft) => draft.delete('endpoint', id)),
    one.transact(changeEndpoint(id, { sandbox: '/run/netns/new' })),
  )
  t.deepEqual(await commits(), ['serialized: -endpoint'])
  t.is(one.get('endpoint', id), undefined)
})

test('a transaction that may wait outlasts a short outage, but not a long one', async (t) => {
  const world = new ScaleWorld({ hosts: 1, ports: 0, networkPorts: 1, networkHosts: 1 })
  t.teardown(() => world.close())
  const { client, store } = await world.openWhole(0)
  const range = client.range.bind(client)
  /** Makes the reads fail that precede the commit of a transaction without changes. */
  const outcomeDuring = (outageMs: number, waitMs?: number) => {
    const end = world.clock.now() + outageMs
    client.range = (query) =>
      world.clock.now() < end ? Promise.reject(unreachable('no response in time')) : range(query)
    return world.settle(() =>
      store
        .transact(() => {}, { waitMs })
        .then(
          () => 'ok',
          (error) => error.code,
        ),
    )
  }
  t.is(await outcomeDuring(8_000), 'UNREACHABLE')
  t.is(await outcomeDuring(8_000, 17_000), 'ok')
  t.is(await outcomeDuring(30_000, 17_000), 'UNREACHABLE')
})

test('a first read of the topology may take any time while its pages arrive', async (t) => {
  const world = new ScaleWorld({ hosts: 2, ports: 500, networkPorts: 100, networkHosts: 1 })
  t.teardown(() => world.close())
  await world.fill(await world.openWhole(0))
  const openWith = (pageMs: number) => {
    const client = world.etcd.client()
    const range = client.range.bind(client)
    client.range = async (query) => {
      if (query.limit !== undefined) await world.clock.sleep(pageMs)
      return range(query)
    }
    return world.settle(() => world.startWhole(1, client).store.reached(10_000))
  }
  const beganMs = world.clock.now()
  t.true(await openWith(8_000))
  t.true(world.clock.now() - beganMs > 20_000)
  t.false(await openWith(12_000))
})

/** The changes of stored lists, their effect on endpoints, and a host's default egress list. */
import test, { type ExecutionContext } from 'ava'
import type { ListOperation } from '../../api/stored-lists.ts'
import { findMergeConflicts, mergeTopology } from '../../backup/merge.ts'
import { writeBackSteps } from '../../backup/write-back.ts'
import { handleCni } from '../../driver/cni/cni.ts'
import { deleteEndpoint, type EndpointPlan } from '../../driver/model/endpoint/endpoint.ts'
import { followStoredLists } from '../../driver/reconcile/stored-lists.ts'
import { storedListHandlers } from '../../policy/stored-lists.ts'
import { Scope } from '../../runtime/scope.ts'
import { StoreError } from '../../topology/error.ts'
import { Overlay } from '../../topology/store/draft.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { addContainer, addHost, addNetwork, idOf } from '../cluster/cluster-world.ts'
import { contents, contextOn } from '../driver/agent.ts'
import { FakeContainers } from '../driver/fake-container.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const numbered = (count: number, name = 'n') =>
  Array.from({ length: count }, (_, at) => `${name}${at}.example.com:443`)

/** Returns a store that rejects large transactions, as etcd does. */
function limited(store: Store, changesMax: number): Store {
  const transact: Store['transact'] = (work) =>
    store.transact((draft) => {
      const value = work(draft)
      if (draft instanceof Overlay && draft.changes().length > changesMax)
        throw new StoreError('TOO_LARGE', 'too large')
      return value
    })
  return new Proxy(store, {
    get(target, key) {
      const value = key === 'transact' ? transact : Reflect.get(target, key)
      return typeof value === 'function' ? value.bind(target) : value
    },
  })
}

async function start(t: ExecutionContext, host = 'h1', changesMax = Infinity) {
  const store = await openMemoryStore()
  t.teardown(() => store.close())
  await store.transact((draft) => {
    addHost(draft, host)
    addNetwork(draft, host, `${host}net`, Number(host.slice(1)))
  })
  const names = new Map<string, string>()
  const lists = storedListHandlers({
    store: limited(store, changesMax),
    hostId: host,
    names,
    defaultEgress: undefined,
    settled: async () => {},
  })
  const change = (operation: ListOperation, name: string, ...entries: string[]) =>
    lists.change({ operation, name, entries, isAbandoned: () => false })
  const run = (name: string, plan: Partial<EndpointPlan>) => {
    names.set(idOf(name), name)
    return store.transact((draft) => addContainer(draft, [host, `${host}net`, name], plan))
  }
  const policyOf = (name: string) => store.get('endpoint', idOf(name))?.policy
  return { store, lists, names, change, run, policyOf }
}

test('references expand in place, follow their lists, and leave nothing behind', async (t) => {
  const { store, lists, change, run, policyOf } = await start(t)
  const before = contents(store)
  await change('set', '@Base', 'db:5432', 'API.example.com:443/tls')
  await run('app', { policy: { egress: ['host', '@base', 'db:5432'], observes: true } })
  const egress = ['host', 'db:5432', 'api.example.com:443/tls']
  t.deepEqual(policyOf('app'), { egress, observes: true })
  t.like(await change('remove', 'base', 'db:5432', 'api.example.com:443/tls'), { entries: [] })
  t.deepEqual(policyOf('app'), { egress: ['host', 'db:5432'], observes: true })
  await t.throwsAsync(
    lists.delete('base', () => false),
    { message: /in use by container app;/ },
  )
  await store.transact((draft) => deleteEndpoint(draft, idOf('app')))
  await lists.delete('base', () => false)
  const added = contents(store).filter((line) => !before.includes(line))
  t.deepEqual(added, ['address/midonet-local_10.1.0.0-24_10.1.0.2'], 'Docker releases it later')
})

test('a long list needs few objects', async (t) => {
  const { store, change, run } = await start(t, 'h1', 100)
  const names = Array.from({ length: 2_000 }, (_, at) => `n${at}.example:443`)
  await change('set', 'base', 'db')
  await run('app', { policy: { egress: ['host', '@base'] } })
  await change('set', 'base', ...names)
  t.is(
    store.list('rule').flatMap(({ condition }) => condition?.dnsNames?.names ?? []).length,
    2_000,
  )
})

test("a network's default refers to a stored list, and precedes the host's default", async (t) => {
  const { store, lists, names, change, run, policyOf } = await start(t)
  await change('set', 'base', 'db')
  await store.transact((draft) => {
    for (const network of draft.list('network')) {
      names.set(network.id, 'shop')
      draft.put('network', { ...network, options: { 'org.midonet.egress': '@base' } })
    }
  })
  await t.throwsAsync(
    lists.delete('base', () => false),
    { message: /in use by network shop;/ },
  )
  await run('app', { defaultEgress: ['any'] })
  await change('add', 'base', 'web')
  t.deepEqual(policyOf('app'), { egress: ['db', 'web'] })
})

test('a rejected change or start leaves everything as it was', async (t) => {
  const { store, change, run } = await start(t)
  await change('set', 'in', 'web:80')
  await change('set', 'out', ...Array.from({ length: 255 }, (_, at) => `a.example:${at + 1}`))
  await run('app', { policy: { ingress: ['@in'], egress: ['host', '@out'] } })
  const { revision } = store
  for (const [attempt, message] of [
    [
      () => change('add', 'in', 'db', 'a.example'),
      /ingress list of container app.*only in an egress/,
    ],
    [() => change('add', 'out', 'db'), /egress list of container app.*257 entries/],
    [() => change('add', 'out', 'db', 'cache'), /would have 257 entries/],
    [() => change('add', 'in', '@out'), /cannot refer to another/],
    [() => change('add', 'in', 'none'), /none is not an entry/],
    [() => change('add', 'ouy', 'db'), /no stored list is named ouy; did you mean out\?/],
    [() => change('remove', 'in', 'web:80', 'web'), /nothing was removed; did you mean web:80/],
    [() => change('set', 'a b', 'db'), /the name of a stored list/],
    [
      () => run('b', { policy: { ingress: ['@out'] } }),
      /ingress: the entry .* of @out is valid only/,
    ],
    [() => run('b', { policy: { egress: ['@out', '@in', 'db'] } }), /257 entries/],
    [() => run('b', { policy: { egress: ['@none'] } }), /midonet policy set none ENTRY/],
  ] as const)
    await t.throwsAsync<Error>(attempt, { message })
  t.is(store.revision, revision)
})

test('a change that exceeds a transaction reaches all users', async (t) => {
  for (const changesMax of [1_500, 150]) {
    const { store, change, run, policyOf } = await start(t, 'h1', changesMax)
    await change('set', 'base', ...numbered(25))
    const users = Array.from({ length: changesMax > 1_000 ? 70 : 3 }, (_, at) => `app${at}`)
    for (const name of users) await run(name, { policy: { egress: [name, '@base'] } })
    const rules = store.list('rule').length
    await change('set', 'base', ...numbered(25, 'm'))
    for (const name of users) t.deepEqual(policyOf(name)?.egress, [name, ...numbered(25, 'm')])
    t.is(store.list('rule').length, rules)
  }
})

test('a host completes an interrupted change, and closes a list that it cannot expand', async (t) => {
  const { store, names, change, run, policyOf } = await start(t)
  await change('set', 'base', 'web')
  await run('app', { policy: { ingress: ['@base'], egress: ['@base'] } })
  await store.transact((draft) => draft.put('policyList', { id: 'base', entries: ['db'] }))
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  t.teardown(() => scope.close())
  followStoredLists(scope, { store, host: 'h1' }, names)
  await clock.advance(10)
  t.deepEqual(policyOf('app'), { ingress: ['db'], egress: ['db'] })
  await store.transact((draft) => draft.put('policyList', { id: 'base', entries: ['a.example'] }))
  await clock.advance(2_000)
  t.deepEqual(policyOf('app'), { ingress: [], egress: ['a.example'] })
  t.like(await scope.health.problems(), [{ code: 'stored-list-unusable', container: 'app' }])
})

test('a join moves stored lists into the cluster, unless it would change one', async (t) => {
  const [cluster, own] = [await start(t, 'h1'), await start(t, 'h2')]
  await cluster.change('set', 'base', 'web', 'db')
  await own.change('set', 'base', 'db')
  await own.change('set', 'local', 'cache')
  await own.run('app', { policy: { egress: ['@base', '@local'] } })
  const conflicts = await findMergeConflicts(cluster.store, own.store, 'h2')
  t.regex(conflicts.join(), /different stored list named base/)
  await own.change('add', 'base', 'web')
  await mergeTopology(cluster.store, own.store, 'h2')
  await cluster.change('remove', 'base', 'db')
  t.deepEqual(cluster.policyOf('app'), { egress: ['web', 'cache'] })
})

test('a write-back adds the lists that the restored cluster lacks, and applies the others', async (t) => {
  const [restored, replica] = [await start(t, 'h1'), await start(t, 'h2')]
  await restored.change('set', 'base', 'web')
  await replica.change('set', 'base', 'db')
  await replica.change('set', 'newer', 'cache')
  await replica.run('app', { policy: { egress: ['@base', '@newer'] } })
  for (const { run } of writeBackSteps({
    replica: replica.store,
    host: 'h2',
    isOutdated: () => true,
  }))
    await restored.store.transact(run)
  t.deepEqual(restored.policyOf('app'), { egress: ['web', 'cache'] })
})

test('a CNI attachment gets stored lists and the default, with the DNS proxy', async (t) => {
  const { store, change } = await start(t)
  await change('set', 'base', 'any')
  const context = { ...contextOn(store, 'h1'), defaultEgress: ['@base', 'db'] }
  const { open: openContainer } = new FakeContainers(context.links)
  const call = (command: string, container: string, keys: object, more = {}) => {
    const netns = { path: `/run/netns/${container}`, pid: 1, fd: 3, device: 4, inode: 5 }
    const config = { subnet: '10.9.0.0/24', ...keys }
    const body = { command, network: 'blue', container, ifname: 'eth0', netns, config, ...more }
    return handleCni({ context, openContainer }, body)
  }
  for (const [container, keys, egress] of [
    ['own', { egress: '@base' }, ['web']],
    ['plain', {}, ['web', 'db']],
  ] as const) {
    await change('set', 'base', 'any')
    const added = await call('ADD', container, keys)
    t.like(added, { result: { dns: { nameservers: ['169.254.0.53'] } } })
    await change('set', 'base', 'web')
    const endpoint = store.list('endpoint').find(({ cni }) => cni?.container === container)
    t.deepEqual(endpoint?.policy, { egress })
    const previous = 'result' in added ? added.result : undefined
    t.deepEqual(await call('CHECK', container, keys, { previous }), {})
  }
})

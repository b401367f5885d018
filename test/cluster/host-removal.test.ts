/** The removal of a host from the topology. */
import test from 'ava'
import { removeHost } from '../../cluster/hosts/removal.ts'
import { reconcileServicePort } from '../../driver/service-port.ts'
import { releasePool } from '../../topology/ipam.ts'
import { kinds } from '../../topology/model.ts'
import { dnsProxyPortId } from '../../topology/policy/dns-proxy.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { addContainer, addHost, addNetwork } from './cluster-world.ts'

/** Returns the names of all objects, and the fields that a removal must reset. */
function contentOf(store: Store) {
  return {
    names: kinds.flatMap((kind) => store.list(kind).map(({ id }) => `${kind}/${id}`)),
    references: store.list('pool').map(({ references }) => references),
    owners: store.list('address').map(({ host }) => host),
    groups: store.list('addressGroup'),
  }
}

/** Two hosts share a network. `before` is the content without h2. */
async function twoHosts(isAlive = false) {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    addHost(draft, 'h1')
    addNetwork(draft, 'h1', 'shop', 3)
    addContainer(draft, ['h1', 'shop', 'db'], { policy: { ingress: ['web0:5432'] } })
    draft.put('chain', { id: 'guard', name: 'guard' })
    draft.put('bridge', { id: 'lan', adminUp: true })
    draft.put('port', { id: 'cable', kind: 'bridge', bridge: 'lan', adminUp: true })
  })
  const before = contentOf(store)
  await store.transact((draft) => {
    addHost(draft, 'h2', isAlive)
    addNetwork(draft, 'h2', 'shop', 3)
    addNetwork(draft, 'h2', 'own', 4)
    for (let at = 0; at < 70; at++) addContainer(draft, ['h2', 'shop', `web${at}`])
    addContainer(draft, ['h2', 'own', 'job'], { securityGroups: ['guard'] })
    addContainer(draft, ['h2', 'own', 'out'], { policy: { egress: ['internet', 'host'] } })
    draft.put('binding', { id: 'cable', host: 'h2', interface: 'eth1' })
    draft.put('natShare', { id: 'h2', host: 'h2', blocks: [], kept: [] })
  })
  const proxy = { id: dnsProxyPortId('h2'), host: 'h2', interface: 'midonet-dns' }
  await reconcileServicePort(store, proxy, true)
  return { store, expected: { ...before, names: [...before.names, 'removedHost/h2'].sort() } }
}

function sorted(store: Store) {
  const content = contentOf(store)
  return { ...content, names: content.names.sort() }
}

test("removing a host leaves exactly the other host's objects and the user's port", async (t) => {
  const { store, expected } = await twoHosts()
  t.deepEqual(await removeHost(store, 'h2'), { id: 'h2', name: 'h2', endpoints: 72, networks: 2 })
  t.deepEqual(sorted(store), expected)
  t.like(await removeHost(store, 'h2'), { endpoints: 0 })
  await t.throwsAsync(removeHost(store, 'h9'), { code: 'NOT_FOUND' })
})

test('a host whose agent is running is removed only by force', async (t) => {
  const { store, expected } = await twoHosts(true)
  const { revision } = store
  await t.throwsAsync(removeHost(store, 'h2'), { message: /is running.*--force/ })
  t.is(store.revision, revision)
  await removeHost(store, 'h2', { force: true })
  t.deepEqual(sorted(store), expected)
})

test('a removal that is interrupted after any commit can be repeated', async (t) => {
  for (let commits = 1, isDone = false; !isDone; commits++) {
    const { store, expected } = await twoHosts()
    const transact = store.transact.bind(store)
    let left = commits
    store.transact = (work) => (left-- > 0 ? transact(work) : Promise.reject(new Error('killed')))
    isDone = await removeHost(store, 'h2').then(
      () => true,
      () => false,
    )
    store.transact = transact
    await removeHost(store, 'h2')
    t.deepEqual(sorted(store), expected)
  }
})

test("a removed host's engine cannot release a pool that another host uses", async (t) => {
  const { store, expected } = await twoHosts()
  await removeHost(store, 'h2')
  await store.transact((draft) => releasePool(draft, 'midonet-local_10.3.0.0-24', 'h2'))
  t.deepEqual(sorted(store), expected)
})

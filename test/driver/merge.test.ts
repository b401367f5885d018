/** A single host that brings its topology into a cluster. */
import test, { type ExecutionContext } from 'ava'
import { findMergeConflicts, mergeTopology } from '../../backup/merge.ts'
import { requireNetwork } from '../../driver/model/endpoint/endpoint.ts'
import { putNames } from '../../driver/model/policy/peers.ts'
import { ipamCalls } from '../../driver/plugin/ipam-driver.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Store } from '../../topology/store/store.ts'
import { exportText, importText } from '../../topology/store/transfer.ts'
import { contents, contextOn, dockerId, endpointBody, refBody } from './agent.ts'
import { DockerCalls, type PlayedNetwork } from './docker-calls.ts'

async function hostOn(t: ExecutionContext, name: string, shared?: Store) {
  const store = shared ?? (await openMemoryStore())
  if (shared === undefined) t.teardown(() => store.close())
  await store.transact((draft) => draft.put('host', { id: name, name }))
  const context = contextOn(store, name)
  const send = async (call: string, body: object) =>
    (networkCalls[call] ?? ipamCalls[call])?.(context, body)
  return {
    store,
    send,
    docker: new DockerCalls(name, send),
    async run(network: PlayedNetwork, seed: number, container: string, options = {}) {
      const id = dockerId(seed)
      const { Address } = Object(await send('IpamDriver.RequestAddress', { PoolID: network.pool }))
      await send('NetworkDriver.CreateEndpoint', endpointBody(network.id, id, Address, { options }))
      await store.transact((draft) => putNames(draft, { id, host: name, names: [container] }))
      return id
    },
  }
}

/** Enforces a limit as etcd does, and fails after a number of transactions. */
function limited(store: Store, changesMax: number, transactions = Infinity): Store {
  let left = transactions
  return {
    changesMax,
    revision: store.revision,
    get: (kind, id) => store.get(kind, id),
    list: (kind) => store.list(kind),
    holders: (mark) => store.holders(mark),
    check: (work) => store.check(work),
    watch: (listener) => store.watch(listener),
    close: () => store.close(),
    async transact(work) {
      if (left-- <= 0) throw new Error('interrupted')
      let size = 0
      const stop = store.watch(({ changes }) => {
        size = changes.length
      })
      const result = await store.transact(work).finally(stop)
      if (size > changesMax) throw new Error(`${size} changes`)
      return result
    },
  }
}

function addChain(store: Store, id: string, name: string, rules: number) {
  return store.transact((draft) => {
    draft.put('chain', { id, name })
    for (let position = 0; position < rules; position++)
      draft.put('rule', { id: `${id}-${position}`, chain: id, position, action: { kind: 'drop' } })
  })
}

const policy = { 'org.midonet.ingress': 'web:80' }

test('a merge copies all objects, shares generated ones and renumbers tunnel keys', async (t) => {
  const [a, b] = [await hostOn(t, 'a'), await hostOn(t, 'b')]
  const one = await a.run(
    await a.docker.createNetwork({ prefix: '10.1.0', ipam: 'midonet' }),
    1,
    'db',
    policy,
  )
  const two = await b.run(
    await b.docker.createNetwork({ prefix: '10.2.0', ipam: 'midonet' }),
    2,
    'db',
    policy,
  )
  for (const [{ store }, id, host] of [
    [a, one, 'a'],
    [b, two, 'b'],
  ] as const)
    await store.transact((draft) => {
      draft.put('binding', { id, host, interface: 'eth9', tunnelKey: 77 })
      draft.put('tunnelZone', { id: 'default', name: 'default', encapsulation: 'vxlan' })
    })
  const expected = new Set([...contents(a.store), ...contents(b.store)])
  t.deepEqual(await findMergeConflicts(a.store, b.store, 'b'), [])
  t.is(await mergeTopology(a.store, b.store, 'b'), contents(b.store).length + 1)
  t.deepEqual(contents(a.store).toSorted(), [...expected].sort())
  t.is(a.store.get('binding', one)?.tunnelKey, 77)
  t.not(a.store.get('binding', two)?.tunnelKey, 77)
  const merged = exportText(a.store)
  await mergeTopology(a.store, b.store, 'b')
  t.is(exportText(a.store), merged)
})

test('a merge lists all conflicts with names, and writes nothing', async (t) => {
  const [a, b] = [await hostOn(t, 'a'), await hostOn(t, 'b')]
  for (const [at, host] of [a, b].entries()) {
    const network = await host.docker.createNetwork({
      prefix: '10.1.0',
      ipam: 'midonet',
      bridge: 'lan',
    })
    await addChain(host.store, `chain${at}`, 'web', 1)
    await host.run(network, at + 1, 'nginx', { 'org.midonet.security-groups': 'web' })
    await host.store.transact((draft) => {
      const id = at === 0 ? 'a' : 'b'
      putNames(draft, { id: network.id, host: id, names: [`shop-${id}`] })
      draft.put('tunnelZone', { id: 'default', name: 'default', encapsulation: 'vxlan' })
      draft.put('zoneMember', {
        id: `default_${id}`,
        zone: 'default',
        host: id,
        address: '192.0.2.1',
      })
    })
  }
  const { revision } = a.store
  const conflicts = await findMergeConflicts(a.store, b.store, 'b')
  t.is(conflicts.length, 4, conflicts.join('\n'))
  const text = conflicts.join('\n')
  t.regex(text, /10.1.0.0\/24 of network shop-b on this host overlaps .* of network shop-a in the/)
  t.regex(text, /different bridge named lan; rename it .*'bridge lan set name NEW-NAME'.*shop-b/)
  t.regex(text, /security group named web; stop its members on this host \(nginx\)/)
  t.regex(text, /address 192.0.2.1 belongs to another host/)
  await t.throwsAsync(mergeTopology(a.store, b.store, 'b'), { code: 'CONFLICT' })
  t.is(a.store.revision, revision)
})

test('after the remedy for two networks of one name, the name means that of the cluster', async (t) => {
  const [a, b] = [await hostOn(t, 'a'), await hostOn(t, 'b')]
  for (const [at, { store, docker }] of [a, b].entries()) {
    const { id } = await docker.createNetwork({
      prefix: `10.${at}.0`,
      ipam: 'midonet',
      bridge: 'shop',
    })
    await store.transact((draft) => {
      const network = requireNetwork(draft, id)
      draft.put('network', { ...network, options: { 'org.midonet.network': 'shop' } })
      if (at === 1) draft.put('bridge', { id: network.bridge, name: 'shop-b', adminUp: true })
    })
  }
  await mergeTopology(a.store, b.store, 'b')
  const { send } = await hostOn(t, 'c', a.store)
  const request = { AddressSpace: 'midonet-local', Options: { 'org.midonet.network': 'shop' } }
  t.like(await send('IpamDriver.RequestPool', request), { Pool: '10.0.0.0/24' })
})

test('a large merge that is interrupted after any batch can be repeated', async (t) => {
  const b = await hostOn(t, 'b')
  const network = await b.docker.createNetwork({ prefix: '10.2.0', ipam: 'midonet' })
  await addChain(b.store, 'long', 'web', 70)
  for (let n = 1; n <= 4; n++)
    await b.run(network, n, 'web', n % 2 ? policy : { 'org.midonet.security-groups': 'web' })
  for (let batches = 0, isDone = false; !isDone; batches++) {
    const cluster = await openMemoryStore()
    isDone = await mergeTopology(limited(cluster, 30, batches), b.store, 'b').then(
      () => true,
      (error) => !t.is(error.message, 'interrupted'),
    )
    await mergeTopology(limited(cluster, 30), b.store, 'b')
    t.is(exportText(cluster), exportText(b.store))
    await cluster.close()
  }
})

test('a container that took an address after an interrupted merge replaces its holder', async (t) => {
  const [a, b] = [await hostOn(t, 'a'), await hostOn(t, 'b')]
  const network = await b.docker.createNetwork({ prefix: '10.2.0', ipam: 'midonet' })
  const first = await b.docker.start(network)
  await mergeTopology(a.store, b.store, 'b')
  await b.docker.stop(first)
  const second = await b.docker.start(network)
  t.is(second.address, first.address)
  await mergeTopology(a.store, b.store, 'b')
  t.deepEqual(a.store.list('endpoint'), b.store.list('endpoint'))
})

test("a returning host gets the cluster's configuration, and must not duplicate an address", async (t) => {
  const a = await hostOn(t, 'a')
  const settings = { prefix: '10.1.0', ipam: 'midonet', bridge: 'lan' } as const
  const before = await hostOn(t, 'b', a.store)
  const there = await before.docker.createNetwork(settings)
  await addChain(a.store, 'web', 'web', 2)
  const copy = await openMemoryStore()
  t.teardown(() => copy.close())
  await importText(copy, exportText(a.store))
  const here = await a.docker.createNetwork(settings)
  await before.docker.deleteNetwork(there)
  await a.store.transact((draft) => draft.delete('rule', 'web-1'))

  const b = await hostOn(t, 'b', copy)
  const member = { 'org.midonet.security-groups': 'web' }
  await a.run(here, 1, 'web', member)
  const twin = await b.run(there, 2, 'twin')
  t.deepEqual(await findMergeConflicts(a.store, copy, 'b'), [
    'container twin on host b and container web on host a both have the address 10.1.0.2; ' +
      'stop one of them, and start it again after the join',
  ])
  await b.run(there, 3, 'web', member)
  await b.run(there, 4, 'db', policy)
  await b.send('NetworkDriver.DeleteEndpoint', refBody(there.id, twin))
  await b.send('IpamDriver.ReleaseAddress', { PoolID: there.pool, Address: '10.1.0.2' })
  await mergeTopology(a.store, copy, 'b')
  t.is(a.store.get('rule', 'web-1'), undefined)
  t.is(a.store.get('pool', here.pool ?? '')?.references, 2)
  t.deepEqual(
    a.store.list('addressGroup').map(({ addresses }) => addresses.toSorted()),
    [
      ['10.1.0.2', '10.1.0.3'],
      ['10.1.0.2', '10.1.0.3'],
    ],
  )
})

/** The objects that the driver generates for network policies, and the policies that it rejects. */

import test, { type ExecutionContext } from 'ava'
import { readListed } from '../../driver/container/record.ts'
import { affectsNames, writeNames } from '../../driver/dns/registry.ts'
import { putNames } from '../../driver/model/policy/peers.ts'
import { findUnusedEntries } from '../../driver/model/policy/unused.ts'
import { completeGroup } from '../../topology/address-group.ts'
import { originOfRule } from '../../topology/policy/ids.ts'
import { policyInForce } from '../../topology/policy/in-force.ts'
import { contents, dockerId, endpointBody, networkBody, refBody, startAgent } from './agent.ts'
import { composeLabels } from './container-world.ts'
import { dockerContainer } from './fake-docker.ts'

const red = dockerId(1)
const [first, second, third] = [dockerId(11), dockerId(12), dockerId(13)]

async function prepared(t: ExecutionContext) {
  const { call, store } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  const create = async (id: string, host: number, options: object = {}) => {
    const body = endpointBody(red, id, `10.1.0.${host}/24`, { options })
    return String((await call('NetworkDriver.CreateEndpoint', body)).body?.Err ?? 'made')
  }
  const remove = (id: string) => call('NetworkDriver.DeleteEndpoint', refBody(red, id))
  const members = () =>
    store.list('addressGroup').flatMap((group) => completeGroup(store, group).addresses)
  return { store, create, remove, members }
}

test('replicas share their chains, and the last one deletes them', async (t) => {
  const { store, create, remove } = await prepared(t)
  const before = contents(store)
  const options = { 'org.midonet.egress': 'db:5432 host internet:443 *.example.com' }
  t.is(await create(first, 2, options), 'made')
  const rules = store.list('rule')
  t.is(await create(second, 3, options), 'made')
  t.deepEqual(store.list('rule'), rules)
  t.is(store.get('port', first)?.inboundChain, store.get('port', second)?.inboundChain)
  await remove(first)
  t.deepEqual(store.list('rule'), rules)
  await remove(second)
  t.deepEqual(contents(store), before)
})

test("a peer leaves its group with its endpoint, also if a restore has lost the peer's names", async (t) => {
  const { store, create, remove, members } = await prepared(t)
  await create(first, 2, { 'org.midonet.ingress': 'app' })
  for (const [id, host] of [
    [second, 3],
    [third, 4],
  ] as const) {
    await create(id, host)
    const { host: at = '' } = store.get('endpoint', id) ?? {}
    await store.transact((draft) => putNames(draft, { id, host: at, names: ['App'] }))
  }
  t.deepEqual(members().toSorted(), ['10.1.0.3', '10.1.0.4'])
  await remove(second)
  t.deepEqual(members(), ['10.1.0.4'])
  await store.transact((draft) => draft.delete('dockerName', third))
  await remove(third)
  t.deepEqual(members(), [])
})

test('a group follows names that were committed at the same moment as the group', async (t) => {
  const { store, create, members } = await prepared(t)
  await create(first, 2, { 'org.midonet.ingress': 'app' })
  for (const [at, id] of [second, third].entries()) await create(id, 3 + at)
  const { host = '' } = store.get('endpoint', second) ?? {}
  await store.transact((draft) => {
    draft.put('host', { id: 'other', name: 'other' })
    putNames(draft, { id: third, host, names: ['app'] })
    // A transaction that has not seen the group writes only the names.
    draft.put('dockerName', { id: second, host, names: ['app'] })
    draft.put('dockerName', { id: third, host, names: ['renamed'] })
  })
  await writeNames({ store, host }, new Map(), [], [])
  t.deepEqual(members(), ['10.1.0.3'])
})

test('only external entries are shared, and they end with their network', async (t) => {
  const { call, store } = await startAgent(t)
  const blue = dockerId(2)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateNetwork', networkBody({ id: blue, subnet: '10.2.0.0/24' }))
  // The name of a network stays until the network is deleted.
  const objects = () => contents(store).filter((key) => !/^dockerName.0000000[12]/.test(key))
  const empty = objects()
  const join = async (network: string, id: string, address: string, ingress: string) => {
    const options = { 'org.midonet.ingress': ingress }
    await call('NetworkDriver.CreateEndpoint', endpointBody(network, id, address, { options }))
    await call('NetworkDriver.Join', { ...refBody(network, id), SandboxKey: '/run/netns/one' })
  }
  const inForce = () => policyInForce(store, store.get('endpoint', first))?.ingress
  await join(red, first, '10.1.0.2/24', 'app:80')
  const alone = objects()
  await join(blue, second, '10.2.0.2/24', 'any db 10.2.0.0/25 10.0.0.0/8 host any:80 internet:443')
  t.deepEqual(inForce(), ['app:80', '10.0.0.0/8', 'host', 'any:80', 'internet:443'])
  const chain = store.get('port', first)?.outboundChain
  const entries = store
    .list('rule')
    .flatMap((rule) => (rule.chain === chain && originOfRule(store, rule.id)?.entry) || [])
  t.deepEqual([...new Set(entries)].sort(), inForce()?.toSorted())
  await call('NetworkDriver.DeleteEndpoint', refBody(blue, second))
  t.deepEqual(objects(), alone)
  await call('NetworkDriver.DeleteEndpoint', refBody(red, first))
  t.deepEqual(objects(), empty)
})

test('every entry that cannot match is found', async (t) => {
  const { store, create } = await prepared(t)
  const loopback = Array.from({ length: 12 }, (_, at) => `127.0.0.1:${at + 1}`)
  await create(first, 2, { 'org.midonet.ingress': [...loopback, 'app:80'].join(' ') })
  const found = store
    .list('endpoint')
    .flatMap((endpoint) => findUnusedEntries(store, endpoint, { networkName: () => undefined }))
  t.deepEqual(
    found.map(({ entry }) => entry),
    loopback,
  )
})

test('the service of a container is stored only if there are other hosts', async (t) => {
  const { store, create } = await prepared(t)
  await create(first, 2)
  const { host = '' } = store.get('endpoint', first) ?? {}
  const labels = composeLabels('shop', 'app')
  const container = dockerContainer(third, 'own', { endpoint: first, network: red, labels })
  const stored = async () => {
    await writeNames({ store, host }, new Map(), [readListed(container)], [container])
    return store.get('dockerName', first)?.service
  }
  t.is(await stored(), undefined)
  let isDue = false
  store.watch(({ changes }) => {
    isDue ||= changes.some((change) => affectsNames({ store, host }, change))
  })
  await store.transact((draft) => draft.put('host', { id: 'other', name: 'other' }))
  t.true(isDue)
  t.deepEqual(await stored(), { project: 'shop', name: 'app' })
})

/** The container watcher: names and security group labels. */

import { setImmediate } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Containers, limits } from '../../driver/engine/containers.ts'
import type { ChangeListener, DockerContainer } from '../../driver/engine/docker.ts'
import { DockerError } from '../../driver/engine/docker.ts'
import { createEndpoint, deleteEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { hold, isHeld } from '../../driver/model/policy/label-hold.ts'
import { eventually } from '../wait.ts'
import { contents, contextOf, dockerId, hostId } from './agent.ts'

const network = dockerId(1)
const endpoint = dockerId(2)
const key = 'org.midonet.security-groups'

async function start(t: ExecutionContext, securityGroups: readonly string[] = []) {
  const context = await contextOf(t)
  const { store } = context
  const fake: {
    containers: DockerContainer[] | undefined
    changed: ChangeListener
    inspected: string[]
    listings: number
  } = {
    containers: [],
    inspected: [],
    listings: 0,
    changed: () => {},
  }
  await store.transact((draft) => {
    draft.put('host', { id: hostId, name: 'h' })
    for (const name of ['web', 'db']) draft.put('chain', { id: name, name })
    createNetwork(draft, {
      id: network,
      options: readNetworkOptions({}),
      subnets6: [],
      host: [],
      hostId,
      subnets: [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }],
      newId: () => 'x',
    })
  })
  const before = contents(store)
  const plan = { id: endpoint, network, host: hostId, address6: undefined, mac: undefined }
  await store.transact((draft) =>
    createEndpoint(draft, { ...plan, address: '10.1.0.2/24', securityGroups }),
  )
  const containers = new Containers({
    ready: Promise.resolve(context),
    docker: {
      networks: async () => [],
      async containers() {
        fake.listings++
        if (fake.containers === undefined) throw new DockerError('no response')
        return fake.containers
      },
      async describe(id) {
        fake.inspected.push(id)
        await setImmediate()
        return { Name: '/job', NetworkSettings: { Networks: { red: { EndpointID: endpoint } } } }
      },
      watch(changed) {
        fake.changed = changed
        return () => {}
      },
    },
  })
  t.teardown(() => containers.stop())
  const listWith = async (label?: string) => {
    const endpoints = [{ id: endpoint, network, networkName: 'red', addresses: [] }]
    const labels: Record<string, string> = label === undefined ? {} : { [key]: label }
    fake.containers = [{ id: dockerId(3), name: 'shop', labels, endpoints }]
    await containers.pass()
    return store.get('endpoint', endpoint)
  }
  return { context, store, fake, containers, listWith, before }
}

test('endpoints and networks keep their Docker names while Docker is unreachable', async (t) => {
  const { containers, fake, listWith } = await start(t)
  t.is(containers.names.size, 0)
  await listWith()
  t.is(containers.names.get(endpoint), 'shop')
  t.is(containers.names.get(network), 'red')
  fake.containers = undefined
  await containers.pass()
  t.is(containers.names.get(endpoint), 'shop')
})

test('a container that no listing shows has a name once it has joined a network', async (t) => {
  const { containers, fake } = await start(t)
  containers.start()
  await containers.pass()
  fake.changed(dockerId(8), dockerId(9))
  fake.changed(network, dockerId(3))
  await containers.namesSettled()
  t.is(containers.names.get(endpoint), 'job')
  t.deepEqual(fake.inspected, [dockerId(3)])
})

test('a network event is followed by a second listing, because Docker updates its list later', async (t) => {
  const { containers, fake } = await start(t)
  containers.start()
  await containers.pass()
  fake.changed(network)
  await eventually(
    t,
    () => fake.listings,
    (count) => count > 1,
  )
  const endpoints = [{ id: endpoint, network, networkName: 'red', addresses: [] }]
  fake.containers = [{ id: dockerId(3), name: 'shop', labels: {}, endpoints }]
  await eventually(t, () => containers.names.get(endpoint), 'shop')
})

test('the name of a stopped container can be looked up, and is not listed', async (t) => {
  const { containers, fake, listWith } = await start(t)
  await listWith()
  fake.containers = []
  await containers.pass()
  t.is(containers.names.get(endpoint), 'shop')
  t.deepEqual([...containers.names], [])
})

test('a label adds a port to its groups, and a second pass changes nothing', async (t) => {
  const { store, listWith } = await start(t)
  t.like(await listWith('web+db'), { securityGroups: ['web', 'db'], groupsLabel: 'web+db' })
  const port = store.get('port', endpoint)
  t.is(port?.inboundChain, `${endpoint}-from`)
  t.is(port?.portGroups?.length, 2)
  const { revision } = store
  await listWith('web+db')
  t.is(store.revision, revision)
  t.deepEqual(
    store.list('addressGroup').map(({ addresses }) => addresses),
    [['10.1.0.2'], ['10.1.0.2']],
  )
})

test('deleting an endpoint removes the objects created for its label', async (t) => {
  for (const label of ['web', 'missing', 'web,missing', '***']) {
    const { store, listWith, before } = await start(t)
    await listWith(label)
    await store.transact((draft) => deleteEndpoint(draft, endpoint))
    t.deepEqual(contents(store), before, label)
  }
})

test('a missing group blocks traffic and is reported until it is created', async (t) => {
  const { store, listWith, containers } = await start(t)
  const alone = await listWith('missing')
  t.is(alone?.securityGroups, undefined)
  t.is(alone?.groupsLabel, 'missing')
  t.is(store.get('port', endpoint)?.outboundChain, `${endpoint}-to`)
  const jumps = store.list('rule').filter(({ action }) => action.kind === 'jump')
  t.deepEqual(jumps, [])
  t.deepEqual(containers.problems, [
    { code: 'security-group-missing', container: 'shop', group: 'missing' },
  ])
  await store.transact((draft) => draft.put('chain', { id: 'n', name: 'missing' }))
  t.like(await listWith('missing'), { securityGroups: ['missing'] })
  t.deepEqual(containers.problems, [])
})

test('an invalid group name is reported and blocks traffic', async (t) => {
  const { listWith, containers } = await start(t)
  t.is((await listWith('***'))?.securityGroups, undefined)
  t.like(containers.problems, [{ code: 'label-invalid', container: 'shop' }])
})

test('the endpoint option takes precedence over a label', async (t) => {
  const { listWith, containers } = await start(t, ['db'])
  const kept = await listWith('web')
  t.deepEqual(kept?.securityGroups, ['db'])
  t.is(kept?.groupsLabel, undefined)
  t.deepEqual(containers.problems, [])
})

test('a burst of events causes a single request', async (t) => {
  const { containers, fake } = await start(t)
  let requests = 0
  fake.containers = new Proxy([], {
    get(target, property, receiver) {
      if (property === 'flatMap') requests++
      return Reflect.get(target, property, receiver)
    },
  })
  containers.start()
  await eventually(t, () => requests, 1)
  for (let events = 0; events < 1000; events++) fake.changed()
  await eventually(
    t,
    () => requests,
    (count) => count > 1,
  )
  t.is(requests, 2)
})

test('an unknown label with the MidoNet prefix is reported', async (t) => {
  const { containers, fake, listWith } = await start(t)
  await listWith()
  const [shop] = fake.containers ?? []
  if (shop !== undefined)
    fake.containers = [{ ...shop, labels: { 'org.midonet.security-group': 'web' } }]
  await containers.pass()
  t.deepEqual(containers.problems, [
    { code: 'label-unknown', container: 'shop', label: 'org.midonet.security-group' },
  ])
})

test('a label that the image sets assigns no group, and nothing reaches the container', async (t) => {
  const { store, containers, fake, listWith } = await start(t)
  await listWith('web')
  fake.containers = fake.containers?.map((one) => ({ ...one, imageLabels: { [key]: 'web' } }))
  await containers.pass()
  t.like(store.get('endpoint', endpoint), { securityGroups: undefined, groupsLabel: 'web' })
  t.deepEqual(store.list('addressGroup'), [])
  t.deepEqual(containers.problems, [{ code: 'label-from-image', container: 'shop' }])
})

test('a hold lasts until Docker lists the container, and leaves nothing behind', async (t) => {
  for (const label of [undefined, 'web', 'removed']) {
    const { store, containers, listWith, before } = await start(t)
    await store.transact((draft) => hold(draft, endpoint))
    await containers.pass()
    t.true(isHeld(store, endpoint))
    if (label !== 'removed') {
      await listWith(label)
      t.false(isHeld(store, endpoint))
      t.is(store.get('port', endpoint)?.outboundChain, label && `${endpoint}-to`)
    }
    await store.transact((draft) => deleteEndpoint(draft, endpoint))
    t.deepEqual(contents(store), before)
  }
})

test('an endpoint is held if a container has the label or Docker does not respond', async (t) => {
  const { context } = await start(t)
  const query = async (hasLabel: () => Promise<boolean>) => {
    const docker = { networks: async () => [], watch: () => () => {}, hasLabel }
    const containers = new Containers({ ready: Promise.resolve(context), docker })
    return [await containers.expectsLabel(context), containers.problems.length]
  }
  t.deepEqual(await query(async () => true), [true, 0])
  t.deepEqual(await query(async () => false), [false, 0])
  t.deepEqual(await query(() => Promise.reject(new DockerError('no socket'))), [false, 1])
  const slow = new Promise<boolean>((resolve) => setTimeout(resolve, limits.labelMs + 500, false))
  t.deepEqual(await query(() => slow), [true, 0])
})

/** The mirror's names, and the security group labels of its containers, on a virtual clock. */

import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { Labels, limits } from '../../driver/labels/labels.ts'
import { createEndpoint, deleteEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { hold, isHeld } from '../../driver/model/policy/label-hold.ts'
import { Scope } from '../../runtime/scope.ts'
import { codesOf, directoryOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { contents, contextOf, dockerId, dockerNetwork, hostId } from './agent.ts'
import { dockerContainer, FakeDocker } from './fake-docker.ts'

const network = dockerId(1)
const endpoint = dockerId(2)
const container = dockerId(3)
const key = 'org.midonet.security-groups'

async function start(t: ExecutionContext, securityGroups: readonly string[] = []) {
  const context = await contextOf(t)
  const { store } = context
  const fake = new FakeDocker()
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
  const clock = new VirtualClock()
  const originsFile = join(directoryOf(t), 'label-origins')
  const engine = { mayExist: false }
  const startAgent = () => {
    const scope = new Scope({ clock })
    const docker = fake.mirror(scope, context)
    return {
      scope,
      docker,
      labels: new Labels(scope, { state: context, docker, engine, originsFile }),
    }
  }
  let agent = startAgent()
  const restart = async () => {
    await agent.scope.close()
    agent = startAgent()
    await clock.advance(100)
    return agent
  }
  const list = async () => {
    fake.emit({ type: 'container', action: 'start', id: container })
    await clock.advance(100)
    return store.get('endpoint', endpoint)
  }
  const listWith = (label?: string) => {
    const labels: Record<string, string> = label === undefined ? {} : { [key]: label }
    fake.containers = [dockerContainer(container, 'shop', { endpoint, network, labels })]
    return list()
  }
  const problems = () => agent.scope.health.problems()
  return {
    ...agent,
    store,
    fake,
    clock,
    engine,
    originsFile,
    list,
    listWith,
    restart,
    problems,
    before,
  }
}

test('endpoints and networks keep their Docker names while Docker is unreachable', async (t) => {
  const { docker, scope, fake, list, listWith } = await start(t)
  t.is(docker.names.size, 0)
  await listWith()
  t.deepEqual([docker.names.get(endpoint), docker.names.get(network)], ['shop', 'red'])
  fake.unreachable = true
  await list()
  t.is(docker.names.get(endpoint), 'shop')
  t.deepEqual(await codesOf(scope), ['docker-sync-failed'])
})

test('a host without Docker has no problem, and notices when Docker is installed', async (t) => {
  const context = await contextOf(t)
  const clock = new VirtualClock()
  const scope = new Scope({ clock })
  const fake = Object.assign(new FakeDocker(), { isInstalled: false })
  const docker = fake.mirror(scope, context)
  await clock.advance(60_000)
  await docker.probe()
  t.deepEqual([fake.requests, await codesOf(scope)], [[], []])
  fake.isInstalled = true
  await clock.advance(11_000)
  t.deepEqual([fake.streams.size, docker.containers], [1, []])
})

test('a container that no listing shows has a name once it has joined a network', async (t) => {
  const { docker, fake, list } = await start(t)
  await list()
  fake.stopped = [dockerContainer(container, 'job', { endpoint, network })]
  fake.emit({
    type: 'network',
    action: 'connect',
    id: dockerId(8),
    attributes: { container: dockerId(9) },
  })
  fake.emit({ type: 'network', action: 'connect', id: network, attributes: { container } })
  await docker.namesSettled()
  t.is(docker.names.get(endpoint), 'job')
  t.deepEqual(
    fake.requests.filter((one) => one.startsWith('describe')),
    [`describe ${container}`],
  )
})

test('a network event is followed by a second listing, because Docker updates its list later', async (t) => {
  const { docker, fake, clock, list } = await start(t)
  await list()
  fake.emit({ type: 'network', id: network })
  await clock.advance(100)
  fake.containers = [dockerContainer(container, 'shop', { endpoint, network })]
  await clock.advance(1_000)
  t.is(docker.names.get(endpoint), 'shop')
})

test('a caller that waits for the name of a new network causes listings until it has one', async (t) => {
  const { docker, fake, clock } = await start(t)
  const name = docker.nameOf(network, 5_000)
  await clock.advance(100)
  fake.networks = [{ ...dockerNetwork(network, '10.1.0.0/24'), name: 'red' }]
  await clock.advance(400)
  t.is(await name, 'red')
  await clock.advance(60_000)
  t.is(fake.count('networks'), 2)
})

test('the name of a stopped container can be looked up, and is not listed', async (t) => {
  const { docker, fake, list, listWith } = await start(t)
  await listWith()
  fake.containers = []
  await list()
  t.is(docker.names.get(endpoint), 'shop')
  t.false([...docker.names.keys()].includes(endpoint))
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
  const { store, listWith, problems } = await start(t)
  const alone = await listWith('missing')
  t.is(alone?.securityGroups, undefined)
  t.is(alone?.groupsLabel, 'missing')
  t.is(store.get('port', endpoint)?.outboundChain, `${endpoint}-to`)
  const jumps = store.list('rule').filter(({ action }) => action.kind === 'jump')
  t.deepEqual(jumps, [])
  t.deepEqual(await problems(), [
    { code: 'security-group-missing', container: 'shop', group: 'missing' },
  ])
  await store.transact((draft) => draft.put('chain', { id: 'n', name: 'missing' }))
  t.like(await listWith('missing'), { securityGroups: ['missing'] })
  t.deepEqual(await problems(), [])
})

test('an invalid group name is reported and blocks traffic', async (t) => {
  const { listWith, problems } = await start(t)
  t.is((await listWith('***'))?.securityGroups, undefined)
  t.like(await problems(), [{ code: 'label-invalid', container: 'shop' }])
})

test('the endpoint option takes precedence over a label', async (t) => {
  const { listWith, problems } = await start(t, ['db'])
  const kept = await listWith('web')
  t.deepEqual(kept?.securityGroups, ['db'])
  t.is(kept?.groupsLabel, undefined)
  t.deepEqual(await problems(), [])
})

test('a burst of events causes a single request', async (t) => {
  const { fake, clock, list } = await start(t)
  await list()
  const before = fake.count('containers')
  for (let events = 0; events < 1000; events++) fake.emit({ type: 'container' })
  await clock.advance(10_000)
  t.is(fake.count('containers'), before + 1)
})

test('an unknown label with the MidoNet prefix is reported', async (t) => {
  const { fake, list, problems } = await start(t)
  const label = 'org.midonet.security-group'
  fake.containers = [
    dockerContainer(container, 'shop', { endpoint, network, labels: { [label]: 'web' } }),
  ]
  await list()
  t.deepEqual(await problems(), [{ code: 'label-unknown', container: 'shop', label }])
})

test('a label that the image sets assigns no group, also after Docker has dropped the image', async (t) => {
  const { store, fake, listWith, restart, problems } = await start(t)
  fake.images.set('image', { [key]: 'web' })
  t.like(await listWith('web'), { securityGroups: undefined, groupsLabel: 'web' })
  fake.images.clear()
  await restart()
  t.like(await listWith('web'), { securityGroups: undefined, groupsLabel: 'web' })
  t.deepEqual(store.list('addressGroup'), [])
  t.deepEqual(await problems(), [{ code: 'label-from-image', container: 'shop' }])
})

test("the user's label on a created container survives the image and the agent, and ends with the container", async (t) => {
  const { fake, clock, list, listWith, restart, problems, originsFile } = await start(t)
  const attributes = { [key]: 'web' }
  await list()
  fake.stopped = [dockerContainer(container, 'shop', { endpoint, network, labels: attributes })]
  fake.emit({ type: 'container', action: 'create', id: container, attributes })
  await clock.advance(100)
  fake.images.clear()
  fake.stopped = []
  fake.descriptions.set(container, {})
  await restart()
  t.like(await listWith('web'), { securityGroups: ['web'] })
  t.deepEqual(await problems(), [])
  fake.containers = []
  fake.descriptions.clear()
  fake.emit({ type: 'container', action: 'destroy', id: container, attributes })
  await clock.advance(100)
  t.is(readFileSync(originsFile, 'utf8'), '')
})

for (const fault of ['missing', 'failing', 'hanging'] as const)
  test(`a label assigns no group while its image is ${fault}`, async (t) => {
    const { store, fake, clock, list, listWith, problems } = await start(t)
    if (fault === 'missing') fake.images.clear()
    else fake[fault].add('image image')
    await listWith('web')
    await clock.advance(5_000)
    t.like(store.get('endpoint', endpoint), { securityGroups: undefined, groupsLabel: 'web' })
    t.like(await problems(), [{ code: 'label-origin-unknown', isBlocked: true }])
    fake.images.set('image', {})
    fake.failing.clear()
    fake.hanging.clear()
    if (fault === 'missing') await list()
    await clock.advance(5_000)
    t.like(store.get('endpoint', endpoint), { securityGroups: ['web'] })
    t.deepEqual(await problems(), [])
  })

test('a hold lasts until Docker lists the container, and leaves nothing behind', async (t) => {
  for (const label of [undefined, 'web', 'removed']) {
    const { store, list, listWith, before } = await start(t)
    await store.transact((draft) => hold(draft, endpoint))
    await list()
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

test('a hold outlasts errors of Docker, is reported, and ends within a second of the recovery', async (t) => {
  const { store, scope, fake, clock, labels } = await start(t)
  await clock.advance(100)
  fake.failing.add('withLabel').add('containers')
  t.true(await labels.expectsLabel())
  await store.transact((draft) => hold(draft, endpoint))
  fake.containers = [dockerContainer(container, 'shop', { endpoint, network })]
  await clock.advance(20_000)
  t.true(isHeld(store, endpoint))
  t.deepEqual(await codesOf(scope), ['docker-sync-failed', 'label-pending'])
  fake.failing.clear()
  await clock.advance(1_000)
  t.deepEqual([isHeld(store, endpoint), await codesOf(scope)], [false, []])
})

test('an endpoint is held unless Docker denies the label, or the agent has never reached Docker', async (t) => {
  const { fake, clock, labels, engine, scope, listWith } = await start(t)
  fake.isInstalled = false
  t.false(await labels.expectsLabel())
  t.deepEqual(await codesOf(scope), ['label-unavailable'])
  engine.mayExist = true
  t.true(await labels.expectsLabel())
  fake.isInstalled = true
  t.false(await labels.expectsLabel())
  await listWith('web')
  t.true(await labels.expectsLabel())
  fake.containers = []
  fake.hanging.add('withLabel')
  const late = labels.expectsLabel()
  await clock.advance(limits.labelMs)
  t.true(await late)
})

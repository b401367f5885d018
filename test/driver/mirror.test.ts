/** The mirror's listings and names, on a virtual clock. */

import test, { type ExecutionContext } from 'ava'
import { createEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { Scope } from '../../runtime/scope.ts'
import { codesOf, directoryOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { contextOf, dockerId, dockerNetwork, hostId } from './agent.ts'
import { dockerContainer, FakeDocker } from './fake-docker.ts'

const network = dockerId(1)
const endpoint = dockerId(2)
const container = dockerId(3)

async function start(t: ExecutionContext) {
  const context = await contextOf(t)
  const fake = new FakeDocker()
  await context.store.transact((draft) => {
    draft.put('host', { id: hostId, name: 'h' })
    createNetwork(draft, {
      id: network,
      options: readNetworkOptions({}),
      subnets6: [],
      host: [],
      hostId,
      subnets: [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }],
      newId: () => 'x',
    })
    const plan = { id: endpoint, network, host: hostId, address6: undefined, mac: undefined }
    createEndpoint(draft, { ...plan, address: '10.1.0.2/24', securityGroups: [] })
  })
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const docker = fake.mirror(scope, context)
  const { inspections } = fake.records(scope, docker, context, directoryOf(t))
  const list = () => {
    fake.emit({ type: 'container', action: 'start', id: container })
    return clock.advance(100)
  }
  const listWith = () => {
    fake.containers = [dockerContainer(container, 'shop', { endpoint, network })]
    return list()
  }
  return { scope, docker, inspections, fake, clock, list, listWith }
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
  const { docker, inspections, fake, list } = await start(t)
  await list()
  fake.stopped = [dockerContainer(container, 'job', { endpoint, network })]
  fake.emit({
    type: 'network',
    action: 'connect',
    id: dockerId(8),
    attributes: { container: dockerId(9) },
  })
  fake.emit({ type: 'network', action: 'connect', id: network, attributes: { container } })
  await inspections.settled()
  t.is(docker.names.get(endpoint), 'job')
  t.deepEqual(
    fake.requests.filter((request) => request.startsWith('describe')),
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

test('a burst of events causes a single request', async (t) => {
  const { fake, clock, list } = await start(t)
  await list()
  const before = fake.count('containers')
  for (let events = 0; events < 1000; events++) fake.emit({ type: 'container' })
  await clock.advance(10_000)
  t.is(fake.count('containers'), before + 1)
})

test("the events of other drivers' containers share a listing each second, but own ones get theirs at once", async (t) => {
  const { fake, clock, list } = await start(t)
  await list()
  await clock.advance(5_000)
  const startOn = async (id: string, container: string, labels = {}) => {
    fake.emit({ type: 'network', action: 'connect', id, attributes: { container } })
    await clock.advance(100)
    const before = fake.count('containers')
    fake.emit({ type: 'container', action: 'start', id: container, attributes: labels })
    await clock.advance(100)
    return fake.count('containers') - before
  }
  const before = fake.count('containers')
  for (let at = 10; at < 30; at++) await startOn('other', dockerId(at))
  await clock.advance(5_000)
  const listings = fake.count('containers') - before
  t.true(listings >= 4 && listings <= 5, `${listings} listings in four seconds`)
  t.is(await startOn('other', dockerId(30), { 'org.midonet.egress': 'none' }), 1)
  t.is(await startOn(network, dockerId(31)), 1)
})

test('a listing that overtakes the pause that caused it is repeated', async (t) => {
  const { docker, fake, clock, listWith } = await start(t)
  await listWith()
  await clock.advance(5_000)
  docker.listAfterEvent()
  await clock.advance(100)
  fake.containers = fake.containers.map((listed) => ({ ...listed, unready: 'paused' }))
  await clock.advance(1_000)
  t.is(docker.containers?.[0]?.unready, 'paused')
})

test('a command sees a container whose listing is still due, and otherwise causes none', async (t) => {
  const { docker, fake, clock, list } = await start(t)
  await list()
  await clock.advance(5_000)
  const refresh = () => Promise.all([docker.refresh(), clock.advance(10)])
  const before = fake.count('containers')
  await refresh()
  t.is(fake.count('containers'), before)
  fake.containers = [dockerContainer(container, 'shop', { endpoint, network })]
  fake.emit({ type: 'container', action: 'start', id: container, attributes: {} })
  await refresh()
  t.is(docker.containers?.[0]?.name, 'shop')
})

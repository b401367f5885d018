/** The restoration of options while Docker cannot name a joining container, on a virtual clock. */
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { createEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { createNetwork } from '../../driver/model/network/network.ts'
import { readNetworkOptions } from '../../driver/model/options/options.ts'
import { OptionRestorer } from '../../driver/remembered/restorer.ts'
import { codesOf, directoryOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { contextOf, dockerId, hostId } from './agent.ts'
import { FakeDocker } from './fake-docker.ts'

const network = dockerId(1)
const endpoint = dockerId(2)
const service = { id: dockerId(3), name: 'web', image: 'image', endpoints: [] }

/** Starts an agent that finds a stopped service with options. An endpoint without options then joins. */
async function start(t: ExecutionContext, DriverOpts: object, networkOptions = {}) {
  const state = await contextOf(t)
  const { store } = state
  const { value: created } = await store.transact((draft) => {
    draft.put('host', { id: hostId, name: 'h' })
    createNetwork(draft, {
      id: network,
      options: readNetworkOptions(networkOptions),
      subnets6: [],
      host: [],
      hostId,
      subnets: [{ subnet: '10.1.0.0/24', gateway: '10.1.0.1/24' }],
      newId: () => 'x',
    })
    const addresses = { address: '10.1.0.2/24', address6: undefined, mac: undefined }
    return createEndpoint(draft, {
      id: endpoint,
      network,
      host: hostId,
      securityGroups: [],
      ...addresses,
    })
  })
  const fake = new FakeDocker()
  fake.stopped = [{ ...service, labels: { 'com.docker.compose.project': 'shop' } }]
  fake.descriptions.set(service.id, { NetworkSettings: { Networks: { shop: { DriverOpts } } } })
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const directory = directoryOf(t)
  const restorer = new OptionRestorer(scope, {
    state,
    docker: fake.mirror(scope, state),
    file: join(directory, 'options'),
    folder: () => join(directory, 'missing'),
  })
  await clock.advance(1_000)
  restorer.noteOptions(endpoint, {})
  t.true(await restorer.restore(created), 'the endpoint is closed')
  const list = async (id: string) => {
    const endpoints = [{ id: endpoint, network, networkName: 'shop', addresses: [] }]
    fake.descriptions.clear()
    fake.containers = [{ ...service, id, labels: {}, endpoints }]
    await clock.advance(5_000)
  }
  const policy = () => store.get('endpoint', endpoint)?.policy
  return { clock, list, policy, codes: () => codesOf(scope) }
}

test('an endpoint is closed and reported until Docker lists its container', async (t) => {
  const { clock, list, policy, codes } = await start(t, { 'org.midonet.ingress': 'app:80' })
  t.deepEqual(policy(), { ingress: [] })
  await clock.advance(30_000)
  t.deepEqual(await codes(), ['options-pending'])
  await list(service.id)
  t.deepEqual(policy(), { ingress: ['app:80'] })
  t.deepEqual(await codes(), [])
})

test('the endpoint of another container is opened again', async (t) => {
  const { list, policy } = await start(t, { 'org.midonet.ingress': 'app:80' })
  await list(dockerId(4))
  t.is(policy(), undefined)
})

test('an endpoint whose options cannot be restored stays closed', async (t) => {
  const { list, policy, codes } = await start(t, { 'org.midonet.security-groups': 'missing' })
  await list(service.id)
  t.deepEqual(policy(), { ingress: [], egress: [] })
  t.deepEqual(await codes(), ['options-lost'])
})

test('a container without a list stays closed on a network that requires one', async (t) => {
  const required = { 'org.midonet.require-policy': 'true' }
  const { list, policy, codes } = await start(t, { 'org.midonet.ingress': 'app:80' }, required)
  await list(dockerId(4))
  t.deepEqual(policy(), { ingress: [], egress: [] })
  t.deepEqual(await codes(), ['options-lost'])
})

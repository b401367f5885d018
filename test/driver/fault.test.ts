import { setTimeout as sleep } from 'node:timers/promises'
import test from 'ava'
import { DriverError } from '../../driver/error.ts'
import { eventually } from '../wait.ts'
import {
  contents,
  dockerId,
  endpointBody,
  joinBody,
  networkBody,
  portsBody,
  refBody,
  startAgent,
} from './agent.ts'
import { linksLeft } from './fake-links.ts'

const red = dockerId(1)
const first = dockerId(2)

test('a CreateEndpoint that cannot create its veth pair stores nothing', async (t) => {
  const { call, links, store } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  const before = contents(store)
  links.failing.add('createVeth')
  const { body } = await call(
    'NetworkDriver.CreateEndpoint',
    endpointBody(red, first, '10.1.0.2/24'),
  )
  t.regex(String(body?.Err), /createVeth failed/)
  t.deepEqual(contents(store), before)
})

test('a CreateEndpoint that the store rejects leaves no veth pair', async (t) => {
  const { call, links } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  const { body } = await call(
    'NetworkDriver.CreateEndpoint',
    endpointBody(red, first, '10.2.0.2/24'),
  )
  t.regex(String(body?.Err), /outside the network/)
  t.deepEqual(links.list(), [])
})

test('a Join that cannot replace a lost veth pair leaves no binding', async (t) => {
  const { call, links, store } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  links.remove('mn00000002000')
  links.failing.add('createVeth')
  const { body } = await call('NetworkDriver.Join', joinBody(red, first))
  t.regex(String(body?.Err), /createVeth failed/)
  t.deepEqual(store.list('binding'), [])
  t.is(store.get('endpoint', first)?.interface, undefined)
  links.failing.clear()
  t.true('InterfaceName' in ((await call('NetworkDriver.Join', joinBody(red, first))).body ?? {}))
})

test('a Join directly after a Leave gets a new veth pair and the new sandbox', async (t) => {
  const { call, links, store } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  await call('NetworkDriver.Join', joinBody(red, first))
  links.take('mp00000002000')
  await call('NetworkDriver.Leave', refBody(red, first))
  await call('NetworkDriver.Join', { ...joinBody(red, first), SandboxKey: '/run/netns/next' })
  t.truthy(links.find('mp00000002000'))
  t.is(store.get('endpoint', first)?.sandbox, '/run/netns/next')
  t.is(store.list('binding').length, 1)
})

test('a Join is rolled back if the forwarder does not apply it', async (t) => {
  let shouldFail = true
  const settled = async () => {
    if (shouldFail) throw new DriverError('TIMEOUT', 'forwarding is stalled')
  }
  const { call, links, store } = await startAgent(t, { settled })
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  const { body } = await call('NetworkDriver.Join', joinBody(red, first))
  t.is(body?.Err, 'midonet: forwarding is stalled; try again later')
  t.deepEqual(store.list('binding'), [])
  t.deepEqual(links.list(), [])
  shouldFail = false
  t.true('Gateway' in ((await call('NetworkDriver.Join', joinBody(red, first))).body ?? {}))
})

test('published ports are rolled back if the gateway does not apply them', async (t) => {
  let shouldFail = false
  const settled = async () => {
    if (shouldFail) throw new DriverError('TIMEOUT', 'install nftables')
  }
  const { call, store } = await startAgent(t, { settled })
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  await call('NetworkDriver.Join', joinBody(red, first))
  shouldFail = true
  const body = portsBody(red, first, [[0, 80]])
  const response = await call('NetworkDriver.ProgramExternalConnectivity', body)
  t.is(response.body?.Err, 'midonet: install nftables; try again later')
  t.deepEqual(store.get('endpoint', first)?.publications, [])
})

test('revoking ports waits for the host rules, and succeeds if they cannot be updated', async (t) => {
  let gateway = async () => {}
  const { call, store, warnings } = await startAgent(t, { settled: () => gateway() })
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  const revokeWith = async (slow: () => Promise<void>) => {
    gateway = async () => {}
    await call('NetworkDriver.ProgramExternalConnectivity', portsBody(red, first, [[0, 80]]))
    gateway = slow
    const { body } = await call('NetworkDriver.RevokeExternalConnectivity', refBody(red, first))
    t.deepEqual([body, store.get('endpoint', first)?.publications], [{}, []])
  }
  let isTaken = false
  await revokeWith(async () => {
    await sleep(50)
    isTaken = true
  })
  t.true(isTaken)
  await revokeWith(() => Promise.reject(new DriverError('TIMEOUT', 'install nftables')))
  t.regex(warnings.join(), /may still be forwarded to .*: install nftables/)
})

test('a leftover link does not block a Join', async (t) => {
  const { call, links } = await startAgent(t)
  links.createVeth({ name: 'mn00000002000', peerName: 'other', mtu: 1500 })
  links.createVeth({ name: 'another', peerName: 'mp00000002000', mtu: 1500 })
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  const { body } = await call('NetworkDriver.Join', joinBody(red, first))
  t.true('InterfaceName' in (body ?? {}))
  t.deepEqual(
    links
      .list()
      .map(({ name }) => name)
      .sort(),
    ['mn00000002000', 'mp00000002000'],
  )
})

test('a link that cannot be removed is reported, and the call succeeds', async (t) => {
  const { call, links, scope, store, warnings } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  await call('NetworkDriver.Join', joinBody(red, first))
  links.failing.add('remove')
  t.deepEqual((await call('NetworkDriver.DeleteEndpoint', refBody(red, first))).body, {})
  // Docker receives the response before the link is deleted.
  await eventually(
    t,
    () => warnings,
    ({ length }) => length > 0,
  )
  t.is(store.get('binding', first), undefined)
  t.regex(warnings.join(), /link mn00000002000 could not be removed/)
  t.deepEqual(scope.health.repairs, [])
})

test('concurrent calls for an endpoint are serialized', async (t) => {
  const settled = () => new Promise<void>((resolve) => setTimeout(resolve, 100))
  const { call, store, links } = await startAgent(t, { settled })
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  const order: string[] = []
  const send = async (name: string, body: object) => {
    const response = await call(`NetworkDriver.${name}`, body)
    order.push(name)
    return response
  }
  const joining = send('Join', joinBody(red, first))
  while (links.list().length === 0) await new Promise((resolve) => setTimeout(resolve, 1))
  const deleting = send('DeleteEndpoint', refBody(red, first))
  t.true('Gateway' in ((await joining).body ?? {}))
  await deleting
  t.deepEqual(order, ['Join', 'DeleteEndpoint'])
  t.deepEqual(store.list('binding'), [])
  t.deepEqual(await linksLeft(links, 0), [])
})

test('a hundred concurrent endpoints all join with separate links', async (t) => {
  const { call, store, links } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  const responses = await Promise.all(
    Array.from({ length: 100 }, async (_, index) => {
      const id = dockerId(0x1000 + index * 0x10000)
      await call('NetworkDriver.CreateEndpoint', endpointBody(red, id, `10.1.0.${index + 2}/24`))
      return call('NetworkDriver.Join', joinBody(red, id))
    }),
  )
  t.true(responses.every(({ body }) => body?.Gateway === '10.1.0.1'))
  t.is(store.list('binding').length, 100)
  t.is(links.list().length, 200)
})

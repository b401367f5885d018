import test from 'ava'
import { contents, dockerId, endpointBody, networkBody, refBody, startAgent } from './agent.ts'

const red = dockerId(1)
const [first, second] = [dockerId(11), dockerId(12)]

async function prepared(t: Parameters<typeof startAgent>[0]) {
  const agent = await startAgent(t)
  const { call, store } = agent
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await store.transact((draft) => {
    draft.put('chain', { id: 'c-web', name: 'web' })
    draft.put('chain', { id: 'c-db', name: 'db' })
  })
  const create = async (id: string, address: string, groups: string) => {
    const options = { 'org.midonet.security-groups': groups }
    const body = endpointBody(red, id, address, { options })
    return String((await call('NetworkDriver.CreateEndpoint', body)).body?.Err ?? 'made')
  }
  return { ...agent, create }
}

test('an endpoint joins its groups, and its generated objects are deleted with it', async (t) => {
  const { call, store, create } = await prepared(t)
  const before = contents(store)
  t.is(await create(first, '10.1.0.2/24', 'web,db'), 'made')
  t.is(await create(first, '10.1.0.2/24', 'web,db'), 'made', 'again')
  t.is(await create(second, '10.1.0.3/24', 'db'), 'made')

  const port = store.get('port', first)
  const groupsOf = (kind: 'portGroup' | 'addressGroup') =>
    new Map(store.list(kind).map((group) => [group.name, group]))
  t.deepEqual(
    port?.portGroups,
    ['web', 'db'].map((name) => groupsOf('portGroup').get(name)?.id),
  )
  const addresses = store.list('addressGroup').map((group) => [group.name, group.addresses])
  t.deepEqual(Object.fromEntries(addresses), { db: ['10.1.0.2', '10.1.0.3'], web: ['10.1.0.2'] })
  const jumps = store
    .list('rule')
    .filter(({ chain }) => chain === port?.outboundChain)
    .flatMap(({ action }) => (action.kind === 'jump' ? action.chain : []))
  t.deepEqual(jumps, ['c-web', 'c-db'])

  await call('NetworkDriver.DeleteEndpoint', refBody(red, first))
  t.deepEqual(
    store.list('addressGroup').map(({ name, addresses: list }) => [name, list]),
    [['db', ['10.1.0.3']]],
  )
  await call('NetworkDriver.DeleteEndpoint', refBody(red, second))
  t.deepEqual(contents(store), before)
})

test('a member that loses its IPv6 address stays in its groups without that address', async (t) => {
  const { call, store } = await prepared(t)
  const member = async (id: string, address: string, options: object) => {
    const body = endpointBody(red, id, address, { options })
    const given = { Interface: { Address: address, AddressIPv6: 'fd00:1::2/64', MacAddress: '' } }
    const response = await call('NetworkDriver.CreateEndpoint', { ...body, ...given })
    t.is(response.body?.Err, undefined)
  }
  await member(first, '10.1.0.2/24', { 'org.midonet.security-groups': 'web,db' })
  const groups = store.get('port', first)?.portGroups
  await member(second, '10.1.0.3/24', {})
  t.deepEqual(
    store.list('addressGroup').map(({ addresses }) => addresses),
    [['10.1.0.2'], ['10.1.0.2']],
  )
  t.deepEqual(store.get('port', first)?.portGroups, groups)
})

test('group objects that are in use or were modified are not deleted', async (t) => {
  const { call, store, create } = await prepared(t)
  await store.transact((draft) => {
    draft.put('addressGroup', { id: 'g', name: 'web', addresses: ['192.0.2.7'] })
  })
  await create(first, '10.1.0.2/24', 'web+db')
  const db = store.list('addressGroup').find(({ name }) => name === 'db')
  await store.transact((draft) => {
    draft.put('rule', {
      id: 'theirs',
      chain: 'c-web',
      position: 1,
      condition: { srcGroup: { is: db?.id ?? '' } },
      action: { kind: 'accept' },
    })
  })
  await call('NetworkDriver.DeleteEndpoint', refBody(red, first))
  t.deepEqual(store.get('addressGroup', 'g')?.addresses, ['192.0.2.7'])
  t.deepEqual(store.get('addressGroup', db?.id ?? '')?.addresses, [])
})

test('missing groups and invalid names are rejected with a remedy', async (t) => {
  const { store, create } = await prepared(t)
  const before = contents(store)
  t.is(
    await create(first, '10.1.0.2/24', 'web,wbe'),
    'midonet: security group wbe does not exist; ' +
      "create it with: midonet cli -e 'chain create name wbe'",
  )
  t.regex(await create(first, '10.1.0.2/24', ''), /use 1 to 16 names/)
  t.regex(await create(first, '10.1.0.2/24', 'web,../x'), /use 1 to 16 names/)
  t.deepEqual(contents(store), before)
})

test('a group is rejected on a network whose published ports would bypass it', async (t) => {
  const { call, store } = await prepared(t)
  const [id, options] = [dockerId(2), { 'org.midonet.gateway': 'docker' }]
  await call('NetworkDriver.CreateNetwork', networkBody({ id, subnet: '10.2.0.0/24', options }))
  const before = contents(store)
  const grouped = { options: { 'org.midonet.security-groups': 'web' } }
  const response = await call(
    'NetworkDriver.CreateEndpoint',
    endpointBody(id, first, '10.2.0.2/24', grouped),
  )
  t.regex(
    String(response.body?.Err),
    /gateway=docker.*bypass security groups; create the network without/,
  )
  t.deepEqual(contents(store), before)
})

test('allowed addresses are stored in canonical form, or rejected with an example', async (t) => {
  const { call, store } = await prepared(t)
  const create = async (value: string) => {
    const options = { 'org.midonet.allowed-addresses': value }
    const body = endpointBody(red, first, '10.1.0.2/24', { options })
    return String((await call('NetworkDriver.CreateEndpoint', body)).body?.Err)
  }
  for (const value of [
    '',
    'all',
    '10.1.0.300',
    '10.1.0.0/33',
    'ff:ff:ff:ff:ff:ff',
    '10.1.0.5 10.1.0.6',
  ])
    t.regex(await create(value), /is not an address.*example: /, value)
  t.regex(await create(new Array(65).fill('any').join()), /at most 64/)
  await create('10.1.0.50, 10.8.0.0/24+FD00:0::5,00:00:5E:00:01:33')
  t.deepEqual(store.get('endpoint', first)?.allowedAddresses, [
    '10.1.0.50/32',
    '10.8.0.0/24',
    'fd00::5/128',
    '00:00:5e:00:01:33',
  ])
})

import test from 'ava'
import { type Agent, contents, dockerId, networkBody, startAgent } from './agent.ts'

const gateway = { RequestAddressType: 'com.docker.network.gateway' }

async function pool(agent: Agent, Pool: string, rest: object = {}) {
  const request = { AddressSpace: 'midonet-local', Pool, SubPool: '', Options: null, V6: false }
  return (await agent.call('IpamDriver.RequestPool', { ...request, ...rest })).body ?? {}
}

async function address(agent: Agent, PoolID: unknown, Address = '', Options: object | null = null) {
  return (await agent.call('IpamDriver.RequestAddress', { PoolID, Address, Options })).body ?? {}
}

test('the IPAM handshake matches what Docker 20.10 expects', async (t) => {
  const { call } = await startAgent(t)
  t.deepEqual((await call('IpamDriver.GetCapabilities')).body, {
    RequiresMACAddress: false,
    RequiresRequestReplay: false,
  })
  t.deepEqual((await call('IpamDriver.GetDefaultAddressSpaces')).body, {
    LocalDefaultAddressSpace: 'midonet-local',
    GlobalDefaultAddressSpace: 'midonet-global',
  })
})

test('tenants with separate address spaces may use the same subnet', async (t) => {
  const agent = await startAgent(t)
  const space = (name: string) => ({ Options: { 'org.midonet.space': name } })
  const [red, blue] = [
    await pool(agent, '10.9.0.0/24', space('red')),
    await pool(agent, '10.9.0.0/24', space('blue')),
  ]
  t.not(red.PoolID, blue.PoolID)
  t.is((await address(agent, red.PoolID, '10.9.0.5')).Address, '10.9.0.5/24')
  t.is((await address(agent, blue.PoolID, '10.9.0.5')).Address, '10.9.0.5/24')
  t.regex(String((await pool(agent, '10.9.0.0/25', space('red'))).Err), /overlaps/)
  t.regex(
    String((await pool(agent, '10.9.0.0/25', space('a/b'))).Err),
    /org\.midonet\.space must be/,
  )
  const unknown = await pool(agent, '10.9.0.0/25', { Options: { 'org.midonet.spaec': 'x' } })
  t.regex(String(unknown.Err), /unknown option/)
})

test('the recorded IPAM calls of a network leave nothing behind', async (t) => {
  const agent = await startAgent(t)
  const made = await pool(agent, '10.9.0.0/16', {
    SubPool: '10.9.5.0/24',
    Options: { tenant: 't1' },
  })
  t.like(made, { Pool: '10.9.0.0/16', Data: {} })
  t.is((await address(agent, made.PoolID, '10.9.0.254', gateway)).Address, '10.9.0.254/16')
  t.is((await address(agent, made.PoolID, '10.9.5.9')).Address, '10.9.5.9/16')
  const next = String((await address(agent, made.PoolID)).Address)
  t.regex(next, /^10\.9\.5\.\d+\/16$/)
  for (const Address of ['10.9.5.9', next.replace('/16', ''), '10.9.0.254'])
    t.deepEqual(
      (await agent.call('IpamDriver.ReleaseAddress', { PoolID: made.PoolID, Address })).body,
      {},
    )
  const released = await agent.call('IpamDriver.ReleasePool', { PoolID: made.PoolID })
  t.deepEqual(released.body, {})
  t.deepEqual(contents(agent.store), [])
})

// The id of the fixture's host makes the search start at 172.30.152.0/24.
test('an automatically chosen subnet is free on the host', async (t) => {
  const agent = await startAgent(t)
  agent.links.addAddress('eth0', '172.30.152.9/24')
  agent.links.setRoute({ dst: '172.30.153.0/24', gateway: undefined, interface: 'eth1' })
  const body = networkBody({ id: dockerId(1), subnet: '172.30.154.0/24' })
  await agent.call('NetworkDriver.CreateNetwork', body)
  t.is((await pool(agent, '')).Pool, '172.30.155.0/24')
  t.is((await pool(agent, '')).Pool, '172.30.156.0/24')
})

test('a subnet of a requested size (Docker 29) is free on the host', async (t) => {
  const agent = await startAgent(t)
  agent.links.addAddress('eth0', '172.30.152.9/24')
  const ipv4 = await pool(agent, '0.0.0.0/24')
  t.is(ipv4.Pool, '172.30.153.0/24')
  t.is((await pool(agent, '::/64', { V6: true })).Pool, 'fd6d:6964:6f00:ef67::/64')
  // Docker creates the network from the response.
  const { Address } = await address(agent, ipv4.PoolID, '', gateway)
  t.is(Address, '172.30.153.1/24')
  const data = { AddressSpace: 'midonet-local', Pool: ipv4.Pool, Gateway: Address }
  const body = { NetworkID: dockerId(1), Options: {}, IPv4Data: [data], IPv6Data: [] }
  t.deepEqual((await agent.call('NetworkDriver.CreateNetwork', body)).body, {})
})

test('a second network on a subnet releases the gateway that it was allocated', async (t) => {
  const agent = await startAgent(t)
  const { PoolID } = await pool(agent, '10.9.0.0/29')
  t.is((await address(agent, PoolID, '', gateway)).Address, '10.9.0.1/29')
  for (let round = 0; round < 20; round++) {
    await pool(agent, '10.9.0.0/29')
    const text = String((await address(agent, PoolID, '', gateway)).Address)
    t.regex(text, /^10\.9\.0\.[2-6]\/29$/)
    await agent.call('IpamDriver.ReleaseAddress', { PoolID, Address: text.split('/')[0] })
    await agent.call('IpamDriver.ReleasePool', { PoolID })
  }
  t.deepEqual(
    agent.store.list('address').map((address) => address.address),
    ['10.9.0.1'],
  )
})

test('IPv6 pools allocate IPv6 addresses', async (t) => {
  const agent = await startAgent(t)
  const made = await pool(agent, 'fd00:9::/64', { V6: true })
  t.is((await address(agent, made.PoolID, '', gateway)).Address, 'fd00:9::1/64')
  t.is((await address(agent, made.PoolID, 'fd00:9::77')).Address, 'fd00:9::77/64')
})

test('errors appear under both keys and include a remedy', async (t) => {
  const agent = await startAgent(t)
  const made = await pool(agent, '10.1.0.0/24')
  await address(agent, made.PoolID, '10.1.0.5')
  const taken = await address(agent, made.PoolID, '10.1.0.5')
  t.regex(String(taken.Error), /10\.1\.0\.5 is already in use; choose another address/)
  t.is(taken.Err, taken.Error)
  t.regex(String((await address(agent, made.PoolID, '10.2.0.5')).Error), /not in 10\.1\.0\.0\/24/)
  t.regex(String((await address(agent, 'none')).Error), /pool none is unknown/)
  t.regex(String((await pool(agent, '10.1.0.0/16')).Error), /overlaps with 10\.1\.0\.0\/24/)
  t.regex(String((await pool(agent, 'x')).Error), /subnet x is not a valid subnet/)
  t.regex(String((await pool(agent, 'fd00::/64')).Error), /is not IPv4/)
})

test('releasing an unknown pool or address succeeds', async (t) => {
  const { call } = await startAgent(t)
  const unknown = { PoolID: 'none', Address: '10.0.0.1' }
  t.deepEqual((await call('IpamDriver.ReleaseAddress', unknown)).body, {})
  t.deepEqual((await call('IpamDriver.ReleasePool', unknown)).body, {})
})

test('a hundred concurrent requests receive different addresses', async (t) => {
  const agent = await startAgent(t)
  const made = await pool(agent, '10.1.0.0/24')
  const given = await Promise.all(Array.from({ length: 100 }, () => address(agent, made.PoolID)))
  t.is(new Set(given.map(({ Address }) => Address)).size, 100)
  t.true(given.every(({ Address }) => String(Address).endsWith('/24')))
})

test('a full pool returns an error', async (t) => {
  const agent = await startAgent(t)
  const made = await pool(agent, '10.1.0.0/30')
  await address(agent, made.PoolID)
  await address(agent, made.PoolID)
  t.regex(String((await address(agent, made.PoolID)).Error), /all addresses of .* are in use/)
})

/** Allocates and releases an address, as a container that starts and stops. */
async function borrow(agent: Agent, PoolID: unknown): Promise<string> {
  const Address = String((await address(agent, PoolID)).Address).replace('/24', '')
  await agent.call('IpamDriver.ReleaseAddress', { PoolID, Address })
  return Address
}

test('a released address is reused at once, unless another host may have missed its release', async (t) => {
  const agent = await startAgent(t)
  const { PoolID } = await pool(agent, '10.9.0.0/24')
  const twice = async () => [await borrow(agent, PoolID), await borrow(agent, PoolID)]
  t.deepEqual(await twice(), ['10.9.0.1', '10.9.0.1'])
  await agent.store.transact((draft) => draft.put('host', { id: 'other', name: 'other' }))
  t.deepEqual(await twice(), ['10.9.0.2', '10.9.0.3'])
  await agent.store.transact((draft) =>
    draft.put('hostAlive', { id: 'other', since: new Date().toISOString() }),
  )
  // The other host may have died, and its lease may not have expired yet.
  t.deepEqual(await twice(), ['10.9.0.1', '10.9.0.4'])
})

test('a pool without another address reuses one that was just released', async (t) => {
  const agent = await startAgent(t)
  await agent.store.transact((draft) => draft.put('host', { id: 'other', name: 'other' }))
  const { PoolID } = await pool(agent, '10.9.0.0/24', { SubPool: '10.9.0.4/31' })
  const three = [
    await borrow(agent, PoolID),
    await borrow(agent, PoolID),
    await borrow(agent, PoolID),
  ]
  t.deepEqual(three, ['10.9.0.4', '10.9.0.5', '10.9.0.4'])
  t.deepEqual(agent.store.list('address'), [])
})

test("the addresses of a Swarm's pool rotate, as with Docker's IPAM", async (t) => {
  const agent = await startAgent(t)
  const { PoolID } = await pool(agent, '10.9.0.0/24', { AddressSpace: 'midonet-global' })
  t.deepEqual([await borrow(agent, PoolID), await borrow(agent, PoolID)], ['10.9.0.1', '10.9.0.2'])
})

test('a subnet is reserved while a local network with this IPAM driver has it', async (t) => {
  const agent = await startAgent(t)
  const { links } = agent
  const create = (seed: number, subnet: string) =>
    agent.call(
      'NetworkDriver.CreateNetwork',
      networkBody({ id: dockerId(seed), subnet, internal: true }),
    )
  const remove = (seed: number) =>
    agent.call('NetworkDriver.DeleteNetwork', { NetworkID: dockerId(seed) })
  await pool(agent, '172.18.0.0/16')
  await create(1, '172.19.0.0/16')
  t.deepEqual(links.reservedSubnets(), [], "neither a bare pool nor a subnet of Docker's IPAM")
  for (const seed of [2, 3]) await create(seed, '172.18.0.0/16')
  await remove(2)
  t.deepEqual(links.reservedSubnets(), ['172.18.0.0/16'])
  links.setReserved('172.18.0.0/16', false)
  links.setReserved('172.20.0.0/16', true)
  await agent.scope.health.check()
  t.deepEqual(links.reservedSubnets(), ['172.18.0.0/16'], 'a pass repairs both differences')
  await remove(3)
  t.deepEqual(links.reservedSubnets(), [])
})

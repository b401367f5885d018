/** Options of Docker's built-in drivers on MidoNet networks. */
import test from 'ava'
import { acceptsBridgeOption } from '../../driver/model/options/docker-option.ts'
import {
  type Agent,
  contents,
  dockerId,
  endpointBody,
  joinBody,
  networkBody,
  portsBody,
  startAgent,
} from './agent.ts'
import { ContainerWorld } from './container-world.ts'
import { forwarderOf } from './forwarder-of.ts'
import { freePort } from './free-port.ts'

const red = dockerId(1)
const [a, b] = [dockerId(11), dockerId(12)]
const isolated = { 'com.docker.network.bridge.enable_icc': 'false' }

async function must({ call }: Agent, name: string, body: object) {
  const { body: response } = await call(`NetworkDriver.${name}`, body)
  if (response?.Err !== undefined) throw new RangeError(String(response.Err))
  return response
}

async function create(agent: Agent, options: Readonly<Record<string, string>>, more = {}) {
  await must(
    agent,
    'CreateNetwork',
    networkBody({ id: red, subnet: '10.1.0.0/24', options, ...more }),
  )
}

async function attach(agent: Agent, id: string, address: string) {
  await must(agent, 'CreateEndpoint', endpointBody(red, id, address))
  return must(agent, 'Join', joinBody(red, id))
}

test('with enable_icc=false, containers can reach the gateway but not each other', async (t) => {
  const agent = await startAgent(t)
  await create(agent, isolated)
  await attach(agent, a, '10.1.0.2/24')
  await attach(agent, b, '10.1.0.3/24')
  const forwarder = forwarderOf(agent.store)
  const mac = (id: string) => agent.store.get('endpoint', id)?.mac ?? ''
  const router = agent.store.get('port', `${red}:router`)
  const gateway = router?.kind === 'router' ? router.mac : ''
  const outcome = (port: string, src: string, dst: string, from: string, to: string) => {
    const ip = `ipv4(src=${from},dst=${to},proto=17,tos=0,ttl=64,frag=no),udp(src=4000,dst=53)`
    const result = forwarder.trace(port, `eth(src=${src},dst=${dst}),eth_type(0x0800),${ip}`)
    return `${result.outcome} ${result.reason}`
  }
  const dropped = /denied by a drop rule|enable_icc=false denies/
  t.regex(outcome(a, mac(a), mac(b), '10.1.0.2', '10.1.0.3'), dropped)
  t.regex(
    outcome(a, mac(a), 'ff:ff:ff:ff:ff:ff', '10.1.0.2', '10.1.0.3'),
    dropped,
    'by a broadcast',
  )
  t.regex(outcome(a, mac(a), gateway, '10.1.0.2', '10.1.0.3'), dropped, 'through the gateway')
  t.notRegex(outcome(a, mac(a), gateway, '10.1.0.2', '10.1.0.1'), dropped)
  const inward = outcome(`${red}:bridge`, gateway, mac(b), '192.0.2.7', '10.1.0.3')
  t.regex(inward, /^forward/, 'as for a published port')
})

test('networks on the same bridge must agree on enable_icc', async (t) => {
  const agent = await startAgent(t)
  const lan = { 'org.midonet.bridge': 'lan' }
  await create(agent, { ...lan, ...isolated })
  const [bridge] = agent.store.list('bridge')
  t.is(bridge?.outboundChain, `${bridge?.id}:apart`)
  const other = networkBody({ id: dockerId(2), subnet: '10.2.0.0/24', options: lan })
  await t.throwsAsync(must(agent, 'CreateNetwork', other), {
    message: /use the same value for both/,
  })
  await must(agent, 'DeleteNetwork', { NetworkID: red })
  t.deepEqual(contents(agent.store), [])
})

test('an existing bridge is restored afterwards, and its outbound chain is never replaced', async (t) => {
  const agent = await startAgent(t)
  await agent.store.transact((draft) =>
    draft.put('bridge', { id: 'b1', name: 'lan', adminUp: true }),
  )
  const options = { 'org.midonet.bridge': 'lan', ...isolated }
  await create(agent, options)
  await must(agent, 'DeleteNetwork', { NetworkID: red })
  t.deepEqual(agent.store.get('bridge', 'b1'), { id: 'b1', name: 'lan', adminUp: true })
  await agent.store.transact((draft) => {
    draft.put('chain', { id: 'own' })
    draft.put('bridge', { id: 'b1', name: 'lan', adminUp: true, outboundChain: 'own' })
  })
  await t.throwsAsync(create(agent, options), { message: /already has an outbound chain/ })
})

test('host_binding_ipv4 is the default address of published ports', async (t) => {
  const agent = await startAgent(t)
  await create(agent, { 'com.docker.network.bridge.host_binding_ipv4': '127.0.0.1' })
  await attach(agent, a, '10.1.0.2/24')
  const published = () =>
    agent.store.get('endpoint', a)?.publications.map((publication) => publication.hostAddress)
  const port = await freePort()
  await must(agent, 'ProgramExternalConnectivity', portsBody(red, a, [[port, 80]]))
  t.deepEqual(published(), ['127.0.0.1'])
  await must(agent, 'RevokeExternalConnectivity', { NetworkID: red, EndpointID: a })
  await must(agent, 'ProgramExternalConnectivity', portsBody(red, a, [[port, 80]], '0.0.0.0'))
  t.deepEqual(published(), ['0.0.0.0/0'])
})

test('a source address is rejected where the host does not translate the traffic', async (t) => {
  const agent = await startAgent(t)
  const source = { 'com.docker.network.host_ipv4': '192.0.2.1' }
  const rejects = (message: RegExp, options: object, more = {}) =>
    t.throwsAsync(create(agent, { ...source, ...options }, more), { message })
  await rejects(/an internal network has no egress/, {}, { internal: true })
  await rejects(/gateway bridge translates/, { 'org.midonet.gateway': 'docker' })
  await rejects(/behind a provider router/, { 'org.midonet.provider': 'edge' })
  const options = { 'org.midonet.router': 'tenant', 'org.midonet.provider': 'edge' }
  await must(
    agent,
    'CreateNetwork',
    networkBody({ id: dockerId(2), subnet: '10.2.0.0/24', options }),
  )
  await rejects(/behind a provider router/, { 'org.midonet.router': 'tenant' })
})

test('the interface prefix is passed to Docker', async (t) => {
  const agent = await startAgent(t)
  await create(agent, { 'com.docker.network.container_iface_prefix': 'lan' })
  t.like(await attach(agent, a, '10.1.0.2/24'), { InterfaceName: { DstPrefix: 'lan' } })
})

const rejected = [
  [
    'com.docker.network.bridge.name',
    'br0',
    /br0: MidoNet creates no Linux bridge [^;]*; remove this option$/,
  ],
  ['com.docker.network.bridge.enable_ip_masquerade', 'false', /use --internal/],
  ['com.docker.network.bridge.gateway_mode_ipv4', 'routed', /publish ports with -p/],
  ['com.docker.network.bridge.gateway_mode_ipv6', 'isolated', /needs --internal/],
  ['com.docker.network.bridge.enable_icc', 'no', /must be true or false/],
  ['com.docker.network.bridge.host_binding_ipv4', 'localhost', /must be an address/],
  ['com.docker.network.container_iface_prefix', 'much-too-long-a-name', /1 to 12 characters/],
  [
    'com.docker.network.bridge.unheard_of',
    'x',
    /unknown option .*; the supported options are org\.midonet\.router/,
  ],
  ['com.docker.network.host_ipv4', 'eth0', /must be one IPv4 address/],
  ['com.docker.network.host_ipv4', '2001:db8::1', /must be one IPv4 address/],
  ['com.docker.network.host_ipv4', '127.0.0.1', /use the address of an external interface/],
  ['com.docker.network.host_ipv4', '203.0.113.9', /this host does not have the address/],
  ['com.docker.network.host_ipv6', '2001:db8::1', /the network has no IPv6 subnet/],
  ['encrypted', '', /is not encrypted/],
  ['router', 'shop', /did you mean org\.midonet\.router\?/],
  ['enable_icc', 'false', /did you mean com\.docker\.network\.bridge\.enable_icc\?/],
  ['foo', 'bar', /unknown option foo/],
] as const

for (const [key, value, message] of rejected)
  test(`${key}=${value} is rejected with a remedy`, async (t) => {
    const agent = await startAgent(t)
    await t.throwsAsync(create(agent, { [key]: value }), { message })
    t.deepEqual(contents(agent.store), [])
  })

test('the options of a bridge network are judged without an agent', (t) => {
  const accepts = (key: string, value: string, internal?: boolean) =>
    acceptsBridgeOption(`com.docker.network.${key}`, value, internal)
  // The others depend on the host or on the network's subnets.
  for (const [key, value] of rejected.filter(([name]) => !/\.host_ipv/.test(name)))
    t.false(acceptsBridgeOption(key, value), key)
  t.false(accepts('driver.mtu', '500'))
  t.true(accepts('driver.mtu', '1400'))
  t.true(accepts('bridge.enable_icc', 'false'))
  t.true(accepts('bridge.gateway_mode_ipv6', 'isolated', true))
})

test('options that match the default behaviour are accepted', async (t) => {
  const agent = await startAgent(t)
  const bridge = 'com.docker.network.bridge.'
  await create(agent, {
    [`${bridge}enable_ip_masquerade`]: 'true',
    [`${bridge}enable_icc`]: 'true',
    [`${bridge}gateway_mode_ipv4`]: 'nat',
    [`${bridge}default_bridge`]: 'false',
    'com.docker.network.advertise_addr_nmsgs': '3',
  })
  t.is(agent.store.get('bridge', red)?.outboundChain, undefined)
})

test('an existing network keeps working with its original options', async (t) => {
  const agent = await startAgent(t)
  await create(agent, {})
  const given = { ...isolated, 'com.docker.network.bridge.name': 'br0', foo: 'bar' }
  await create(agent, given)
  t.is(agent.store.get('bridge', red)?.outboundChain, undefined)
})

test('unsupported endpoint options are rejected', async (t) => {
  const agent = await startAgent(t)
  await create(agent, {})
  const connect = (key: string) =>
    must(agent, 'CreateEndpoint', endpointBody(red, a, '10.1.0.2/24', { options: { [key]: 'x' } }))
  await t.throwsAsync(connect('security-groups'), {
    message: /did you mean org\.midonet\.security-groups/,
  })
  await t.throwsAsync(connect('com.docker.network.endpoint.ifname'), {
    message: /upgrade to 29\.8 or later.*container_iface_prefix/,
  })
  await t.throwsAsync(connect('com.docker.network.driver.mtu'), {
    message: /docker network create/,
  })
  await t.notThrowsAsync(connect('com.docker.network.endpoint.sysctls'))
})

test('from Docker 29.8, an option names the interface, also after a restart of the agent', async (t) => {
  const world = await ContainerWorld.start(t, { dockerVersion: '29.10.2' })
  const namedAs = (name: string) => ({
    networks: { red: { 'com.docker.network.endpoint.ifname': name } },
  })
  await world.run('web', namedAs('front0'))
  await world.create('db', namedAs('back0'))
  await world.start('db', () => world.startAgent())
  await world.run('plain')
  t.like(
    world.joined,
    ['front0', 'back0', undefined].map((DstName) => ({
      InterfaceName: { DstName, DstPrefix: 'eth' },
    })),
  )
  for (const [at, name] of ['', 'lo', '..', 'a/b', 'a b', 'eth%d', 'x'.repeat(16)].entries())
    await t.throwsAsync(world.run(`bad${at}`, namedAs(name)), { message: /must be 1 to 15/ })
})

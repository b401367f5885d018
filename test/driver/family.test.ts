/** Published ports of containers with IPv6, or with a separate egress network for each address family. */

import { once } from 'node:events'
import { connect, createServer } from 'node:net'
import { text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'
import { linkNames } from '../../driver/model/endpoint/link-names.ts'
import { desiredState } from '../../gateway/host/desired.ts'
import { renderRuleset } from '../../gateway/host/nftables.ts'
import { planUplinks } from '../../gateway/uplink/uplink.ts'
import type { Store } from '../../topology/store/store.ts'
import {
  type Agent,
  dockerId,
  joinBody,
  networkBody,
  portsBody,
  refBody,
  startAgent,
} from './agent.ts'
import { freePort, listen } from './free-port.ts'

const ipv4 = dockerId(1)
const ipv6 = dockerId(2)
const dual = dockerId(3)
const [a, b, c] = [dockerId(11), dockerId(12), dockerId(13)]
const noProxy = { 'com.docker.network.driver.private.no_proxy_6to4': true }

/** Creates networks as Docker 28 does: IPv4-only, IPv6-only (`--ipv4=false --ipv6`) and dual-stack. */
async function start(t: ExecutionContext, settings: Parameters<typeof startAgent>[1] = {}) {
  const agent = await startAgent(t, settings)
  const pool = (Pool: string, Gateway: string) => ({ AddressSpace: 'LocalDefault', Pool, Gateway })
  const make = (NetworkID: string, IPv4Data: object[], IPv6Data: object[]) =>
    must(agent, 'CreateNetwork', { NetworkID, Options: {}, IPv4Data, IPv6Data })
  await make(ipv4, [pool('10.1.0.0/24', '10.1.0.1/24')], [])
  await make(ipv6, [], [pool('fd00:6::/64', 'fd00:6::1/64')])
  await make(dual, [pool('10.3.0.0/24', '10.3.0.1/24')], [pool('fd00:3::/64', 'fd00:3::1/64')])
  const attach = async (network: string, id: string, Address: string, AddressIPv6: string) => {
    const Interface = { Address, AddressIPv6, MacAddress: '' }
    await must(agent, 'CreateEndpoint', { ...refBody(network, id), Interface, Options: {} })
    await must(agent, 'Join', joinBody(network, id))
  }
  const published = (id: string) =>
    agent.store
      .get('endpoint', id)
      ?.publications.map(({ hostAddress, hostPort }) => `${hostAddress} ${hostPort}`)
  return { ...agent, attach, published }
}

async function must(agent: Pick<Agent, 'call'>, name: string, body: object): Promise<void> {
  const { body: response } = await agent.call(`NetworkDriver.${name}`, body)
  if (response?.Err !== undefined) throw new RangeError(`${name}: ${response.Err}`)
}

/** Returns a ProgramExternalConnectivity body with extra options, such as the IPv6 gateway hint. */
function publishBody(network: string, id: string, port: number, options: object = {}) {
  const body = portsBody(network, id, [[port, 80]])
  return { ...body, Options: { ...Object(body).Options, ...options } }
}

test('with IPv4 and IPv6 gateways on different networks, each serves its family (Docker 28)', async (t) => {
  const agent = await start(t)
  const { attach, published } = agent
  const port = await freePort()
  await attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  await attach(ipv6, b, '', 'fd00:6::2/64')
  await must(agent, 'RevokeExternalConnectivity', refBody(ipv4, a))
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port, noProxy))
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv6, b, port, noProxy))
  t.deepEqual([published(a), published(b)], [[`0.0.0.0/0 ${port}`], [`:: ${port}`]])
})

test('a dual-stack network serves the family that no other network serves (Docker 29)', async (t) => {
  const agent = await start(t)
  const { attach, published, store } = agent
  const port = await freePort()
  // --network name=four,gw-priority=1 --network dual
  await attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  await attach(dual, c, '10.3.0.2/24', 'fd00:3::2/64')
  await must(agent, 'ProgramExternalConnectivity', publishBody(dual, c, port))
  t.deepEqual([published(a), published(c)], [[`0.0.0.0 ${port}`], [`:: ${port}`]])

  // docker network disconnect four: the dual-stack network becomes the gateway for both families.
  await must(agent, 'RevokeExternalConnectivity', refBody(ipv4, a))
  await must(agent, 'Leave', refBody(ipv4, a))
  await must(agent, 'ProgramExternalConnectivity', publishBody(dual, c, port))
  t.deepEqual(published(c), [`0.0.0.0 ${port}`])

  // docker network connect --gw-priority 1 four: Docker calls for the old gateway first, then the new.
  await must(agent, 'Join', joinBody(ipv4, a))
  await must(agent, 'ProgramExternalConnectivity', publishBody(dual, c, port))
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port, noProxy))
  t.deepEqual(await forwardedTo(store), ['10.1.0.2', 'fd00:3::2'])
})

/** Returns the targets of the DNAT rules that a host would write for the store. */
async function forwardedTo(store: Store): Promise<string[]> {
  const host = store.get('endpoint', a)?.host ?? ''
  await store.transact((draft) => planUplinks(draft, host, []))
  const state = desiredState(store, host)
  const rules = [...renderRuleset(state, { closed: [], lan: [] }).values()].join('')
  return [...rules.matchAll(/dnat ip6? to \[?([^\] ]+)\]?:80 /g)].map(([, to = '']) => to).sort()
}

test('an IPv4 network leaves the IPv6 wildcard to a bridge that has the IPv6 gateway', async (t) => {
  const agent = await start(t)
  const port = await freePort()
  await agent.attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port, noProxy))
  const bridge = await listen(port, '::')
  t.is(typeof bridge, 'object')
  if (typeof bridge !== 'string') bridge.close()
})

test('the next gateway inherits the ports that Docker 29 does not revoke after a reload', async (t) => {
  const agent = await start(t)
  const port = await freePort()
  await agent.attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  await agent.attach(dual, c, '10.3.0.2/24', 'fd00:3::2/64')
  await must(agent, 'Leave', refBody(ipv4, a))
  await must(agent, 'DeleteEndpoint', refBody(ipv4, a))
  t.deepEqual(agent.published(c), [`0.0.0.0 ${port}`])
  t.is(await listen(port, '0.0.0.0'), 'EADDRINUSE')
  await must(agent, 'Leave', refBody(dual, c))
  await must(agent, 'DeleteEndpoint', refBody(dual, c))
  t.deepEqual(agent.store.list('endpoint'), [])
})

test('no endpoint inherits ports if several routers could be the next gateway', async (t) => {
  const agent = await start(t)
  const other = dockerId(4)
  await must(agent, 'CreateNetwork', networkBody({ id: other, subnet: '10.4.0.0/24' }))
  await agent.attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, await freePort()))
  await agent.attach(other, b, '10.4.0.2/24', '')
  await agent.attach(dual, c, '10.3.0.2/24', 'fd00:3::2/64')
  await must(agent, 'Leave', refBody(ipv4, a))
  await must(agent, 'DeleteEndpoint', refBody(ipv4, a))
  t.deepEqual([agent.published(b), agent.published(c)], [[], []])
})

test('a network needs at least one address family', async (t) => {
  const agent = await start(t)
  const Options = {
    'com.docker.network.enable_ipv4': false,
    'com.docker.network.enable_ipv6': false,
  }
  const body = { NetworkID: dockerId(4), Options, IPv4Data: [], IPv6Data: [] }
  await t.throwsAsync(must(agent, 'CreateNetwork', body), { message: /add --ipv6/ })
})

test('IPv6 is left to the network of another driver that has its gateway', async (t) => {
  const agent = await start(t)
  const port = await freePort()
  await agent.attach(dual, c, '10.3.0.2/24', 'fd00:3::2/64')
  await must(agent, 'ProgramExternalConnectivity', publishBody(dual, c, port))
  const theirs = await listen(port, '::')
  t.is(theirs, 'EADDRINUSE')
  await must(agent, 'ProgramExternalConnectivity', publishBody(dual, c, port, noProxy))
  t.deepEqual(agent.published(c), [`0.0.0.0/0 ${port}`])
  const bridge = await listen(port, '::')
  t.is(typeof bridge, 'object', 'Docker’s bridge driver can bind the port')
  if (typeof bridge !== 'string') bridge.close()
})

test('two containers cannot publish the same port in any address family', async (t) => {
  const agent = await start(t)
  const port = await freePort()
  await agent.attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  const { body: join } = { body: { ...joinBody(ipv6, b), SandboxKey: '/run/docker/netns/other' } }
  const Interface = { Address: '', AddressIPv6: 'fd00:6::2/64', MacAddress: '' }
  await must(agent, 'CreateEndpoint', { ...refBody(ipv6, b), Interface, Options: {} })
  await must(agent, 'Join', join)
  await t.throwsAsync(must(agent, 'ProgramExternalConnectivity', publishBody(ipv6, b, port)), {
    message: /port is already allocated/,
  })
})

test('an IPv6 address that Docker reassigns moves to the new endpoint', async (t) => {
  const agent = await start(t)
  await agent.attach(ipv6, a, '', 'fd00:6::2/64')
  await agent.attach(ipv6, b, '', 'fd00:6::2/64')
  await agent.attach(dual, c, '10.3.0.2/24', 'fd00:3::2/64')
  await agent.attach(dual, dockerId(14), '10.3.0.9/24', 'fd00:3::2/64')
  const addresses = [a, b, c, dockerId(14)].map((id) => {
    const { address, address6 } = agent.store.get('endpoint', id) ?? {}
    return [address, address6]
  })
  t.deepEqual(addresses, [
    [undefined, undefined],
    [undefined, 'fd00:6::2/64'],
    ['10.3.0.2/24', undefined],
    ['10.3.0.9/24', 'fd00:3::2/64'],
  ])
  t.not(agent.links.find(linkNames(c).host), undefined, 'the container may still use IPv4')
  t.deepEqual(
    agent.scope.health.repairs.map(({ what }) => what),
    [
      'endpoint 0000000b0000, which held fd00:6::2/64, was removed: Docker reassigned the address',
      'endpoint 0000000d0000 no longer has fd00:3::2/64: Docker reassigned the address',
    ],
  )
})

test('a mapping for which the endpoint has no address is rejected or reported', async (t) => {
  const agent = await start(t)
  await agent.attach(ipv6, b, '', 'fd00:6::2/64')
  const port = await freePort()
  const body = portsBody(ipv6, b, [[port, 80]], '127.0.0.1')
  await must(agent, 'ProgramExternalConnectivity', body)
  t.deepEqual(agent.published(b), [])
  t.regex(agent.warnings.join(), /127\.0\.0\.1:\d+\/tcp .* is not forwarded/)
  await agent.attach(ipv4, a, '10.1.0.2/24', '')
  const udp = { Proto: 17, Port: 53, HostIP: '2001:db8::1', HostPort: port, HostPortEnd: port }
  const on6 = { NetworkID: ipv4, EndpointID: a, Options: { 'com.docker.network.portmap': [udp] } }
  await t.throwsAsync(must(agent, 'ProgramExternalConnectivity', on6), {
    message: /cannot be published on 2001:db8::1: .* use an IPv4 address/,
  })
})

test('a host port is reserved while it is published', async (t) => {
  const agent = await start(t)
  const port = await freePort()
  await agent.attach(ipv4, a, '10.1.0.2/24', '')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  t.is(await listen(port, '0.0.0.0'), 'EADDRINUSE')
  await must(agent, 'RevokeExternalConnectivity', refBody(ipv4, a))
  const other = await listen(port, '0.0.0.0')
  t.is(typeof other, 'object', 'the port is free when Docker receives the response')
  const body = publishBody(ipv4, a, port)
  await t.throwsAsync(must(agent, 'ProgramExternalConnectivity', body), {
    message: `ProgramExternalConnectivity: listen tcp4 0.0.0.0:${port}: bind: address already in use`,
  })
  if (typeof other !== 'string') other.close()
})

test('a restarted agent reserves the published ports again', async (t) => {
  const before = await start(t)
  const port = await freePort()
  await before.attach(ipv4, a, '10.1.0.2/24', '')
  await must(before, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  await before.scope.close()
  const between = await listen(port, '0.0.0.0')
  if (typeof between === 'string') return t.fail(between)
  await new Promise((resolve) => between.close(resolve))
  const { call } = await startAgent(t, { store: before.store })
  // This call waits for the initial reservation.
  await must({ call }, 'RevokeExternalConnectivity', refBody(ipv4, b))
  await must({ call }, 'ProgramExternalConnectivity', publishBody(ipv4, a, port))
  t.is(await listen(port, '0.0.0.0'), 'EADDRINUSE')
})

const targetAt = (port: number) => ({ host: '127.0.0.1', port, endpoint: b, containerPort: 80 })

test('connections to [::1] are proxied to the container', async (t) => {
  const container = createServer({ allowHalfOpen: true }, (socket) => {
    let received = ''
    socket.on('data', (part) => {
      received += part
    })
    socket.on('end', () => socket.end(`${received} from the container`))
  })
  await once(container.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => container.close())
  const address = container.address()
  const target = targetAt(typeof address === 'object' ? (address?.port ?? 0) : 0)
  const port = await freePort()
  const agent = await start(t, {
    resolvePublishedPort: (_, hostPort) => (hostPort === port ? target : undefined),
  })
  await agent.attach(ipv6, b, '', 'fd00:6::2/64')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv6, b, port))
  const client = connect({ port, host: '::1', allowHalfOpen: true })
  client.end('hello')
  t.is(await text(client), 'hello from the container')
})

test('a full proxy is reported with the name of its container', async (t) => {
  const container = createServer((socket) => socket.on('error', () => {}).end('hello'))
  await once(container.listen(0, '127.0.0.1'), 'listening')
  t.teardown(() => container.close())
  const target = targetAt((container.address() as { port: number }).port)
  const port = await freePort()
  const agent = await start(t, { resolvePublishedPort: () => target, memoryBytes: 2 ** 23 })
  await agent.attach(ipv6, b, '', 'fd00:6::2/64')
  await must(agent, 'ProgramExternalConnectivity', publishBody(ipv6, b, port))
  const isServed = () =>
    new Promise((resolve) => {
      const client = connect({ port, host: '::1', allowHalfOpen: true })
      t.teardown(() => client.destroy())
      client.on('data', () => resolve(true)).on('error', () => resolve(false))
    })
  for (let n = 0; n < 64; n++) t.true(await isServed())
  t.false(await isServed())
  t.deepEqual(
    (await agent.scope.health.problems()).filter(({ code }) => code === 'proxy-limit'),
    [{ code: 'proxy-limit', ports: [b.slice(0, 12)] }],
  )
})

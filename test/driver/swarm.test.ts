import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { isDriver } from '../../driver/engine/docker.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { findDifferences } from '../../driver/reconcile/diff.ts'
import { allocateNetwork, lenientSwarmCalls, swarmCalls } from '../../driver/swarm/swarm.ts'
import { post } from '../socket-request.ts'
import { contextOf, dockerId, type MemoryContext, startAgent } from './agent.ts'

/** The AllocateNetwork body that Docker 20.10 sends on the leader. */
const allocation = {
  NetworkID: 'p7ldgz1at1oycs1qk0sx22gy7',
  Options: { 'com.docker.network.driver.mtu': '1450' },
  IPv4Data: [{ AddressSpace: '', Gateway: '10.110.0.254/24', Pool: '10.110.0.0/24' }],
  IPv6Data: null,
}
const id = allocation.NetworkID

/** The CreateNetwork body that Docker sends on each host. */
const creation = (internal = false) => ({
  NetworkID: id,
  Options: {
    'com.docker.network.enable_ipv6': false,
    'com.docker.network.generic': { 'com.docker.network.driver.mtu': '1450' },
    ...(internal && { 'com.docker.network.internal': true }),
  },
  IPv4Data: [{ AddressSpace: 'LocalDefault', Gateway: '10.110.0.254/24', Pool: '10.110.0.0/24' }],
  IPv6Data: [],
})

async function call(context: MemoryContext, name: string, body: object): Promise<object> {
  if (name === 'AllocateNetwork')
    return allocateNetwork(context.links, Promise.resolve({ context }), body)
  const calls = { ...networkCalls, ...swarmCalls, ...lenientSwarmCalls }
  const work = calls[`NetworkDriver.${name}`]
  if (work === undefined) return { Err: `no ${name}` }
  return work(context, JSON.parse(JSON.stringify(body)))
}

/** Creates two hosts that share a store. */
async function twoHosts(t: ExecutionContext): Promise<readonly [MemoryContext, MemoryContext]> {
  const one = await contextOf(t)
  const other = { ...(await contextOf(t)), store: one.store, host: 'host-2' }
  await one.store.transact((draft) => {
    for (const { host } of [one, other]) draft.put('host', { id: host, name: host })
  })
  return [one, other]
}

function endpoint(number: number) {
  const address = `10.110.0.${number}/24`
  return {
    NetworkID: id,
    EndpointID: dockerId(number),
    Interface: { Address: address, AddressIPv6: '', MacAddress: '' },
    Options: {},
  }
}

test('each socket reports its scope', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-swarm-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const socketPath = join(dir, 'managed.sock')
  const { call } = await startAgent(t, { managed: { socketPath, scope: 'global' } })
  const capabilities = 'NetworkDriver.GetCapabilities'
  t.is((await call(capabilities)).body?.Scope, 'local')
  t.is((await post(socketPath, `/${capabilities}`)).body?.Scope, 'global')
  const rejected = await call('NetworkDriver.AllocateNetwork', allocation)
  t.regex(String(rejected.body?.Err), /only local networks/)
  const response = await post(
    socketPath,
    '/NetworkDriver.AllocateNetwork',
    JSON.stringify(allocation),
  )
  t.deepEqual(response.body, { Options: { 'com.docker.network.driver.mtu': '1450' } })
})

test('all hosts share a Swarm network, which is deleted after Swarm frees it', async (t) => {
  const [one, other] = await twoHosts(t)
  t.deepEqual(await call(one, 'AllocateNetwork', allocation), {
    Options: { 'com.docker.network.driver.mtu': '1450' },
  })
  t.deepEqual(one.store.list('network'), [], 'until a host has a task on it')
  await call(one, 'CreateNetwork', creation())
  await call(other, 'CreateNetwork', creation())
  t.like(one.store.get('network', id), { swarm: true, host: undefined, router: id })
  t.is(one.store.list('network').length, 1)
  await call(one, 'CreateEndpoint', endpoint(2))
  await call(other, 'CreateEndpoint', endpoint(3))
  await call(one, 'DeleteEndpoint', endpoint(2))
  await call(one, 'DeleteNetwork', { NetworkID: id })
  t.not(one.store.get('network', id), undefined, 'the other host has a task')
  // Swarm frees a network seconds before its last tasks end.
  await call(one, 'FreeNetwork', { NetworkID: id })
  t.true(one.store.get('network', id)?.freed)
  await call(other, 'DeleteEndpoint', endpoint(3))
  await call(other, 'DeleteNetwork', { NetworkID: id })
  for (const kind of ['network', 'endpoint', 'port', 'bridge', 'router'] as const)
    t.deepEqual(one.store.list(kind), [], kind)
})

test('Swarm calls are idempotent and accept unknown ids', async (t) => {
  const [one] = await twoHosts(t)
  for (let times = 0; times < 2; times++) {
    await call(one, 'AllocateNetwork', {
      ...allocation,
      Options: { 'com.docker.network.driver.mtu': '1450', more: '1' },
    })
    await call(one, 'CreateNetwork', creation(true))
  }
  t.is(
    one.store.get('network', id)?.router,
    id,
    'an internal network needs a router for its service VIPs',
  )
  for (let times = 0; times < 2; times++) {
    await call(one, 'FreeNetwork', { NetworkID: id })
    await call(one, 'DeleteNetwork', { NetworkID: id })
  }
  t.deepEqual(one.store.list('network'), [])
})

test('AllocateNetwork rejects invalid options and accepts both address families in one list', async (t) => {
  const [one] = await twoHosts(t)
  const wrong = { ...allocation, Options: { 'org.midonet.rooter': 'x' } }
  await t.throwsAsync(call(one, 'AllocateNetwork', wrong), { message: /unknown option/ })
  const ipv6 = { AddressSpace: '', Gateway: 'fd00:114::1/64', Pool: 'fd00:114::/64' }
  const both = { ...allocation, IPv4Data: [...allocation.IPv4Data, ipv6] }
  await t.notThrowsAsync(call(one, 'AllocateNetwork', both))
})

test('an unknown option fails each task, where the user sees it', async (t) => {
  const [one] = await twoHosts(t)
  const Options = { ...allocation.Options, encrypted: '' }
  await t.notThrowsAsync(call(one, 'AllocateNetwork', { ...allocation, Options }))
  const body = { ...creation(), Options: { 'com.docker.network.generic': Options } }
  await t.throwsAsync(call(one, 'CreateNetwork', body), { message: /encrypted/ })
  // A network from an earlier agent keeps working, also on hosts that join it later.
  await call(one, 'CreateNetwork', creation())
  await t.notThrowsAsync(call(one, 'CreateNetwork', body))
})

test('an address that Swarm reassigns is taken from a failed host', async (t) => {
  const [one, other] = await twoHosts(t)
  await call(one, 'CreateNetwork', creation())
  await call(one, 'CreateEndpoint', endpoint(2))
  await call(other, 'CreateEndpoint', { ...endpoint(2), EndpointID: dockerId(9) })
  t.deepEqual(
    one.store.list('endpoint').map(({ id, host }) => [id, host]),
    [[dockerId(9), 'host-2']],
  )
})

test('only a manager can determine that a Swarm network is gone', async (t) => {
  const [one] = await twoHosts(t)
  await call(one, 'CreateNetwork', creation())
  const snapshot = { store: one.store, links: [], docker: [], host: one.host, driver: 'midonet' }
  t.deepEqual(findDifferences(snapshot), [])
  const found = findDifferences({ ...snapshot, swarm: 'all' })
  t.deepEqual(
    found.map(({ kind, id }) => [kind, id]),
    [['network', id]],
  )
})

test('a leader allocates and frees networks while the store is unavailable', async (t) => {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-swarm-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  const socketPath = join(dir, 'managed.sock')
  const managed = { socketPath, scope: 'global' } as const
  await startAgent(t, {
    managed,
    opening: new Promise(() => {}),
    limits: { startMs: 10, readyMs: 50 },
  })
  const send = (name: string, body: object) =>
    post(socketPath, `/NetworkDriver.${name}`, JSON.stringify(body))
  t.deepEqual((await send('AllocateNetwork', allocation)).body, {
    Options: { 'com.docker.network.driver.mtu': '1450' },
  })
  const wrong = { ...allocation, Options: { 'org.midonet.rooter': 'x' } }
  t.regex(String((await send('AllocateNetwork', wrong)).body?.Err), /unknown option/)
  t.is((await post(socketPath, '/NetworkDriver.AllocateNetwork', '')).status, 400)
  t.deepEqual((await send('FreeNetwork', { NetworkID: id })).body, {})
})

test('a freed network is restored when Docker uses it again', async (t) => {
  const [one, other] = await twoHosts(t)
  const again = [
    () => call(one, 'AllocateNetwork', allocation),
    () => call(one, 'CreateNetwork', creation()),
  ]
  await call(one, 'CreateNetwork', creation())
  await call(other, 'CreateEndpoint', endpoint(2))
  for (const send of again) {
    await call(one, 'FreeNetwork', { NetworkID: id })
    t.true(one.store.get('network', id)?.freed)
    await send()
    await setImmediate()
    t.is(one.store.get('network', id)?.freed, undefined)
  }
})

test('outside a Swarm, a network is local and is deleted when Docker removes it', async (t) => {
  const [one] = await twoHosts(t)
  // Docker 25 and later sends this request to a global driver.
  const local = { ...creation(), NetworkID: dockerId(7) }
  await call(one, 'CreateNetwork', local)
  t.like(one.store.get('network', dockerId(7)), { host: one.host, swarm: undefined })
  await call(one, 'DeleteNetwork', { NetworkID: dockerId(7) })
  for (const kind of ['network', 'bridge', 'router', 'port'] as const)
    t.deepEqual(one.store.list(kind), [], kind)
})

test('a managed plugin is recognized by its tagged name, with or without a repository', (t) => {
  for (const name of ['midonet', 'midonet:latest', '127.0.0.1:5000/some/midonet:1'])
    t.true(isDriver(name, 'midonet'), name)
  for (const name of ['midonetx:1', 'midonet/other:1', undefined])
    t.false(isDriver(name, 'midonet'), name)
})

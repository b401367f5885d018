import { createServer } from 'node:net'
import test from 'ava'
import { collides } from '../../driver/model/endpoint/endpoint.ts'
import { chooseMappings, type ReservePort } from '../../driver/model/ports/port-mapping.ts'
import { type PortRequest, readPortMap } from '../../driver/request.ts'
import type { Endpoint, PortMapping } from '../../topology/model.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { dockerId, endpointBody, networkBody, portsBody, refBody, startAgent } from './agent.ts'
import { freePort } from './free-port.ts'

const red = dockerId(1)
const first = dockerId(2)
const second = dockerId(3)

function request(hostPort: number, port: number, rest: Partial<PortRequest> = {}): PortRequest {
  return { protocol: 'tcp', hostAddress: '0.0.0.0', hostPort, hostPortEnd: hostPort, port, ...rest }
}

function mapping(hostPort: number, port: number, rest: Partial<PortMapping> = {}): PortMapping {
  return { protocol: 'tcp', hostAddress: '0.0.0.0', hostPort, port, ...rest }
}

const endpoint: Endpoint = {
  id: 'a',
  network: 'n',
  host: 'h',
  mac: '02:00:00:00:00:01',
  publications: [],
}
const free: ReservePort = async () => undefined

test('an explicitly requested host port is used as given', async (t) => {
  const store = await openMemoryStore()
  const wanted = [request(8080, 80), request(5353, 53, { protocol: 'udp' })]
  t.deepEqual(await chooseMappings(store, endpoint, wanted, free), [
    mapping(8080, 80),
    mapping(5353, 53, { protocol: 'udp' }),
  ])
})

test('each request for host port 0 gets a different free port', async (t) => {
  const store = await openMemoryStore()
  const wanted = [request(0, 80), request(0, 81)]
  const probe: ReservePort = async ({ hostPort }) =>
    hostPort < 32_770 ? 'address already in use' : undefined
  const chosen = await chooseMappings(store, endpoint, wanted, probe)
  t.deepEqual(chosen, [mapping(32_770, 80), mapping(32_771, 81)])
})

test('the first free port of a range is chosen', async (t) => {
  const store = await openMemoryStore()
  const probe: ReservePort = async ({ hostPort }) =>
    hostPort === 8000 ? 'bind: in use' : undefined
  const wanted = [
    request(8000, 80, { hostPortEnd: 8002 }),
    request(8000, 81, { hostPortEnd: 8002 }),
  ]
  const chosen = await chooseMappings(store, endpoint, wanted, probe)
  t.deepEqual(
    chosen.map(({ hostPort }) => hostPort),
    [8001, 8002],
  )
  const full = [...wanted, request(8000, 82, { hostPortEnd: 8002 })]
  await t.throwsAsync(chooseMappings(store, endpoint, full, probe), {
    code: 'PORT_IN_USE',
    message: 'bind: in use',
  })
})

test('existing mappings of the endpoint are preserved', async (t) => {
  const store = await openMemoryStore()
  const has = { ...endpoint, publications: [mapping(40_000, 80)] }
  const busy: ReservePort = async () => 'address already in use'
  const chosen = await chooseMappings(store, has, [request(0, 80)], busy)
  t.deepEqual(chosen, [mapping(40_000, 80)])
})

test('the search for a free port ends', async (t) => {
  const store = await openMemoryStore()
  let tries = 0
  const probe: ReservePort = async () => {
    tries++
    return 'address already in use'
  }
  await t.throwsAsync(chooseMappings(store, endpoint, [request(0, 80)], probe), {
    code: 'PORT_IN_USE',
  })
  t.is(tries, 256)
})

test('a specific host address conflicts with the wildcard address', (t) => {
  const local = mapping(80, 1, { hostAddress: '127.0.0.1' })
  t.true(collides(mapping(80, 1), local))
  t.true(collides(local, mapping(80, 2)))
  t.false(collides(local, mapping(80, 1, { hostAddress: '10.0.0.1' })))
  t.false(collides(local, mapping(80, 1, { protocol: 'udp' })))
  t.false(collides(local, mapping(81, 1)))
})

test('port maps are read as recorded', (t) => {
  const map = [
    { Proto: 6, IP: '', Port: 80, HostIP: '', HostPort: 8080, HostPortEnd: 8080 },
    { Proto: 17, IP: '', Port: 53, HostIP: '127.0.0.1', HostPort: 5353, HostPortEnd: 5353 },
    { Proto: 6, IP: '', Port: 7000, HostIP: '', HostPort: 0, HostPortEnd: 0 },
  ]
  t.deepEqual(readPortMap({ 'com.docker.network.portmap': map }), [
    request(8080, 80),
    request(5353, 53, { protocol: 'udp', hostAddress: '127.0.0.1' }),
    request(0, 7000),
  ])
  t.deepEqual(readPortMap({}), [])
  const on = (HostIP: string) => () =>
    readPortMap({ 'com.docker.network.portmap': [{ ...map[0], HostIP }] })
  t.is(on('2001:DB8:0::1')()[0]?.hostAddress, '2001:db8::1')
  t.throws(on('localhost'), { code: 'INVALID_OPTION' })
})

test('an image may expose every port, and a container may publish 4096', async (t) => {
  const { call } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  const exposed = [6, 17].flatMap((Proto) =>
    Array.from({ length: 65_535 }, (_, at) => ({ Proto, Port: at + 1 })),
  )
  const options = { 'com.docker.network.endpoint.exposedports': exposed }
  const body = endpointBody(red, first, '10.1.0.2/24', { options })
  t.is((await call('NetworkDriver.CreateEndpoint', body)).body?.Err, undefined)
  const many = Array.from({ length: 5000 }, (_, at) => [20_000 + at, 80] as const)
  const rejected = await call(
    'NetworkDriver.ProgramExternalConnectivity',
    portsBody(red, first, many),
  )
  t.regex(
    String(rejected.body?.Err),
    /^midonet: 5000 published ports .* limit is 4096; publish fewer/,
  )
})

test("a port in use by another container or process is rejected in Docker's wording", async (t) => {
  const { call, store } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, first, '10.1.0.2/24'))
  await call('NetworkDriver.CreateEndpoint', endpointBody(red, second, '10.1.0.3/24'))
  const publish = async (id: string, ports: readonly (readonly [number, number])[], ip = '') => {
    const body = portsBody(red, id, ports, ip)
    return (await call('NetworkDriver.ProgramExternalConnectivity', body)).body?.Err
  }
  t.is(await publish(first, [[0, 80]], '127.0.0.1'), undefined)
  t.true((store.get('endpoint', first)?.publications[0]?.hostPort ?? 0) >= 32_768)
  const port = await freePort()
  t.is(await publish(first, [[port, 80]], '127.0.0.1'), undefined)
  t.is(
    await publish(second, [[port, 80]]),
    `Bind for 0.0.0.0:${port} failed: port is already allocated`,
  )
  t.deepEqual(store.get('endpoint', second)?.publications, [])

  const process = createServer()
  await new Promise<void>((resolve) => process.listen(0, '127.0.0.1', resolve))
  t.teardown(() => process.close())
  const address = process.address()
  const taken = typeof address === 'object' ? (address?.port ?? 0) : 0
  t.is(
    await publish(second, [[taken, 80]], '127.0.0.1'),
    `listen tcp4 127.0.0.1:${taken}: bind: address already in use`,
  )
  t.is(
    await publish(second, [[8080, 80]], '192.0.2.1'),
    'listen tcp4 192.0.2.1:8080: bind: cannot assign requested address',
  )
  await call('NetworkDriver.RevokeExternalConnectivity', refBody(red, first))
  t.deepEqual(store.get('endpoint', first)?.publications, [])
  t.is(await publish(second, [[port, 80]], '127.0.0.1'), undefined)
})

test('concurrent requests get different ports', async (t) => {
  const { call, store } = await startAgent(t)
  await call('NetworkDriver.CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  const ids = Array.from({ length: 20 }, (_, index) => dockerId(0x1000 + index * 0x10000))
  await Promise.all(
    ids.map(async (id, index) => {
      await call('NetworkDriver.CreateEndpoint', endpointBody(red, id, `10.1.0.${index + 2}/24`))
      await call('NetworkDriver.ProgramExternalConnectivity', portsBody(red, id, [[0, 80]]))
    }),
  )
  const ports = ids.map((id) => store.get('endpoint', id)?.publications[0]?.hostPort)
  t.is(new Set(ports).size, 20)
  t.false(ports.includes(undefined))
})

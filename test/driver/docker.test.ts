import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { openDocker } from '../../driver/engine/docker.ts'
import { Reconciler } from '../../driver/reconcile/reconciler.ts'
import { eventually } from '../wait.ts'
import { contextOf } from './agent.ts'

/** Starts a fake Docker API that `handler` serves. Returns its socket path. */
async function startDocker(t: ExecutionContext, handler: RequestListener): Promise<string> {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-docker-'))
  const server = createServer(handler)
  await new Promise<void>((resolve) => server.listen(join(dir, 'docker.sock'), resolve))
  t.teardown(() => {
    server.closeAllConnections()
    server.close()
    rmSync(dir, { recursive: true })
  })
  return join(dir, 'docker.sock')
}

const red = {
  Name: 'red',
  Id: '06f587361c0a731db9401e774a5a83f5e34c443a70140232529a9c0a0a2f1fbc',
  Driver: 'midonet:latest',
  Labels: { 'org.midonet.router': 'shop', 'com.docker.compose.project': 'shop' },
  IPAM: {
    Driver: 'default',
    Options: null,
    Config: [
      { Subnet: '10.1.0.0/24', Gateway: '10.1.0.1', AuxiliaryAddresses: { dns: '10.1.0.53' } },
      { Subnet: 'fd00:9::/64', Gateway: 'fd00:9::1/64' },
    ],
  },
  Containers: {
    c1: {
      Name: 'web',
      EndpointID: '69dc0c0c',
      MacAddress: '02:6d:0a:01:00:02',
      IPv4Address: '10.1.0.2/24',
      IPv6Address: 'fd00:9::2/64',
    },
    'ep-77': { Name: '', EndpointID: '77', MacAddress: '', IPv4Address: '', IPv6Address: '' },
  },
}
const pooled = { Name: 'p', Id: 'p', Driver: 'bridge', IPAM: { Driver: 'midonet', Config: null } }
const others = [
  { Name: 'bridge', Id: 'b', Driver: 'bridge', IPAM: { Driver: 'default', Config: [] } },
  { Name: 'x', Id: 'x', Driver: 'midonetwork', IPAM: { Driver: 'default', Config: [] } },
]

test('MidoNet networks are listed with the users of their addresses', async (t) => {
  const requests: string[] = []
  const path = await startDocker(t, (request, response) => {
    const [target = ''] = (request.url ?? '').split('?')
    requests.push(target)
    if (target === '/networks') return response.end(JSON.stringify([red, pooled, ...others]))
    if (target === `/networks/${red.Id}`) return response.end(JSON.stringify(red))
    return response.end(JSON.stringify(pooled))
  })
  t.deepEqual(await openDocker(path).networks('midonet'), [
    {
      id: red.Id,
      name: 'red',
      driver: 'midonet:latest',
      ipamDriver: 'default',
      labels: ['org.midonet.router'],
      subnets: ['10.1.0.0/24', 'fd00:9::/64'],
      ranges: ['10.1.0.0/24'],
      reserved: ['10.1.0.1', '10.1.0.53', 'fd00:9::1'],
      endpoints: [
        { id: '69dc0c0c', container: 'web', addresses: ['10.1.0.2', 'fd00:9::2'] },
        { id: '77', container: '77', addresses: [] },
      ],
    },
    {
      id: 'p',
      name: 'p',
      driver: 'bridge',
      ipamDriver: 'midonet',
      subnets: [],
      ranges: [],
      reserved: [],
      endpoints: [],
    },
  ])
  t.deepEqual(requests, ['/networks', `/networks/${red.Id}`, '/networks/p'])
})

test('a network deleted during the listing is omitted, and other errors are propagated', async (t) => {
  let status = 404
  const path = await startDocker(t, (request, response) => {
    if (request.url?.startsWith('/networks?') || request.url === '/networks')
      return response.end(JSON.stringify([red]))
    response.statusCode = status
    return response.end('{"message":"no"}')
  })
  t.deepEqual(await openDocker(path).networks('midonet'), [])
  status = 500
  await t.throwsAsync(openDocker(path).networks('midonet'), { code: 'DOCKER_UNREACHABLE' })
})

test('Docker is unreachable if it is absent, hangs or returns an invalid response', async (t) => {
  const unreachable = {
    code: 'DOCKER_UNREACHABLE',
    message: /cannot query Docker .* for its networks/,
  }
  await t.throwsAsync(openDocker('/nonexistent/docker.sock').networks('midonet'), unreachable)
  const hanging = await startDocker(t, () => {})
  await t.throwsAsync(openDocker(hanging, { timeoutMs: 200 }).networks('midonet'), unreachable)
  const nonsense = await startDocker(t, (_, response) => response.end('{"a":1}'))
  await t.throwsAsync(openDocker(nonsense).networks('midonet'), unreachable)
})

test('a managed plugin triggers discovery of its untagged name whenever Docker starts', async (t) => {
  const requests: string[] = []
  const path = await startDocker(t, ({ url = '' }, response) => {
    requests.push(url)
    if (url.includes('/events')) response.write('{"Type":"network"}\n')
    else response.end('{"Volumes":[],"Warnings":[]}')
  })
  const isLooking = () => requests.some((url) => url.includes('/volumes'))
  let changes = 0
  const stopPlain = openDocker(path).watch(() => changes++)
  // One change for the connection, and one for the event that follows it.
  await eventually(
    t,
    () => changes,
    (count) => count >= 2,
  )
  stopPlain()
  t.false(isLooking())
  t.teardown(openDocker(path, { managed: true }).watch(() => {}))
  await eventually(t, isLooking, true)
})

test('the event stream is reopened after Docker closes it', async (t) => {
  let streams = 0
  const path = await startDocker(t, (_, response) => {
    streams++
    response.write('{"Type":"network"}\n')
    if (streams === 1) setTimeout(() => response.end(), 50)
  })
  let changes = 0
  const stop = openDocker(path).watch(() => {
    changes++
  })
  t.teardown(stop)
  await eventually(
    t,
    () => ({ streams, changes }),
    (now) => now.streams === 2 && now.changes >= 3,
  )
})

test('subnets and addresses are returned in canonical form', async (t) => {
  const Config = [
    { Subnet: 'FD00:0009::/64', Gateway: 'FD00:9:0::1', AuxiliaryAddresses: { a: 'fd00:9::00A' } },
  ]
  const typed = { ...red, IPAM: { Driver: 'midonet', Config } }
  const path = await startDocker(t, ({ url = '' }, response) => {
    response.end(JSON.stringify(url.startsWith('/networks/') ? typed : [typed]))
  })
  const [network] = await openDocker(path).networks('midonet')
  t.deepEqual(network?.subnets, ['fd00:9::/64'])
  t.deepEqual(network?.reserved, ['fd00:9::1', 'fd00:9::a'])
})

test('a network that is missing from the list is inspected individually', async (t) => {
  const path = await startDocker(t, ({ url = '' }, response) => {
    if (url.startsWith(`/networks/${red.Id}`)) return response.end(JSON.stringify(red))
    response.statusCode = url.startsWith('/networks/') ? 404 : 200
    return response.end(response.statusCode === 404 ? '{"message":"none"}' : '[]')
  })
  const networks = await openDocker(path).networks('midonet', [red.Id, 'gone'])
  t.deepEqual(
    networks.map(({ id }) => id),
    [red.Id],
  )
})

test('only a manager in a responsive Swarm lists all Swarm networks', async (t) => {
  let swarm: object = {}
  let nodes: number | undefined = 200
  const path = await startDocker(t, ({ url = '' }, response) => {
    if (!url.startsWith('/nodes')) return response.end(JSON.stringify({ ID: 'e', Swarm: swarm }))
    response.statusCode = nodes ?? 200
    const text = nodes === 200 ? '[]' : '{"message":"The swarm does not have a leader."}'
    return nodes === undefined ? undefined : response.end(text)
  })
  const docker = openDocker(path, { timeoutMs: 400 })
  const swarmView = async () => (await docker.engine?.())?.swarm
  const manager = { LocalNodeState: 'active', ControlAvailable: true, Error: '' }
  t.is(await swarmView(), 'none')
  swarm = { LocalNodeState: 'inactive' }
  t.is(await swarmView(), 'none')
  swarm = { LocalNodeState: 'active', ControlAvailable: false }
  t.is(await swarmView(), 'own')
  swarm = manager
  t.is(await swarmView(), 'all')
  swarm = { ...manager, Error: 'rpc error: code = DeadlineExceeded' }
  t.is(await swarmView(), 'own')
  swarm = manager
  nodes = 503
  t.is(await swarmView(), 'own')
  // In this state, Docker takes 20 seconds to respond to the first request.
  nodes = undefined
  t.is(await swarmView(), 'own')
})

test('a service or task is gone only if inspecting it returns 404', async (t) => {
  let status = 404
  const path = await startDocker(t, (_, response) => {
    response.statusCode = status
    response.end('{"ID":"x"}')
  })
  const docker = openDocker(path)
  t.true(await docker.isGone?.('service', 'x'))
  status = 200
  t.false(await docker.isGone?.('task', 'x'))
  status = 503
  await t.throwsAsync(async () => docker.isGone?.('service', 'x'), { code: 'DOCKER_UNREACHABLE' })
})

test('a pass after an event inspects only the network of the event', async (t) => {
  const networks = ['a', 'b', 'c'].map((Id) => ({ ...pooled, Id, Name: Id }))
  const inspected: string[] = []
  let notify: ((id: string) => void) | undefined
  let filters = ''
  const path = await startDocker(t, (request, response) => {
    const url = new URL(request.url ?? '', 'http://docker')
    const [, kind, id] = url.pathname.split('/')
    if (kind === 'events') {
      filters = url.searchParams.get('filters') ?? ''
      notify = (ID) => response.write(`${JSON.stringify({ Type: 'network', Actor: { ID } })}\n`)
      return response.flushHeaders()
    }
    if (kind !== 'networks') return response.end(kind === 'info' ? '{"ID":"engine"}' : '[]')
    if (id !== undefined) inspected.push(id)
    return response.end(JSON.stringify(networks.find(({ Id }) => Id === id) ?? networks))
  })
  const ready = contextOf(t)
  const reconciler = new Reconciler({ ready, docker: openDocker(path), driver: 'midonet' })
  t.teardown(() => reconciler.stop())
  reconciler.start()
  await eventually(t, () => notify !== undefined && reconciler.passes > 0, true)
  await reconciler.pass()
  t.deepEqual(inspected.slice(-3), ['a', 'b', 'c'])
  inspected.length = 0
  notify?.('b')
  await eventually(t, () => inspected.includes('b'), true)
  await eventually(t, () => reconciler.known?.length, 3)
  t.deepEqual(inspected, ['b'])
  t.regex(filters, /"connect"/)
  t.notRegex(filters, /exec|health/)
})

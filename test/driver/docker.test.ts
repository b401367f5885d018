import { subscribe, unsubscribe } from 'node:diagnostics_channel'
import { mkdtempSync, rmSync } from 'node:fs'
import { createServer, type RequestListener } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { inspect } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import { openDocker } from '../../driver/engine/docker.ts'
import { clientOf } from '../../driver/engine/docker-connection.ts'
import { DockerMirror } from '../../driver/engine/mirror.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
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
      labels: { 'com.docker.compose.project': 'shop', 'org.midonet.router': 'shop' },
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

test('a network deleted during the listing is omitted, and another error affects only its network', async (t) => {
  let status = 404
  const path = await startDocker(t, (request, response) => {
    if (request.url?.startsWith('/networks?') || request.url === '/networks')
      return response.end(JSON.stringify([red]))
    response.statusCode = status
    return response.end('{"message":"no"}')
  })
  t.deepEqual(await openDocker(path).networks('midonet'), [])
  status = 500
  const [network] = await openDocker(path).networks('midonet')
  t.like(network, { name: 'red', endpoints: [] })
  t.regex(String(network?.failure), /for network 06f587.*500/)
})

test('Docker is unreachable if it is absent, hangs or returns an invalid response', async (t) => {
  const unreachable = {
    code: 'DOCKER_UNREACHABLE',
    message: /^cannot query Docker at /,
  }
  await t.throwsAsync(openDocker('/nonexistent/docker.sock').networks('midonet'), unreachable)
  const hanging = await startDocker(t, () => {})
  await t.throwsAsync(openDocker(hanging, 200).networks('midonet'), unreachable)
  const nonsense = await startDocker(t, (_, response) => response.end('{"a":1}'))
  await t.throwsAsync(openDocker(nonsense).networks('midonet'), unreachable)
})

test('a response that breaks off fails with its cause instead of a timeout', async (t) => {
  const path = await startDocker(t, (_, response) => response.write('[', () => response.destroy()))
  const docker = openDocker(path)
  const failure = { code: 'DOCKER_UNREACHABLE', message: /docker\.sock: aborted$/ }
  await t.throwsAsync(docker.containers(), failure)
  await t.throwsAsync(docker.removeJobNetwork('1'), failure)
})

async function mirrorOf(t: ExecutionContext, path: string, isManaged = false) {
  const { store, host } = await contextOf(t)
  const scope = scopeOf(t)
  const client = openDocker(path)
  return {
    scope,
    mirror: new DockerMirror(scope, { client, store, host, driver: 'midonet', isManaged }),
  }
}

test('a managed plugin triggers discovery of its untagged name whenever Docker starts', async (t) => {
  const requests: string[] = []
  const path = await startDocker(t, ({ url = '' }, response) => {
    requests.push(url)
    if (url.includes('/events')) response.write('{"Type":"network"}\n')
    else response.end('[]')
  })
  const isLooking = () => requests.some((url) => url.includes('/volumes'))
  const plain = await mirrorOf(t, path)
  await eventually(t, () => plain.scope.counters.get('docker-containers')?.passes, 2)
  await plain.scope.close()
  t.false(isLooking())
  await mirrorOf(t, path, true)
  await eventually(t, isLooking, true)
})

test('the one event stream is reopened after Docker closes it, and ends with its scope', async (t) => {
  const streams = { opened: 0, closed: 0 }
  let filters = ''
  const path = await startDocker(t, ({ url = '' }, response) => {
    if (!url.includes('/events')) return void response.end('[]')
    filters = decodeURIComponent(url)
    response.on('close', () => streams.closed++)
    response.write('{"Type":"network","Actor":{"ID":"n"}}\nnot JSON\n')
    if (++streams.opened === 1) setTimeout(() => response.end(), 50)
  })
  const { scope, mirror } = await mirrorOf(t, path)
  const events: string[] = []
  mirror.events.watch(({ type, id }) => events.push(id ?? type))
  await eventually(t, () => events.toSorted().join(), 'any,any,any,any,n,n')
  await scope.close()
  await eventually(t, () => ({ ...streams }), { opened: 2, closed: 2 })
  t.regex(filters, /"connect"/)
  t.notRegex(filters, /exec/)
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
  const docker = openDocker(path, 400)
  const swarmView = async () => (await docker.engine()).swarm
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
  t.true(await docker.isGone('service', 'x'))
  status = 200
  t.false(await docker.isGone('task', 'x'))
  status = 503
  await t.throwsAsync(async () => docker.isGone('service', 'x'), { code: 'DOCKER_UNREACHABLE' })
})

test('Docker counts as responding with many networks, and commands share a listing of the changed ones', async (t) => {
  const networks = Array.from({ length: 400 }, (_, at) => ({
    ...pooled,
    Id: `n${at}`,
    Name: `n${at}`,
  }))
  const inspected: string[] = []
  let notify: ((id: string) => void) | undefined
  const path = await startDocker(t, (request, response) => {
    const [, kind, id] = new URL(request.url ?? '', 'http://docker').pathname.split('/')
    if (kind === 'events') {
      notify = (ID) => response.write(`${JSON.stringify({ Type: 'network', Actor: { ID } })}\n`)
      return response.flushHeaders()
    }
    if (kind !== 'networks') return response.end('[]')
    if (id !== undefined) inspected.push(id)
    return response.end(JSON.stringify(networks.find(({ Id }) => Id === id) ?? networks))
  })
  const { scope, mirror } = await mirrorOf(t, path)
  await eventually(t, () => scope.counters.get('docker-events')?.passes, 1)
  await Promise.all([mirror.refresh(1), mirror.refresh(1), mirror.probe(60_000)])
  t.deepEqual(await codesOf(scope), [])
  await mirror.refresh(60_000)
  t.is(inspected.length, networks.length)
  const received = new Promise((resolve) => mirror.events.watch(resolve))
  notify?.('n7')
  await received
  await mirror.refresh(60_000)
  t.deepEqual(inspected.slice(networks.length), ['n7'])
})

test('a manager that is not the leader reads the services, and a worker does not', async (t) => {
  let isManager = false
  const path = await startDocker(t, ({ url = '' }, response) => {
    const info = { Swarm: { NodeID: 'self', ControlAvailable: isManager } }
    const nodes = [{ ID: 'self', ManagerStatus: { Leader: false } }]
    const list = url.startsWith('/nodes') ? nodes : []
    response.end(JSON.stringify(url.startsWith('/info') ? info : list))
  })
  const docker = openDocker(path)
  t.is(await docker.services(), undefined)
  isManager = true
  t.deepEqual(await docker.services(), [])
})

test('a listing shows the containers whose health check does not pass', async (t) => {
  const states = ['', ' (healthy)', ' (health: starting)', ' (unhealthy)', ' (Paused)']
  const listed = states.map((state) => ({ Id: 'c', Status: `Up 2 seconds${state}` }))
  const path = await startDocker(t, (_, response) => response.end(JSON.stringify(listed)))
  const containers = await openDocker(path).containers()
  t.deepEqual(
    containers.map(({ unready }) => unready),
    [undefined, undefined, 'starting', 'unhealthy', 'paused'],
  )
})

test('a request does not format the open sockets as text', async (t) => {
  const socketPath = await startDocker(t, (_, response) => response.end('{}'))
  const counts = { opened: 0, formatted: 0 }
  const watch = (message: unknown) => {
    counts.opened++
    const { socket } = message as { socket: object }
    Object.assign(socket, { [inspect.custom]: () => String(++counts.formatted) })
  }
  subscribe('net.client.socket', watch)
  t.teardown(() => void unsubscribe('net.client.socket', watch))
  const docker = clientOf({ socketPath })
  await docker.info()
  await docker.info()
  t.true(counts.opened > 0)
  t.is(counts.formatted, 0)
})

test('an ingress network with any name is set up once it has its sandbox', async (t) => {
  const ingress = { Name: 'front', Id: 'i', Ingress: true, Containers: {} }
  const path = await startDocker(t, ({ url = '' }, response) =>
    response.end(JSON.stringify(url.startsWith('/networks/i') ? ingress : [ingress])),
  )
  t.false(await openDocker(path).hasIngress())
  ingress.Containers = { 'front-sbox': {} }
  t.true(await openDocker(path).hasIngress())
})

test("the labels of another platform are never taken for those of a container's image", async (t) => {
  // Docker 28.0 ignores the requested platform.
  const native = { Architecture: 'amd64', Config: { Labels: { a: 'b' } } }
  const docker = openDocker(
    await startDocker(t, (_, response) => response.end(JSON.stringify(native))),
  )
  t.deepEqual(await docker.imageLabels('i', { os: 'linux', architecture: 'amd64' }), { a: 'b' })
  t.is(await docker.imageLabels('i', { os: 'linux', architecture: 'arm64' }), undefined)
})

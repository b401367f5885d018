/** The differences between Docker, the store and the kernel that the reconciler reports instead of repairing. */
import test, { type ExecutionContext } from 'ava'
import type { DockerNetwork } from '../../driver/engine/docker.ts'
import { formatProblem } from '../../problems/index.ts'
import { dockerId, dockerNetwork } from './agent.ts'
import { first, link, red, startReconciler } from './reconcile-world.ts'

const alive = dockerNetwork(red, '10.1.0.0/24', [first])
const mac = '02:6d:0a:01:00:02'

/** Starts the fixture with its container running. `inspected` extends the container's `HostConfig`. */
async function start(
  t: ExecutionContext,
  networks: readonly DockerNetwork[] = [alive],
  inspected = {},
) {
  const world = await startReconciler(t, networks)
  const endpoints = [{ id: first, network: red, networkName: 'red', addresses: ['10.1.0.2'] }]
  world.fake.containers = [{ id: 'id1', name: 'c1', labels: {}, image: 'image', endpoints }]
  const Config = { ExposedPorts: { '80/tcp': {}, '53/udp': {} } }
  world.fake.descriptions.set('id1', { Config, HostConfig: { Runtime: 'runc', ...inspected } })
  const problems = async () => {
    world.clock.ms += 30_000
    await world.twice()
    t.deepEqual(world.reports(), [], 'a problem is not a repair')
    return (await world.problems()).map(formatProblem).join('\n')
  }
  return { ...world, problems }
}

test('a lost link is a problem from the second pass until it is back', async (t) => {
  const { links, reconciler, problems, scope } = await start(t)
  links.setDown(link)
  await reconciler.pass()
  t.deepEqual(await scope.health.problems(), [])
  t.regex(
    await problems(),
    /^container c1 has no connectivity on network red .* ip link set mn\w+ up$/,
  )
  links.setUp(link)
  await reconciler.pass()
  t.deepEqual(await scope.health.problems(), [])
  links.remove(link)
  t.regex(await problems(), /was deleted or moved; run: docker restart c1$/)
})

test('all networks that the store lacks are one problem', async (t) => {
  const others = [7, 9].map((n) => dockerNetwork(dockerId(n), `10.${n}.0.0/24`, [dockerId(n + 1)]))
  const { problems } = await start(t, [alive, ...others])
  t.regex(
    await problems(),
    /^the store lacks 2 Docker networks .* with 1 running container,[^\n]*$/,
  )
})

test('a container without an endpoint is reported, unless Docker is starting or stopping it', async (t) => {
  const second = { id: dockerId(8), container: 'c2', addresses: ['10.1.0.3'] }
  const listing = (record: typeof second) => [
    { ...alive, endpoints: [{ id: first, container: 'c1', addresses: ['10.1.0.2'] }, record] },
  ]
  const { fake, context, twice, problems, scope } = await start(t, listing(second))
  fake.descriptions.set('c2', { State: { Running: true } })
  context.recent.touch(second.id)
  await twice()
  t.deepEqual(await scope.health.problems(), [])
  t.regex(await problems(), /^container c2 .* the store has no endpoint for it/)
  fake.networks = listing({ ...second, addresses: ['10.1.0.2'] })
  t.regex(await problems(), /^container c2: its address 10\.1\.0\.2 also belongs to container c1/)
  fake.descriptions.delete('c2')
  t.regex(await problems(), /c2 is not running, .* docker network disconnect --force \w{12} c2$/)
})

test('an option that was given as a label is a problem', async (t) => {
  const { problems } = await start(t, [
    { ...alive, labels: { 'org.midonet.router': 'edge', team: 'web' } },
  ])
  t.regex(
    await problems(),
    /label org\.midonet\.router does not reach the driver; .* with -o or driver_opts/,
  )
})

test('a port binding is a problem until an endpoint or Docker publishes it', async (t) => {
  const PortBindings = { '80/tcp': [{ HostIp: '127.0.0.1', HostPort: '8000-8010' }] }
  const { store, fake, problems } = await start(t, [alive], { PortBindings, PublishAllPorts: true })
  const publish = (hostAddress: string, hostPort: number) =>
    store.transact((draft) => {
      const endpoint = draft.get('endpoint', first)
      const publications = [{ protocol: 'tcp' as const, hostAddress, hostPort, port: 80 }]
      if (endpoint !== undefined) draft.put('endpoint', { ...endpoint, publications })
    })
  await publish('127.0.0.1', 8011)
  t.regex(await problems(), /no network publishes 127\.0\.0\.1:8000-8010:80\/tcp, 53\/udp;/)
  await publish('127.0.0.1', 8003)
  t.regex(await problems(), /no network publishes 53\/udp;/)
  fake.containers = fake.containers.map((container) => ({ ...container, published: ['53/udp'] }))
  t.is(await problems(), '')
})

test('the address and route inside a container are checked, except under gVisor', async (t) => {
  const inside = (addresses: string[], gatewayRoutes: string[]) => ({
    interfaces: [{ mac, isUp: true, addresses }],
    gatewayRoutes,
    defaultGateway: undefined,
  })
  const { fake, problems } = await start(t)
  fake.sandbox = inside([], [])
  t.regex(await problems(), /its address 10\.1\.0\.2 was removed/)
  fake.sandbox = inside(['10.1.0.2', '10.1.0.200'], ['::/0'])
  t.regex(await problems(), /its default route was removed/)
  fake.sandbox = inside(['10.1.0.2'], ['0.0.0.0/1', '128.0.0.0/1'])
  t.is(await problems(), '')
  const sandboxed = await start(t, [alive], { Runtime: 'runsc' })
  sandboxed.fake.sandbox = inside([], [])
  t.is(await sandboxed.problems(), '')
})

test('a network is full only if its whole range is in use', async (t) => {
  const reserved = [1, 3, 4, 5, 6].map((n) => `10.1.0.${n}`)
  const { fake, problems } = await start(t, [{ ...alive, reserved, ranges: ['10.1.0.0/29'] }])
  // The last address of a range is usable unless it is the subnet's broadcast address.
  t.is(await problems(), '')
  fake.networks = [{ ...alive, reserved: [...reserved, '10.1.0.7'], ranges: ['10.1.0.0/29'] }]
  t.regex(await problems(), /all addresses of 10\.1\.0\.0\/29 are in use/)
  fake.networks = [{ ...alive, reserved, ranges: ['10.1.0.0/30'] }]
  t.is(await problems(), '')
})

test('a cleanup that fails is a problem, and a repair only once it succeeds', async (t) => {
  const { links, twice, reports, problems, scope } = await start(t)
  links.createVeth({ name: 'mn0123456789a', peerName: 'eth7', mtu: 1500 })
  links.failing.add('remove')
  t.regex(
    await problems(),
    /^link mn0123456789a: no endpoint uses it, but the agent cannot remove it/,
  )
  links.failing.clear()
  await twice()
  t.deepEqual([await scope.health.problems(), reports().length], [[], 1])
})

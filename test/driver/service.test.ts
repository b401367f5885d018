import { join } from 'node:path'
import type { ExecutionContext } from 'ava'
import test from 'ava'
import type { DockerService, DockerTask } from '../../driver/engine/docker-swarm.ts'
import { KnownEngine } from '../../driver/engine/known-engine.ts'
import { NameTable } from '../../driver/engine/names.ts'
import { createEndpoint, deleteEndpoint } from '../../driver/model/endpoint/endpoint.ts'
import { deleteNetwork } from '../../driver/model/network/network.ts'
import { putNames } from '../../driver/model/policy/peers.ts'
import { needsServices, planServices } from '../../driver/model/swarm/service.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { LocalTasks, limits } from '../../driver/swarm/local-tasks.ts'
import { ServiceWatch } from '../../driver/swarm/service-watch.ts'
import { swarmCalls } from '../../driver/swarm/swarm.ts'
import { replaceIds } from '../../names/names.ts'
import { stepText } from '../../simulator/explain/step-text.ts'
import { codesOf, directoryOf, scopeOf } from '../runtime/scope.ts'
import { manualClock } from '../runtime/virtual-clock.ts'
import { eventually } from '../wait.ts'
import { contextOf, type MemoryContext } from './agent.ts'
import { dockerContainer, FakeDocker } from './fake-docker.ts'

const network = 'p7ldgz1at1oycs1qk0sx22gy7'

async function create(
  context: MemoryContext,
  more: Record<string, unknown> = {},
  id = network,
  subnet = '10.110.0',
): Promise<void> {
  const call = { ...networkCalls, ...swarmCalls }['NetworkDriver.CreateNetwork']
  await context.store.transact((draft) =>
    draft.put('host', { id: context.host, name: context.host }),
  )
  await call?.(context, {
    NetworkID: id,
    Options: { 'com.docker.network.generic': {}, ...more },
    IPv4Data: [{ Pool: `${subnet}.0/24`, Gateway: `${subnet}.1/24` }],
    IPv6Data: [],
  })
}

function task(id: string, last: number, more: Partial<DockerTask> = {}): DockerTask {
  const addresses = [{ network, address: `10.110.0.${last}` }]
  return { id, running: true, ending: false, addresses, ...more }
}

function service(...tasks: DockerTask[]): DockerService {
  const virtualIps = [{ network, address: '10.110.0.9' }]
  return { id: 'svc', name: 'web', virtualIps, ports: [], tasks }
}

test('a service becomes a VIP for all ports, with its tasks as members', async (t) => {
  const context = await contextOf(t)
  const { store } = context
  await create(context)
  const services = [
    service(
      task('one', 2),
      task('starts', 3, { running: false }),
      task('ends', 4, { ending: true }),
    ),
  ]
  t.true(needsServices(store, services))
  await store.transact((draft) => planServices(draft, services))
  t.false(needsServices(store, services))
  t.deepEqual(
    store.list('vip').map(({ address, protocol, port }) => [address, protocol, port]),
    [
      ['10.110.0.9', 'tcp', 0],
      ['10.110.0.9', 'udp', 0],
    ],
  )
  t.deepEqual(
    store.list('poolMember').map(({ address, adminUp, status }) => [address, adminUp, status]),
    [
      ['10.110.0.4', false, 'active'],
      ['10.110.0.2', true, 'active'],
      ['10.110.0.3', true, 'inactive'],
    ],
  )
  await store.transact((draft) => planServices(draft, [service(task('one', 2))]))
  t.deepEqual(
    store.list('poolMember').map(({ address }) => address),
    ['10.110.0.2'],
  )
  await store.transact((draft) => planServices(draft, []))
  for (const kind of ['loadBalancer', 'balancerPool', 'vip', 'poolMember'] as const)
    t.deepEqual(store.list(kind), [], kind)
})

test('the ingress ports of a service are published through its VIP on a single network', async (t) => {
  const context = await contextOf(t)
  const { store } = context
  const [hidden, second] = ['hidden'.padEnd(25, '0'), 'second'.padEnd(25, '0')]
  await create(context, { 'com.docker.network.internal': true }, hidden, '10.111.0')
  await create(context)
  await create(context, {}, second, '10.112.0')
  const virtualIps = [
    { network: 'ingress', address: '10.0.0.9' },
    { network: hidden, address: '10.111.0.9' },
    { network, address: '10.110.0.9' },
    { network: second, address: '10.112.0.9' },
  ]
  const ports = [
    { protocol: 'tcp', hostPort: 8080, port: 80 },
    { protocol: 'udp', hostPort: 53, port: 5353 },
    { protocol: 'sctp', hostPort: 7000, port: 7000 },
  ]
  const services = [{ ...service(task('one', 2)), virtualIps, ports }]
  await store.transact((draft) => planServices(draft, services))
  t.false(needsServices(store, services))
  t.deepEqual(
    store
      .list('vip')
      .filter(({ published }) => published !== undefined)
      .map(({ address, protocol, published }) => [address, protocol, published]),
    [
      ['10.110.0.9', 'tcp', [{ hostPort: 8080, port: 80 }]],
      ['10.110.0.9', 'udp', [{ hostPort: 53, port: 5353 }]],
    ],
  )
  await store.transact((draft) => planServices(draft, [{ ...service(), virtualIps }]))
  t.true(store.list('vip').every(({ published }) => published === undefined))
})

test("an operator's load balancer on the router is used and not deleted", async (t) => {
  const context = await contextOf(t)
  const { store } = context
  await create(context)
  await store.transact((draft) => {
    draft.put('loadBalancer', { id: 'mine', router: network, adminUp: true })
    planServices(draft, [service(task('one', 2))])
  })
  t.is(store.list('vip')[0]?.loadBalancer, 'mine')
  await store.transact((draft) => planServices(draft, []))
  t.deepEqual(
    store.list('loadBalancer').map(({ id }) => id),
    ['mine'],
  )
})

test('deleting a network deletes the load balancers of its services', async (t) => {
  const context = await contextOf(t)
  const { store } = context
  await create(context)
  await store.transact((draft) => planServices(draft, [service(task('one', 2))]))
  await store.transact((draft) => deleteNetwork(draft, network))
  for (const kind of ['router', 'loadBalancer', 'balancerPool', 'vip', 'poolMember'] as const)
    t.deepEqual(store.list(kind), [], kind)
})

async function startWatch(t: ExecutionContext) {
  const context = await contextOf(t)
  const { store } = context
  const path = join(directoryOf(t), 'docker-engine')
  const clock = manualClock()
  const scope = scopeOf(t, { clock })
  const fake = new FakeDocker()
  const engine = new KnownEngine(scope, path)
  engine.remember(fake.engine.id)
  const { loop } = new ServiceWatch(scope, { store, docker: fake.mirror(scope, context), engine })
  return { context, store, scope, clock, fake, pass: () => loop.run() }
}

test('only a Swarm manager writes services, and Docker is not queried without Swarm networks', async (t) => {
  const { context, store, fake, pass } = await startWatch(t)
  await pass()
  t.deepEqual(fake.requests, [])
  await create(context)
  await pass()
  t.deepEqual([fake.requests, store.list('vip')], [['services'], []])
  fake.services = [service(task('one', 2))]
  await pass()
  t.is(store.list('vip').length, 2)
  const { revision } = store
  await pass()
  t.is(store.revision, revision, 'nothing is written when nothing changed')
})

test('a slow listing does not undo what another manager has written meanwhile', async (t) => {
  const { context, store, fake, pass } = await startWatch(t)
  await create(context)
  fake.services = [service(task('one', 2, { running: false }))]
  await pass()
  fake.hang()
  const slow = pass()
  await eventually(t, () => fake.count('services'), 2)
  await store.transact((draft) => planServices(draft, [service(task('one', 2))]))
  fake.resume()
  await slow
  t.like(store.list('poolMember'), [{ status: 'active' }])
  await pass()
  t.like(store.list('poolMember'), [{ status: 'inactive' }])
})

test('the failure of a pass ends with the last Swarm network', async (t) => {
  const { context, store, scope, fake, pass } = await startWatch(t)
  await create(context)
  fake.failing.add('services')
  await pass()
  t.deepEqual(await codesOf(scope), ['docker-sync-failed'])
  await store.transact((draft) => {
    for (const { id } of draft.list('network')) draft.delete('network', id)
  })
  await pass()
  t.deepEqual(await codesOf(scope), [])
})

test('an unlisted service or task is served until Docker confirms its deletion', async (t) => {
  const { context, store, scope, clock, fake, pass } = await startWatch(t)
  await create(context)
  const members = () => store.list('poolMember').map(({ address }) => address)
  const inspections = () => fake.requests.filter((request) => request.includes(' '))
  fake.services = [service(task('one', 2), task('two', 3))]
  await pass()
  t.deepEqual([members(), inspections()], [['10.110.0.2', '10.110.0.3'], []])
  fake.services = [service(task('two', 3))]
  await pass()
  t.deepEqual([members(), inspections()], [['10.110.0.2', '10.110.0.3'], ['task one']])
  // A task that cannot be inspected stays, and does not delay a new task.
  fake.failing.add('task one')
  fake.services = [service(task('two', 3), task('three', 4))]
  await pass()
  clock.ms += 1_000
  await pass()
  t.deepEqual([members().length, await codesOf(scope)], [3, ['docker-inspection-failed']])
  // A task that is listed as ended is not inspected.
  fake.services = [{ ...service(task('two', 3)), ended: ['one', 'three'] }]
  await pass()
  t.deepEqual([members(), inspections().length, await codesOf(scope)], [['10.110.0.3'], 3, []])
  fake.services = []
  await pass()
  t.deepEqual([store.list('vip').length, inspections().at(-1)], [2, 'service svc'])
  fake.gone.add('svc')
  fake.engine = { id: 'engine-2', swarm: 'all' }
  await pass()
  t.is(store.list('vip').length, 2, 'a different engine cannot confirm the deletion')
  fake.engine = { id: 'engine-1', swarm: 'all' }
  await pass()
  t.is(store.list('vip').length, 0)
})

test('a network that is marked as freed is restored if a service uses it', async (t) => {
  const context = await contextOf(t)
  const { store } = context
  await create(context)
  await store.transact((draft) => {
    planServices(draft, [service(task('one', 2))])
    const standing = draft.get('network', network)
    if (standing !== undefined) draft.put('network', { ...standing, freed: true })
  })
  t.true(needsServices(store, [service(task('one', 2))]))
  await store.transact((draft) => planServices(draft, [service(task('one', 2))]))
  t.is(store.list('vip').length, 2)
  t.is(store.get('network', network)?.freed, undefined)
  t.false(needsServices(store, [service(task('one', 2))]))
})

for (const isServiceFirst of [true, false])
  test(`a service's VIP is a policy peer, with the ${isServiceFirst ? 'service' : 'list'} first`, async (t) => {
    const context = await contextOf(t)
    const { store, host } = context
    await create(context)
    const attach = (id: string, last: number, egress?: readonly string[]) =>
      store.transact((draft) => {
        const addresses = { address: `10.110.0.${last}/24`, address6: undefined, mac: undefined }
        createEndpoint(draft, {
          id,
          network,
          host,
          ...addresses,
          securityGroups: [],
          policy: { egress },
        })
        putNames(draft, { id, host, names: [id] })
      })
    const plan = async (...services: DockerService[]) => {
      await store.transact((draft) => planServices(draft, services))
      t.false(needsServices(store, services))
      return store.list('addressGroup').flatMap(({ addresses }) => addresses)
    }
    const aliases = [
      { network, name: 'WWW' },
      { network: 'another', name: 'far' },
    ]
    if (isServiceFirst) await plan({ ...service(), aliases })
    await attach('client', 2, ['web:80', 'www:80', 'far:80'])
    t.is(needsServices(store, [{ ...service(), aliases }]), !isServiceFirst)
    t.deepEqual(await plan({ ...service(), aliases }), ['10.110.0.9', '10.110.0.9'])
    t.deepEqual(await plan(service()), ['10.110.0.9'], 'the alias is removed')
    t.deepEqual(await plan(), [])
    await plan(service())
    await attach('web', 9)
    t.deepEqual(await plan(), ['10.110.0.9'], 'a container of that name has taken the address')
  })

const taskId = 'task'.padEnd(25, '0')

/** A worker that has just started a task with the address 10.110.0.2. A manager has last stored `tasks`. */
async function startWorker(t: ExecutionContext, ...tasks: DockerTask[]) {
  const context = await contextOf(t)
  const { store, host } = context
  await create(context)
  await store.transact((draft) => {
    planServices(draft, [service(...tasks)])
    const addresses = { address: '10.110.0.2/24', address6: undefined, mac: undefined }
    createEndpoint(draft, { id: 'endpoint', network, host, ...addresses, securityGroups: [] })
  })
  const labels = { 'com.docker.swarm.service.id': 'svc', 'com.docker.swarm.task.id': taskId }
  const container = dockerContainer('c', `web.1.${taskId}`, {
    endpoint: 'endpoint',
    network,
    labels,
  })
  const clock = manualClock()
  const scope = scopeOf(t, { clock })
  const fake = new FakeDocker()
  fake.containers = [container]
  const docker = fake.mirror(scope, context)
  const { loop } = new LocalTasks(scope, { store, host, docker })
  const membersAfter = async (ms: number = limits.managerMs) => {
    await docker.listContainers()
    await loop.runOrThrow()
    clock.ms += ms
    await loop.runOrThrow()
    return store.list('poolMember').map(({ address, status }) => `${address} ${status}`)
  }
  return { store, fake, container, membersAfter }
}

test('a worker adds and removes its task if no manager does', async (t) => {
  const { store, fake, membersAfter } = await startWorker(t, task('remote', 3))
  const both = ['10.110.0.3 active', '10.110.0.2 active']
  t.deepEqual(await membersAfter(limits.managerMs - 1), ['10.110.0.3 active'])
  t.deepEqual(await membersAfter(1), both)
  t.false(needsServices(store, [service(task('remote', 3), task(taskId, 2))]))
  fake.containers = []
  t.deepEqual(await membersAfter(), both, 'a listing can be incomplete')
  await store.transact((draft) => deleteEndpoint(draft, 'endpoint'))
  t.deepEqual(await membersAfter(), ['10.110.0.3 active'])
})

test('a worker activates its task only once it is healthy', async (t) => {
  const starting = task(taskId, 2, { running: false })
  const { fake, container, membersAfter } = await startWorker(t, starting)
  fake.containers = [{ ...container, unready: 'starting' }]
  t.deepEqual(await membersAfter(), ['10.110.0.2 inactive'])
  fake.containers = [container]
  t.deepEqual(await membersAfter(), ['10.110.0.2 active'])
})

test('a worker does not bring back a task that a manager has removed', async (t) => {
  const { store, membersAfter } = await startWorker(t, task(taskId, 2))
  await membersAfter()
  await store.transact((draft) => planServices(draft, [service()]))
  t.deepEqual(await membersAfter(), [])
})

test('a task replaces the member that had its address', async (t) => {
  const { store, membersAfter } = await startWorker(t, task('earlier', 2, { ending: true }))
  await membersAfter()
  t.false(needsServices(store, [service(task(taskId, 2))]))
})

test("the labels of an image do not make a container a service's task", async (t) => {
  const { fake, container, membersAfter } = await startWorker(t)
  fake.containers = [{ ...container, name: 'committed' }]
  t.deepEqual(await membersAfter(), [])
})

test('a trace shows a service, its task and its network by name', async (t) => {
  const { store } = await startWorker(t)
  const id = 'service'.padEnd(25, '0')
  const host = store.get('endpoint', 'endpoint')?.host ?? ''
  await store.transact((draft) => planServices(draft, [{ ...service(task(taskId, 2)), id }]))
  const { names } = new NameTable(store)
  const { id: vip = '', pool = '' } = store.list('vip')[0] ?? {}
  const member = store.list('poolMember')[0]?.id ?? ''
  const text = () => stepText({ code: 'balance-new', vip: { id: vip, name: vip }, member }, names)
  t.regex(text(), /^VIP web: .* member 10\.110\.0\.2$/)
  await store.transact((draft) => {
    putNames(draft, { id: 'endpoint', host, names: [`web.1.${taskId}`] })
    draft.put('dockerName', { id: network, host, names: ['net'] })
  })
  t.true(text().endsWith(`member web.1.${taskId}`))
  t.is(replaceIds(`${pool} on ${network}, web.1.${taskId}`, names), `web on net, web.1.${taskId}`)
})

/** The agent's CNI operations, and their coexistence with Docker networks. */

import { readFileSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { handleCni } from '../../driver/cni/cni.ts'
import { readCniConfig } from '../../driver/cni/request.ts'
import { endFinder, findAttachments } from '../../driver/reconcile/cni.ts'
import { findDifferences } from '../../driver/reconcile/diff.ts'
import { limits } from '../../driver/reconcile/reconciler.ts'
import { formatProblem } from '../../problems/index.ts'
import { coreOf } from '../diagnostics/core.ts'
import { scopeOf } from '../runtime/scope.ts'
import { manualClock } from '../runtime/virtual-clock.ts'
import { post } from '../socket-request.ts'
import { contents, contextOf, dockerId, hostId, networkBody, startAgent } from './agent.ts'
import { FakeContainers } from './fake-container.ts'
import { FakeDocker } from './fake-docker.ts'
import { reconcilerOn } from './reconcile-world.ts'

const config = {
  name: 'blue',
  type: 'midonet-cni',
  ipam: { type: 'midonet', subnet: '10.9.0.0/24' },
}

async function start(t: ExecutionContext) {
  const clock = manualClock()
  const context = await contextOf(t, () => clock.ms)
  await context.store.transact((draft) => draft.put('host', { id: hostId, name: 'h' }))
  const containers = new FakeContainers(context.links)
  const settings = { context, openContainer: containers.open }
  const call = async (command: string, container: string, more: object = {}) => {
    const netns = { path: `/run/netns/${container}`, pid: 1, fd: 3, device: 4, inode: 5 }
    const body = { command, network: 'blue', container, ifname: 'eth0', netns, config, ...more }
    const response = await handleCni(settings, body)
    return 'error' in response ? { ...response.error } : { code: 0, ...response }
  }
  return { ...context, clock, context, containers, call }
}

test('addresses are allocated in order, and the last DEL removes everything', async (t) => {
  const { call, store, links, containers } = await start(t)
  const before = contents(store)
  const first = await call('ADD', 'a')
  t.like(first, { code: 0, result: { routes: [{ dst: '0.0.0.0/0', gw: '10.9.0.1' }] } })
  t.deepEqual(containers.inside.get('/run/netns/a')?.get('eth0')?.addresses, ['10.9.0.2/24'])
  t.like(await call('ADD', 'b'), { result: { ips: [{ address: '10.9.0.3/24' }] } })
  t.is(store.list('binding').length, 2)
  for (const container of ['a', 'b', 'b']) t.is((await call('DEL', container)).code, 0)
  t.deepEqual(contents(store), before)
  t.deepEqual(links.list(), [])
  t.is(containers.opened, 0, 'no namespace stays open')
})

test('a removed attachment keeps its name for the reports that arrive later', async (t) => {
  const { call, store } = await start(t)
  const { names } = coreOf(scopeOf(t), store)
  const containers = ['a', 'b', 'c']
  for (const container of containers) await call('ADD', container)
  const [a = '', b = '', c = ''] = containers.map(
    (name) => store.list('endpoint').find(({ cni }) => cni?.container === name)?.id,
  )
  await store.transact((draft) => {
    draft.put('dockerName', { id: b, host: hostId, names: ['web'] })
    draft.put('dockerName', { id: c, host: hostId, names: ['app'], withoutDns: true })
  })
  const network = store.get('endpoint', a)?.network ?? ''
  const shown = () => [a, b, c, network].map((id) => names.get(id))
  t.deepEqual(shown(), ['a', 'web', 'c', 'blue'])
  for (const container of containers) await call('DEL', container)
  t.deepEqual(shown(), ['a', 'web', 'c', 'blue'])
  t.is(names.size, 0, 'the names are free for other containers')
})

test('an ADD to an existing network takes one commit and does not list the host', async (t) => {
  const { call, store, links, containers } = await start(t)
  await call('ADD', 'a')
  const { revision } = store
  links.failing.add('addresses')
  t.is((await call('ADD', 'b')).code, 0)
  t.is(store.revision, revision + 1)
  t.is(store.list('binding').length, 2)
  t.is(containers.inside.get('/run/netns/b')?.get('eth0')?.link.mac, '02:6d:0a:09:00:03')
})

for (const failing of ['setMac', 'addAddress', 'setUp', 'addRoute'] as const)
  test(`an ADD in which ${failing} fails leaves nothing behind`, async (t) => {
    const { call, store, links, containers } = await start(t)
    const before = contents(store)
    containers.failing.add(failing)
    t.is((await call('ADD', 'a')).code, 199)
    t.deepEqual(contents(store), before)
    t.deepEqual(links.list(), [])
    t.is(containers.opened, 0)
  })

test('an ADD replaces the attachment of a container that no longer exists', async (t) => {
  const { call, store, containers } = await start(t)
  await call('ADD', 'a')
  containers.inside.delete('/run/netns/a')
  t.is((await call('ADD', 'a')).code, 0)
  t.is(store.list('endpoint').length, 1)
  t.is((await call('ADD', 'a')).code, 101, 'the interface already exists')
})

test('networks with the same name cannot have different settings', async (t) => {
  const { call } = await start(t)
  await call('ADD', 'a')
  const other = { config: { ...config, ipam: { subnet: '10.8.0.0/24' } } }
  t.is((await call('ADD', 'b', other)).code, 103)
  await call('DEL', 'a')
  t.like(await call('ADD', 'b', other), { result: { ips: [{ address: '10.8.0.2/24' }] } })
})

test('invalid values and unknown keys are rejected', async (t) => {
  const { call } = await start(t)
  const code = async (values: object) =>
    await call('ADD', 'a', { config: { ...config, ...values } })
  t.like(await code({ securityGroup: 'web' }), {
    code: 2,
    msg: 'unsupported field securityGroup: "web"',
  })
  t.like(await code({ ipam: { type: 'midonet', subent: '10.0.0.0/8' } }), { code: 2 })
  t.like(await code({ ipMasq: false }), { code: 2 })
  t.like(await code({ mtu: 'big' }), { code: 7 })
  t.like(await code({ gateway: '10.9.0.300' }), { code: 7 })
  t.like(await code({ securityGroups: ['web'] }), { code: 7 })
  t.like(await code({ runtimeConfig: { mac: 'me' } }), { code: 7 })
  t.like(await code({ runtimeConfig: { ips: ['10.1.2.3/24'] } }), { code: 7 })
  t.like(await code({ runtimeConfig: { deviceID: '0000:00:01.0' } }), {
    code: 2,
    msg: 'unsupported field runtimeConfig.deviceID: "0000:00:01.0"; remove "deviceID" from capabilities',
  })
  t.like(await code({ 'cni.dev/attachments': [], _comment: 'mine' }), { code: 0 })
})

test('unknown CNI_ARGS are rejected unless IgnoreUnknown is set', async (t) => {
  const { call } = await start(t)
  t.like(await call('ADD', 'a', { args: 'IP=10.9.0.9;SECURITY_GROUPS=web' }), {
    code: 4,
    msg: 'CNI_ARGS: SECURITY_GROUPS is unknown; the supported keys are IP and MAC; set IgnoreUnknown=1 to ignore other keys',
  })
  t.like(await call('ADD', 'a', { args: 'IgnoreUnknown=1;K8S_POD_NAME=web' }), { code: 0 })
})

test('labels, addresses and ports are read from the Mesos format', async (t) => {
  const { call, store } = await start(t)
  await store.transact((draft) => draft.put('chain', { id: 'web', name: 'web' }))
  const network_info = {
    ip_addresses: [{ ip_address: '10.9.0.40' }],
    labels: { labels: [{ key: 'org.midonet.security-groups', value: 'web' }] },
    port_mappings: [{ host_port: 31_999, container_port: 80 }],
  }
  const args = { 'org.apache.mesos': { network_info } }
  t.is((await call('ADD', 'a', { config: { ...config, router: 'r', args } })).code, 0)
  t.like(store.list('endpoint')[0], { address: '10.9.0.40/24', securityGroups: ['web'] })
  t.like(store.list('endpoint')[0]?.publications[0], { hostPort: 31_999, port: 80 })
  await call('DEL', 'a')
  const several = { labels: [{ key: 'org.midonet.security-groups', value: 'web, db' }] }
  await store.transact((draft) => draft.put('chain', { id: 'db', name: 'db' }))
  const labelled = async (at: string, labels: object) => {
    const mesos = { args: { 'org.apache.mesos': { network_info: { name: 'blue', labels } } } }
    const { code } = await call('ADD', at, { config: { ...config, ...mesos } })
    const groups = store.list('endpoint')[0]?.securityGroups
    await call('DEL', at)
    return { code, groups }
  }
  t.deepEqual(await labelled('c', several), { code: 0, groups: ['web', 'db'] })
  t.deepEqual(await labelled('d', {}), { code: 0, groups: undefined }, 'an empty label list')
  const requested = await call('ADD', 'b', {
    args: 'IgnoreUnknown=1;IP=10.9.0.50;MAC=02:00:00:00:00:AA',
  })
  t.is(requested.code, 0)
  t.like(store.list('endpoint')[0], { address: '10.9.0.50/24', mac: '02:00:00:00:00:aa' })
})

test('CHECK reports what has changed', async (t) => {
  const { call, containers, links } = await start(t)
  const added = await call('ADD', 'a')
  const previous = 'result' in added ? added.result : undefined
  t.is((await call('CHECK', 'a', { previous })).code, 0)
  const inside = containers.inside.get('/run/netns/a')?.get('eth0')
  inside?.routes.pop()
  t.like(await call('CHECK', 'a', { previous }), {
    code: 102,
    msg: 'there is no route to 0.0.0.0/0 through eth0',
  })
  inside?.routes.push('0.0.0.0/0')
  if (inside !== undefined) inside.link.mac = '02:00:00:00:00:ff'
  t.is((await call('CHECK', 'a', { previous })).code, 102)
  links.remove(links.list()[0]?.name ?? '')
  t.is((await call('CHECK', 'a', { previous })).code, 102)
  t.is((await call('CHECK', 'b', { previous })).code, 3)
})

test('GC removes the unlisted attachments of a single network', async (t) => {
  const { call, store } = await start(t)
  for (const container of ['a', 'b']) await call('ADD', container)
  await call('ADD', 'c', { network: 'red' })
  const attachments = [{ containerID: 'b', ifname: 'eth0' }]
  t.like(await call('GC', 'x', { attachments }), {
    removed: [{ container: 'a', ifname: 'eth0', netns: '/run/netns/a' }],
  })
  t.deepEqual(
    store
      .list('endpoint')
      .map(({ cni }) => cni?.container)
      .toSorted(),
    ['b', 'c'],
  )
  t.is((await call('GC', 'x')).code, 4)
})

test('STATUS returns 50 if forwarding is down, and 7 for an invalid configuration', async (t) => {
  const { call, context, containers } = await start(t)
  t.is((await call('STATUS', 'x')).code, 0)
  t.is((await call('STATUS', 'x', { config: { ...config, mtu: -1 } })).code, 7)
  const settled = () => Promise.reject(new RangeError('no forwarding'))
  const broken = { context: { ...context, settled }, openContainer: containers.open }
  const response = await handleCni(broken, { command: 'STATUS', network: 'blue', config })
  t.like(response, { error: { code: 50 } })
})

test('attachments survive reconciliation with Docker, but not the loss of their link', async (t) => {
  const { call, context, store, links, clock } = await start(t)
  await call('ADD', 'a')
  const snapshot = { store, links: links.list(), host: hostId, driver: 'midonet' }
  t.deepEqual(findDifferences({ ...snapshot, docker: [] }), [])
  for (const { name } of links.list()) links.remove(name)
  const [finding] = findAttachments({ ...snapshot, links: [], docker: undefined })
  t.is(finding?.what, 'attachment a/eth0 (10.9.0.2/24): its network namespace no longer exists')

  // This also works while Docker is unreachable.
  const docker = Object.assign(new FakeDocker(), { unreachable: true })
  const { reconciler, problems } = reconcilerOn(t, context, docker, { clock })
  for (let passes = 0; passes < 3; passes++) {
    clock.ms += 20_000 + limits.confirmMs
    await reconciler.pass()
  }
  t.deepEqual(contents(store), [])
  t.like((await problems())[0], { code: 'docker-sync-failed' })
})

test('an attachment survives while its link is moved out of the host namespace', async (t) => {
  const { call, context, containers, store, links, clock } = await start(t)
  await call('ADD', 'a')
  const before = contents(store)
  const [link] = links.list()
  const docker = Object.assign(new FakeDocker(), { isInstalled: false })
  const { reconciler, problems, reports } = reconcilerOn(t, context, docker, {
    clock,
    hasEnd: endFinder(containers.open),
  })
  const pass = async () => {
    for (let passes = 0; passes < 3; passes++) {
      clock.ms += 20_000 + limits.confirmMs
      await reconciler.pass()
    }
    return reports().at(-1)
  }
  links.take(link?.name ?? '')
  const message = `attachment a/eth0 (10.9.0.2/24): link ${link?.name} was moved out of the host's network namespace`
  t.is(await pass(), undefined)
  t.deepEqual((await problems()).map(formatProblem), [
    `${message}; move it back, or restart the container`,
  ])
  t.deepEqual(contents(store), before)
  t.is(containers.opened, 0, 'no namespace stays open')

  // Another container has reused the namespace name.
  const inside = containers.inside.get('/run/netns/a')?.get('eth0')
  if (inside !== undefined) inside.link.mac = '02:00:00:00:00:ff'
  t.is(
    await pass(),
    'attachment a/eth0 (10.9.0.2/24): its network namespace no longer exists; removed',
  )
  t.deepEqual(contents(store), [])
})

test('the agent serves /cni alongside Docker networks', async (t) => {
  const { FakeLinks } = await import('./fake-links.ts')
  const links = new FakeLinks()
  const containers = new FakeContainers(links)
  const agent = await startAgent(t, { links, access: { openContainer: containers.open } })
  const body = networkBody({ id: dockerId(1), subnet: '10.9.0.0/24' })
  t.is((await agent.call('NetworkDriver.CreateNetwork', body)).status, 200)
  const netns = { path: '/run/netns/a', pid: 1, fd: 3, device: 4, inode: 5 }
  const add = { command: 'ADD', network: 'blue', container: 'a', ifname: 'eth0', netns, config }
  const { status, body: response } = await post(agent.apiSocketPath, '/cni', add)
  t.is(status, 200)
  t.like(response, { result: { ips: [{ address: '10.9.0.2/24' }] } })
  t.like((await post(agent.apiSocketPath, '/cni', {})).body, { error: { code: 7 } })
  const other = { ...config, ipam: { subnet: '10.8.0.0/24' } }
  const second = { container: 'b', netns: { ...netns, path: '/run/netns/b' }, config: other }
  const rejected = await post(agent.apiSocketPath, '/cni', { ...add, ...second })
  t.like(rejected.body, {
    error: { msg: 'midonet: network blue already exists with different settings; remove it first' },
  })
})

test('the example configurations are valid', (t) => {
  const folder = new URL('../../../examples/cni/', import.meta.url)
  for (const name of ['midonet.conflist', 'podman.conflist', 'mesos.json', 'host-local.json']) {
    const read = JSON.parse(readFileSync(new URL(name, folder), 'utf8'))
    for (const plugin of read.plugins ?? [read]) t.truthy(readCniConfig(plugin), name)
  }
})

test("the runtime's bandwidth capability overrides the configured rates", async (t) => {
  const { call, store, containers } = await start(t)
  const limitsOf = async (bandwidth: object | undefined) => {
    const rates = { ingressRate: '10mbit', egressRate: 2_000_000, runtimeConfig: { bandwidth } }
    const response = await call('ADD', 'a', { config: { ...config, ...rates } })
    const [policy] = store.list('qosPolicy')
    await call('DEL', 'a')
    containers.inside.delete('/run/netns/a')
    return 'msg' in response ? response.msg : [policy?.outboundBandwidth, policy?.bandwidth]
  }
  t.deepEqual(await limitsOf(undefined), [{ kbps: 10_000 }, { kbps: 2000 }])
  t.deepEqual(await limitsOf({ egressRate: 5e6, egressBurst: 1e6 }), [
    { kbps: 10_000 },
    { kbps: 5000, burstKb: 1000 },
  ])
  const ofContainerd = {
    IngressRate: 1e6,
    IngressBurst: 2 ** 32 - 1,
    EgressRate: 0,
    EgressBurst: 0,
  }
  t.deepEqual(await limitsOf(ofContainerd), [{ kbps: 1000 }, { kbps: 2000 }])
  t.regex(
    String(await limitsOf({ ingressRate: 5 })),
    /^runtimeConfig.bandwidth.ingressRate: .* range/,
  )
  t.deepEqual(store.list('qosPolicy'), [])
})

test('runtime arguments are read in any case, and null is absent, as in Go', async (t) => {
  const { call, store } = await start(t)
  const runtimeConfig = {
    PortMappings: [
      { HostPort: 31_997, ContainerPort: 80, Protocol: 'udp', HostIP: '127.0.0.1' },
      { hostport: 31_997, CONTAINERPORT: 81, protocol: '', hostIp: null },
    ],
    MAC: '02:00:00:00:0c:01',
    Bandwidth: { ingressrate: 8_000_000, EgressRate: null },
    ips: null,
  }
  const args = { cni: { IPs: ['10.9.0.40'], mac: null } }
  t.like(await call('ADD', 'a', { config: { ...config, runtimeConfig, args } }), { code: 0 })
  t.like(store.list('endpoint')[0], {
    address: '10.9.0.40/24',
    mac: '02:00:00:00:0c:01',
    publications: [
      { protocol: 'udp', hostAddress: '127.0.0.1', hostPort: 31_997, port: 80 },
      { protocol: 'tcp', hostAddress: '0.0.0.0', hostPort: 31_997, port: 81 },
    ],
  })
  t.is(store.list('qosPolicy').length, 1)
  const attachments = [{ ContainerID: 'a', IfName: 'eth0' }]
  t.like(await call('GC', 'a', { attachments }), { code: 0, removed: [] })
  t.like(await call('ADD', 'b', { config: { ...config, runtimeConfig: null } }), { code: 0 })
})

test('a port is published on an IPv6 hostIP, and an unusable hostIP is rejected', async (t) => {
  const { call, store } = await start(t)
  const add = (hostIP: string) => {
    const runtimeConfig = { portMappings: [{ hostPort: 31_996, containerPort: 80, hostIP }] }
    return call('ADD', 'a', { config: { ...config, subnet6: 'fd09::/64', runtimeConfig } })
  }
  for (const hostIP of ['::1', 'localhost']) t.like(await add(hostIP), { code: 7 })
  t.deepEqual(store.list('endpoint'), [])
  t.like(await add('0:0::0'), { code: 0 })
  t.like(store.list('endpoint')[0]?.publications, [{ hostAddress: '::', hostPort: 31_996 }])
})

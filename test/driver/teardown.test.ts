/** The objects of users that refer to a container or network when Docker or a CNI runtime deletes it. */
import test, { type ExecutionContext } from 'ava'
import { handleCni } from '../../driver/cni/cni.ts'
import { attachBalancers } from '../../driver/model/network/balancer.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import type { Condition, RuleAction } from '../../topology/model.ts'
import type { Draft } from '../../topology/store/store.ts'
import {
  contents,
  contextOf,
  dockerId,
  endpointBody,
  hostId,
  networkBody,
  refBody,
} from './agent.ts'
import { FakeContainers } from './fake-container.ts'

const [first, second, web, db] = [dockerId(1), dockerId(2), dockerId(11), dockerId(12)]
const site = { 'org.midonet.router': 'site' }
const lan = { 'org.midonet.bridge': 'lan' }

async function start(t: ExecutionContext) {
  const context = await contextOf(t)
  const { store } = context
  const edit = (work: (draft: Draft) => void) => store.transact(work)
  await edit((draft) => draft.put('host', { id: hostId, name: 'h' }))
  const call = async (name: string, body: object) =>
    networkCalls[`NetworkDriver.${name}`]?.(context, body)
  return {
    context,
    store,
    edit,
    async up(id: string, options = {}, subnet = '10.1.0.0/24', internal = false) {
      await call('CreateNetwork', networkBody({ id, subnet, options, internal }))
      const { bridge = '', router = '', routerPort = '' } = store.get('network', id) ?? {}
      return { bridge, router, routerPort }
    },
    down: (id: string) => call('DeleteNetwork', { NetworkID: id }),
    run: (id: string, host: number, options = {}) =>
      call('CreateEndpoint', endpointBody(first, id, `10.1.0.${host}/24`, { options })),
    stop: (id: string) => call('DeleteEndpoint', refBody(first, id)),
  }
}

function putBalancer(draft: Draft, router: string): void {
  draft.put('loadBalancer', { id: 'lb', router, adminUp: true })
  draft.put('balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true })
}

function putRoute(draft: Draft, router: string, port: string): void {
  const route = { id: 'vpn', src: '0.0.0.0/0', dst: '10.8.0.0/24', weight: 100 }
  draft.put('route', { ...route, router, action: 'port', port, gateway: '10.1.0.200' })
}

function setFilter(draft: Draft, kind: 'port' | 'bridge' | 'router', id: string): void {
  const device = draft.get(kind, id)
  draft.put('chain', { id: 'filter' })
  if (device !== undefined) draft.put(kind, { ...device, inboundChain: 'filter' })
}

test('mirrors and trace requests are deleted with the container that they need', async (t) => {
  const { store, edit, up, run, stop } = await start(t)
  const { bridge } = await up(first)
  await run(web, 2)
  await run(db, 3)
  await edit((draft) => {
    const [atWeb, atBridge] = [
      { kind: 'port', id: web },
      { kind: 'bridge', id: bridge },
    ] as const
    const [fromWeb, udp] = [{ inPorts: { is: [web] } }, { protocol: { is: 17 } }]
    const mirror = { point: 'preIn', device: atBridge, toPort: db } as const
    draft.put('mirror', { ...mirror, id: 'source', device: atWeb })
    draft.put('mirror', { ...mirror, id: 'target', toPort: web })
    draft.put('mirror', { ...mirror, id: 'only', conditions: [fromWeb] })
    draft.put('mirror', { ...mirror, id: 'also', conditions: [fromWeb, udp] })
    const trace = { limit: 2, enabled: true, device: atBridge }
    draft.put('traceRequest', { ...trace, id: 'at', device: atWeb })
    draft.put('traceRequest', { ...trace, id: 'only', condition: fromWeb })
    draft.put('traceRequest', { ...trace, id: 'also', condition: { inPorts: { is: [web, db] } } })
  })
  await stop(web)
  t.is(store.get('port', web), undefined)
  t.deepEqual(
    store.list('mirror').map(({ id, conditions }) => [id, conditions]),
    [['also', [{ protocol: { is: 17 } }]]],
  )
  t.deepEqual(
    store.list('traceRequest').map(({ id, condition }) => [id, condition]),
    [['also', { inPorts: { is: [db] } }]],
  )
})

test('rules treat all remaining traffic as before when a container that they name is deleted', async (t) => {
  const { store, edit, up, run, stop } = await start(t)
  await up(first)
  await run(web, 2)
  await run(db, 3)
  type Line = readonly [Condition, RuleAction]
  const [drop, accept] = [{ kind: 'drop' }, { kind: 'accept' }] as const
  const redirect = { kind: 'redirect', port: web, direction: 'out' } as const
  const tcp = { protocol: { is: 6 } }
  const http = { ...tcp, dstPorts: { is: { first: 80, last: 80 } } }
  const passed = { is: { kind: 'port', id: web } } as const
  const cases: readonly (readonly [before: Line, after?: Line])[] = [
    [[{ inPorts: { is: [web] } }, accept]],
    [
      [{ outPorts: { is: [web, db] } }, drop],
      [{ outPorts: { is: [db] } }, drop],
    ],
    [
      [{ ...tcp, inPorts: { is: [web], not: true } }, drop],
      [tcp, drop],
    ],
    [
      [{ ...tcp, inPorts: { is: [web] }, invert: true }, drop],
      [{}, drop],
    ],
    [
      [{ ...http, inPorts: { is: [web] }, invert: true }, drop],
      [{ fragments: 'header' }, drop],
    ],
    [[{ traversed: passed }, accept]],
    [
      [{ traversed: { ...passed, not: true } }, drop],
      [{}, drop],
    ],
    [
      [tcp, redirect],
      [tcp, drop],
    ],
    [[tcp, { ...redirect, failOpen: true }]],
  ]
  await edit((draft) => {
    draft.put('chain', { id: 'own' })
    for (const [position, [[condition, action]]] of cases.entries())
      draft.put('rule', { id: `r${position}`, chain: 'own', position, condition, action })
  })
  await stop(web)
  for (const [position, [, after]] of cases.entries()) {
    const rule = store.get('rule', `r${position}`)
    t.deepEqual(rule && [rule.condition, rule.action], after, `rule ${position}`)
  }
})

test("a jump to a deleted container's chain drops the traffic", async (t) => {
  const { store, edit, up, run, stop } = await start(t)
  await up(first)
  await edit((draft) => draft.put('chain', { id: 'web', name: 'web' }))
  await run(web, 2, { 'org.midonet.security-groups': 'web' })
  const chain = store.get('port', web)?.outboundChain ?? ''
  await edit((draft) => {
    draft.put('chain', { id: 'own' })
    draft.put('rule', { id: 'own', chain: 'own', position: 1, action: { kind: 'jump', chain } })
  })
  await stop(web)
  t.is(store.get('endpoint', web), undefined)
  const rules = store.list('rule').filter((rule) => rule.chain === chain)
  t.deepEqual(
    rules.map(({ condition, action }) => [condition, action]),
    [[undefined, { kind: 'drop' }]],
  )
})

const egress = 'security-group:web'
const restrictions: Readonly<Record<string, (draft: Draft) => void>> = {
  deleted: (draft) => draft.delete('rule', egress),
  narrowed(draft) {
    const condition = { dst: { is: '10.1.0.0/24' } }
    draft.put('rule', {
      id: egress,
      chain: egress,
      position: 1,
      condition,
      action: { kind: 'accept' },
    })
  },
}
for (const [how, restrict] of Object.entries(restrictions))
  test(`a group's default egress rule stays ${how} when its only member restarts`, async (t) => {
    const { store, edit, up, run, stop } = await start(t)
    await up(first)
    await edit((draft) => draft.put('chain', { id: 'web', name: 'web' }))
    await run(web, 2, { 'org.midonet.security-groups': 'web' })
    await edit(restrict)
    const before = store.get('rule', egress)
    await stop(web)
    await run(db, 2, { 'org.midonet.security-groups': 'web' })
    t.deepEqual(store.get('rule', egress), before)
  })

for (const options of [{}, site, lan, { ...site, ...lan }])
  test(`debugging aids keep no device of a network with ${JSON.stringify(options)}`, async (t) => {
    const { store, edit, up, down, run } = await start(t)
    const before = contents(store)
    const { bridge, router, routerPort } = await up(first, options)
    await run(web, 2)
    await edit((draft) => {
      for (const [kind, id] of [
        ['bridge', bridge],
        ['router', router],
        ['port', routerPort],
      ] as const) {
        draft.put('mirror', { id: kind, device: { kind, id }, point: 'preIn', toPort: web })
        draft.put('traceRequest', { id: kind, device: { kind, id }, limit: 1, enabled: true })
      }
    })
    await down(first)
    t.deepEqual(contents(store), before)
  })

for (const options of [site, lan, { ...site, ...lan }])
  test(`a router's configuration survives a network with ${JSON.stringify(options)}`, async (t) => {
    const { store, edit, up, down } = await start(t)
    const { router, routerPort } = await up(first, options, '10.1.0.0/24', options === site)
    await edit((draft) => {
      putBalancer(draft, router)
      putRoute(draft, router, routerPort)
      setFilter(draft, 'router', router)
      setFilter(draft, 'port', routerPort)
      draft.put('bgpNetwork', { id: 'net', router, prefix: '10.1.0.0/24' })
    })
    await down(first)
    t.deepEqual(store.list('network'), [])
    const again = await up(second, options)
    t.like(again, { router, routerPort })
    t.is(store.get('loadBalancer', 'lb')?.router, router)
    t.deepEqual(
      store.list('route').map(({ id }) => id),
      ['vpn'],
    )
    t.truthy(store.get('bgpNetwork', 'net'))
    t.is(store.get('router', router)?.inboundChain, 'filter')
    const gateway = store.get('port', routerPort)
    t.like(gateway, { inboundChain: 'filter', addresses: ['10.1.0.1/24'] })
    t.like(store.get('port', gateway?.peer ?? ''), { bridge: again.bridge })
    t.is(store.list('port').length, 2)
  })

test("a named bridge's filter and DHCP settings survive its network", async (t) => {
  const { store, edit, up, down } = await start(t)
  const { bridge } = await up(first, lan)
  await edit((draft) => {
    setFilter(draft, 'bridge', bridge)
    draft.put('dhcpSubnet', {
      id: 'dhcp',
      bridge,
      subnet: '10.1.0.0/24',
      gateway: '10.1.0.1',
      enabled: true,
    })
  })
  await down(first)
  t.deepEqual([store.list('router'), store.list('port')], [[], []])
  t.like(await up(second, lan), { bridge })
  t.is(store.get('bridge', bridge)?.inboundChain, 'filter')
  t.truthy(store.get('dhcpSubnet', 'dhcp'))
})

test('an idle gateway never prevents a network with other settings', async (t) => {
  for (const [options, subnet] of [
    [{ ...site, ...lan }, '10.1.0.0/25'],
    [{ 'org.midonet.router': 'other', ...lan }, '10.1.0.0/24'],
    [lan, '10.1.0.0/24'],
    [site, '10.1.0.0/16'],
  ] as const) {
    const { store, edit, up, down } = await start(t)
    const { router, routerPort } = await up(first, { ...site, ...lan })
    await edit((draft) => putRoute(draft, router, routerPort))
    await down(first)
    const again = await up(second, options, subnet)
    t.like(store.get('port', again.routerPort), { addresses: [subnet.replace('0/', '1/')] })
    t.is(store.list('port').length, 2)
    t.is(store.list('route').length, subnet.endsWith('/16') ? 1 : 0)
  }
})

test('an idle gateway does not connect an internal network to the earlier router', async (t) => {
  const { store, edit, up, down } = await start(t)
  const { router, routerPort } = await up(first, { ...site, ...lan })
  await edit((draft) => putRoute(draft, router, routerPort))
  await down(first)
  await up(second, lan, '10.1.0.0/24', true)
  t.deepEqual(store.list('port'), [])
})

test("a private router's load balancer moves to the next network of the same name", async (t) => {
  const { store, edit, up, down } = await start(t)
  const { bridge, router, routerPort } = await up(first)
  await edit((draft) => {
    putBalancer(draft, router)
    putRoute(draft, router, routerPort)
    draft.put('bgpNetwork', { id: 'net', router, prefix: '10.1.0.0/24' })
    draft.put('dhcpSubnet', {
      id: 'dhcp',
      bridge,
      subnet: '10.1.0.0/24',
      gateway: '10.1.0.1',
      enabled: true,
    })
    draft.put('dockerName', { id: first, host: hostId, names: ['shop_default'] })
  })
  await down(first)
  t.deepEqual(contents(store), ['loadBalancer/lb', 'balancerPool/pool'])
  const stranger = dockerId(3)
  await up(stranger)
  const names = new Map([
    [stranger, 'other'],
    [second, 'shop_default'],
  ])
  await attachBalancers(store, hostId, names)
  t.is(store.get('loadBalancer', 'lb')?.router, undefined, 'the same subnet is not enough')
  const again = await up(second)
  await attachBalancers(store, hostId, names)
  t.deepEqual(store.get('loadBalancer', 'lb'), { id: 'lb', router: again.router, adminUp: true })
})

test('a CNI network regains its load balancer after its last container was deleted', async (t) => {
  const { context, store, edit } = await start(t)
  const containers = new FakeContainers(context.links)
  const call = (command: string, container: string) =>
    handleCni(
      { context, openContainer: containers.open },
      {
        ...{ command, network: 'blue', container, ifname: 'eth0' },
        netns: { path: `/run/netns/${container}`, pid: 1, fd: 3, device: 4, inode: 5 },
        config: { name: 'blue', type: 'midonet-cni', subnet: '10.1.0.0/24' },
      },
    )
  await call('ADD', 'a')
  const router = store.list('router')[0]?.id ?? ''
  await edit((draft) => {
    putBalancer(draft, router)
    const device = { kind: 'port', id: draft.list('endpoint')[0]?.id ?? '' } as const
    draft.put('traceRequest', { id: 'trace', device, limit: 1, enabled: true })
  })
  t.deepEqual(await call('DEL', 'a'), {})
  t.deepEqual([store.list('network'), store.list('pool'), store.list('traceRequest')], [[], [], []])
  t.true('result' in (await call('ADD', 'b')))
  t.is(store.list('network')[0]?.router, router)
  t.is(store.get('loadBalancer', 'lb')?.router, router)
})

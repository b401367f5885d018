/** Tests of the planning of uplinks in the store. */

import test from 'ava'
import { desiredState } from '../../gateway/host/desired.ts'
import { chooseNetwork } from '../../gateway/uplink/addressing.ts'
import { findHidingSubnet, mustMove, needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import { contains, formatCidr, overlaps, parseCidr } from '../../packet/address.ts'
import type { Draft, Store } from '../../topology/store/store.ts'
import {
  deleteNetwork,
  host,
  openTopology,
  publish,
  putEndpoint,
  putNetwork,
  putVip,
} from './topology.ts'

const plan = (store: Store) => store.transact((draft) => planUplinks(draft, host, []))

async function planned(work: (draft: Draft) => void): Promise<Store> {
  const store = await openTopology(work)
  await plan(store)
  return store
}

test('a router with a network that has egress gets a port, a binding and a default route', async (t) => {
  const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const [uplink] = store.list('uplink')
  if (uplink === undefined) return t.fail('no uplink')
  const port = store.get('port', uplink.id)
  if (port?.kind !== 'router') return t.fail('no router port')
  const address = uplink.hostAddress.replace('/30', '')
  t.deepEqual(port.neighbors, [{ address, mac: uplink.hostMac }])
  t.regex(uplink.interface, /^mu[0-9a-f]{11}$/)
  t.deepEqual(store.get('binding', uplink.id), {
    id: uplink.id,
    host,
    interface: uplink.interface.replace('mu', 'mn'),
    tunnelKey: store.get('binding', uplink.id)?.tunnelKey,
  })
  const defaultRoute = store.list('route').find(({ dst }) => dst === '0.0.0.0/0')
  t.like(defaultRoute, { port: uplink.id, gateway: address })
  // Traffic from the subnet to its gateway address is routed to the host.
  const toHost = store.list('route').find(({ dst }) => dst === '10.1.0.1/32')
  t.like(toHost, { src: '10.1.0.0/24', port: uplink.id, gateway: address })
  t.false(needsPlan(store, host))
})

test('removing an uplink also removes the active state of its port', async (t) => {
  const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const [uplink] = store.list('uplink')
  await store.transact((draft) => draft.put('portActive', { id: uplink?.id ?? '', host }))
  await store.transact((draft) => deleteNetwork(draft, 'red'))
  await plan(store)
  t.deepEqual([...store.list('uplink'), ...store.list('portActive')], [])
})

test('both ends have addresses in one link-local subnet', async (t) => {
  const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const [uplink] = desiredState(store, host).uplinks
  const link = parseCidr(uplink?.hostCidr ?? '')
  const router = parseCidr(`${uplink?.routerAddress}/32`)
  const all = parseCidr('169.254.0.0/16')
  if (link === undefined || router === undefined || all === undefined) return t.fail()
  t.true(contains(all, link.address))
  t.true(contains(link, router.address))
  t.not(link.address, router.address)
})

for (const [what, more] of [
  ['internal networks', { internal: true }],
  ["networks that use Docker's gateway bridge", { gatewayMode: 'docker' }],
] as const)
  test(`a router with only ${what} gets no uplink`, async (t) => {
    const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24', more))
    t.deepEqual(store.list('uplink'), [])
    t.deepEqual(store.list('route'), [])
  })

test('the uplink is removed with the last network that needs it', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'blue', 'r1', '10.2.0.0/24')
  })
  const own = () => desiredState(store, host).uplinks.map(({ subnets }) => subnets)
  t.deepEqual(own(), [
    [
      { subnet: '10.1.0.0/24', gateway: '10.1.0.1' },
      { subnet: '10.2.0.0/24', gateway: '10.2.0.1' },
    ],
  ])
  await store.transact((draft) => deleteNetwork(draft, 'red'))
  await plan(store)
  t.deepEqual(own(), [[{ subnet: '10.2.0.0/24', gateway: '10.2.0.1' }]])
  t.is(store.list('uplink').length, 1)
  t.false(needsPlan(store, host))
  await store.transact((draft) => deleteNetwork(draft, 'blue'))
  t.true(needsPlan(store, host))
  await plan(store)
  t.deepEqual(
    [store.list('uplink'), store.list('binding'), store.list('port'), store.list('route')],
    [[], [], [], []],
  )
  t.deepEqual([store.list('chain'), store.list('rule')], [[], []])
})

/** Returns the routed subnets of the local host and the target of each published port. */
function seen(store: Store) {
  const { uplinks, portMappings } = desiredState(store, host)
  return {
    subnets: uplinks.flatMap(({ subnets }) => subnets.map(({ subnet }) => subnet)).sort(),
    published: portMappings.map(({ hostPort, address = '' }) =>
      address.startsWith('169.254.') ? `${hostPort} by link` : `${hostPort} ${address}`,
    ),
  }
}

test('running containers keep their egress mode when their subnet starts to overlap', async (t) => {
  const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const begin = async (id: string, network: string, port: number) => {
    const publication = publish(`tcp ${port} 80`)
    await store.transact((draft) =>
      putEndpoint(draft, id, network, `10.1.0.${port}/24`, [publication]),
    )
    await plan(store)
  }
  await begin('a', 'red', 80)
  await store.transact((draft) => putNetwork(draft, 'blue', 'r2', '10.1.0.0/24'))
  await plan(store)
  await begin('b', 'red', 81)
  await begin('c', 'blue', 82)
  const published = ['80 10.1.0.80', '81 by link', '82 by link']
  t.deepEqual(seen(store), { subnets: ['10.1.0.80/32'], published })
  t.false(needsPlan(store, host))

  await store.transact((draft) => {
    draft.delete('endpoint', 'a')
    draft.delete('endpoint', 'b')
    deleteNetwork(draft, 'red')
  })
  await plan(store)
  t.deepEqual(seen(store), { subnets: ['10.1.0.0/24'], published: ['82 by link'] })
  await store.transact((draft) => draft.delete('endpoint', 'c'))
  await begin('d', 'blue', 83)
  t.deepEqual(seen(store).published, ['83 10.1.0.83'])
})

test('a subnet behind a container is reached through the route of the router', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'blue', 'r2', '10.2.0.0/24')
  })
  const route = { src: '0.0.0.0/0', action: 'port', weight: 100 } as const
  const vpn = { ...route, id: 'vpn', dst: '10.8.0.0/24', gateway: '10.1.0.5' }
  await store.transact((draft) => draft.put('route', { ...vpn, router: 'r1', port: 'red:router' }))
  t.true(needsPlan(store, host))
  await plan(store)
  const uplinkOf = (router: string) =>
    desiredState(store, host).uplinks.find((uplink) => uplink.router === router)
  t.deepEqual(uplinkOf('r1')?.routes, [
    { dst: '10.1.0.0/24', source: '10.1.0.1' },
    { dst: '10.8.0.0/24', source: '10.1.0.1' },
  ])
  t.false(needsPlan(store, host))

  // Two routes to one subnet are ambiguous for the host.
  await store.transact((draft) =>
    draft.put('route', {
      ...vpn,
      id: 'other',
      gateway: '10.2.0.5',
      router: 'r2',
      port: 'blue:router',
    }),
  )
  await plan(store)
  for (const router of ['r1', 'r2'])
    t.false(uplinkOf(router)?.routes.some(({ dst }) => dst === vpn.dst))
  await store.transact((draft) => draft.delete('route', 'vpn'))
  await plan(store)
  t.deepEqual(uplinkOf('r2')?.routes.at(-1), { dst: vpn.dst, source: '10.2.0.1' })
})

test('a subnet that conflicts with a route of the host uses NAT', async (t) => {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const around = { retained: new Set<string>(), foreign: new Set(['10.1.0.0/24']) }
  await store.transact((draft) => planUplinks(draft, host, [], around))
  t.deepEqual(seen(store).subnets, [])
  t.false(needsPlan(store, host, around))
  t.true(needsPlan(store, host), 'the subnet is routed again once the conflict is gone')
})

test("an operator's default route is preserved, and the managed route returns when it is deleted", async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    draft.put('route', {
      id: 'theirs',
      router: 'r1',
      src: '0.0.0.0/0',
      dst: '0.0.0.0/0',
      action: 'blackhole',
      weight: 1,
    })
  })
  const defaults = () => store.list('route').filter(({ dst }) => dst === '0.0.0.0/0')
  t.deepEqual(
    defaults().map(({ id }) => id),
    ['theirs'],
  )
  await store.transact((draft) => draft.delete('route', 'theirs'))
  t.true(needsPlan(store, host))
  await plan(store)
  t.is(defaults().length, 1)
})

test('a hundred routers get distinct link subnets that are neither reserved nor used by the host', async (t) => {
  const store = await openTopology((draft) => {
    for (let n = 0; n < 100; n++) putNetwork(draft, `n${n}`, `r${n}`, `10.${n}.0.0/24`)
  })
  const used = parseCidr('169.254.0.0/17')
  if (used === undefined) return t.fail()
  await store.transact((draft) => planUplinks(draft, host, [used]))
  const links = store.list('uplink').flatMap((uplink) => parseCidr(uplink.hostAddress) ?? [])
  t.is(links.length, 100)
  const metadata = parseCidr('169.254.169.254/32')
  for (const [at, link] of links.entries()) {
    t.false(overlaps(link, used), formatCidr(link))
    t.false(metadata !== undefined && overlaps(link, metadata))
    t.false(links.slice(at + 1).some((other) => overlaps(link, other)))
  }
})

test('two hosts give one router two uplinks that do not conflict', async (t) => {
  const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  await store.transact((draft) => {
    draft.put('host', { id: 'host2', name: 'two' })
    planUplinks(draft, 'host2', [])
  })
  t.is(new Set(store.list('uplink').map((uplink) => uplink.hostAddress)).size, 2)
  t.is(store.list('route').filter(({ dst }) => dst === '0.0.0.0/0').length, 2)
  t.is(desiredState(store, host).uplinks.length, 1)
  t.false(needsPlan(store, host))
  // Each container reaches its local host at the gateway address.
  await store.transact((draft) => putEndpoint(draft, 'a', 'red', '10.1.0.5/24', []))
  t.deepEqual(desiredState(store, host).uplinks[0]?.routes, [
    { dst: '10.1.0.0/24', source: undefined },
    { dst: '10.1.0.5/32', source: '10.1.0.1' },
  ])
})

test('an exhausted address pool is an error with a remedy', async (t) => {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const all = parseCidr('169.254.0.0/16')
  if (all === undefined) return t.fail()
  await t.throwsAsync(
    store.transact((draft) => planUplinks(draft, host, [all])),
    { code: 'NO_ADDRESS', message: /remove/ },
  )
})

test('published ports of other hosts and internal networks are ignored, and so is UDP on IPv6', async (t) => {
  const store = await planned((draft) => {
    draft.put('host', { id: 'host2', name: 'two' })
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'in', 'r1', '10.2.0.0/24', { internal: true })
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [publish('tcp 8080 80'), publish('udp :::81 80')])
    putEndpoint(draft, 'b', 'in', '10.2.0.5/24', [publish('tcp 8081 80')])
    draft.put('endpoint', {
      id: 'c',
      network: 'red',
      host: 'host2',
      mac: '02:00:00:00:00:0c',
      address: '10.1.0.6/24',
      publications: [publish('tcp 8082 80')],
    })
  })
  t.deepEqual(
    desiredState(store, host).portMappings.map(({ hostPort, port }) => [hostPort, port]),
    [[8080, 80]],
  )
})

test('several VIPs of one routed subnet are published', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putVip(draft, 'r1', [{ hostPort: 8080, port: 80 }])
    const [first] = draft.list('vip')
    const published = [{ hostPort: 8081, port: 80 }]
    if (first) draft.put('vip', { ...first, id: 'api:tcp', address: '10.1.0.10', published })
  })
  t.is(store.list('rule').filter(({ id }) => id.includes('-answers-of-')).length, 2)
})

test('a VIP of the router is published on each host', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [publish('tcp 8080 80')])
    putVip(draft, 'r1', [{ hostPort: 8000, port: 80 }])
  })
  t.deepEqual(
    desiredState(store, host).portMappings.map(({ hostPort, port }) => [hostPort, port]),
    [
      [8000, 8000],
      [8080, 80],
    ],
  )
  const rule = store.list('rule').find(({ id }) => id.endsWith('tcp-8000'))
  t.like(rule?.action, { kind: 'dnat', targets: [{ first: '10.1.0.9' }] })
  // The VIP's subnet is routed, so reverse DNAT of its replies must come before the accept rule.
  const before = store
    .list('rule')
    .filter(({ condition }) => condition?.src?.is.startsWith('10.1.0.'))
    .sort((a, b) => a.position - b.position)
  t.like(before, [
    { condition: { src: { is: '10.1.0.9/32' } }, action: { kind: 'reverseDnat' } },
    { condition: { src: { is: '10.1.0.0/24' } }, action: { kind: 'accept' } },
  ])
})

test('the link has the smallest MTU of its networks', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', { mtu: 9000 })
    putNetwork(draft, 'blue', 'r1', '10.2.0.0/24', { mtu: 1400 })
  })
  t.is(desiredState(store, host).uplinks[0]?.mtu, 1400)
})

test('a subnet that two routers share is not routed on the host', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'blue', 'r2', '10.1.0.0/24')
    putNetwork(draft, 'green', 'r2', '10.2.0.0/24')
  })
  const { uplinks } = desiredState(store, host)
  const reached = Object.fromEntries(
    uplinks.map(({ router, subnets }) => [router, subnets.map(({ subnet }) => subnet)]),
  )
  t.deepEqual(reached, { r1: [], r2: ['10.2.0.0/24'] })
})

test('one port on two host addresses gets two link ports, and each is stable when the other is removed', async (t) => {
  const store = await planned((draft) => {
    putNetwork(draft, 'blue', 'r2', '10.1.0.0/24')
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [publish('tcp 127.0.0.1:80 80')])
    putEndpoint(draft, 'b', 'red', '10.1.0.6/24', [publish('tcp 192.0.2.1:80 80')])
    putEndpoint(draft, 'c', 'red', '10.1.0.7/24', [publish('udp 80 80')])
  })
  const linkPorts = () =>
    new Map(
      desiredState(store, host).portMappings.map((mapping) => [mapping.endpoint, mapping.port]),
    )
  const before = linkPorts()
  t.not(before.get('a'), before.get('b'))
  t.is(before.get('c'), 80)
  await store.transact((draft) => {
    draft.delete('endpoint', 'a')
    planUplinks(draft, host, [])
  })
  t.is(linkPorts().get('b'), before.get('b'))
  const published = store.list('rule').filter(({ id }) => /-(tcp|udp)-\d+$/.test(id))
  t.deepEqual(
    published
      .map(({ condition }) => condition?.dstPorts?.is.first)
      .toSorted((a = 0, b = 0) => a - b),
    [80, before.get('b')].toSorted((a = 0, b = 0) => a - b),
  )
})

test('rules that were modified or added externally are repaired', async (t) => {
  const store = await planned((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const rules = store.list('rule')
  await store.transact((draft) => {
    const [first] = rules
    if (first === undefined) return
    draft.put('rule', { ...first, action: { kind: 'drop' } })
    draft.put('rule', { ...first, id: 'theirs', position: 77 })
  })
  t.true(needsPlan(store, host))
  await plan(store)
  t.deepEqual(store.list('rule'), rules)
  t.false(needsPlan(store, host))
})

test('an uplink moves out of a link-local service that the host uses', async (t) => {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  await store.transact((draft) => planUplinks(draft, host, []))
  const subnet = () => parseCidr(store.list('uplink')[0]?.hostAddress ?? '') ?? t.fail()
  const used = subnet()
  const state = { retained: new Set<string>(), foreign: new Set<string>(), linkLocal: [used] }
  t.true(needsPlan(store, host, state))
  await store.transact((draft) => planUplinks(draft, host, [], state))
  t.false(overlaps(subnet(), used))
  t.false(needsPlan(store, host, state))
})

test('no uplink hides the credentials of Amazon ECS, or the storage of Oracle Cloud', async (t) => {
  const store = await openTopology(() => undefined)
  for (const service of ['169.254.170.2', '169.254.170.23', '169.254.2.2', '169.254.20.10']) {
    const { address } = parseCidr(`${service}/32`) ?? t.fail()
    const id = ((address & 0xffff) >> 2).toString(16).padStart(8, '0')
    t.not(chooseNetwork(store, { id, host, routers: [] }, []), address - (address % 4))
  }
})

test('an existing uplink moves away from the address of a service, but not from its neighborhood', async (t) => {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  await store.transact((draft) => planUplinks(draft, host, []))
  const uplink = store.list('uplink')[0] ?? t.fail()
  const moves = (rest: string) =>
    mustMove(store, { ...uplink, hostAddress: `169.254.${rest}/30` }, [])
  const hiding = ['1.1', '2.1', '2.33', '20.9', '170.1', '170.21']
  const nearby = ['1.5', '2.65', '3.1', '170.33', '171.1']
  t.deepEqual([...hiding, ...nearby].filter(moves), hiding)
  for (const rest of nearby) {
    const { address } = parseCidr(`169.254.${rest}/32`) ?? t.fail()
    const id = ((address & 0xffff) >> 2).toString(16).padStart(8, '0')
    t.not(chooseNetwork(store, { id, host, routers: [] }, []), address - 1, 'a new one avoids it')
  }
})

test('an uplink that a route of the user keeps over a service is found', async (t) => {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  await store.transact((draft) => planUplinks(draft, host, []))
  const { id: port, router, hostAddress } = store.list('uplink')[0] ?? t.fail()
  const used = [parseCidr(hostAddress) ?? t.fail()]
  t.is(findHidingSubnet(store, host, router, used), undefined)
  const route = { id: 'own', router, port, src: '0.0.0.0/0', dst: '10.7.0.0/16', weight: 1 }
  await store.transact((draft) => draft.put('route', { ...route, action: 'port' }))
  t.is(findHidingSubnet(store, host, router, used), hostAddress)
  t.is(findHidingSubnet(store, host, router, []), undefined)
})

test('an uplink stays, and is found, if the host has routes for all link-local subnets', async (t) => {
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  await store.transact((draft) => planUplinks(draft, host, []))
  const linkLocal = [parseCidr('169.254.0.0/16') ?? t.fail()]
  t.false(needsPlan(store, host, { retained: new Set(), foreign: new Set(), linkLocal }))
  const { router, hostAddress } = store.list('uplink')[0] ?? t.fail()
  t.is(findHidingSubnet(store, host, router, linkLocal), hostAddress)
})

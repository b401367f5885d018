/** Tests of IPv6 on uplinks. */

import test from 'ava'
import { desiredState } from '../../gateway/host/desired.ts'
import { renderRuleset } from '../../gateway/host/nftables.ts'
import { proxyTarget } from '../../gateway/host/proxy-target.ts'
import { formatRuleset } from '../../gateway/host/table.ts'
import { needsPlan, planUplinks } from '../../gateway/uplink/uplink.ts'
import type { Network } from '../../topology/model.ts'
import type { Store } from '../../topology/store/store.ts'
import { FakeHost } from './fake.ts'
import { openGateway } from './start.ts'
import { deleteNetwork, host, openTopology, publish, putEndpoint, putNetwork } from './topology.ts'

const plan = (store: Store) => store.transact((draft) => planUplinks(draft, host, []))
const ipv6: Partial<Network> = { subnets6: [{ subnet: 'fd00:1::/64', gateway: 'fd00:1::1/64' }] }

test('an uplink has IPv6 while a network behind it does', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24')
    putNetwork(draft, 'blue', 'r1', '10.2.0.0/24', ipv6)
  })
  await plan(store)
  const [uplink] = store.list('uplink')
  const id = uplink?.id ?? ''
  const port = store.get('port', id)
  if (port?.kind !== 'router') return t.fail('no router port')
  t.regex(port.addresses6?.[0] ?? '', /^fd6d:6964:6fff::a9fe:[0-9a-f]+\/126$/)
  const gateway = port.neighbors6?.[0]?.address
  t.like(store.get('route', `${id}-default6`), { dst: '::/0', port: id, gateway })
  t.like(store.get('rule', `${id}-out-way-out6`), { action: { kind: 'snat' } })
  t.false(needsPlan(store, host))

  await store.transact((draft) => deleteNetwork(draft, 'blue'))
  t.true(needsPlan(store, host))
  await plan(store)
  t.is(store.get('route', `${id}-default6`), undefined)
  t.is(store.get('rule', `${id}-out-way-out6`), undefined)
  t.false(needsPlan(store, host))
})

test('an IPv6-only network gets an uplink and can publish ports', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'six', 'r1', '10.1.0.0/24', { ...ipv6, subnets: [] })
    putEndpoint(draft, 'a', 'six', undefined, [publish('tcp :::8080 80')], 'fd00:1::5/64')
  })
  await plan(store)
  const { uplinks, portMappings } = desiredState(store, host)
  t.like(portMappings, [{ address: undefined, address6: 'fd00:1::5', hostPort: 8080, port: 80 }])
  t.deepEqual(uplinks[0]?.subnets, [{ subnet: 'fd00:1::/64', gateway: 'fd00:1::1' }])
  t.deepEqual(uplinks[0]?.routes, [{ dst: 'fd00:1::/64', source: 'fd00:1::1' }])
  const id = uplinks[0]?.id ?? ''
  const toHost = store.list('route').find(({ dst }) => dst === 'fd00:1::1/128')
  t.like(toHost, { src: 'fd00:1::/64', port: id, gateway: uplinks[0]?.link6?.outside })
  const text = formatRuleset(renderRuleset({ uplinks, portMappings }, { closed: [], lan: [] }))
  t.regex(text, /meta nfproto ipv6 tcp dport 8080 counter dnat ip6 to \[fd00:1::5\]:80 /)
  t.notRegex(text, /ipv4 tcp dport/)
  t.regex(text, /ct status dnat ip6 saddr fd00:1::\/64 goto snat_to_mu/)
  t.regex(text, /ip6 daddr fd00:1::\/64 counter snat ip6 to fd00:1::1 /)
  t.deepEqual(proxyTarget(store, { uplinks, portMappings }, '::1', 8080), {
    host: 'fd00:1::5',
    port: 80,
    endpoint: 'a',
    containerPort: 80,
  })
  t.is(proxyTarget(store, { uplinks, portMappings }, '::1', 8081), undefined)
  t.false(needsPlan(store, host))
})

test('an IPv6 subnet that two routers share uses NAT66', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'six', 'r1', '10.1.0.0/24', { ...ipv6, subnets: [] })
    putNetwork(draft, 'other', 'r2', '10.2.0.0/24', { ...ipv6, subnets: [] })
    putEndpoint(draft, 'a', 'six', undefined, [publish('tcp :::8080 80')], 'fd00:1::5/64')
  })
  await plan(store)
  const { uplinks, portMappings } = desiredState(store, host)
  const inside = uplinks.find(({ router }) => router === 'r1')?.link6?.inside ?? ''
  t.like(portMappings[0], { address: undefined, address6: inside, hostPort: 8080 })
  const text = formatRuleset(renderRuleset({ uplinks, portMappings }, { closed: [], lan: [] }))
  const port = portMappings[0]?.port
  t.regex(text, new RegExp(`meta nfproto ipv6 tcp dport 8080 .* to \\[${inside}\\]:${port} `))
  t.notRegex(text, /ipv4 tcp dport/)
  const rules = store.list('rule').filter(({ chain }) => chain.endsWith('published'))
  t.like(rules, [{ action: { kind: 'dnat', targets: [{ first: 'fd00:1::5' }] } }])
  t.deepEqual(proxyTarget(store, { uplinks, portMappings }, '::1', 8080), {
    host: inside,
    port,
    endpoint: 'a',
    containerPort: 80,
  })
  t.is(proxyTarget(store, { uplinks, portMappings }, '::1', 8081), undefined)
})

test('a container keeps NAT66 when its subnet becomes routed, and a new container is routed', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', ipv6)
    putEndpoint(draft, 'old', 'red', '10.1.0.5/24', [publish('tcp 80 80')], 'fd00:1::5/64')
  })
  await plan(store)
  await store.transact((draft) => {
    const subnets = [{ subnet: '10.1.0.0/24', mode: 'routed' as const }]
    for (const uplink of draft.list('uplink'))
      draft.put('uplink', { ...uplink, egress: { subnets, endpoints: [] } })
    for (const { id } of draft.list('rule')) if (/-subnet-fd/.test(id)) draft.delete('rule', id)
    for (const { id, dst } of draft.list('route'))
      if (dst === 'fd00:1::1/128') draft.delete('route', id)
  })
  t.true(needsPlan(store, host))
  await plan(store)
  await store.transact((draft) =>
    putEndpoint(draft, 'new', 'red', '10.1.0.6/24', [publish('tcp 81 80')], 'fd00:1::6/64'),
  )
  t.false(needsPlan(store, host))
  const { portMappings, uplinks } = desiredState(store, host)
  const inside = uplinks[0]?.link6?.inside
  t.like(portMappings, [
    { hostPort: 80, address: '10.1.0.5', address6: inside, port: 80 },
    { hostPort: 81, address: '10.1.0.6', address6: 'fd00:1::6', port: 80 },
  ])
  const rule = store.list('rule').find(({ id }) => id.endsWith('-out-link6-of-old'))
  t.like(rule, { condition: { src: { is: 'fd00:1::5/128' } }, action: { kind: 'snat' } })
})

test('the host uses its link address toward containers on other hosts, also for IPv6', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', ipv6)
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [], 'fd00:1::5/64')
    draft.put('host', { id: 'host2', name: 'two' })
    planUplinks(draft, 'host2', [])
  })
  await plan(store)
  const state = desiredState(store, host)
  const outside = state.uplinks[0]?.link6?.outside
  t.deepEqual(
    state.uplinks[0]?.routes.filter(({ dst }) => dst.includes(':')),
    [
      { dst: 'fd00:1::/64', source: outside },
      { dst: 'fd00:1::5/128', source: 'fd00:1::1' },
    ],
  )
  const text = formatRuleset(renderRuleset(state, { closed: [], lan: [] }))
  t.regex(text, new RegExp(`ip6 saddr != \\{ fd00:1::1, fe80::/10 \\} .* snat ip6 to ${outside} `))
})

test('a port of a container on two networks gets separate rules for each address family', async (t) => {
  const store = await openTopology((draft) => {
    putNetwork(draft, 'red', 'r1', '10.1.0.0/24', ipv6)
    putNetwork(draft, 'blue', 'r2', '10.2.0.0/24')
    putEndpoint(draft, 'a', 'red', '10.1.0.5/24', [publish('tcp 8080 80')], 'fd00:1::5/64')
    putEndpoint(draft, 'b', 'blue', '10.2.0.5/24', [
      publish('tcp 0.0.0.0/0:8080 80'),
      publish('tcp 2001:db8::1:81 80'),
      publish('tcp ::1:82 80'),
    ])
  })
  await plan(store)
  const state = desiredState(store, host)
  const rules = formatRuleset(renderRuleset(state, { closed: [], lan: [] })).match(
    /(?<=\t\t).* dport .*(?= counter)/g,
  )
  t.deepEqual(rules, [
    'meta nfproto ipv4 tcp dport 8080',
    'meta nfproto ipv4 tcp dport 8080',
    'meta nfproto ipv6 tcp dport 8080',
  ])
  t.is(state.portMappings.find(({ hostPort }) => hostPort === 8080)?.address, '10.2.0.5')
  t.is(
    proxyTarget(store, state, '::1', 82)?.host,
    '10.2.0.5',
    'connections to [::1] are proxied over IPv4',
  )
})

test('the host forwards IPv6 only for an IPv6 uplink, and still accepts router advertisements', async (t) => {
  const fake = new FakeHost()
  fake.addLink('eth0', undefined)
  fake.kernel.set('net/ipv6/conf/all/forwarding', '0')
  fake.kernel.set('net/ipv6/conf/eth0/accept_ra', '1')
  const store = await openTopology((draft) => putNetwork(draft, 'red', 'r1', '10.1.0.0/24'))
  const { links } = fake
  const gateway = openGateway(t, { store, hostId: host, ...fake.access })
  await gateway.settled(store.revision)
  t.is(fake.kernel.get('net/ipv6/conf/all/forwarding'), '0')
  t.deepEqual(links.addresses6(), [])

  const { revision } = await store.transact((draft) =>
    putNetwork(draft, 'blue', 'r1', '10.2.0.0/24', ipv6),
  )
  await gateway.settled(revision)
  t.is(fake.kernel.get('net/ipv6/conf/all/forwarding'), '1')
  t.is(fake.kernel.get('net/ipv6/conf/eth0/accept_ra'), '2')
  t.deepEqual(
    links.addresses6().map(({ cidr }) => cidr.replace(/^fd6d.*/, 'link')),
    ['link', 'fd00:1::1/64'],
  )
  t.true(links.routes6().some(({ dst }) => dst === 'fd00:1::/64'))
  t.regex(fake.table, /ip6 saddr fd6d:6964:6fff::\S+ counter masquerade/)
  t.true(fake.commands.some((command) => command.startsWith('ip6tables')))
})

/** Packet forwarding through translated Neutron objects, on two in-memory hosts. */
import test from 'ava'
import { formatIp, parseIpv6, parseMac } from '../../../packet/address.ts'
import { buildNeighborAdvertisement, buildNeighborSolicitation } from '../../../packet/build6.ts'
import { readField } from '../../../packet/flow-key.ts'
import { aliasOf, metadataPortId } from '../../../topology/metadata.ts'
import { keyOf, put } from '../../forwarder/world.ts'
import { clientFrame } from '../../simulator/script/service.ts'
import { edge, eth, floating, icmp6, ipv4, open, udp } from './traffic.ts'
import { given, mac, network, openSync, port } from './world.ts'

test('a VM cannot spoof addresses or configure other VMs', async (t) => {
  const { send } = await open(
    port(1, 'red', '10.1.0.11', {
      allowed_address_pairs: [
        { ip_address: 'fd00::1' },
        { ip_address: '10.1.0.50', mac_address: mac(50) },
      ],
    }),
  )
  const arp = (sip: string, sha: number) =>
    eth(1, 2)(`eth_type(0x0806),arp(sip=${sip},tip=10.1.0.12,op=2,sha=${mac(sha)},tha=${mac(2)})`)
  const advertisement = (target: string) => {
    const request = {
      src: 2n,
      srcMac: parseMac(mac(2)) ?? 0,
      target: parseIpv6(target) ?? 0n,
      dst: 0n,
    }
    const flags = {
      kind: 'neighborSolicitation',
      linkMac: undefined,
      solicited: false,
      override: false,
    } as const
    return buildNeighborAdvertisement(
      { ...request, ...flags },
      { mac: parseMac(mac(1)) ?? 0, isRouter: false },
    )
  }
  const passing = [
    ...[udp('10.1.0.11', '10.1.0.12'), icmp6('fd00::1', 128)].map(eth(1, 2)),
    ...[
      eth(50, 2)(udp('10.1.0.50', '10.1.0.12')),
      arp('10.1.0.11', 1),
      arp('10.1.0.50', 50),
      advertisement('fd00::1'),
    ],
  ]
  const dropped = [
    ...[
      udp('10.1.0.99', '10.1.0.12'),
      udp('10.1.0.50', '10.1.0.12'),
      udp('0.0.0.0', '10.1.0.12'),
    ].map(eth(1, 2)),
    ...[udp('10.1.0.11', '10.1.0.12', 68), icmp6('fd00::9', 128), icmp6('fd00::1', 134)].map(
      eth(1, 2),
    ),
    ...[eth(9, 2), eth(1, 2, 5), eth(1, 2, 0)].map((wrap) => wrap(udp('10.1.0.11', '10.1.0.12'))),
    ...[arp('10.1.0.1', 1), arp('10.1.0.11', 2), advertisement('fd00::9')],
  ]
  for (const [at, bytes] of passing.entries()) t.is(send('p1', bytes).length, 1, `passing ${at}`)
  for (const [at, bytes] of dropped.entries()) t.deepEqual(send('p1', bytes), [], `dropped ${at}`)
})

test('a port without groups can use only DHCP', async (t) => {
  const { send } = await open(port(1, 'red', '10.1.0.11', { security_groups: [] }))
  t.regex(
    send('p1', clientFrame(parseMac(mac(1)) ?? 0, 'discover', new Map())).join(),
    /^p1 169\.254\.169\.254>/,
  )
  t.deepEqual(send('p2', eth(2, 1)(udp('10.1.0.12', '10.1.0.11'))), [])
})

test('a remote group includes the networks of its members, except /0', async (t) => {
  const security_group_rules = [
    { id: 'r', direction: 'ingress', ethertype: 'IPv4', remote_group_id: 'open' },
  ]
  const { send } = await open(
    given('security_groups', 'db', { security_group_rules }),
    port(1, 'red', '10.1.0.11', {
      allowed_address_pairs: [{ ip_address: '10.9.0.0/16' }, { ip_address: '0.0.0.0/0' }],
    }),
    port(2, 'red', '10.1.0.12', { security_groups: ['db'] }),
  )
  const counts = ['10.1.0.11', '10.9.3.4', '10.8.0.1'].map(
    (src) => send('p1', eth(1, 2)(udp(src, '10.1.0.12'))).length,
  )
  t.deepEqual(counts, [1, 1, 0])
})

test('VMs with the same address request metadata under different aliases', async (t) => {
  const { cluster, send } = await open(...network('blue', '10.1.0'), port(3, 'blue', '10.1.0.12'))
  const tcp = (src: string, dst: string) => `${ipv4(src, dst, 6)},tcp(src=80,dst=80),tcp_flags(0x2)`
  const id = metadataPortId('h2')
  // A flow from before the proxy started must be invalidated.
  send('p2', eth(2, 1)(tcp('10.1.0.12', '169.254.169.254')))
  cluster.put(
    put('bridge', { id, adminUp: true }),
    put('port', { id, kind: 'bridge', bridge: id, adminUp: true }),
  )
  cluster.put(put('binding', { id, host: 'h2', interface: 'proxy', tunnelKey: 99 }))
  for (const n of [2, 3]) {
    const alias = formatIp(aliasOf(cluster.topology.get('binding', `p${n}`)?.tunnelKey ?? 0, 0))
    t.deepEqual(send(`p${n}`, eth(n, 1)(tcp('10.1.0.12', '169.254.169.254'))), [
      `proxy ${alias}>169.254.169.254`,
    ])
    cluster.host('h2').datapath.inject('proxy', eth(9, 9)(tcp('169.254.169.254', alias)))
    cluster.run(20)
    t.deepEqual(
      cluster.delivered.map((delivery) => delivery.interface),
      [`p${n}`],
    )
  }
  t.deepEqual(send('p2', eth(2, 1)(tcp('10.1.0.11', '169.254.169.254'))), [])
})

test('a subport belongs to a separate network with a different physical VLAN', async (t) => {
  const provider = { 'provider:physical_network': 'lan' }
  const { send } = await open(
    ...network('red', '10.1.0', provider),
    ...network('blue', '10.2.0', { ...provider, 'provider:segmentation_id': 40 }),
    port(3, 'blue', '10.2.0.13'),
    given('trunks', 't', { port_id: 'p1', sub_ports: [{ port_id: 'p3', segmentation_id: 7 }] }),
  )
  const discover = [...clientFrame(parseMac(mac(3)) ?? 0, 'discover', new Map())]
  t.regex(
    send('p1', Uint8Array.from(discover.toSpliced(12, 0, 0x81, 0, 0, 7))).join(),
    /^p1\.7 169\./,
  )
  t.regex(
    send('p1', eth(3, 9, 7)(udp('10.2.0.13', '10.2.0.1'))).join(),
    /^physical-lan\.40 [\d.>]+$/,
  )
  t.deepEqual(send('physical-lan', eth(9, 0, 40)(udp('10.2.0.1', '10.2.0.255'))), [
    'p1.7 10.2.0.1>10.2.0.255',
  ])
  t.deepEqual(send('physical-lan', eth(9, 1)(udp('10.1.0.1', '10.1.0.11'))), [
    'p1 10.1.0.1>10.1.0.11',
  ])
  t.deepEqual(send('p1', eth(3, 9, 7)(udp('10.2.0.99', '10.2.0.1'))), [])
  t.deepEqual(send('p1', eth(1, 9, 40)(udp('10.1.0.11', '10.2.0.1'))), [])
})

test("the reply to a subport's neighbour solicitation has its tag", async (t) => {
  const { send } = await open(
    ...[port(2, 'red', 'fd00::2'), port(3, 'red', 'fd00::3')],
    given('trunks', 't', { port_id: 'p1', sub_ports: [{ port_id: 'p3', segmentation_id: 7 }] }),
  )
  const [src = 0n, target = 0n] = ['fd00::3', 'fd00::2'].map(parseIpv6)
  const request = [...buildNeighborSolicitation({ mac: parseMac(mac(3)) ?? 0, src, target })]
  t.regex(
    send('p1', Uint8Array.from(request.toSpliced(12, 0, 0x81, 0, 0, 7))).join(),
    /^p1\.7 [^,]*$/,
  )
})

test('a load balancer works on a subnet without a router', async (t) => {
  const { send } = await open(
    port(8, 'red', '10.1.0.80', { admin_state_up: false }),
    given('loadbalancers', 'l', {
      vip: { ip_address: '10.1.0.80', subnet_id: 'red', port_id: 'p8' },
      listeners: [{ id: 'l', protocol: 'UDP', protocol_port: 7, default_pool_id: 'l' }],
      pools: [
        { id: 'l', members: [{ id: 'l', ip_address: '10.1.0.12', protocol_port: 9, weight: 1 }] },
      ],
    }),
  )
  t.deepEqual(send('p1', eth(1, 8)(udp('10.1.0.11', '10.1.0.80', 7, 2000))), [
    'p2 10.1.0.80>10.1.0.12',
  ])
  t.deepEqual(send('p2', eth(2, 8)(udp('10.1.0.12', '10.1.0.80', 2000, 9))), [
    'p1 10.1.0.80>10.1.0.11',
  ])
})

test("a floating IP is reached by an operator's router on the external network, as for BGP", async (t) => {
  const { cluster, send } = await open(
    ...edge,
    given('floatingips', 'f', { ...floating, fixed_ip_address: '10.1.0.11' }),
  )
  const own = { kind: 'router', router: 'own', adminUp: true } as const
  cluster.put(
    put('router', { id: 'own', adminUp: true }),
    put('port', { id: 'a', kind: 'bridge', bridge: 'public', adminUp: true, peer: 'b' }),
    put('port', { ...own, id: 'b', peer: 'a', mac: mac(20), addresses: ['203.0.113.1/24'] }),
    put('port', {
      ...own,
      id: 'up',
      mac: mac(21),
      addresses: ['198.51.100.1/24'],
      neighbors: [{ address: '198.51.100.2', mac: mac(22) }],
    }),
  )
  cluster.bind('up', 'h2')
  t.deepEqual(send('up', eth(22, 21)(udp('198.51.100.2', '203.0.113.11'))), [
    'p1 198.51.100.2>10.1.0.11',
  ])
  t.deepEqual(send('p1', eth(1, 5)(udp('10.1.0.11', '198.51.100.2'))), [
    'up 203.0.113.11>198.51.100.2',
  ])
})

test('a router with SNAT lets no packet out with an untranslated source', async (t) => {
  const { cluster, send } = await open(...edge)
  const stations = [{ mac: mac(22), addresses: ['203.0.113.9'] }]
  cluster.put(put('port', { id: 'up', kind: 'bridge', bridge: 'public', adminUp: true, stations }))
  cluster.bind('up', 'h1')
  const out = (packet: string) => send('p1', eth(1, 5)(packet))
  t.deepEqual(out(udp('10.1.0.11', '203.0.113.9', 7, 2000)), ['up 203.0.113.2>203.0.113.9'])
  for (const protocol of [4, 41, 47, 50, 132])
    t.deepEqual(out(ipv4('10.1.0.11', '203.0.113.9', protocol)), [], `protocol ${protocol}`)
})

for (const client of [1, 3])
  test(`an internal VM on ${client === 1 ? 'another' : 'the same'} host reaches a forwarded port`, async (t) => {
    const port_forwardings = [
      { protocol: 'tcp', external_port: 80, internal_port: 7, internal_ip_address: '10.1.0.12' },
    ]
    const security_group_rules = [{ id: 'r', direction: 'egress', ethertype: 'IPv4' }]
    const { cluster, send } = await open(
      ...edge,
      given('floatingips', 'f', { ...floating, port_forwardings }),
      given('security_groups', 'client', { security_group_rules }),
      port(client, 'red', '10.1.0.20', { security_groups: ['client'] }),
    )
    // The first port is in the host's SNAT port block, and the second port is rewritten.
    for (const own of [2000, 60_000]) {
      const syn = `${ipv4('10.1.0.20', '203.0.113.11', 6)},tcp(src=${own},dst=80),tcp_flags(0x2)`
      const [seen] = cluster
        .exchange(`p${client}`, eth(client, 5)(syn), 200)
        .map((delivery) => readField(keyOf(delivery.frame), 'tpSrc'))
      const reply = `${ipv4('10.1.0.12', '203.0.113.2', 6)},tcp(src=7,dst=${seen}),tcp_flags(0x12)`
      for (let times = 0; times < 2; times++)
        t.deepEqual(send('p2', eth(2, 5)(reply)), [`p${client} 203.0.113.11>10.1.0.20`])
    }
  })

test("a port that only claims to be a router's gateway is ignored", async (t) => {
  const { store, apply } = await openSync()
  const claim = { device_owner: 'network:router_gateway', device_id: 'edge', updated_at: '2030' }
  await apply(...edge, ...network('own', '203.0.113'), port(7, 'own', '203.0.113.2', claim))
  t.deepEqual(
    store.list('route').map((route) => route.port),
    ['p6:router'],
  )
})

test('a thousand forwarded ports reach a thousand servers, which can reply', async (t) => {
  const server = (n: number) => `10.8.${n >> 7}.${(n & 127) + 1}`
  const port_forwardings = Array.from({ length: 1_000 }, (_, n) => ({
    protocol: 'udp',
    external_port: 1_000 + n,
    internal_port: 7,
    internal_ip_address: server(n),
  }))
  const routes = [{ destination: '10.8.0.0/16', nexthop: '10.1.0.12' }]
  const { send, health } = await open(
    ...edge,
    given('routers', 'edge', { gw_port_id: 'p6', routes }),
    given('floatingips', 'f', { ...floating, port_forwardings }),
    port(2, 'red', '10.1.0.12', { port_security_enabled: false }),
    port(9, 'public', '203.0.113.9'),
  )
  t.deepEqual(await health.problems(), [])
  for (const n of [0, 250, 999]) {
    t.deepEqual(send('p9', eth(9, 6)(udp('203.0.113.9', '203.0.113.11', 1_000 + n, 2_000))), [
      `p2 203.0.113.9>${server(n)}`,
    ])
    t.deepEqual(send('p2', eth(2, 5)(udp(server(n), '203.0.113.9', 2_000, 7))), [
      'p9 203.0.113.11>203.0.113.9',
    ])
  }
})

test('a port of another mechanism driver is reached by the physical network', async (t) => {
  const security_group_rules = [
    { id: 'r', direction: 'ingress', ethertype: 'IPv4', remote_group_id: 'open' },
  ]
  const { send } = await open(
    ...network('red', '10.1.0', { 'provider:physical_network': 'lan' }),
    given('security_groups', 'db', { security_group_rules }),
    port(2, 'red', '10.1.0.12', { security_groups: ['db'] }),
    port(3, 'red', '10.1.0.13', { 'binding:vif_type': 'hw_veb' }),
  )
  t.deepEqual(send('physical-lan', eth(3, 2)(udp('10.1.0.13', '10.1.0.12'))), [
    'p2 10.1.0.13>10.1.0.12',
  ])
  t.deepEqual(send('p1', eth(1, 3)(udp('10.1.0.11', '10.1.0.13'))), [
    'physical-lan 10.1.0.11>10.1.0.13',
  ])
  t.deepEqual(send('physical-lan', eth(4, 2)(udp('10.1.0.14', '10.1.0.12'))), [])
})

test('rules and forwardings that an earlier version accepted without effect are reported', async (t) => {
  const rule = { id: 'r', direction: 'ingress', ethertype: 'IPv4', port_range_min: 80 }
  const forwarding = { external_port: 80, internal_port: 7, internal_ip_address: '10.1.0.12' }
  for (const [change, reason] of [
    [
      given('security_groups', 'g', { security_group_rules: [{ ...rule, protocol: 'dccp' }] }),
      /rule r allows nothing/,
    ],
    [
      given('floatingips', 'f', {
        ...floating,
        port_forwardings: [{ ...forwarding, protocol: 'sctp' }],
      }),
      /203\.0\.113\.11 cannot forward sctp/,
    ],
  ] as const)
    t.regex(JSON.stringify(await (await open(...edge, change)).health.problems()), reason)
})

test('a public VIP that moves to the router of its first member is announced', async (t) => {
  const balancer = (members: readonly object[]) =>
    given('loadbalancers', 'l', {
      revision_number: 1 + members.length,
      vip: { ip_address: '203.0.113.80', subnet_id: 'public', port_id: 'p8' },
      listeners: [{ id: 'l', protocol: 'UDP', protocol_port: 7, default_pool_id: 'l' }],
      pools: [{ id: 'l', members }],
    })
  const { cluster, send, change } = await open(
    ...edge,
    ...network('public', '203.0.113', { 'provider:physical_network': 'lan' }),
  )
  const fields = `sip=203.0.113.1,tip=203.0.113.80,op=1,sha=${mac(9)},tha=00:00:00:00:00:00`
  const resolve = () =>
    cluster
      .exchange('physical-lan', eth(9, 0)(`eth_type(0x0806),arp(${fields})`), 200)
      .filter((delivery) => readField(keyOf(delivery.frame), 'arpOp') === 2)
      .map((delivery) => readField(keyOf(delivery.frame), 'arpSha'))
  await change(port(8, 'public', '203.0.113.80', { admin_state_up: false }), balancer([]))
  t.deepEqual(resolve(), [parseMac(mac(8))])
  await change(
    balancer([{ id: 'm', ip_address: '10.1.0.12', protocol_port: 9, weight: 1, subnet_id: 'red' }]),
  )
  t.deepEqual(resolve(), [parseMac(mac(6))])
  t.deepEqual(send('physical-lan', eth(9, 6)(udp('203.0.113.1', '203.0.113.80', 7, 2000))), [
    'p2 203.0.113.1>10.1.0.12',
  ])
})

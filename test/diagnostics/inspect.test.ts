/** The descriptions behind `midonet ps`, `midonet inspect` and the console, and the exchange of their traffic. */

import test, { type ExecutionContext } from 'ava'
import type { InspectRequest } from '../../api/inspect.ts'
import type { Flow } from '../../api/inspect-view.ts'
import { formatContainers, formatInspected } from '../../cli/midonet/inspect-view.ts'
import { Reports } from '../../diagnostics/console/reports.ts'
import { combineFlows } from '../../diagnostics/inspect/connections.ts'
import { describeObject } from '../../diagnostics/inspect/details.ts'
import { listInventory } from '../../diagnostics/inspect/inventory.ts'
import { lookUp, unknownName } from '../../diagnostics/inspect/lookup.ts'
import { formatPublished } from '../../diagnostics/inspect/published.ts'
import { describeRule } from '../../diagnostics/inspect/rule-text.ts'
import { hold } from '../../driver/model/endpoint/refilter.ts'
import { joinGroups, type Line, numbered } from '../../driver/model/policy/security-group.ts'
import { announceAgent } from '../../topology/host-format.ts'
import type { Condition, PortMapping } from '../../topology/model.ts'
import { conditionSchema } from '../../topology/schema/policy.ts'
import { type HostReport, reportLimits } from '../../topology/schema/report.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import { selectorOf } from '../driver/selector.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { eventually } from '../wait.ts'

const idOf = (n: number) => n.toString(16).padStart(2, '0').repeat(32)
const tcp = (port: number): Condition => ({
  protocol: { is: 6 },
  dstPorts: { is: { first: port, last: port } },
})
const accept = { kind: 'accept' } as const
const drop = { kind: 'drop' } as const
const time = (second: number) => new Date(second * 1000).toISOString()

function putChain(draft: Draft, name: string, ...lines: readonly Line[]): void {
  draft.put('chain', { id: name, name })
  for (const rule of numbered(name, lines)) draft.put('rule', rule)
}

/** The containers by the last byte of their address: name, host, network and groups. */
const containers = {
  2: ['web', 'h1', 1],
  3: ['db', 'h2', 1, 'db'],
  4: ['web', 'h2', 1],
  5: ['web', 'h1', 2],
  6: ['job', 'h2', 2],
  7: ['job', 'h3', 2],
} as const

async function world(t: ExecutionContext, change: (draft: Draft) => void = () => {}) {
  const store = await openMemoryStore()
  t.teardown(() => store.close())
  const names = new Map([
    ['n1', 'shop'],
    ['n2', 'back\u001b[2J'],
  ])
  await store.transact((draft) => {
    for (const id of ['h1', 'h2', 'h3']) draft.put('host', { id, name: id })
    draft.put('router', { id: 'r', name: 'edge', adminUp: true })
    for (const n of [1, 2]) {
      const id = `n${n}`
      const gateway = `10.${n}.0.1/24`
      draft.put('bridge', { id, adminUp: true })
      draft.put('port', { id: `${id}r`, kind: 'bridge', bridge: id, adminUp: true, peer: `r${id}` })
      draft.put('port', {
        id: `r${id}`,
        kind: 'router',
        router: 'r',
        adminUp: true,
        peer: `${id}r`,
        mac: `02:00:00:00:01:0${n}`,
        addresses: [gateway],
      })
      draft.put('network', {
        id,
        bridge: id,
        router: 'r',
        routerPort: `r${id}`,
        internal: true,
        ownsBridge: true,
        gatewayMode: 'virtual',
        mtu: 1500,
        options: {},
        subnets6: [],
        subnets: [{ subnet: `10.${n}.0.0/24`, gateway }],
      })
    }
    putChain(draft, 'db', [tcp(5432), accept])
    for (const [byte, [name, host, n, ...groups]] of Object.entries(containers)) {
      const id = idOf(Number(byte))
      const address = `10.${n}.0.${byte}/24`
      const membership = groups.length > 0 && joinGroups(draft, { id, address }, groups)
      names.set(id, name)
      draft.put('port', { id, kind: 'bridge', bridge: `n${n}`, adminUp: true, ...membership })
      draft.put('binding', { id, host, interface: `mn${byte}` })
      draft.put('endpoint', {
        id,
        network: `n${n}`,
        host,
        mac: `02:00:00:00:00:0${byte}`,
        address,
        publications: byte === '2' ? [mapping(8080, 80)] : [],
        ...(groups.length > 0 && { securityGroups: groups }),
      })
    }
    change(draft)
  })
  const inventory = listInventory(store, names, 'h1', selectorOf(store, names))
  const inspect = (
    name: string,
    more: Partial<InspectRequest> = {},
    flows: readonly Flow[] = [],
  ) => {
    const { found, notes = [] } = lookUp(inventory, { name, ...more }) ?? {}
    if (found === undefined) throw unknownName(inventory, { name, ...more })
    const connections = combineFlows(inventory, [{ host: 'h1', flows }])
    const sources = {
      reader: store,
      names,
      inventory,
      traffic: { connections, incompleteHosts: [] },
    }
    return formatInspected(describeObject(sources, found, notes), 10_000)
  }
  return { store, inventory, inspect }
}

function mapping(hostPort: number, port: number, more: Partial<PortMapping> = {}): PortMapping {
  return { protocol: 'tcp', hostAddress: '0.0.0.0', hostPort, port, ...more }
}

function flow(more: Partial<Flow>): Flow {
  const ends = { from: 'web', to: 'db', src: '10.1.0.2', dst: '10.1.0.3' }
  const result = { verdict: 'passed', cause: '', packets: 3, last: time(5) }
  return { ...ends, protocol: 'tcp', port: 5432, ...result, ...more }
}

test('ps has a row for each network of a container, and escapes control characters', async (t) => {
  const { inventory } = await world(t)
  const rows = formatContainers(inventory.containers, true).map((row) => row.split(/ {2,}/))
  t.deepEqual(rows.slice(0, 2), [
    ['CONTAINER', 'HOST', 'NETWORK', 'ADDRESSES', 'PORTS', 'GROUPS'],
    ['db', 'h2', 'shop', '10.1.0.3', '-', 'db'],
  ])
  t.deepEqual(rows[5], [
    'web',
    'h1',
    'shop',
    '10.1.0.2',
    '0.0.0.0:8080->80/tcp, [::]:8080->80/tcp',
    '-',
  ])
  t.is(rows.length, 7)
  t.is(inventory.containers.length, 5)
  t.false(rows.join().includes('\u001b'))
})

test('published ports use the notation of docker ps', (t) => {
  const range = [1, 0, 2].map((at) => mapping(9000 + at, 90 + at, { protocol: 'udp' }))
  const bound = [
    mapping(53, 53, { hostAddress: '127.0.0.1' }),
    mapping(54, 53, { hostAddress: 'fd00::1' }),
  ]
  t.deepEqual(formatPublished([...range, ...bound, mapping(9003, 93)]), [
    '127.0.0.1:53->53/tcp',
    '[fd00::1]:54->53/tcp',
    '0.0.0.0:9000-9002->90-92/udp',
    '0.0.0.0:9003->93/tcp',
  ])
  t.deepEqual(
    formatPublished([mapping(80, 80), mapping(80, 80, { hostAddress: '::' }), mapping(81, 80)]),
    ['0.0.0.0:80->80/tcp', '[::]:80->80/tcp', '0.0.0.0:81->80/tcp'],
  )
})

test('a container is described with its policy, its limit and its connections', async (t) => {
  const { inspect } = await world(t, (draft) => {
    draft.put('qosPolicy', {
      id: 'slow',
      bandwidth: { kbps: 2500 },
      outboundBandwidth: { kbps: 64 },
    })
    putChain(draft, 'smtp', [{ src: { is: '10.1.0.0/24' } }, drop])
    putChain(
      draft,
      'guard',
      [tcp(25), { kind: 'jump', chain: 'smtp' }],
      [undefined, accept],
      [tcp(1), drop],
    )
    draft.put('bridge', { id: 'n1', adminUp: true, qosPolicy: 'slow' })
    draft.put('router', { id: 'r', name: 'edge', adminUp: true, inboundChain: 'guard' })
  })
  const flows = [flow({}), flow({ to: 'job', dst: '10.2.0.6' })]
  t.is(
    inspect('db', {}, flows),
    `Container db on host h2

Network shop
  Addresses        10.1.0.3
  MAC address      02:00:00:00:00:03
  Host interface   mn3
  Published ports  none
  Bandwidth limit  ingress 64 kbit/s, egress 2.5 Mbit/s
  Security groups  db
  Inbound          accept replies        (default)
                   accept tcp 5432       (group db)
                   drop everything else  (default)
  Outbound         accept replies     (default)
                   accept everything  (group db)
  Network rules    jump to chain smtp for tcp 25    (chain guard, inbound on router edge)
                     drop traffic from 10.1.0.0/24  (chain smtp, inbound on router edge)
                   accept everything                (chain guard, inbound on router edge)

Recent connections
  LAST     FROM  TO  PORT      PACKETS  VERDICT
  5 s ago  web   db  tcp 5432  3        allowed

Other objects with this name
  security group db: midonet inspect --type group db`,
  )
})

test('the policy shows observe mode, a held endpoint and a chain that is set on the port', async (t) => {
  const { inspect } = await world(t, (draft) => {
    draft.put('chain', { id: 'db', name: 'db', observes: true })
    hold(draft, idOf(6))
    putChain(draft, 'own', [tcp(22), drop])
    draft.put('port', {
      id: idOf(4),
      kind: 'bridge',
      bridge: 'n1',
      adminUp: false,
      inboundChain: 'own',
    })
  })
  t.regex(inspect('db'), /drop everything else +\(default; observe mode, not enforced\)/)
  t.regex(
    inspect('10.2.0.6'),
    /drop everything else +\(the labels are not.*\n +Outbound +.*\n +drop everything else/,
  )
  t.regex(
    inspect('10.1.0.4'),
    /State +down.*Inbound +not filtered\n +Outbound +drop tcp 22 +\(chain own\)/s,
  )
})

test('the text of a rule depends on every field of its condition', async (t) => {
  const store = await openMemoryStore()
  t.teardown(() => store.close())
  const ports = { first: 1, last: 2 }
  const mac = { address: '02:00:00:00:00:01' }
  const values: Required<Condition> = {
    invert: true,
    fragments: 'header',
    dstRewritten: true,
    isEstablished: true,
    dnsNames: { names: ['a.example', 'b.example'], isTls: false },
    serverName: 'a.example',
    flow: { is: 'return' },
    ...{
      inPorts: { is: ['p'] },
      outPorts: { is: ['p'] },
      traversed: { is: { kind: 'port', id: 'p' } },
    },
    inPortGroup: { is: 'g' },
    outPortGroup: { is: 'g' },
    portGroup: { is: 'g' },
    ethType: { is: 0x806 },
    ethSrc: { is: mac },
    ethDst: { is: mac },
    vlan: { is: 7 },
    tos: { is: 4 },
    protocol: { is: 17 },
    srcPorts: { is: ports },
    dstPorts: { is: ports },
    ...{
      src: { is: '10.0.0.0/8' },
      dst: { is: '10.0.0.0/8' },
      srcGroup: { is: 'g' },
      dstGroup: { is: 'g' },
    },
    icmpDataSrc: { is: '10.0.0.0/8' },
    icmpDataDst: { is: '10.0.0.0/8' },
  }
  const text = (condition: object) =>
    describeRule(store, new Map(), {
      id: 'r',
      chain: 'c',
      position: 1,
      action: accept,
      condition: conditionSchema.parse(condition),
    })
  const texts = Object.entries(values).flatMap(([field, value]) => [
    text({ [field]: value }),
    ...(typeof value === 'object' && 'is' in value
      ? [text({ [field]: { ...value, not: true } })]
      : []),
  ])
  t.deepEqual([...new Set([text({}), ...texts])], ['accept everything', ...texts])
  t.is(
    text({ protocol: { is: 1 }, srcPorts: { is: { first: 8, last: 8 } } }),
    'accept icmp of type 8',
  )
  t.is(
    text({ ...tcp(22), tos: { is: 4 }, invert: true }),
    'accept everything except tcp 22 with TOS 4',
  )
})

test('a name resolves to the local container, and errors name the alternatives', async (t) => {
  const { inspect } = await world(t, (draft) => putChain(draft, 'shop'))
  t.regex(inspect('web'), /^Container web on host h1\n.*midonet inspect --host h2 web$/s)
  t.regex(inspect('web', { host: 'h2' }), /^Container web on host h2/)
  t.regex(inspect(idOf(7).slice(0, 6)), /^Container job on host h3/)
  t.regex(
    inspect('shop', { type: 'network' }),
    /^Network shop\n.*Gateways +10.1.0.1\n.*\n +db +h2/s,
  )
  t.regex(inspect('db-out'), /^Security group db\n +Members +db on h2\n +Inbound +accept tcp 5432/)
  for (const [request, message] of [
    [{ name: 'job' }, /ambiguous.*\n.* --host h2 job\n.* --host h3 job$/],
    [{ name: 'shop' }, /ambiguous.*\n.* --type network shop\n.* --type group shop$/],
    [{ name: 'wbe' }, /is named wbe; did you mean web\?/],
    [{ name: 'edge' }, /it is the router of network .*, network shop$/],
    [{ name: 'nothing' }, /midonet ps --all/],
    [
      { name: 'web', type: 'network' },
      /no network is named web; there is a container web on host h1/,
    ],
    [
      { name: 'db', host: 'h1' },
      /no container on host h1 is named db; there is a container db on host h2/,
    ],
  ] as const)
    t.throws(() => inspect(request.name, request), { message })
})

test('a CNI container is found by a prefix of its id', async (t) => {
  const { inventory } = await world(t)
  const name = idOf(0xab)
  const containers = inventory.containers.slice(0, 1).map((container) => ({ ...container, name }))
  t.is(lookUp({ ...inventory, containers }, { name: name.slice(0, 12) })?.found.name, name)
})

test('only chains that can be groups are listed, and a group includes its outbound chain', async (t) => {
  const { inventory } = await world(t, (draft) => {
    for (const name of ['spare', 'helper']) putChain(draft, name)
    putChain(draft, 'guard', [undefined, { kind: 'jump', chain: 'helper' }])
    draft.put('router', { id: 'r', adminUp: true, inboundChain: 'guard' })
  })
  t.deepEqual(
    inventory.groups.map(({ name, isUsed, outbound }) => [name, isUsed, outbound?.name]),
    [
      ['db', true, 'db-out'],
      ['spare', false, undefined],
    ],
  )
})

test('a load balancer is found by its name, its pool and its VIP', async (t) => {
  const { inspect, inventory } = await world(t, (draft) => {
    const common = { loadBalancer: 'lb', adminUp: true }
    const pool = 'pool'
    draft.put('loadBalancer', { id: 'lb', name: 'front', router: 'r', adminUp: true })
    draft.put('healthMonitor', {
      id: 'm',
      kind: 'tcp',
      delaySeconds: 5,
      timeoutSeconds: 3,
      maxRetries: 2,
      adminUp: true,
    })
    draft.put('balancerPool', { id: pool, name: 'site', healthMonitor: 'm', ...common })
    draft.put('vip', {
      id: 'v',
      pool,
      address: '203.0.113.7',
      protocol: 'tcp',
      port: 80,
      persistence: 'none',
      ...common,
    })
    const member = { pool, port: 81, weight: 1, adminUp: true }
    draft.put('poolMember', { id: 'a', address: '10.1.0.4', status: 'inactive', ...member })
  })
  // A flow has the name of its VIP, which can also be that of a container.
  const text = inspect('front', {}, [flow({ to: 'db', dst: '203.0.113.7', port: 80 })])
  t.regex(text, /^Load balancer front on router edge\n\nPool site\n +VIPs +tcp 203.0.113.7:80/)
  t.regex(
    text,
    /every 5 s, timeout 3 s, inactive after 2 failures\n.*10.1.0.4:81 +web on h2 +weight 1 +inactive/,
  )
  t.regex(text, /web +front \(203.0.113.7\) +tcp 80/)
  const toVip = [flow({ to: 'site', dst: '203.0.113.7', port: 80 })]
  t.regex(
    inspect('10.1.0.4', {}, toVip),
    /web +front \(203.0.113.7\)/,
    'a member lists the traffic of its pool',
  )
  const isolated = {
    ...inventory,
    networks: inventory.networks.map((network) => ({ ...network, routers: [] })),
  }
  t.deepEqual(combineFlows(isolated, [{ host: 'h1', flows: toVip }])[0]?.server, {
    type: 'outside',
    name: '203.0.113.7',
  })
  for (const name of ['site', '203.0.113.7']) t.regex(inspect(name), /^Load balancer front/)
  t.regex(inspect('10.1.0.4'), /front +site +tcp 203.0.113.7:80 +inactive/)
})

test('a connection that two hosts report is listed once, and its denial wins', async (t) => {
  const { inventory } = await world(t)
  const denied = flow({ verdict: 'refused', cause: 'a rule', last: time(1) })
  const others = [
    flow({ src: '10.1.0.4', last: time(4) }),
    flow({ from: '192.0.2.9', src: '192.0.2.9', last: time(3) }),
    flow({ from: 'host', src: '10.1.0.1', last: time(2.5) }),
    flow({ to: '10.1.0.1', dst: '10.1.0.1', last: time(2) }),
  ]
  const reports = [
    { host: 'h1', flows: [flow({}), ...others] },
    { host: 'h2', flows: [denied] },
  ]
  for (const all of [reports, reports.toReversed()])
    t.deepEqual(
      combineFlows(inventory, all).map(({ client, server, verdict, host }) => [
        client.type === 'container' ? client.host : client.type,
        ...[server.type, verdict, host],
      ]),
      [
        ['h2', 'container', 'passed', 'h1'],
        ['outside', 'container', 'passed', 'h1'],
        ['host', 'container', 'passed', 'h1'],
        ['h1', 'gateway', 'passed', 'h1'],
        ['h1', 'container', 'refused', 'h2'],
      ],
    )
})

test('a report is bounded', async (t) => {
  const since = time(0)
  const { store } = await world(t, (draft) => {
    for (const id of ['h1', 'h2']) announceAgent(draft, id, since)
    draft.put('reportRequest', { id: 'h2', host: 'h2' })
  })
  const allowed = Array.from({ length: 500 }, (_, port) =>
    flow({ port, last: new Date().toISOString() }),
  )
  const report: HostReport = {
    id: 'h1',
    host: 'h1',
    version: '',
    datapath: '',
    store: '',
    hasMoreTalks: false,
    problems: [],
    tunnels: [],
    sessions: [],
    refused: [],
    talks: [],
    traffic: { allowed, isComplete: true },
  }
  new Reports(scopeOf(t), store, 'h1', async () => report)
  const stored = () => store.get('hostReport', 'h1')
  await eventually(t, () => stored()?.traffic.allowed.length, reportLimits.allowed)
  t.like(stored()?.traffic, { isComplete: false })
})

test('the exchange of reports runs only while a console is open', async (t) => {
  const { store } = await world(t, (draft) => {
    for (const id of ['h1', 'h2']) announceAgent(draft, id, '2026-01-01T00:00:00.000Z')
  })
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const report: HostReport = {
    id: 'h1',
    host: 'h1',
    version: '',
    datapath: '',
    store: '',
    hasMoreTalks: false,
    problems: [],
    tunnels: [],
    sessions: [],
    refused: [],
    talks: [],
    traffic: { allowed: [], isComplete: true },
  }
  const reports = new Reports(scope, store, 'h1', async () => report)
  const passes = () => scope.counters.get('console-reports')?.passes
  await clock.advance(60_000)
  t.is(passes(), 1)
  await reports.collect()
  await clock.advance(1_000)
  t.is(store.list('reportRequest').length, 1)
  await clock.advance(60_000)
  t.is(store.list('reportRequest').length, 0)
  const before = passes()
  await clock.advance(60_000)
  t.is(passes(), before)
})

test('a denial that both hosts report is on the host of the server, whichever has counted it last', async (t) => {
  const { inventory } = await world(t)
  const denial = (host: string, second: number) => {
    const ends = {
      from: 'web',
      to: 'db',
      src: '10.1.0.2',
      dst: '10.1.0.3',
      protocol: 'tcp',
      port: 80,
    }
    const flow: Flow = { ...ends, verdict: 'refused', cause: 'db', packets: 1, last: time(second) }
    return { host, flows: [flow] }
  }
  for (const reports of [
    [denial('h1', 2), denial('h2', 1)],
    [denial('h1', 1), denial('h2', 2)],
  ])
    for (const ordered of [reports, reports.toReversed()])
      t.like(combineFlows(inventory, ordered), [{ host: 'h2', last: time(2) }])
})

/** The diagnostics of network policies: traces, denied lookups, the lines of flows, and their metrics. */
import test, { type ExecutionContext } from 'ava'
import { destinationText } from '../../api/inspect-text.ts'
import type { Flow } from '../../api/inspect-view.ts'
import { Client } from '../../cli/client.ts'
import { describeChanges } from '../../diagnostics/events/describe.ts'
import { combineFlows } from '../../diagnostics/inspect/connections.ts'
import { listInventory } from '../../diagnostics/inspect/inventory.ts'
import { Metrics } from '../../diagnostics/status/metrics.ts'
import { reconcileServicePort } from '../../driver/service-port.ts'
import type { JudgedQuery, ResolvedName } from '../../policy/dns/lookups.ts'
import { dnsProxyPortId } from '../../topology/policy/dns-proxy.ts'
import { isIngressChain } from '../../topology/policy/ids.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { traceBetween } from '../../trace/between.ts'
import { DeniedLookups, limits } from '../../traffic/denied-lookups.ts'
import { describeLookup, describeVerdict } from '../../traffic/describe.ts'
import { chooseFlows, containersIn } from '../../traffic/history/list.ts'
import { PeerNames } from '../../traffic/peer-name.ts'
import { openSession } from '../cli/bench.ts'
import {
  dockerId,
  endpointBody,
  hostId,
  joinBody,
  networkBody,
  startAgent,
} from '../driver/agent.ts'
import { dockerContainer } from '../driver/fake-docker.ts'
import { forwarderOf } from '../driver/forwarder-of.ts'
import { selectorOf } from '../driver/selector.ts'
import { scopeOf } from '../runtime/scope.ts'
import { coreOf } from './core.ts'
import { directoryOf, worldOf } from './trace-world.ts'

const shop = dockerId(1)
const app = dockerId(11)
const db = dockerId(12)
const names = new Map([
  [shop, 'shop'],
  [app, 'app'],
  [db, 'db'],
])
type Options = Readonly<Record<string, string>>

/** Puts `app` (10.1.0.2) and `db` (10.1.0.3) on one network, with the options of their policies. */
async function world(t: ExecutionContext, ofApp: Options, ofDb: Options = {}) {
  const agent = await startAgent(t)
  const { store } = agent
  const must = async (name: string, body: object) => {
    const { body: response } = await agent.call(`NetworkDriver.${name}`, body)
    if (response?.Err !== undefined) throw new RangeError(String(response.Err))
  }
  const interfaces = [{ name: 'eth0', mtu: 1500, up: true, addresses: ['192.0.2.1/24'] }]
  await store.transact((draft) => draft.put('host', { id: hostId, name: 'h', interfaces }))
  await must('CreateNetwork', networkBody({ id: shop, subnet: '10.1.0.0/24' }))
  for (const [id, address, given] of [
    [app, '10.1.0.2/24', ofApp],
    [db, '10.1.0.3/24', ofDb],
  ] as const) {
    const Options = {
      ...Object.fromEntries(
        Object.entries(given).map(([key, value]) => [`org.midonet.${key}`, value]),
      ),
      'com.docker.network.endpoint.dnsservers': [dnsProxyAddress],
    }
    await must('CreateEndpoint', { ...endpointBody(shop, id, address), Options })
    const container = dockerContainer(id, names.get(id) ?? '', { endpoint: id, network: shop })
    agent.docker.owners.set(id, { container, network: 'shop' })
    await must('Join', { ...joinBody(shop, id), SandboxKey: `/var/run/docker/netns/${id}` })
  }
  // There is no uplink, so `db` is the next hop for all other addresses.
  await store.transact((draft) => {
    const { router = '', routerPort: port = '' } = draft.get('network', shop) ?? {}
    const hop = { action: 'port', port, gateway: '10.1.0.3', weight: 100 } as const
    draft.put('route', { id: 'default', router, src: '0.0.0.0/0', dst: '0.0.0.0/0', ...hop })
  })
  /** Traces from `app`, which has resolved `resolved`. No address is open, and `host` is where the trace runs. */
  const trace = (to: string, resolved: readonly ResolvedName[] = [], host = hostId) => {
    const lookups = {
      resolvedBy: () => resolved,
      expiredNamesOf: () => [],
      namesOf: (_: string, at: string) =>
        resolved.flatMap((entry) => (entry.address === at ? entry.name : [])),
    }
    const seen = { ...worldOf(store, forwarderOf(store)), hostId: host }
    return traceBetween(seen, { ...directoryOf(store, names), lookups }, { from: 'app', to })
  }
  return { ...agent, trace }
}

test('each list that denies is named, and an allowed request has its entries', async (t) => {
  const { trace } = await world(
    t,
    { egress: 'internet db:80-81' },
    { ingress: 'internet app:80 app:83' },
  )
  t.is(
    (await trace('db:82')).verdict,
    "app cannot reach db:82: not in its egress list, nor in the destination's ingress list",
  )
  t.is((await trace('db:83')).verdict, 'app cannot reach db:83: not in its egress list')
  const denied = await trace('db:81')
  t.like(denied, {
    verdict: "app cannot reach db:81: not in the destination's ingress list",
    notes: [],
  })
  t.regex(
    denied.text,
    /egress list of app: allowed by "db:80-81"\n.*\n.*of db: no entry matches in "internet app:80 app:83"/,
  )
  t.deepEqual((await trace('db:80')).entries, [
    { direction: 'egress', entry: 'db:80-81' },
    { direction: 'ingress', entry: 'app:80' },
  ])
})

test('a line of flows has both lists, whichever of them is in observe mode', async (t) => {
  const modes: readonly Options[] = [{}, { observe: 'true' }]
  for (const ofApp of modes)
    for (const ofDb of modes) {
      const { store } = await world(
        t,
        { egress: 'db:80', ...ofApp },
        { ingress: 'app:81', ...ofDb },
      )
      const naming = { reader: store, names, peers: new PeerNames(store, names) }
      const deniedBy = async (port: number, list: string, from = app) => {
        const line = await describeVerdict(naming, worldOf(store, forwarderOf(store)), {
          client: { port: from, address: '10.1.0.2' },
          server: { port: '', address: '10.1.0.3' },
          cause: { reason: 'rule-drop', by: `policy:${list}:0-0` },
          ...{ protocol: 6, port, dnsNames: [], verdict: 'denied' },
          ...{ connections: 1, packets: 1, firstMs: 0, lastMs: 0 },
        })
        return line.deniedBy?.join()
      }
      t.is(await deniedBy(80, 'ingress'), 'ingress')
      t.is(await deniedBy(81, 'egress'), 'egress')
      t.is(await deniedBy(82, 'observe' in ofApp ? 'ingress' : 'egress'), 'egress,ingress')
      t.is(await deniedBy(82, 'egress', 'removed'), 'egress')
    }
})

test('a member of a pool is judged at the load balancer', async (t) => {
  const { trace, store } = await world(t, { ingress: 'app:80' }, { ingress: 'app:80' })
  await store.transact((draft) => {
    const up = { loadBalancer: 'lb', adminUp: true }
    draft.put('loadBalancer', {
      id: 'lb',
      router: draft.get('network', shop)?.router ?? '',
      adminUp: true,
    })
    draft.put('balancerPool', { id: 'p', ...up })
    draft.put('poolMember', {
      id: 'm',
      pool: 'p',
      address: '10.1.0.3',
      port: 80,
      weight: 1,
      adminUp: true,
    })
    const vip = { address: '10.9.0.1', protocol: 'tcp', port: 80, persistence: 'none' } as const
    draft.put('vip', { id: 'v', pool: 'p', ...up, ...vip })
  })
  const { text, notes, result } = await trace('10.9.0.1:80')
  t.is(result, 'reachable', text)
  t.deepEqual(notes, ['Allowed by ingress entry "app:80".'])
  t.regex(
    text,
    /ingress list: allowed by "app:80".*ingress list of db: already allowed at the load balancer/s,
  )
  await store.transact((draft) => {
    draft.put('poolMember', {
      id: 'm',
      pool: 'p',
      address: '10.1.0.2',
      port: 80,
      weight: 1,
      adminUp: true,
    })
  })
  const toItself = await trace('10.9.0.1:80')
  t.is(toItself.result, 'reachable', toItself.text)
})

test('a name that was not looked up is denied only if its address does not matter', async (t) => {
  const { trace } = await world(t, { egress: 'api.example.com:443 44.0.0.0/8:22' })
  t.like((await trace('example.com:22')).typedVerdict, { cause: { lookup: 'example.com' } })
  t.is((await trace('api.example.com:80')).result, 'unreachable')
  t.is((await trace('api.example.com:22')).result, 'unknown')
  t.deepEqual((await trace('api.example.com:443')).entries, [
    { direction: 'egress', entry: 'api.example.com:443' },
  ])
})

test('a listed name whose address is not open has its own cause', async (t) => {
  const { trace } = await world(t, { egress: '*.example.com:443' })
  for (const [address, cause] of [
    ['192.0.2.1', /"\*.example.com:443" never opens an address of the host/],
    ['169.254.9.9', /never opens a reserved address/],
    ['10.7.0.1', /is a wildcard, which never opens a private address/],
    ['44.1.0.1', /only after the container has looked it up$/],
  ] as const) {
    const resolved = [{ name: 'a.example.com', address, expiresMs: 1 }]
    for (const to of ['a.example.com', address]) {
      t.regex((await trace(`${to}:443`, resolved)).verdict, cause)
      t.regex((await trace(`${to}:80`, resolved)).verdict, /not in its egress list$/)
    }
  }
})

test('another host does not claim a denial that depends on lookups', async (t) => {
  const { trace } = await world(t, { egress: '*.example.com:443' })
  t.regex((await trace('44.1.0.1:443', [], 'other')).verdict, /lookups of app are not known here/)
  for (const to of ['44.1.0.1:80', '10.7.0.1:443'])
    t.is((await trace(to, [], 'other')).result, 'unreachable')
})

test('a query bypasses the egress list, but needs the proxy', async (t) => {
  const { trace } = await world(t, { egress: 'none' })
  t.regex((await trace(`${dnsProxyAddress}:53/udp`)).verdict, /: the DNS proxy is not running$/)
})

test('observe mode is noted, with a doubt if lookups are unknown', async (t) => {
  const { trace } = await world(t, { egress: 'db.example.com:80', observe: 'true' })
  t.like(await trace('db:80'), {
    result: 'reachable',
    notes: ['Without observe mode, the connection would be denied.'],
  })
  t.deepEqual((await trace('db:80', [], 'other')).notes, [
    'Without observe mode, the connection may be denied.',
  ])
})

const query = (name: string, more: Partial<JudgedQuery> = {}): JudgedQuery => ({
  endpoint: app,
  name,
  verdict: 'denied',
  ...more,
})

test('denied lookups are combined by name, and only made-up names are aggregated', (t) => {
  const denied = new DeniedLookups({ searchOf: () => ['corp.example'], peersOf: () => [] })
  denied.add(query('example.com', { verdict: 'allowed' }), 0)
  t.true(denied.isEmpty)
  for (const nowMs of [0, 5]) denied.add(query('example.com.au'), nowMs)
  denied.add(query('example.com.au.corp.example'), 0)
  t.deepEqual(denied.take(limits.waitMs - 1), [])
  t.like(denied.take(limits.waitMs), [
    { name: 'example.com.au', queries: 2, firstMs: 0, lastMs: 5 },
    { name: '', queries: 1 },
  ])
  t.true(denied.isEmpty)
})

test('a name with a search domain is listed unless the container also asks for its stem', (t) => {
  const denied = new DeniedLookups({ searchOf: () => ['corp.example'], peersOf: () => [] })
  denied.add(query('api.test', { endpoint: db, verdict: 'allowed' }), 0)
  for (const stem of ['nexus.eu', 'api.test', 'late.test'])
    denied.add(query(`${stem}.corp.example`), 0)
  denied.add(query('late.test', { verdict: 'allowed' }), 5)
  t.deepEqual(
    denied.take(limits.waitMs).map(({ name }) => name),
    ['nexus.eu.corp.example', 'api.test.corp.example', ''],
  )
})

test('each container has a quota of denied names for each period', (t) => {
  const denied = new DeniedLookups({ searchOf: () => ['corp.example'], peersOf: () => [] })
  for (let n = 0; n < 1_000; n++) denied.add(query(`n${n}.example.com`), 0)
  denied.add(query('other.example.com', { endpoint: db }), 0)
  const taken = denied.take(0, true)
  t.is(taken.length, limits.listed + 2)
  t.like(taken.slice(-2), [
    { name: '', queries: 1_000 - limits.listed },
    { name: 'other.example.com' },
  ])
  const late = [limits.periodMs - 1, limits.periodMs].flatMap((nowMs) => {
    denied.add(query('late.example.com'), nowMs)
    return denied.take(nowMs, true)
  })
  t.like(late, [{ name: '' }, { name: 'late.example.com' }])
})

const lookupOf = (name: string) => ({
  endpoint: app,
  name,
  isObserved: false,
  queries: 1,
  firstMs: 0,
  lastMs: 0,
})

test('a container has ten names in the metrics, until it is removed', async (t) => {
  const { store, call } = await world(t, { egress: 'none' })
  const scope = scopeOf(t)
  const metrics = new Metrics(scope, { ...coreOf(scope, store), sections: () => ({}) })
  metrics.countLookups(Array.from({ length: 30 }, (_, n) => lookupOf(`n${n}.example.com`)))
  const series = async () => (await metrics.text()).match(/^midonet_container_refused_lookups.*/gm)
  t.is((await series())?.length, 11)
  t.regex((await series())?.at(-1) ?? '', /name="",verdict="refused"\} 20$/)
  await call('NetworkDriver.DeleteEndpoint', { NetworkID: shop, EndpointID: app })
  t.is(await series(), null)
})

test('the name of a denied lookup does not pass for a container', async (t) => {
  const { store } = await world(t, { egress: 'none' })
  const naming = { reader: store, names, peers: new PeerNames(store, names) }
  const [short, long] = ['db', 'db.example.com'].map((name) => ({
    ...describeLookup(naming, lookupOf(name)),
    packets: 1,
    first: '2026-01-01T00:00:00Z',
    last: '2026-01-01T00:00:00Z',
  }))
  if (short === undefined || long === undefined) return t.fail()
  t.deepEqual(chooseFlows([], [long], { to: 'db' }), [])
  const ofRemoved = { ...long, from: 'shop-api-1' }
  const containersOf = (name: string) =>
    selectorOf(store).findPast(name, containersIn([ofRemoved]))?.containers ?? []
  const count = (from: string) => chooseFlows([], [ofRemoved], { from }, containersOf).length
  t.deepEqual(['api', 'shop', 'ap', 'db'].map(count), [1, 1, 0, 0])
  t.deepEqual(chooseFlows([], [long], { to: 'DB.example.com.' }), [long])
  const inventory = listInventory(store, names, hostId, selectorOf(store, names))
  t.like(combineFlows(inventory, [{ host: 'h', flows: [short] }]), [
    { server: { type: 'outside' } },
  ])
})

test("a connection between hosts keeps the names and entries of its client's host", async (t) => {
  const { store } = await world(t, {})
  const inventory = listInventory(store, names, hostId, selectorOf(store, names))
  const atServer: Flow = {
    from: 'app',
    to: 'db',
    src: '10.1.0.2',
    dst: '10.1.0.3',
    protocol: 'tcp',
    port: 80,
    verdict: 'passed',
    cause: '',
    allowedBy: 'ingress entry "app"',
    packets: 1,
    last: '2',
  }
  const allowedBy = `egress entry "a.example.com" and ${atServer.allowedBy}`
  const dnsNames = ['a', 'b', 'c'].map((label) => `${label}.example.com`)
  const allowingEntries = [{ direction: 'egress', entry: 'a.example.com' } as const]
  const reports = [
    { host: 'h2', flows: [atServer] },
    { host: 'h', flows: [{ ...atServer, allowedBy, allowingEntries, dnsNames, last: '1' }] },
  ]
  for (const order of [reports, reports.toReversed()])
    t.like(combineFlows(inventory, order), [{ allowedBy, allowingEntries, dnsNames, last: '2' }])
  t.is(
    destinationText({ ...atServer, to: 'db', dnsNames }),
    `${dnsNames.join(' or ')} (db, by lookup)`,
  )
})

test('the port of the DNS proxy is no container, network or event', async (t) => {
  const { store } = await world(t, {})
  const before = listInventory(store, names, hostId, selectorOf(store, names))
  const events: unknown[] = []
  store.watch(({ changes }) => void events.push(describeChanges(store, changes)))
  const binding = { id: dnsProxyPortId(hostId), host: hostId, interface: 'midonet-dns' }
  await reconcileServicePort(store, binding, true)
  t.deepEqual(listInventory(store, names, hostId, selectorOf(store, names)), before)
  await reconcileServicePort(store, binding, false)
  t.deepEqual(events, [[], []])
})

test('the CLI cannot change the objects of a list, and warns before it replaces one', async (t) => {
  const { store, apiSocketPath: socketPath } = await world(t, {}, { ingress: 'app:80' })
  const client = new Client({ socketPath })
  t.teardown(() => client.close())
  const messages: string[] = []
  const { run } = openSession(client, false, { report: (message) => messages.push(message) })
  const chain = store.list('chain').find(({ id }) => isIngressChain(id))?.id
  const rule = store.list('rule').find((rule) => rule.chain === chain)
  const group = store.list('addressGroup')[0]
  const { revision } = store
  for (const command of [
    `chain ${chain} add rule type accept`,
    `chain ${chain} set observe true`,
    `chain ${chain} delete rule ${rule?.id}`,
    `delete chain ${chain}`,
    `ip-address-group ${group?.id} add ip address 10.1.0.9`,
  ])
    t.regex(await run(command), /belongs to a network policy and is read-only/, command)
  t.is(store.revision, revision)
  await run(`chain create name own; bridge ${shop} port ${db} set outfilter own`)
  t.regex(messages.join('\n'), /replaces the network policy of container/)
})

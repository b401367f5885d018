/** The report of a run, from the forwarder's reports to its files and its text. */

import { readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import {
  formatAllowOptions,
  formatListFile,
  formatTraffic,
  statusOf,
} from '../../cli/midonet/report-view.ts'
import type { Denial } from '../../forwarder/observe/denials.ts'
import type { ConnectionRoute } from '../../forwarder/observe/report.ts'
import type { SeenServerName } from '../../forwarder/tls/seen-names.ts'
import type { JudgedQuery } from '../../policy/dns/lookups.ts'
import { chooseSubnet } from '../../policy/job/subnet.ts'
import { RecentContainers } from '../../policy/recent.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Scope } from '../../runtime/scope.ts'
import { parseList } from '../../topology/policy/list.ts'
import { LookupMonitor } from '../../traffic/monitor.ts'
import { findRun } from '../../traffic/report/feature.ts'
import { limits, Recorder } from '../../traffic/report/recorder.ts'
import { linesMax } from '../../traffic/report/run.ts'
import { endedMax } from '../../traffic/report/runs.ts'
import { TrafficStream } from '../../traffic/stream.ts'
import { selectorOf } from '../driver/selector.ts'
import { storeWithNetwork } from '../policy/store.ts'
import { directoryOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { Reports } from './reports.ts'

const resolved = [
  { name: 'a.example.com', address: '44.1.0.1', expiresMs: 0 },
  { name: 'b.example.com', address: '44.1.0.1', expiresMs: 0 },
  { name: 'c.example.com', address: '44.1.0.3', expiresMs: 0 },
]
const times = { firstMs: 0, lastMs: 0 }

/** A host whose containers have resolved the names above. The endpoint `NAME.N` belongs to the container `NAME`. */
async function hostOf(t: ExecutionContext) {
  const store = await storeWithNetwork()
  const recent = new RecentContainers(store, {
    resolvedBy: () => resolved,
    expiredNamesOf: () => [],
    namesOf: (_, at) => resolved.flatMap(({ name, address }) => (address === at ? name : [])),
  })
  store.watch(({ changes }) => recent.apply(changes))
  const sources = {
    reports: new Reports(),
    queries: new Emitter<JudgedQuery>(),
  }
  const clock = new VirtualClock()
  const folder = directoryOf(t)
  const root = scopeOf(t, { clock })
  const nameOf = (endpoint: string) => endpoint.split('.')[0] ?? ''
  const startAgent = () => {
    const scope = new Scope(root)
    const monitor = new LookupMonitor(scope, sources.queries, {
      searchOf: () => ['corp.test'],
      peersOf: () => [],
    })
    const recorder = new Recorder(scope, {
      ...sources,
      stream: new TrafficStream(scope, sources.reports, recent),
      store,
      recent,
      selector: selectorOf(store),
      folder,
      hostId: 'h1',
      hostAddresses: () => [],
      deniedLookups: monitor.unabridged,
      read: async (endpoints) => monitor.flush(endpoints),
      nameOf,
      containerOf: (endpoint) => ({ id: `f00d${nameOf(endpoint)}`, service: undefined }),
      searchOf: () => ['corp.test'],
      offerFor: () => undefined,
      nameUpdates: new Emitter(),
    })
    return {
      scope,
      report: (name: string) => recorder.report(findRun(recorder.runs, selectorOf(store), name)),
    }
  }
  let count = 0
  const join = (id: string, sandbox = id) =>
    store.transact((draft) => {
      const mac = `02:00:00:00:${(++count).toString(16).padStart(4, '0').replace(/../, '$&:')}`
      draft.put('port', { id, kind: 'bridge', bridge: 'n', adminUp: true })
      draft.put('endpoint', {
        id,
        network: 'n',
        host: 'h1',
        mac,
        publications: [],
        sandbox,
        policy: { egress: [] },
      })
    })
  const leave = (id: string) =>
    store.transact((draft) => {
      draft.delete('endpoint', id)
      draft.delete('port', id)
    })
  const connect = (
    from: string,
    dst: string,
    dstPort: number,
    more: Partial<ConnectionRoute> = {},
  ) => {
    const sent = { protocol: 6, src: '10.1.0.2', dst, srcPort: 4000, dstPort }
    const route = { from, sent, trip: { there: { typedSteps: [] } } as never, ...more }
    sources.reports.send({ forwarded: [{ id: 0, route, connections: 2, packets: 50, ...times }] })
  }
  const deny = (from: string, dst: string, port: number, more: Partial<Denial> = {}) => {
    const ends = { from, to: '', src: '10.1.0.2', dst, protocol: 6, port, srcPort: 4000 }
    const denial = { reason: 'rule-reject', by: '', isObserved: false, packets: 1 } as const
    sources.reports.send({ denials: [{ ...ends, ...denial, ...times, ...more }] })
  }
  const hello = (dst: string, name: string, verdict: SeenServerName['verdict'], port = 443) =>
    sources.reports.send({
      serverNames: [
        { from: 'job', src: '10.1.0.2', dst, port, name, verdict, connections: 3, ...times },
      ],
    })
  const agent = startAgent()
  await join('job')
  return { ...sources, clock, folder, root, agent, startAgent, join, leave, connect, deny, hello }
}

test('a report counts each rejected SYN as a connection, and omits what no filter has denied', async (t) => {
  const { agent, connect, deny } = await hostOf(t)
  connect('job', '44.1.0.3', 443)
  connect('job', '44.1.0.1', 80)
  connect('job', '169.254.0.53', 53)
  deny('job', '44.1.0.3', 22)
  deny('job', '44.1.0.3', 22, { packets: 4 })
  deny('job', '10.1.0.1', 53, { protocol: 17 })
  deny('job', '44.1.0.9', 0, { protocol: 47 })
  deny('job', '10.1.0.9', 80, { reason: 'arp-timeout' })
  deny('job', '44.1.0.9', 80, { reason: 'rule-observed', isObserved: true })
  deny('other', '44.1.0.9', 80)
  const report = await agent.report('job')
  t.deepEqual(formatTraffic(report), [
    'allowed  a.example.com:80        2 connections (by lookup; same address as b.example.com)',
    'allowed  c.example.com:443       2 connections (by lookup)',
    'denied   44.1.0.9 (protocol 47)  1 packet',
    'denied   c.example.com:22        5 connections',
    'denied   host:53/udp             1 packet',
  ])
  t.deepEqual(report.lines[0]?.dnsNames, ['a.example.com', 'b.example.com'])
  t.is(statusOf(report), 1)
})

test('a report has the checked connections without a hello, in either order', async (t) => {
  const { agent, startAgent, connect, hello, leave } = await hostOf(t)
  const open = (dst: string) => {
    for (let n = 0; n < 2; n++) connect('job', dst, 443, { isInspected: true })
  }
  hello('44.1.0.1', 'unresolved.example.com', 'allowed')
  open('44.1.0.1')
  open('44.1.0.3')
  hello('44.1.0.3', 'c.example.com', 'allowed')
  const lines = [
    'allowed  a.example.com:443           1 connection (no data; by lookup; same address as b.example.com)',
    'allowed  c.example.com:443           3 connections',
    'allowed  c.example.com:443           1 connection (no data; by lookup)',
    'allowed  unresolved.example.com:443  3 connections',
  ]
  t.deepEqual(formatTraffic(await agent.report('job')), lines)
  await leave('job')
  await agent.scope.close()
  t.deepEqual(formatTraffic(await startAgent().report('job')), lines)
})

test('a report that has lost server names is incomplete, and invents no silent connections', async (t) => {
  const { agent, connect, hello } = await hostOf(t)
  connect('job', '44.1.0.1', 443, { isInspected: true })
  hello('', '', 'allowed', 0)
  t.like(await agent.report('job'), {
    isComplete: false,
    notes: [{ code: 'too-many' }],
    lines: [{ destination: '', count: 3 }, undefined],
  })
})

test('a report counts inspected connections only by their server names', async (t) => {
  const { agent, connect, hello } = await hostOf(t)
  connect('job', '44.1.0.1', 443, { isInspected: true })
  hello('44.1.0.1', 'b.example.com', 'allowed')
  hello('44.1.0.1', 'evil.example.net', 'denied')
  hello('44.1.0.3', '', 'denied')
  t.deepEqual(formatTraffic(await agent.report('job')), [
    'allowed  b.example.com:443     3 connections',
    'denied   c.example.com:443     3 connections (no TLS server name)',
    'denied   evil.example.net:443  3 connections (TLS server name)',
  ])
})

test('a report suggests a check of the name only where it would allow the connections', async (t) => {
  const { agent, connect, hello } = await hostOf(t)
  hello('44.1.0.1', 'b.example.com', 'observed')
  hello('44.1.0.3', '', 'observed', 22)
  hello('44.1.0.3', 'c.example.com', 'observed', 8443)
  hello('44.1.0.3', '', 'observed', 8443)
  hello('44.1.0.9', 'unresolved.example.com', 'observed')
  connect('job', 'fd00::1', 80, { observedBy: '' })
  const report = await agent.report('job')
  const entries = [
    'b.example.com:443',
    'c.example.com:22',
    'c.example.com:8443',
    '[fd00::1]:80',
    '44.1.0.9:443',
  ]
  t.deepEqual(parseList(formatListFile(report), 'egress'), entries)
  t.deepEqual(formatAllowOptions(report).slice(-2), [
    "  --allow '[fd00::1]:80' \\",
    '  --allow 44.1.0.9:443',
  ])
  t.is(statusOf(report), 0)
})

test('the list of a run without traffic denies everything', async (t) => {
  const { agent } = await hostOf(t)
  t.deepEqual(parseList(formatListFile(await agent.report('job')), 'egress'), [])
})

test('a report has all pending lookups, except those that the C library has made up', async (t) => {
  const { agent, queries } = await hostOf(t)
  const ask = (name: string, verdict: JudgedQuery['verdict'], isIncidental = false) =>
    queries.emit({ endpoint: 'job', name, verdict, isIncidental })
  ask('a.example.com.corp.test', 'denied')
  ask('a.example.com', 'allowed')
  ask('1.0.1.44.in-addr.arpa', 'denied', true)
  t.like(await agent.report('job'), { hasDenials: false })
  for (let n = 0; n < 40; n++) ask(`${n}\u001b.example.net`, 'denied')
  const report = await agent.report('job')
  t.true(report.isComplete)
  t.is(report.lines.length, 41)
  t.regex(formatTraffic(report)[0] ?? '', /^allowed +a.example.com +1 lookup$/)
  t.false(formatTraffic(report).join().includes('\u001b'))
})

test('the limits and losses of one run leave the others complete', async (t) => {
  const { agent, join, connect, deny, reports } = await hostOf(t)
  await join('noisy')
  for (let port = 1; port <= linesMax + 10; port++) connect('noisy', '44.1.0.3', port)
  deny('noisy', '44.1.0.9', 22)
  reports.send({
    losses: [
      { port: 'noisy', of: 'sent' },
      { port: 'job', of: 'received' },
    ],
  })
  const noisy = await agent.report('noisy')
  t.like(noisy.notes, [{ code: 'too-many' }, { code: 'overload' }])
  t.like(noisy.lines.slice(linesMax), [
    { destination: '', count: 20 },
    { destination: '44.1.0.9:22' },
  ])
  t.is(statusOf(await agent.report('job')), 0)
})

test('a report is incomplete after a restart of the worker, and without a sensor', async (t) => {
  const { agent, reports } = await hostOf(t)
  reports.send({ epoch: 1 })
  t.deepEqual((await agent.report('job')).notes, [])
  reports.send({ epoch: 2, hasSensor: false })
  const report = await agent.report('job')
  t.like(report.notes, [{ code: 'agent-down' }, { code: 'no-sensor' }])
  t.is(statusOf(report), 3)
})

test('a run spans the networks of its container, and the next start begins another', async (t) => {
  const { agent, clock, join, leave, connect } = await hostOf(t)
  connect('job', '44.1.0.3', 80)
  await leave('job')
  connect('job', '44.1.0.3', 80)
  await clock.advance(limits.lineMs)
  await join('job.2', 'job')
  connect('job.2', '44.1.0.3', 80)
  t.like(await agent.report('job'), { ended: undefined, lines: [{ count: 6 }] })
  await leave('job.2')
  await join('job.3')
  t.deepEqual((await agent.report('job')).lines, [])
  t.throws(() => agent.report('jbo'), {
    message: /jbo has no report on this host; did you mean job/,
  })
})

test('reports survive a restart of the agent, which the running ones have missed', async (t) => {
  const { agent, startAgent, root, folder, join: enter, leave, connect } = await hostOf(t)
  await enter('done')
  for (const id of ['job', 'done']) connect(id, '44.1.0.3', 80)
  await leave('done')
  const before = await agent.report('done')
  await agent.scope.close()
  writeFileSync(join(folder, 'damaged'), '{"key":')
  const next = startAgent()
  t.deepEqual(await next.report('f00ddone'), before)
  t.like(await next.report('job'), {
    ended: undefined,
    notes: [{ code: 'agent-down' }],
    lines: [{ count: 2 }],
  })
  t.regex(root.warnings.join(), /malformed file/)
  t.throws(() => next.report('f00d'), { code: 'CONFLICT' })
  await next.scope.close()
})

test('a host keeps a bounded number of ended runs, and one of each container', async (t) => {
  const { agent, clock, folder, join, leave } = await hostOf(t)
  const run = async (ids: readonly string[]) => {
    for (const id of ids) await join(id).then(() => leave(id))
    await clock.advance(3 * limits.lineMs)
  }
  await run(['first', ...Array.from({ length: 20 }, (_, n) => `loop.${n}`)])
  t.is(readdirSync(folder).length, 3)
  await run(Array.from({ length: endedMax }, (_, n) => `c${n}`))
  t.is(readdirSync(folder).length, endedMax + 1)
  t.throws(() => agent.report('first'), { code: 'NOT_FOUND' })
  t.like(await agent.report('job'), { container: 'job' })
  await agent.scope.close()
})

test("a job's subnet avoids the blocks in use, but not the default route", (t) => {
  t.is(chooseSubnet(['0.0.0.0/0', '128.0.0.0/1', 'fd00::/64'], 1), '172.16.208.8/29')
  t.is(chooseSubnet(['172.16.223.249/29', '172.16.208.3/32'], 511), '172.16.208.8/29')
  t.is(chooseSubnet(['172.16.0.0/12'], 0), '10.255.192.0/29')
  t.is(
    chooseSubnet(['172.16.0.0/12', '198.18.0.0/15', '100.64.0.0/10', '10.0.0.0/8'], 0),
    undefined,
  )
})

test('a silent connection needs no unchecked entry beside a checked one', (t) => {
  const line = (serverName: 'seen' | 'missing' | 'silent', entry: string) =>
    ({
      verdict: 'allowed',
      destination: entry,
      count: 1,
      unit: 'connections',
      serverName,
      entries: [entry],
    }) as const
  const lines = [
    ...[line('silent', 'a.example:8443'), line('seen', 'a.example:8443/tls')],
    ...[line('missing', 'b.example:443/tcp'), line('seen', 'b.example:443')],
    line('silent', 'c.example:443'),
  ]
  const report = {
    container: 'job',
    id: '',
    started: '',
    hasDenials: false,
    isComplete: true,
    notes: [],
    lines,
  }
  t.deepEqual(parseList(formatListFile(report), 'egress'), [
    'a.example:8443/tls',
    'b.example:443/tcp',
    'c.example:443',
  ])
})

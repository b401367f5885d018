/** The lines of `midonet flows` for connections whose TLS server name is read, from the forwarder's reports. */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import type { FlowFilter } from '../../api/diagnostics.ts'
import { decisionText, destinationText } from '../../api/inspect-text.ts'
import { formatFlows } from '../../cli/midonet/flow-view.ts'
import type { SeenServerName } from '../../forwarder/tls/seen-names.ts'
import { RecentContainers } from '../../policy/recent.ts'
import { Scope } from '../../runtime/scope.ts'
import { Gaps } from '../../traffic/history/gaps.ts'
import { limits as historyLimits } from '../../traffic/history/history.ts'
import { TrafficRecord } from '../../traffic/history/record.ts'
import { firstLines, limits, repeatsNames } from '../../traffic/history/server-names.ts'
import { TrafficStream } from '../../traffic/stream.ts'
import { worldOf } from '../diagnostics/trace-world.ts'
import { forwarderOf } from '../driver/forwarder-of.ts'
import { selectorOf } from '../driver/selector.ts'
import { seed } from '../effort.ts'
import fc from '../fast-check.ts'
import { storeWithNetwork } from '../policy/store.ts'
import { directoryOf, scopeOf } from '../runtime/scope.ts'
import { Reports } from './reports.ts'

const [a, b, unresolved] = ['a.example.com', 'b.example.net', 'c.example.net']
const [src, dst] = ['10.1.0.2', '44.1.0.1']
const names = new Map([
  ['app', 'app'],
  ['noisy', 'noisy'],
])

/** A host whose container `app` has resolved `a` and `b` to one address. */
async function hostOf(t: ExecutionContext, stateDir = directoryOf(t)) {
  const store = await storeWithNetwork()
  await store.transact((draft) => {
    draft.put('port', { id: 'app', kind: 'bridge', bridge: 'n', adminUp: true })
    const policy = { egress: [`${a}:443/tls`, '*.example.net:443/tls'] }
    const place = { network: 'n', host: 'h1', mac: '02:00:00:00:00:02' }
    draft.put('endpoint', { id: 'app', ...place, publications: [], policy })
  })
  const lookups = { resolvedBy: () => [], expiredNamesOf: () => [], namesOf: () => [a, b] }
  const recent = new RecentContainers(store, lookups)
  const reports = new Reports()
  const root = scopeOf(t)
  const startAgent = () => {
    const scope = new Scope(root)
    const gaps = new Gaps(scope, { stateDir, runDir: stateDir })
    const record = new TrafficRecord(scope, {
      stateDir,
      gaps,
      trace: worldOf(store, forwarderOf(store)),
      names,
      recent,
      selector: selectorOf(store),
      namesSettled: async () => {},
      onDenied() {},
      onUsed() {},
    })
    new TrafficStream(scope, reports, recent).watch((events) => record.add(events))
    return { scope, record, gaps }
  }
  let agent = startAgent()
  let nowMs = Date.now() - 60_000
  const times = () => {
    nowMs += 100
    return { firstMs: nowMs, lastMs: nowMs }
  }
  const flows = async (filter: FlowFilter = {}) => {
    await agent.record.settled()
    return agent.record.list(filter)
  }
  const seen = (name: string, more: Partial<SeenServerName> = {}): SeenServerName => {
    const ends = { from: 'app', src, dst, port: 443 }
    return { ...ends, name, verdict: 'allowed', connections: 1, ...times(), ...more }
  }
  return {
    reports,
    flows,
    seen,
    gaps: () => agent.gaps.list().map(({ first, last, ...gap }) => gap),
    /** Returns the destination, the connections and the packets of each line. */
    lines: async (filter?: FlowFilter) =>
      (await flows(filter))
        .map((flow) => `${destinationText(flow)}: ${flow.connections ?? '-'} ${flow.packets}`)
        .sort(),
    hello: (name: string, more?: Partial<SeenServerName>) =>
      reports.send({ serverNames: [seen(name, more)] }),
    sense(connections: number, packets: number, isInspected = true) {
      const sent = { protocol: 6, src, dst, srcPort: 4000, dstPort: 443 }
      const trip = { there: { typedSteps: [] } } as never
      const route = { from: 'app', sent, trip, ...(isInspected && { isInspected }) }
      reports.send({ forwarded: [{ id: 1, route, connections, packets, ...times() }] })
    },
    denySyn() {
      const ends = { from: 'app', to: '', src, dst, protocol: 6, port: 443, srcPort: 4000 }
      const cause = { reason: 'rule-reject', by: '', isObserved: false } as const
      reports.send({ denials: [{ ...ends, ...cause, packets: 1, ...times() }] })
    },
    async restart() {
      await agent.scope.close()
      agent = startAgent()
    },
  }
}

const denied = { verdict: 'denied', isByName: true } as const
const unattributed = `${dst} (not attributed to a name)`

for (const order of ['before', 'after'])
  test(`the only name of an address has its packets, if it arrives ${order} them`, async (t) => {
    const host = await hostOf(t)
    if (order === 'before') host.hello(b, { connections: 2 })
    host.sense(2, 20)
    if (order === 'after') host.hello(b, { connections: 2 })
    host.sense(0, 5)
    t.deepEqual(await host.lines(), [`${b} (${dst}): 2 25`])
    t.deepEqual(await host.lines({ to: a }), [])
  })

test('each name of an address has its connections and its entry, and none has the packets', async (t) => {
  const host = await hostOf(t)
  host.hello(a)
  host.sense(4, 100)
  host.hello(unresolved, { connections: 2 })
  host.hello(a)
  t.deepEqual(await host.lines(), [
    `${unattributed}: - 96`,
    `${a} (${dst}): 2 2`,
    `${unresolved} (${dst}): 2 2`,
  ])
  const decisionsFor = async (to: string) => (await host.flows({ to })).map(decisionText)
  t.deepEqual(await decisionsFor(a), [`allowed by egress entry "${a}:443/tls"`])
  t.deepEqual(await decisionsFor(unresolved), ['allowed by egress entry "*.example.net:443/tls"'])
  t.deepEqual(await decisionsFor(b), [])
})

test('a connection whose name is unknown keeps the packets from the only known name', async (t) => {
  const host = await hostOf(t)
  host.sense(0, 50)
  t.deepEqual(await host.lines(), [`${a} or ${b} (${dst}, by lookup): - 50`])
  host.sense(1, 10)
  host.hello(a)
  t.deepEqual(await host.lines(), [`${unattributed}: - 59`, `${a} (${dst}): 1 1`])
})

test('the handshakes of denied names are not listed as allowed', async (t) => {
  const host = await hostOf(t)
  host.sense(2, 6)
  host.hello('evil.example.org', denied)
  host.hello('', denied)
  t.deepEqual(
    (await host.flows()).map(({ verdict, serverName }) => [verdict, serverName]),
    [
      ['refused', undefined],
      ['refused', 'evil.example.org'],
    ],
  )
})

test('a name keeps its line across a restart, with the connections made meanwhile', async (t) => {
  const host = await hostOf(t)
  host.sense(1, 10)
  host.hello(a)
  await host.restart()
  host.sense(0, 1)
  host.hello(a, { connections: 3 })
  t.deepEqual(await host.lines(), [`${a} (${dst}): 4 11`])
  await host.restart()
  host.hello(b)
  host.sense(0, 1)
  t.deepEqual(await host.lines(), [
    `${unattributed}: - 7`,
    `${a} (${dst}): 4 4`,
    `${b} (${dst}): 1 1`,
  ])
})

test('the denial of an address and its server names replace each other', async (t) => {
  const host = await hostOf(t)
  const verdicts = async () => (await host.flows()).map(({ verdict }) => verdict)
  host.denySyn()
  host.sense(1, 10)
  host.hello(a)
  t.deepEqual(await verdicts(), ['passed'])
  t.is((await host.flows({ dropped: true })).length, 1)
  host.denySyn()
  t.deepEqual(await verdicts(), ['refused'])
})

test('an unchecked connection has all names of the lookups, and is marked', async (t) => {
  const host = await hostOf(t)
  host.sense(1, 10, false)
  const flows = await host.flows()
  t.like(flows, [{ dnsNames: [a, b], serverName: undefined }])
  const response = { flows, isCut: false }
  t.true(formatFlows(response, false).includes(`${a} or ${b} (${dst}, by lookup)`))
  t.regex(formatFlows(response, false, 100), /a\.example\.com\? \+1 .*\n\? marks a name/)
})

test('a line of an earlier release remains beside the lines with names', async (t) => {
  const stateDir = directoryOf(t)
  const last = new Date(Date.now() - 3_600_000).toISOString()
  const ends = { from: 'app', to: dst, src, dst, protocol: 'tcp', port: 443, dnsNames: [a] }
  const line = { ...ends, verdict: 'passed', cause: '', packets: 7, first: last, last }
  writeFileSync(join(stateDir, 'allowed-traffic'), `${JSON.stringify(line)}\n`)
  const host = await hostOf(t, stateDir)
  host.sense(1, 10)
  host.hello(b)
  t.deepEqual(await host.lines(), [`${a} (${dst}, by lookup): - 7`, `${b} (${dst}): 1 10`])
})

test('the many names of one container are a gap, and displace no line of another', async (t) => {
  const host = await hostOf(t)
  host.hello(a)
  const serverNames = Array.from({ length: 2 * historyLimits.kept }, (_, n) =>
    host.seen(`${n}.example.net`, { from: 'noisy', firstMs: Date.now(), lastMs: Date.now() }),
  )
  host.reports.send({ serverNames })
  const flows = await host.flows()
  t.is(flows.length, limits.names + 1)
  t.deepEqual(host.gaps(), [{ code: 'too-many-names', container: 'noisy' }])
  const first = firstLines(flows, 100)
  t.is(first.length, 100)
  t.is(first.at(-1)?.serverName, a)
})

test("the forwarder's losses of names are gaps", async (t) => {
  const host = await hostOf(t)
  host.hello('', { src: '', dst: '', port: 0 })
  await host.flows()
  host.reports.send({ losses: [{ port: 'noisy', of: 'sent' }] })
  t.deepEqual(host.gaps(), [
    { code: 'too-many-names', container: 'app' },
    { code: 'overload', container: 'noisy' },
  ])
})

test("the server's host does not repeat a connection without its name", async (t) => {
  const host = await hostOf(t)
  host.hello(a)
  const flows = await host.flows()
  const isRepeated = repeatsNames(flows.map((flow) => ({ ...flow, host: 'client' })))
  for (const { serverName, connections, ...nameless } of flows) {
    t.true(isRepeated(nameless, 'server'))
    t.false(isRepeated(nameless, 'client'))
    t.false(isRepeated({ ...nameless, verdict: 'refused' }, 'server'))
  }
})

test(`no name has more than its own traffic, whatever is late or lost (SEED=${seed})`, async (t) => {
  const anyConnection = fc.record({
    name: fc.constantFrom(a, a, b, unresolved),
    packets: fc.integer({ min: 3, max: 50 }),
    hello: fc.constantFrom('early', 'late', 'last', 'lost'),
  })
  const property = fc.asyncProperty(fc.array(anyConnection, { maxLength: 5 }), async (all) => {
    const host = await hostOf(t)
    const sent = new Map<string, number>()
    const check = async () => {
      for (const { serverName, packets } of await host.flows())
        if (serverName !== undefined) t.true(packets <= (sent.get(serverName) ?? 0), serverName)
    }
    for (const { name, packets, hello } of all) {
      sent.set(name, (sent.get(name) ?? 0) + packets)
      if (hello === 'early') host.hello(name)
      await check()
      host.sense(1, packets)
      await check()
      if (hello === 'late') host.hello(name)
    }
    for (const { name, hello } of all) if (hello === 'last') host.hello(name)
    await check()
    const flows = await host.flows()
    const sum = (counts: readonly { packets: number }[]) =>
      counts.reduce((total, { packets }) => total + packets, 0)
    t.is(sum(flows), sum(all))
    for (const name of sent.keys())
      t.is(
        flows.find(({ serverName }) => serverName === name)?.connections ?? 0,
        all.filter((one) => one.name === name && one.hello !== 'lost').length,
      )
  })
  await fc.assert(property, { numRuns: 50 })
})

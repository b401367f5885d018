/** The record of traffic: name resolution, persistence, the flow log, and the filters of `midonet flows`. */

import {
  mkdirSync,
  mkdtempSync,
  readFileSync,
  renameSync,
  rmSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import test from 'ava'
import type { Scope } from '../../runtime/scope.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Connection } from '../../traffic/connection.ts'
import { Gaps } from '../../traffic/history/gaps.ts'
import { type FlowLine, limits } from '../../traffic/history/history.ts'
import { chooseFlows } from '../../traffic/history/list.ts'
import { FlowLog, limits as logLimits } from '../../traffic/history/log.ts'
import {
  limits as recordLimits,
  TrafficRecord,
  type TrafficRecordDependencies,
} from '../../traffic/history/record.ts'
import { worldOf } from '../diagnostics/trace-world.ts'
import { forwarderOf } from '../driver/forwarder-of.ts'
import { selectorOf } from '../driver/selector.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'

const folder = () => mkdtempSync(join(tmpdir(), 'midonet-flows-'))

async function storeWithRule() {
  const store = await openMemoryStore()
  await store.transact((draft) => {
    draft.put('chain', { id: 'c', name: 'shop' })
    draft.put('rule', { id: 'r', chain: 'c', position: 7, action: { kind: 'drop' } })
  })
  return store
}

const denial = (n: number, more: Partial<Connection> = {}): Connection => ({
  client: { port: '', address: `192.0.2.${n % 250}` },
  server: { port: '', address: '10.0.0.2' },
  protocol: 6,
  port: 1000 + n,
  dnsNames: [],
  verdict: 'denied',
  cause: { reason: 'rule-drop', by: 'r' },
  connections: 2,
  packets: 2,
  firstMs: Date.now() - 1000,
  lastMs: Date.now(),
  ...more,
})

async function recordIn(
  scope: Scope,
  stateDir: string,
  more: Partial<TrafficRecordDependencies> = {},
) {
  const store = await storeWithRule()
  return new TrafficRecord(scope, {
    stateDir,
    gaps: new Gaps(scope, { stateDir, runDir: stateDir }),
    trace: worldOf(store, forwarderOf(store)),
    names: new Map(),
    selector: selectorOf(store),
    namesSettled: async () => {},
    onDenied() {},
    onUsed() {},
    ...more,
  })
}

async function flowsOf(record: TrafficRecord) {
  await record.settled()
  return record.list({})
}

test('denied traffic is reported with its cause, accumulates, and survives an agent restart', async (t) => {
  const stateDir = folder()
  const updates: number[] = []
  const scope = scopeOf(t)
  const before = await recordIn(scope, stateDir, {
    onDenied: (_, packets) => void updates.push(packets),
  })
  before.add({ gaps: [], connections: [denial(1)] })
  before.add({
    gaps: [],
    connections: [denial(1, { packets: 3 }), denial(2, { lastMs: Date.now() + 5 })],
  })
  await scope.close()
  const [latest, first] = await flowsOf(await recordIn(scopeOf(t), stateDir))
  t.like(latest, { port: 1002, packets: 2, protocol: 'tcp' })
  t.like(first, {
    from: '192.0.2.1',
    to: '10.0.0.2',
    packets: 5,
    verdict: 'refused',
    cause: 'rule 7 of shop drops all remaining traffic',
    causeCode: 'rule',
  })
  t.deepEqual(updates, [2, 3, 2])
})

test('a line waits for the name of a container that is starting', async (t) => {
  const names = new Map<string, string>()
  const namesSettled = () => setImmediate().then(() => void names.set('port', 'job'))
  const traffic = await recordIn(scopeOf(t), folder(), { names, namesSettled })
  traffic.add({
    gaps: [],
    connections: [denial(1, { client: { port: 'port', address: '10.0.0.9' } })],
  })
  t.like(await flowsOf(traffic), [{ from: 'job' }])
})

test('a known path gets the new name of a container', async (t) => {
  const names = new Map([
    ['p1', 'web'],
    ['p2', 'db'],
  ])
  const traffic = await recordIn(scopeOf(t), folder(), { names })
  const sent = { protocol: 6, src: '10.0.0.9', dst: '10.0.0.2', srcPort: 4000, dstPort: 80 }
  const trip = { there: { typedSteps: [] }, receiver: 'p2' } as never
  const report = (route?: { from: string; sent: typeof sent; trip: never }) => {
    traffic.add({
      gaps: [],
      connections: [denial(1, { verdict: 'allowed', path: { id: 1, route } })],
    })
    return traffic.settled()
  }
  await report({ from: 'p1', sent, trip })
  names.set('p2', 'renamed')
  await report()
  t.deepEqual(
    (await flowsOf(traffic)).map(({ to }) => to),
    ['renamed'],
  )
})

test('a line without the optional fields is loaded', async (t) => {
  const stateDir = folder()
  const time = new Date().toISOString()
  const flow = {
    from: 'web',
    to: 'db',
    src: '10.0.0.1',
    dst: '10.0.0.2',
    protocol: 'tcp',
    port: 22,
    verdict: 'refused',
    cause: 'a rule drops it',
    packets: 9,
    first: time,
    last: time,
  }
  writeFileSync(join(stateDir, 'refused-traffic'), `${JSON.stringify(flow)}\n`)
  t.deepEqual(await flowsOf(await recordIn(scopeOf(t), stateDir)), [flow])
})

test('the number of stored entries is bounded', async (t) => {
  const traffic = await recordIn(scopeOf(t), folder())
  traffic.add({
    gaps: [],
    connections: Array.from({ length: limits.kept + 500 }, (_, n) => denial(n)),
  })
  t.is((await flowsOf(traffic)).length, limits.kept)
})

test('a connection is logged once, and again each minute', async (t) => {
  const file = join(folder(), 'flows.log')
  const clock = new VirtualClock()
  const log = new FlowLog(scopeOf(t, { clock }), file)
  const flow: FlowLine = {
    from: 'we"b\n',
    to: 'db',
    src: '10.0.0.1',
    dst: '10.0.0.2',
    protocol: 'tcp',
    port: 22,
    verdict: 'refused',
    cause: 'security group db accepts nothing',
    packets: 9,
    first: '2026-01-01T00:00:00.000Z',
    last: '2026-01-01T00:00:01.000Z',
  }
  for (let n = 0; n < 10; n++) log.add(flow, 1)
  await clock.advance(logLimits.againMs)
  log.add(flow, 1)
  const lines = readFileSync(file, 'utf8').trim().split('\n')
  t.deepEqual(
    lines.map((line) => JSON.parse(line).packets),
    [1, 10],
  )
  t.like(JSON.parse(lines[0] ?? ''), { from: 'we"b\n', to: 'db', port: 22, verdict: 'refused' })
})

const at = (second: number) => new Date(Date.UTC(2026, 0, 1, 0, 0, second)).toISOString()
const line = (second: number, more: Partial<FlowLine>): FlowLine => ({
  from: 'web',
  to: 'db',
  src: '10.0.0.1',
  dst: '10.0.0.2',
  protocol: 'tcp',
  port: 80,
  verdict: 'passed',
  cause: '',
  packets: 1,
  first: at(0),
  last: at(second),
  ...more,
})

test('midonet flows filters by name, address, port, time and verdict', (t) => {
  const denials = [line(3, { from: 'shop.2.abc', port: 22, verdict: 'refused' })]
  const ports = (filter: Parameters<typeof chooseFlows>[2]) =>
    chooseFlows([line(2, {})], denials, filter).map(({ port }) => port)
  t.deepEqual(ports({}), [22, 80])
  t.deepEqual(ports({ dropped: true }), [22])
  t.deepEqual(ports({ from: 'shop' }), [22])
  t.deepEqual(ports({ from: 'web' }), [80])
  t.deepEqual(ports({ to: '10.0.0.2' }), [22, 80])
  t.deepEqual(ports({ port: 80 }), [80])
  t.deepEqual(ports({ since: Date.parse(at(3)) }), [22])
})

test('a connection has one line, with its latest verdict', (t) => {
  const verdicts = (allowedAt: number, dropped: boolean) =>
    chooseFlows(
      [line(allowedAt, {})],
      [
        line(5, { verdict: 'refused', cause: 'new' }),
        line(2, { verdict: 'refused', cause: 'old' }),
      ],
      { dropped },
    ).map(({ verdict, cause }) => `${verdict} ${cause}`)
  t.deepEqual(verdicts(4, false), ['refused new'])
  t.deepEqual(verdicts(6, false), ['passed '])
  t.deepEqual(verdicts(6, true), ['refused new'])
})

test('a verdict from before the clock was set back does not hide the current one', async (t) => {
  const traffic = await recordIn(scopeOf(t), folder())
  const allowed = { verdict: 'allowed', cause: undefined } as const
  const lastMs = Date.now() + 3_600_000
  const connections = [denial(1, { ...allowed, lastMs }), denial(1, { lastMs }), denial(1, allowed)]
  traffic.add({ gaps: [], connections })
  t.like(await flowsOf(traffic), [{ verdict: 'passed' }])
})

test('a connection is listed for seven days after its last packet', async (t) => {
  const traffic = await recordIn(scopeOf(t), folder())
  const idleFor = (days: number) => {
    const lastMs = Date.now() - days * 86_400_000
    return { firstMs: lastMs - 86_400_000, lastMs }
  }
  traffic.add({ gaps: [], connections: [denial(1, idleFor(7.1)), denial(2, idleFor(6.9))] })
  t.deepEqual(
    (await flowsOf(traffic)).map(({ port }) => port),
    [1002],
  )
})

test('a history that cannot be written is a problem until a write succeeds', async (t) => {
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const stateDir = folder()
  const draft = join(stateDir, 'refused-traffic.new')
  mkdirSync(draft)
  const traffic = await recordIn(scope, stateDir)
  traffic.add({ gaps: [], connections: [denial(1)] })
  await traffic.settled()
  await clock.advance(5_000)
  t.deepEqual(await codesOf(scope), ['file-write-failed'])
  rmSync(draft, { recursive: true })
  await clock.advance(5_000)
  t.deepEqual(await codesOf(scope), [])
  t.like(await flowsOf(await recordIn(scope, stateDir)), [{ port: 1001 }])
})

test('a history that cannot be read is not overwritten', async (t) => {
  const stateDir = folder()
  const file = join(stateDir, 'refused-traffic')
  const first = scopeOf(t)
  const before = await recordIn(first, stateDir)
  before.add({ gaps: [], connections: [denial(1)] })
  await first.close()
  renameSync(file, `${file}.kept`)
  // A link to a directory cannot be read, but a write would replace it.
  symlinkSync(stateDir, file)
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const traffic = await recordIn(scope, stateDir)
  traffic.add({ gaps: [], connections: [denial(1)] })
  await clock.advance(10_000)
  t.deepEqual(await codesOf(scope), ['file-read-failed'])
  renameSync(`${file}.kept`, file)
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.is(JSON.parse(readFileSync(file, 'utf8')).packets, 4)
})

test('many small reports wait for a slow inspection, and only those beyond the bound are lost', async (t) => {
  const scope = scopeOf(t)
  const stateDir = folder()
  const gaps = new Gaps(scope, { stateDir, runDir: stateDir })
  const traffic = await recordIn(scope, folder(), { gaps, namesSettled: () => setImmediate() })
  const report = () => traffic.add({ gaps: [], connections: [denial(1, { packets: 1 })] })
  for (let n = 0; n < recordLimits.waiting; n++) report()
  t.deepEqual(gaps.list(), [])
  for (let n = 0; n < 5; n++) report()
  t.like(await flowsOf(traffic), [{ packets: recordLimits.waiting }])
  t.like(gaps.list(), [{ code: 'agent-failed' }])
  t.regex(scope.warnings.join('\n'), /^[^\n]*some connections are missing[^\n]*$/)
})

test('a flow log that cannot be written is a problem, and its lines follow later', async (t) => {
  const scope = scopeOf(t, { clock: new VirtualClock() })
  const dir = join(folder(), 'missing')
  const log = new FlowLog(scope, join(dir, 'log'))
  for (let port = 0; port <= logLimits.lines; port++) log.add(line(1, { port }), 1)
  await setImmediate()
  t.deepEqual(await codesOf(scope), ['file-write-failed'])
  t.regex(scope.warnings.join(), /omits connections, because more than 200/)
  mkdirSync(dir)
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.is(readFileSync(join(dir, 'log'), 'utf8').trim().split('\n').length, logLimits.lines)
})

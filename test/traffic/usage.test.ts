/** The last use of each entry, and the time since which that is complete. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import type { JudgedQuery } from '../../policy/dns/lookups.ts'
import { RecentContainers } from '../../policy/recent.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Scope } from '../../runtime/scope.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Gap, TrafficEvents } from '../../traffic/connection.ts'
import { EntryUsage, limits } from '../../traffic/history/usage.ts'
import { fill, host } from '../bench/trace.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { temporaryFolder } from './observed-host.ts'

const web = { project: 'shop', name: 'web' }
const policy = {
  egress: [
    'a.example.com:443',
    'lookup.example.org/icmp',
    '*.example.net:80',
    '44.1.0.5/icmp',
    '239.1.1.1:7/udp',
  ],
  ingress: ['any:7/udp', 'any:80'],
}

/** The endpoints `e1` and `e2` are replicas of `web`, and `e3` is another service. */
async function hostOf(t: ExecutionContext) {
  const store = await openMemoryStore()
  await fill(store, 100)
  const none = { resolvedBy: () => [], expiredNamesOf: () => [], namesOf: () => [] }
  const endpoints = store.list('endpoint').map((one) => ({ ...one, host, policy }))
  const recent = Object.assign(new RecentContainers(store, none), {
    endpoint: (id: string) => endpoints.find((one) => one.id === id),
  })
  const clock = new VirtualClock()
  const root = scopeOf(t, { clock })
  const stateDir = temporaryFolder(t)
  t.teardown(() => root.close())
  const sources = {
    queries: new Emitter<JudgedQuery>(),
    stream: new Emitter<TrafficEvents>(),
    gaps: new Emitter<Gap>(),
  }
  const start = () => {
    const scope = new Scope(root)
    const usage = new EntryUsage(scope, {
      ...{ ...sources, stateDir, hostId: host, store, recent, names: new Map() },
      namesSettled: async () => {},
      selector: { serviceOf: ({ id }) => (id === 'e3' ? { name: 'other' } : web) },
    })
    const used = () => usage.of(web).uses.map(({ direction, entry }) => `${direction} ${entry}`)
    return { scope, usage, used }
  }
  const countLines = () => readFileSync(join(stateDir, 'used-entries'), 'utf8').split('\n').length
  return { ...sources, clock, start, countLines }
}

test('lookups and multicasts use the entries that allow them', async (t) => {
  const { queries, stream, start } = await hostOf(t)
  const { used } = start()
  for (const name of ['lookup.example.org', 'www.example.net', '5.0.1.44.in-addr.arpa'])
    queries.emit({ endpoint: 'e1', name, verdict: 'allowed' })
  queries.emit({ endpoint: 'e1', name: 'a.example.com', verdict: 'denied' })
  queries.emit({ endpoint: 'e3', name: 'a.example.com', verdict: 'allowed' })
  const sent = { sender: { port: 'e1', address: '10.0.0.2' }, group: '239.1.1.1', port: 7 }
  const multicasts = [{ ...sent, neighbors: ['e2'], listeners: [] }]
  stream.emit({ connections: [], gaps: [], multicasts })
  t.deepEqual(used(), [
    ...policy.egress.slice(1).map((entry) => `egress ${entry}`),
    'ingress any:7/udp',
  ])
})

test('a first use is written at once, and a steady one once an hour', async (t) => {
  const { clock, start, countLines } = await hostOf(t)
  const { scope, usage } = start()
  const startMs = Date.now()
  const use = { direction: 'ingress', entry: 'any:80' } as const
  usage.add('e1', { ...use, lastMs: startMs })
  await clock.advance(0)
  t.deepEqual(start().usage.of(web).uses, [{ ...use, lastMs: startMs }])
  const before = countLines()
  for (let ms = 60_000; ms <= 2.5 * limits.lagMs; ms += 60_000) {
    usage.add('e2', { ...use, lastMs: startMs + ms })
    await clock.advance(60_000)
  }
  t.is(countLines(), before + 2)
  await scope.close()
  t.deepEqual(start().usage.of(web).uses, [{ ...use, lastMs: startMs + 2.5 * limits.lagMs }])
})

test('a loss and a restart each end the time for which the record is complete', async (t) => {
  const { gaps, start } = await hostOf(t)
  const { scope, usage } = start()
  usage.add('e1', { direction: 'ingress', entry: 'any:80', lastMs: Date.now() })
  const { firstMs } = usage.of(web)
  await sleep(5)
  gaps.emit({ port: 'e1', of: 'denials', reason: 'overload' })
  gaps.emit({ port: 'e3', of: 'received', reason: 'overload' })
  t.is(usage.of(web).completeSinceMs, firstMs)
  gaps.emit({ port: 'e2', of: 'received', reason: 'overload' })
  const lostMs = usage.of(web).completeSinceMs
  t.true(lostMs > firstMs)
  await scope.close()
  await sleep(5)
  const next = start().usage.of(web)
  t.is(next.firstMs, firstMs)
  t.true(next.completeSinceMs > lostMs)
})

test('a service beyond its bound loses only its own uses, and that is a gap', async (t) => {
  const { usage, used } = (await hostOf(t)).start()
  usage.add('e1', { direction: 'ingress', entry: 'any:80', lastMs: Date.now() })
  const lastMs = Date.now() + 1_000
  for (let n = 0; n <= limits.perService; n++)
    usage.add('e3', { direction: 'egress', entry: `n${n}.example.com:443`, lastMs })
  const { uses, completeSinceMs } = usage.of({ name: 'other' })
  t.is(uses.length, limits.perService)
  t.true(completeSinceMs > lastMs)
  t.deepEqual(used(), ['ingress any:80'])
})

/** The features of policy/ and diagnostics/ together: their order at shutdown, and the errors of their routes. */

import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import { createApi } from '../../api/api.ts'
import { listenOnSocket } from '../../api/socket.ts'
import { ForwardingError } from '../../core/worker/supervisor.ts'
import { startConsole } from '../../diagnostics/console/feature.ts'
import { startEvents } from '../../diagnostics/events/feature.ts'
import { startStatus } from '../../diagnostics/status/feature.ts'
import { addressFileOf, startDnsProxy } from '../../policy/dns/feature.ts'
import type { JudgedQuery } from '../../policy/dns/lookups.ts'
import { Emitter } from '../../runtime/emitter.ts'
import { Scope, type ScopeSettings } from '../../runtime/scope.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import { startTraces } from '../../trace/feature.ts'
import { startTraffic } from '../../traffic/feature.ts'
import { startFlows } from '../../traffic/history/feature.ts'
import { startObservations } from '../../traffic/observation/feature.ts'
import { startPlanner } from '../../traffic/plan/feature.ts'
import { limits as readerLimits } from '../../traffic/reader.ts'
import { fill, host } from '../bench/trace.ts'
import { scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { send } from '../socket-request.ts'
import { coreOf } from './core.ts'

/** Starts the features on a host whose containers Docker has created, but whose Docker does not respond. */
async function start(t: ExecutionContext, settings: ScopeSettings = {}) {
  const store = await openMemoryStore()
  await fill(store, 100)
  const root = scopeOf(t, settings)
  const core = coreOf(root, store, host)
  const line = ['e1', '44.1.0.1', [], [['api.example.com', Date.now() + 60_000]]]
  writeFileSync(addressFileOf(core.settings), `${JSON.stringify(line)}\n`)
  const scope = new Scope(root)
  const sections = () => ({})
  const events = startEvents(scope, core)
  const dns = startDnsProxy(scope, core)
  const traffic = startTraffic(scope, core, dns)
  const flows = startFlows(scope, core, dns, traffic)
  const planner = startPlanner(
    scope,
    core,
    startObservations(scope, core, dns, traffic, flows),
    flows,
  )
  const features = [
    events,
    traffic,
    flows,
    startTraces(scope, core, dns),
    startConsole(scope, core, flows, planner, sections),
    startStatus(scope, core, {
      events,
      traffic,
      sections,
      projectNotes: planner.notes,
      storeUrl: () => undefined,
      isUnderlaySetting: false,
    }),
  ]
  const socket = join(core.settings.runDir, 'agent.sock')
  const routes = features.flatMap((feature) => feature.routes ?? [])
  scope.own(await listenOnSocket(socket, createApi({ store, names: core.names, routes })))
  const request = (path: string, body?: object) => send(socket, body ? 'POST' : 'GET', path, body)
  const read = (file: string) => readFileSync(join(core.settings.stateDir, file), 'utf8')
  return { scope, core, dns, flows, request, read }
}

test('the denied lookups that are pending at shutdown reach the history', async (t) => {
  const { scope, dns, read } = await start(t)
  const query: JudgedQuery = { endpoint: 'e1', name: 'late.example.com', verdict: 'denied' }
  if (dns.lookups.queries instanceof Emitter) dns.lookups.queries.emit(query)
  await scope.close()
  t.like(JSON.parse(read('refused-traffic')), { to: 'late.example.com', protocol: 'dns' })
  t.regex(read('events'), /"action":"start".*\n.*"action":"stop"/)
})

test('the lookups of a deleted endpoint are kept for late reports', async (t) => {
  const { core, dns } = await start(t)
  await core.store.transact((draft) => {
    for (const kind of ['endpoint', 'binding', 'port'] as const) draft.delete(kind, 'e1')
  })
  t.deepEqual(dns.lookups.resolvedBy('e1'), [])
  t.deepEqual(dns.recent.dnsNames('e1', '44.1.0.1'), ['api.example.com'])
})

test('flows responds in time with a gap if the forwarder is too busy to report', async (t) => {
  const clock = new VirtualClock()
  const { core, flows } = await start(t, { clock })
  const { call } = core.forwarding
  core.forwarding.call = () => new Promise(() => {})
  const lists = Promise.all([flows.list({}), flows.list({ dropped: true })])
  // Only the queries hang, because the end of the scope waits for its loops.
  core.forwarding.call = call
  await clock.advance(readerLimits.backlogMs)
  for (const list of await lists) t.like(list, { isCut: true, gaps: [{ code: 'waiting' }] })
})

test("only the user's input makes a trace an invalid request", async (t) => {
  const { core, request } = await start(t)
  const invalid = { status: 400, body: { code: 'INVALID_REQUEST' } }
  t.like(await request('/path', { from: 'e1', to: 'e2:99999' }), invalid)
  t.like(await request('/traces/none'), invalid)
  t.like(await request('/events?type=none'), invalid)
  for (const [code, status] of [
    ['REFUSED', 400],
    ['STOPPED', 503],
    ['TIMEOUT', 503],
    ['INTERNAL', 500],
  ] as const) {
    core.forwarding.call = () => Promise.reject(new ForwardingError(code, 'failed'))
    const expected = status === 400 ? invalid : { status, body: { code } }
    t.like(await request('/trace', { port: 'e1', packet: '00' }), expected)
  }
})

test('a name is not unknown while Docker does not respond', async (t) => {
  const { request } = await start(t)
  for (const { status, body } of [
    await request('/path', { from: 'web', to: 'e2' }),
    await request('/trace', { port: 'web', packet: '00' }),
    await request('/inspect?name=web'),
  ]) {
    t.is(status, 503)
    t.regex(String(body?.message), /^cannot look up web, because Docker did not respond/)
  }
})

/** The event history: what a change of the topology becomes, and what survives a restart. */

import {
  appendFileSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { type EventFilter, formatEvent } from '../../diagnostics/events/event.ts'
import { EventHistory, limits } from '../../diagnostics/events/history.ts'
import { EventRecorder } from '../../diagnostics/events/recorder.ts'
import { publish } from '../../driver/model/endpoint/endpoint.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { openMemoryStore } from '../../topology/store/memory.ts'
import type { Draft } from '../../topology/store/store.ts'
import {
  contextOf,
  contextOn,
  dockerId,
  endpointBody,
  hostId,
  networkBody,
  refBody,
} from '../driver/agent.ts'
import { selectorOf } from '../driver/selector.ts'
import { codesOf, scopeOf } from '../runtime/scope.ts'
import { coreOf } from './core.ts'

const shop = dockerId(1)
const web = dockerId(11)

function historyFile(t: ExecutionContext): string {
  const dir = mkdtempSync(join(tmpdir(), 'midonet-events-'))
  t.teardown(() => rmSync(dir, { recursive: true, force: true }))
  return join(dir, 'events')
}

async function start(t: ExecutionContext) {
  const context = await contextOf(t)
  const edit = (work: (draft: Draft) => void) => context.store.transact(work)
  await edit((draft) => {
    draft.put('host', { id: hostId, name: 'h' })
    draft.put('chain', { id: 'c', name: 'front' })
  })
  const file = historyFile(t)
  const names = new Map<string, string>()
  /** The names that Docker reveals when it is asked. */
  const late = new Map([
    [shop, 'shop'],
    [web, 'web'],
  ])
  const nameOf = async (id: string) => {
    await setImmediate()
    const name = late.get(id)
    if (name !== undefined) names.set(id, name)
    return name
  }
  const scope = scopeOf(t)
  const recorder = new EventRecorder(scope, new EventHistory(scope, file), {
    store: context.store,
    names,
    selector: selectorOf(context.store, names),
    docker: { nameOf },
  })
  let after = 0
  /** Returns the lines without their times. Without a filter, these are the lines since the last call. */
  const lines = async (filter?: EventFilter) => {
    const { events, last } = await recorder.list(filter ?? { after })
    after = last
    return events.map((event) => formatEvent(event).slice(25))
  }
  const call = async (name: string, body: object) =>
    networkCalls[`NetworkDriver.${name}`]?.(context, body)
  return { file, edit, lines, call }
}

test("a container's life is a few events, with names that Docker reveals late", async (t) => {
  const { edit, lines, call } = await start(t)
  await call('CreateNetwork', networkBody({ id: shop, subnet: '10.1.0.0/24' }))
  const options = { 'org.midonet.security-groups': 'front', 'org.midonet.egress-rate': '1m' }
  await call('CreateEndpoint', endpointBody(shop, web, '10.1.0.2/24', { options }))
  const mapping = { protocol: 'tcp', hostAddress: '0.0.0.0', hostPort: 8080, port: 80 } as const
  await edit((draft) => publish(draft, web, [mapping]))
  const details =
    'network=shop, host=h, mac=02:6d:0a:01:00:02, address=10.1.0.2/24, securityGroups=front'
  t.deepEqual(await lines(), [
    'network create shop (host=h, subnets=10.1.0.0/24, mtu=1500)',
    `container connect web (${details})`,
    'container publish web (ports=0.0.0.0:8080->80/tcp)',
  ])
  await edit((draft) => {
    const port = draft.get('port', web)
    if (port !== undefined) draft.put('port', { ...port, adminUp: false })
  })
  await call('DeleteEndpoint', refBody(shop, web))
  await call('DeleteNetwork', { NetworkID: shop })
  t.deepEqual(await lines(), [
    'port update web (adminUp: true -> false)',
    'container unpublish web (ports=0.0.0.0:8080->80/tcp)',
    `container disconnect web (${details})`,
    'network delete shop (host=h, subnets=10.1.0.0/24, mtu=1500)',
  ])
  t.is((await lines({ name: 'web' })).length, 5)
  t.is((await lines({ name: '10.1.0.2' })).length, 2)
  t.deepEqual(await lines({ name: 'we' }), [])
  t.is((await lines({ type: 'Networks' })).length, 2)
  await t.throwsAsync(lines({ type: 'net' }), { message: /^unknown event type "net"; use one of/ })
  await t.throwsAsync(lines({ sinceMs: -1e18 }), { code: 'INVALID_REQUEST' })
})

test('rules, members and hosts show their changed fields, and no secret is recorded', async (t) => {
  const { file, edit, lines } = await start(t)
  const rule = (first: number, position = 1) =>
    ({
      id: 'r',
      chain: 'c',
      position,
      action: { kind: 'accept' as const },
      condition: { srcGroup: { is: 'g', not: true }, dstPorts: { is: { first, last: 443 } } },
    }) as const
  const member = { id: 'm', pool: 'p', address: '10.1.0.2', port: 80, weight: 1, adminUp: true }
  const peer = { id: 'peer', router: 'r', address: '192.0.2.9', asn: 65_001 }
  const addresses = Array.from({ length: 100 }, (_, n) => `10.2.0.${n}`)
  await edit((draft) => {
    draft.put('addressGroup', { id: 'g', name: 'office', addresses })
    draft.put('router', { id: 'r', adminUp: true })
    draft.put('bgpPeer', { ...peer, password: 'first-secret' })
    draft.put('loadBalancer', { id: 'lb', adminUp: true })
    draft.put('balancerPool', { id: 'p', name: 'apps', loadBalancer: 'lb', adminUp: true })
    draft.put('poolMember', member)
  })
  await lines()
  await edit((draft) => draft.put('rule', rule(443)))
  await edit((draft) => draft.put('rule', rule(80)))
  await edit((draft) => {
    draft.put('rule', rule(80, 2))
    draft.put('rule', { id: 'new', chain: 'c', position: 1, action: { kind: 'drop' } })
  })
  await edit((draft) => {
    draft.put('addressGroup', { id: 'g', name: 'office', addresses: [...addresses, '10.9.9.9'] })
    draft.put('poolMember', { ...member, status: 'inactive' })
    draft.put('bgpPeer', { ...peer, password: 'second-secret' })
    draft.put('hostAlive', { id: hostId, since: '2026-01-01T00:00:00.000Z' })
  })
  await edit((draft) => draft.delete('hostAlive', hostId))
  t.deepEqual(await lines(), [
    'rule create front (srcGroup=!office, dstPorts=443, action=accept, id=r)',
    'rule update front (dstPorts: 443 -> 80-443, id=r)',
    'rule create front (action=drop, id=new)',
    'addressGroup update office (addresses: … -> … 10.9.9.9)',
    'poolMember unhealthy 10.1.0.2:80 (pool=apps)',
    'bgpPeer update peer (password: (hidden) -> (hidden))',
    'host up h',
    'host down h',
  ])
  t.notRegex(readFileSync(file, 'utf8'), /secret/)
})

test('a transaction of 10,000 rules is one event', async (t) => {
  const { edit, lines } = await start(t)
  await edit((draft) => {
    for (let position = 0; position < 10_000; position++)
      draft.put('rule', { id: `r${position}`, chain: 'c', position, action: { kind: 'drop' } })
  })
  t.deepEqual(await lines(), ['rule create front (count=10000)'])
})

test('the history is bounded, and survives a restart and a torn line', (t) => {
  const file = historyFile(t)
  const event = (n: number) => ({
    time: new Date(n * 1000).toISOString(),
    type: 'chain',
    action: 'create',
    name: `c${n}\n`,
  })
  const first = new EventHistory(scopeOf(t), file)
  const total = 3 * limits.events + 100
  for (let n = 0; n < total; n += 100)
    first.add(Array.from({ length: 100 }, (_, at) => event(n + at)))
  appendFileSync(file, '{"sequence":')
  new EventHistory(scopeOf(t), file).add([event(total)])
  const history = new EventHistory(scopeOf(t), file)
  const { events, last, isCut } = history.list({})
  t.deepEqual([events.length, last, isCut], [limits.events, total + 1, true])
  t.deepEqual(readdirSync(join(file, '..')), ['events', 'events.1'])
  const recent = history.list({ sinceMs: total * 1000 })
  t.false(recent.isCut)
  t.deepEqual(recent.events.map(formatEvent), [`${event(total).time} chain create c${total}\\n`])
  t.is(history.list({ after: last - 2 }).events.length, 2)
})

test('a list of ports is complete, and the rules of an isolated network are omitted', async (t) => {
  const { edit, lines, call } = await start(t)
  const options = { 'org.midonet.bridge': 'lan', 'com.docker.network.bridge.enable_icc': 'false' }
  await call('CreateNetwork', networkBody({ id: shop, subnet: '10.1.0.0/24', options }))
  const condition = { dstPorts: { is: { first: 80, last: 80, more: [{ first: 443, last: 444 }] } } }
  await edit((draft) =>
    draft.put('rule', { id: 'r', chain: 'c', position: 1, condition, action: { kind: 'drop' } }),
  )
  const [bridge = '', network = '', ...rest] = await lines()
  t.regex(bridge, /^bridge create lan /)
  t.regex(network, /^network create shop \(host=h, bridge=lan, .*mtu=1500, com.docker\S+=false\)$/)
  t.deepEqual(rest, ['rule create front (dstPorts=80 443-444, action=drop, id=r)'])
})

test('an event that was recorded without its name is found by that name later', (t) => {
  const history = new EventHistory(scopeOf(t), historyFile(t))
  const event = { time: new Date(0).toISOString(), type: 'container', id: web }
  history.add([{ ...event, action: 'connect', name: web.slice(0, 12) }])
  t.is(history.list({ name: 'web' }, new Map([[web, 'web']])).events.length, 1)
  history.add([{ ...event, action: 'disconnect', name: 'web' }])
  t.is(history.list({ name: 'web' }).events.length, 2)
})

const eventOf = (name: string) => ({
  time: new Date(0).toISOString(),
  type: 'chain',
  action: 'create',
  name,
})
const summaryOf = (history: EventHistory) =>
  history.list({}).events.map(({ sequence, name }) => `${sequence} ${name}`)

test('a history that cannot be written is a problem, and loses no event', async (t) => {
  const file = historyFile(t)
  const scope = scopeOf(t)
  const history = new EventHistory(scope, file)
  mkdirSync(file)
  for (const name of ['a', 'b']) history.add([eventOf(name)])
  await setImmediate()
  t.deepEqual(await codesOf(scope), ['file-write-failed'])
  rmSync(file, { recursive: true })
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.deepEqual(summaryOf(new EventHistory(scope, file)), ['1 a', '2 b'])
})

test('a history that cannot be read is a problem, and continues once it can', async (t) => {
  const file = historyFile(t)
  const scope = scopeOf(t)
  new EventHistory(scope, `${file}.kept`).add([eventOf('old')])
  mkdirSync(file)
  const history = new EventHistory(scope, file)
  history.add([eventOf('new')])
  await setImmediate()
  t.deepEqual(await codesOf(scope), ['file-read-failed'])
  rmSync(file, { recursive: true })
  renameSync(`${file}.kept`, file)
  await scope.health.check()
  t.deepEqual(await codesOf(scope), [])
  t.deepEqual(summaryOf(new EventHistory(scope, file)), ['1 old', '2 new'])
})

test("the deletion of another host's network has the name that the commit deletes", async (t) => {
  const scope = scopeOf(t)
  const context = contextOn(await openMemoryStore(), 'h2')
  const { store } = context
  await store.transact((draft) => draft.put('host', { id: 'h2', name: 'h2' }))
  await networkCalls['NetworkDriver.CreateNetwork']?.(
    context,
    networkBody({ id: shop, subnet: '10.1.0.0/24' }),
  )
  await store.transact((draft) =>
    draft.put('dockerName', { id: shop, host: 'h2', names: ['shop'] }),
  )
  const recorder = new EventRecorder(
    scope,
    new EventHistory(scope, historyFile(t)),
    coreOf(scope, store),
  )
  await networkCalls['NetworkDriver.DeleteNetwork']?.(context, { NetworkID: shop })
  t.like((await recorder.list({})).events, [{ action: 'delete', name: 'shop' }])
})

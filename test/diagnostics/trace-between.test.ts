/** Traces between two named endpoints. The first sentence of the output is the verdict. */
import test from 'ava'
import type { Draft } from '../../topology/store/store.ts'
import { traceBetween } from '../../trace/between.ts'
import { verdictOf } from '../../trace/verdict.ts'
import { dockerId, endpointBody, joinBody, networkBody, startAgent } from '../driver/agent.ts'
import { forwarderOf } from '../driver/forwarder-of.ts'
import { directoryOf, worldOf } from './trace-world.ts'

const red = dockerId(1)
const blue = dockerId(2)
const names = new Map([
  [red, 'shop-net'],
  [dockerId(11), 'web'],
  [dockerId(12), 'db'],
  [dockerId(13), 'cache'],
  [dockerId(14), 'shop.1.qwertz'],
  [dockerId(15), 'web'],
])

/** Puts `web` and `db` on one network and `cache` on another. `db` joins the group that `change` creates, if any. */
async function world(t: Parameters<typeof startAgent>[0], change?: (draft: Draft) => void) {
  const agent = await startAgent(t)
  const must = async (name: string, body: object) => {
    const { body: response } = await agent.call(`NetworkDriver.${name}`, body)
    if (response?.Err !== undefined) throw new RangeError(String(response.Err))
  }
  if (change !== undefined) await agent.store.transact(change)
  await must('CreateNetwork', networkBody({ id: red, subnet: '10.1.0.0/24' }))
  await must('CreateNetwork', networkBody({ id: blue, subnet: '10.2.0.0/24' }))
  const group = change === undefined ? {} : { 'org.midonet.security-groups': 'store' }
  for (const [network, n, address, options] of [
    [red, 11, '10.1.0.2/24', {}],
    [red, 12, '10.1.0.3/24', group],
    [blue, 13, '10.2.0.3/24', {}],
    [red, 14, '10.1.0.4/24', {}],
    [blue, 15, '10.2.0.2/24', {}],
  ] as const) {
    const body = { ...endpointBody(network, dockerId(n), address), Options: options }
    await must('CreateEndpoint', body)
    await must('Join', {
      ...joinBody(network, dockerId(n)),
      SandboxKey: `/var/run/docker/netns/${n}`,
    })
  }
  const forwarder = forwarderOf(agent.store)
  return async (from: string, to: string) =>
    traceBetween(worldOf(agent.store, forwarder), directoryOf(agent.store, names), { from, to })
}

function storeGroup(draft: Draft): void {
  draft.put('chain', { id: 'g', name: 'store' })
  const rule = { chain: 'g', action: { kind: 'accept' } } as const
  const tcp = { protocol: { is: 6 } }
  const port = (n: number) => ({ ...tcp, dstPorts: { is: { first: n, last: n } } })
  draft.put('rule', { ...rule, id: 'g1', position: 1, condition: port(3306) })
  const src = { is: '10.1.0.0/24' }
  draft.put('rule', { ...rule, id: 'g2', position: 2, condition: { ...port(22), src } })
}

test('containers on one network are traced by name and by address', async (t) => {
  const trace = await world(t)
  const { verdict, text } = await trace('web', 'db:5432')
  t.is(verdict, 'web can reach db:5432, and replies return')
  t.regex(text, /^request: tcp 10\.1\.0\.2 -> 10\.1\.0\.3:5432$/m)
  t.notRegex(text, /[0-9a-f]{12}/, 'names, not ids')
  t.is((await trace('10.1.0.3', 'web')).typedVerdict.code, 'reachable')
  t.is((await trace('shop', 'db')).typedVerdict.code, 'reachable')
})

test('a container on two networks is traced on the network that it shares with its peer', async (t) => {
  const trace = await world(t)
  t.regex((await trace('web', 'cache')).text, /icmp 10\.2\.0\.2 -> 10\.2\.0\.3/)
  t.regex((await trace('web', 'db')).text, /icmp 10\.1\.0\.2 -> 10\.1\.0\.3/)
})

test('the verdict names the denying group and its allowed ports', async (t) => {
  const trace = await world(t, storeGroup)
  t.is(
    (await trace('web', 'db:5432')).verdict,
    'web cannot reach db:5432: security group store accepts only tcp 3306, tcp 22 from 10.1.0.0/24',
  )
  t.is((await trace('web', 'db:3306')).typedVerdict.code, 'reachable')
  t.is((await trace('db', 'web:80')).typedVerdict.code, 'reachable')
})

test('the steps end at the drop, and a reply is allowed as a reply', async (t) => {
  const trace = await world(t, storeGroup)
  t.deepEqual((await trace('web', 'db:5432')).text.split('\n').slice(-2), [
    '  ingress policy of db: no rule allows the packet',
    '  dropped: denied by a drop rule',
  ])
  const { text } = await trace('db', 'web:80')
  t.regex(text, /^reply:.*ingress policy of db: allowed as a reply.*process must also listen/ms)
  t.notRegex(text, /drop/)
})

test('containers on different routers cannot reach each other', async (t) => {
  const { result, verdict } = await (await world(t))('db', 'cache:80')
  t.is(result, 'unreachable')
  t.regex(
    verdict,
    /^db cannot reach cache:80: networks shop-net and \w+ are not on the same router/,
  )
})

test('the unknown routes of another container with the same address do not hide a denial', async (t) => {
  const agent = await startAgent(t)
  const call = async (name: string, body: object) =>
    t.is((await agent.call(`NetworkDriver.${name}`, body)).body?.Err, undefined)
  const shared = { 'org.midonet.router': 'shared' }
  const isolated = { 'org.midonet.router': 'tenant', 'org.midonet.provider': 'provider' }
  const known = new Map<string, string>()
  for (const [n, name, subnet, options] of [
    [1, 'client', '10.1.0', shared],
    [2, 'namesake', '10.2.0', shared],
    [3, 'namesake', '10.3.0', {}],
    [4, 'server', '10.2.0', isolated],
  ] as const) {
    const [id, endpoint] = [dockerId(n), dockerId(10 + n)]
    await call('CreateNetwork', networkBody({ id, subnet: `${subnet}.0/24`, options }))
    await call('CreateEndpoint', endpointBody(id, endpoint, `${subnet}.2/24`))
    await call('Join', { ...joinBody(id, endpoint), SandboxKey: `/var/run/docker/netns/${name}` })
    known.set(endpoint, name)
  }
  const world = worldOf(agent.store, forwarderOf(agent.store))
  const trace = (to: string) =>
    traceBetween(world, directoryOf(agent.store, known), { from: 'client', to })
  t.regex((await trace('namesake')).verdict, /the routes of namesake are not readable/)
  t.like((await trace('server')).typedVerdict, { cause: { code: 'separate-routers' } })
})

test('a reject rule is reported like a drop rule', async (t) => {
  const trace = await world(t, (draft) => {
    storeGroup(draft)
    draft.put('rule', { id: 'g3', chain: 'g', position: 3, action: { kind: 'reject' } })
  })
  const { verdict, typedVerdict } = await trace('web', 'db:5432')
  t.like(typedVerdict, { code: 'request-denied', cause: { code: 'rule', rule: 'g3' } })
  t.is(verdict, 'web cannot reach db:5432: rule 3 of store rejects all remaining traffic')
})

test('a negated address match is described as the addresses outside the subnet', async (t) => {
  const trace = await world(t, (draft) => {
    storeGroup(draft)
    const condition = { dst: { is: '10.3.0.0/24', not: true } }
    draft.put('rule', { id: 'g3', chain: 'g', position: 3, condition, action: { kind: 'drop' } })
  })
  t.is(
    (await trace('web', 'db:5432')).verdict,
    'web cannot reach db:5432: rule 3 of store drops traffic to addresses outside 10.3.0.0/24',
  )
})

test('each direction lists the devices that it crosses', async (t) => {
  const trace = await world(t)
  const { ways } = await trace('web', 'db')
  const hops = [{ kind: 'bridge', id: red, name: 'shop-net' }]
  t.like(ways, [{ hops }, { hops }])
})

test('a trace leaves nothing behind', async (t) => {
  const trace = await world(t, storeGroup)
  t.is((await trace('db:5000', 'web:80')).result, 'reachable')
  // State from the first trace would admit this packet as a reply.
  t.is((await trace('web:80', 'db:5000')).result, 'unreachable')
})

test('a port on the source is the source port of the request', async (t) => {
  const trace = await world(t, (draft) => {
    storeGroup(draft)
    const condition = { protocol: { is: 17 }, srcPorts: { is: { first: 123, last: 123 } } }
    draft.put('rule', { id: 'g3', chain: 'g', position: 3, condition, action: { kind: 'accept' } })
  })
  t.is((await trace('web:123', 'db:123/udp')).result, 'reachable')
  t.is((await trace('web', 'db:123/udp')).result, 'unreachable')
})

test('invalid endpoints are rejected with a suggestion', async (t) => {
  const trace = await world(t)
  const assertRejected = (from: string, to: string, message: RegExp) =>
    t.throwsAsync(trace(from, to), { code: 'INVALID_TRACE', message })
  await assertRejected('wbe', 'db', /is named wbe; did you mean web\?/)
  await assertRejected('web', 'db:99999', /99999 is not a valid port/)
  await assertRejected('192.0.2.7', 'db', /db publishes no port/)
  await assertRejected('web', 'http://db:80', /is a URL/)
  await assertRejected('web', 'db:80/tpc', /tpc is not a valid protocol/)
  await assertRejected('web', 'shop-net', /shop-net is a network/)
  await assertRejected('outside', ':8080', /no container publishes tcp port 8080/)
})

test('a verdict has the unchecked parts of all pool members', (t) => {
  const shared = { code: 'other-driver', network: 'bridge' } as const
  const routes = { code: 'container-routes', port: 'second' } as const
  const paths = [[shared], [shared, routes]].map((unchecked) => ({ legs: [], unchecked }))
  t.deepEqual(verdictOf(paths), { code: 'partly-checked', unchecked: [shared, routes] })
})

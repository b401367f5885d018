/** The relay of the DNS forwarder, with a mock upstream server on loopback, and the choice to run the forwarder. */
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import test, { type ExecutionContext } from 'ava'
import dns from 'dns-packet'
import { ForwarderDemand } from '../../policy/dns/forwarder/demand.ts'
import { ListedAddresses, type ListedDependencies } from '../../policy/dns/forwarder/listed.ts'
import { Relay, type Verdict } from '../../policy/dns/forwarder/relay.ts'
import { limits } from '../../policy/dns/resolver.ts'
import { Upstream } from '../../policy/dns/upstream.ts'
import { Emitter } from '../../runtime/emitter.ts'
import fc from '../fast-check.ts'
import { MockUpstream, summarize } from '../lab/dns-upstream.ts'
import { codesOf, directoryOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import { storeWithNetwork } from './store.ts'

const queryFor = (name: string, type: dns.RecordType = 'A', more: Partial<dns.Packet> = {}) =>
  dns.encode({ id: 7, flags: dns.RECURSION_DESIRED, questions: [{ name, type }], ...more })

async function start(
  t: ExecutionContext,
  judge = async (_: string): Promise<Verdict> => 'allowed',
) {
  const big = Array.from({ length: 200 }, (_, at) => `44.1.1.${at}`)
  const mock = new MockUpstream({ 'a.test': ['44.1.0.1'], 'big.test': big })
  const port = await mock.listen('127.0.0.1', 0)
  t.teardown(() => mock.close())
  const warnings: string[] = []
  const relay = new Relay({
    upstream: new Upstream(() => [{ address: '127.0.0.1', port }]),
    identify: (source) => (source === 'lan' ? undefined : source),
    judge,
    warn: (reason, source) => warnings.push(`${source}: ${reason}`),
  })
  const send = async (query: Buffer, source = 'one', transport: 'udp' | 'tcp' = 'udp') =>
    (await relay.respond(query, transport, source)) ?? Buffer.alloc(0)
  return { mock, relay, send, warnings }
}

test('the forwarder passes any type with its DNSSEC flags and additional records', async (t) => {
  const { mock, send } = await start(t)
  const opt = { type: 'OPT', name: '.', udpPayloadSize: 4096, flags: dns.DNSSEC_OK } as dns.Answer
  const glue = { type: 'A', name: 'mail.test', ttl: 5, data: '44.1.0.9' } as const
  mock.tamper = (response) => [
    { ...response, flags: (response.flags ?? 0) | dns.AUTHENTIC_DATA, additionals: [glue] },
  ]
  for (const type of ['MX', 'RRSIG', 'UNKNOWN_65', 'ANY'] as dns.RecordType[]) {
    const query = queryFor('A.tesT', type, { additionals: [opt] })
    t.like(dns.decode(await send(query)), { id: 7, flag_ad: true, additionals: [glue] })
    t.deepEqual(mock.seen.at(-1)?.bytes.subarray(2), query.subarray(2))
  }
  t.is(summarize(await send(queryFor('a.test', 'AXFR'))).rcode, 'NOTIMP')
})

test('the forwarder truncates a large answer for UDP, and sends all of it over TCP', async (t) => {
  const { send } = await start(t)
  const short = await send(queryFor('big.test'))
  t.true(short.length <= 512 && summarize(short).isTruncated)
  t.is(summarize(await send(queryFor('big.test'), 'one', 'tcp')).addresses.length, 200)
})

test('the forwarder sends no query of a foreign, refused or unknown client', async (t) => {
  let verdict: Verdict = 'unknown'
  const { mock, relay, send } = await start(t, async () => verdict)
  const codeOf = async () => (await send(queryFor('a.test'))).readUInt16BE(2) & 15
  t.is((await send(queryFor('a.test'), 'lan')).length, 0)
  t.is(await codeOf(), 2)
  verdict = 'refused'
  t.is(await codeOf(), 5)
  t.deepEqual(mock.seen, [])
  verdict = 'allowed'
  relay.distrust()
  t.is(await codeOf(), 0)
})

test('the slow queries of one client of the forwarder leave room for another', async (t) => {
  let release = (_: Verdict) => {}
  const slow = new Promise<Verdict>((resolve) => {
    release = resolve
  })
  const { send, warnings } = await start(t, async (source) => (source === 'one' ? slow : 'allowed'))
  const waiting = Array.from({ length: limits.inFlight }, () => send(queryFor('a.test')))
  t.is(summarize(await send(queryFor('a.test'))).rcode, 'SERVFAIL')
  t.is(summarize(await send(queryFor('a.test'), 'two')).rcode, 'NOERROR')
  t.deepEqual(warnings, ['one: its queries beyond 256 at a time fail'])
  release('refused')
  await Promise.all(waiting)
})

test('no damaged query makes the forwarder throw', async (t) => {
  const { send } = await start(t, async () => 'refused')
  const damage = fc.array(fc.tuple(fc.nat(23), fc.nat(255)), { maxLength: 4 })
  const property = fc.asyncProperty(damage, fc.nat(24), async (changes, length) => {
    const query = queryFor('a.test')
    for (const [at, value] of changes) query[at] = value
    return (await send(query.subarray(0, length))).length <= length
  })
  await t.notThrowsAsync(fc.assert(property))
})

test('the forwarder is needed until dockerd and its containers have lost the setting', async (t) => {
  const file = join(directoryOf(t), 'dns-forwarder')
  const daemon = (startedMs: number | undefined, ...servers: string[]) => ({
    servers,
    search: [],
    isInForce: true,
    ...(startedMs !== undefined && { instance: `run at ${startedMs}`, startedMs }),
  })
  const startedAt =
    (...times: number[]) =>
    async (ms: number) =>
      times.some((time) => time < ms)
  const demand = () => new ForwarderDemand(scopeOf(t), file)
  t.false(await demand().isNeeded(daemon(10, '10.0.0.2'), startedAt(5)))
  t.true(await demand().isNeeded(daemon(10, '169.254.0.53'), startedAt()))
  const next = demand()
  t.true(await next.isNeeded(daemon(10), startedAt()))
  t.true(await next.isNeeded(daemon(undefined), startedAt()))
  t.true(await next.isNeeded(daemon(20), startedAt(15, 25)))
  t.false(await next.isNeeded(daemon(20), startedAt(25)))
  t.false(existsSync(file))
})

test('the servers of one run of dockerd stay in force through edits and restarts of the agent', (t) => {
  const file = join(directoryOf(t), 'dns-forwarder')
  const edited = { servers: ['169.254.0.53'], search: [], isInForce: false, instance: '1' }
  const follow = (changes: object) =>
    new ForwarderDemand(scopeOf(t), file).follow({ ...edited, ...changes })
  t.false(follow({}))
  t.true(follow({ instance: '2', isInForce: true }))
  t.true(follow({ instance: '2' }))
  t.false(follow({ instance: '2', servers: ['169.254.0.53', '10.0.0.2'] }))
  follow({ instance: '2', servers: [], isInForce: true })
  t.true(follow({ instance: '2' }))
  t.false(follow({ instance: '3' }))
})

/** Starts a container with a list, whose namespace is hidden and which Docker does not list yet. */
async function startHidden(t: ExecutionContext) {
  const store = await storeWithNetwork()
  await store.transact((draft) => {
    draft.put('port', { id: 'job', kind: 'bridge', bridge: 'n', adminUp: true })
    const place = { network: 'n', host: 'h1', mac: '02:00:00:00:00:01', sandbox: 'job' }
    draft.put('endpoint', { id: 'job', ...place, publications: [], policy: { egress: [] } })
  })
  const web = { endpoints: [{ id: 'web', addresses: ['172.17.0.2'] }] }
  const enter = () => {
    throw Object.assign(new Error('not a namespace'), { code: 'EINVAL' })
  }
  const counts = { listings: 0, changes: 0 }
  const updates = new Emitter<'containers'>()
  const listContainers = async () => {
    counts.listings++
    updates.emit('containers')
  }
  const docker = { containers: [web], updates, listContainers }
  const core = {
    store,
    hostId: 'h1',
    sandboxes: { enter },
    docker,
    names: new Map(),
  } as unknown as ListedDependencies
  const clock = new VirtualClock()
  const scope = scopeOf(t, { clock })
  const listed = new ListedAddresses(scope, core, () => counts.changes++)
  /** Makes Docker list the container with these addresses on its bridge. */
  const list = (...addresses: string[]) => {
    const own = { id: 'job', addresses: [] }
    docker.containers = [web, { endpoints: [own, { id: 'bridge', addresses }] }]
    updates.emit('containers')
  }
  const ownerOf = async (address: string) => {
    const owner = listed.ownerOf(address)
    await clock.advance(500)
    return owner
  }
  return { scope, store, docker, clock, updates, counts, list, listed, ownerOf }
}

test('a new client waits until Docker lists the containers whose namespaces are hidden', async (t) => {
  const { clock, counts, list, listed } = await startHidden(t)
  const known = listed.ownerOf('172.17.0.2')
  const fresh = ['172.17.0.3', '172.17.0.4'].map((address) => listed.ownerOf(address))
  await clock.advance(500)
  t.is(await known, 'other')
  list('172.17.0.3')
  t.deepEqual(await Promise.all(fresh), [{ endpoint: 'job' }, 'other'])
  t.is(counts.listings, 1)
})

test('a new client stops waiting when such a container ends before Docker lists it', async (t) => {
  const { store, clock, updates, listed } = await startHidden(t)
  const owner = listed.ownerOf('172.17.0.3')
  await clock.advance(500)
  await store.transact((draft) => draft.delete('endpoint', 'job'))
  updates.emit('containers')
  t.is(await owner, 'other')
})

test('clients are judged again when Docker lists a new address of a hidden namespace', async (t) => {
  const { counts, list, ownerOf } = await startHidden(t)
  list()
  t.is(await ownerOf('172.17.0.3'), 'other')
  t.is(await ownerOf('172.17.0.4'), 'other')
  t.is(counts.changes, 0)
  list('172.17.0.3')
  t.is(counts.changes, 1)
  t.deepEqual(await ownerOf('172.17.0.3'), { endpoint: 'job' })
  t.is(counts.changes, 1)
})

test('a client that may be such a container is a problem until Docker lists it', async (t) => {
  const { scope, docker, clock, list, listed } = await startHidden(t)
  const owner = listed.ownerOf('172.17.0.3')
  await clock.advance(500)
  t.deepEqual(await codesOf(scope), [])
  await clock.advance(2_500)
  t.is(await owner, 'unknown')
  t.deepEqual(await codesOf(scope), ['dns-forwarder-waiting'])
  list('172.17.0.4')
  t.deepEqual(await codesOf(scope), [])
  docker.containers = []
  t.deepEqual(await codesOf(scope), [], 'the problem does not return when the container stops')
})

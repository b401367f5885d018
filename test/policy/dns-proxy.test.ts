/** The DNS proxy's decisions and its parser, with real sockets to a mock upstream server on loopback. */

import { execFile } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import test, { type ExecutionContext } from 'ava'
import dns from 'dns-packet'
import type { Grant } from '../../policy/dns/addresses.ts'
import { Aliases } from '../../policy/dns/aliases.ts'
import { Quota } from '../../policy/dns/listener.ts'
import type { JudgedQuery } from '../../policy/dns/lookups.ts'
import { buildQuery, buildResponse, readAnswer, readQuery } from '../../policy/dns/message.ts'
import { Resolver } from '../../policy/dns/resolver.ts'
import {
  followResolvConf,
  parseResolvConf,
  type Server,
  Upstream,
} from '../../policy/dns/upstream.ts'
import { parseList } from '../../topology/policy/list.ts'
import fc from '../fast-check.ts'
import { MockUpstream, summarize } from '../lab/dns-upstream.ts'

const records = {
  'api.example.com': ['44.1.0.1'],
  'www.example.org': { cname: 'edge.example.net' },
  'edge.example.net': ['44.1.0.3'],
  'inward.example.org': ['10.0.0.5', '127.0.0.1', '169.254.169.254', '44.9.9.9', '44.1.0.4'],
  'intranet.example.com': ['10.0.0.5'],
}
const queryFor = (name: string, type: dns.RecordType = 'A') =>
  dns.encode({ id: 7, flags: dns.RECURSION_DESIRED, questions: [{ name, type }] })

async function start(t: ExecutionContext, list: string, observes = false) {
  const upstream = new MockUpstream(records)
  const port = await upstream.listen('127.0.0.1', 0)
  t.teardown(() => upstream.close())
  const opened: string[] = []
  const judged: JudgedQuery[] = []
  const late: string[] = []
  const confirmation: { result: true | Promise<boolean> } = { result: true }
  const add = (_endpoint: string, _name: string, grants: readonly Grant[]) => {
    opened.push(...grants.filter(({ groups }) => groups.length > 0).map(({ address }) => address))
    return confirmation.result
  }
  const servers = new Upstream(() => [{ address: '127.0.0.1', port }])
  const clock = { nowMs: 0 }
  const world = {
    now: () => clock.nowMs,
    aliases: new Aliases(() => {}),
    onBusy: () => {},
    judgeOfMember: () => undefined,
    upstreamOf: () => servers,
    addresses: { add, isAllowed: (_: string, address: string) => opened.includes(address) },
    isConnected: async () => false,
    localityOf: (address: string) =>
      address === '44.9.9.9' ? ('host' as const) : ('remote' as const),
    report: (query: JudgedQuery) => void judged.push(query),
    onTimeout: (endpoint: string) => void late.push(endpoint),
  }
  const resolver = new Resolver(world, 'e', { egress: parseList(list, 'egress'), observes }, 1500)
  const ask = async (name: string, type?: dns.RecordType) =>
    summarize((await resolver.respond(queryFor(name, type), 'udp')) ?? Buffer.alloc(0))
  return { upstream, resolver, ask, opened, judged, late, confirmation, clock, world }
}

test('a wildcard matches any depth, but neither its apex nor a longer label', async (t) => {
  const { ask, upstream } = await start(t, '*.example.org:443')
  for (const name of ['example.org', 'badexample.org', 'example.org.evil.test', 'A.b.Example.org'])
    await ask(name)
  t.deepEqual(upstream.names, ['a.b.example.org'])
})

test('the target of a CNAME is allowed only after its alias has been resolved', async (t) => {
  const { ask, opened } = await start(t, 'www.example.org:443')
  t.is((await ask('edge.example.net')).rcode, 'NXDOMAIN')
  t.deepEqual((await ask('www.example.org')).addresses, ['44.1.0.3'])
  t.deepEqual((await ask('edge.example.net')).addresses, ['44.1.0.3'])
  t.deepEqual(opened, ['44.1.0.3', '44.1.0.3'])
})

test('the target of a CNAME stays allowed under any list that has its alias', async (t) => {
  for (const first of ['www.example.org', '*.example.org']) {
    const { ask, world, upstream } = await start(t, first)
    upstream.ttlS = 3_600
    await ask('www.example.org')
    for (const [list, rcode] of [
      ['www.example.org', 'NOERROR'],
      ['*.example.org', 'NOERROR'],
      ['mail.example.org', 'NXDOMAIN'],
    ] as const) {
      const next = new Resolver(world, 'e', { egress: parseList(list, 'egress') }, 1500)
      const response = await next.respond(queryFor('edge.example.net'), 'udp')
      t.is(response && summarize(response).rcode, rcode, `${first}, then ${list}`)
    }
  }
})

test('the records of a truncated answer are opened and returned, but not kept', async (t) => {
  const { ask, upstream, opened } = await start(t, 'api.example.com')
  upstream.ttlS = 3_600
  upstream.tamper = (response, { transport }) =>
    transport === 'tcp' ? [] : [{ ...response, flags: dns.TRUNCATED_RESPONSE }]
  for (const _ of [1, 2])
    t.like(await ask('api.example.com'), { addresses: ['44.1.0.1'], isTruncated: true })
  t.deepEqual([opened[0], upstream.seen.length], ['44.1.0.1', 2])
})

test('an answer opens no local address, and a private one only for an exact name', async (t) => {
  const { ask, opened } = await start(t, '*.example.org intranet.example.com')
  await ask('inward.example.org')
  t.deepEqual(opened.splice(0), ['44.1.0.4'])
  await ask('intranet.example.com')
  t.deepEqual(opened, ['10.0.0.5'])
})

test('records for other names and answers with another id open nothing', async (t) => {
  const { ask, opened, upstream } = await start(t, 'api.example.com')
  const record = (name: string, data: string) => ({ type: 'A', name, data }) as const
  upstream.tamper = (response) => [
    { ...response, id: (response.id ?? 0) ^ 1, answers: [record('api.example.com', '44.6.6.1')] },
    { ...response, answers: [record('other.test', '44.6.6.2'), ...(response.answers ?? [])] },
  ]
  await ask('api.example.com')
  t.deepEqual(opened, ['44.1.0.1'])
})

test('the answer waits for the datapath, and fails if the addresses cannot be opened', async (t) => {
  const { ask, confirmation, opened } = await start(t, 'api.example.com')
  const events: string[] = []
  confirmation.result = (async () => {
    while (opened.length === 0) await new Promise((next) => setTimeout(next, 20))
    events.push('opened')
    return true
  })()
  events.push((await ask('api.example.com')).rcode)
  t.deepEqual(events, ['opened', 'NOERROR'])
  confirmation.result = Promise.resolve(false)
  t.like(await ask('api.example.com'), { rcode: 'SERVFAIL', addresses: [] })
})

test('a lookup succeeds if a busy worker opens its addresses while the client still waits', async (t) => {
  const { ask, confirmation, late, opened } = await start(t, 'api.example.com')
  confirmation.result = (async () => {
    while (opened.length === 0) await sleep(20)
    return sleep(1_500, true)
  })()
  t.like(await ask('api.example.com'), { rcode: 'NOERROR', addresses: ['44.1.0.1'] })
  t.deepEqual(late, [])
})

test('a lookup whose addresses are not opened in time fails and is reported', async (t) => {
  const { ask, confirmation, late } = await start(t, 'api.example.com')
  confirmation.result = new Promise(() => {})
  t.like(await ask('api.example.com'), { rcode: 'SERVFAIL', addresses: [] })
  t.deepEqual(late, ['e'])
})

test('observe mode answers although the addresses are not opened in time', async (t) => {
  const { ask, confirmation, late } = await start(t, 'api.example.com', true)
  confirmation.result = new Promise(() => {})
  t.deepEqual((await ask('api.example.com')).addresses, ['44.1.0.1'])
  t.deepEqual(late, [])
})

test('observe mode resolves an unlisted name and reports it', async (t) => {
  const { ask, judged, opened } = await start(t, 'none', true)
  t.deepEqual((await ask('api.example.com')).addresses, ['44.1.0.1'])
  t.deepEqual(judged, [{ endpoint: 'e', name: 'api.example.com', verdict: 'observed' }])
  t.deepEqual(opened, [])
})

test('a label that contains a dot does not pass as a listed name', async (t) => {
  const { resolver, upstream } = await start(t, 'api.example.com')
  const query = queryFor('apiXexample.com')
  query.write('.', query.indexOf('X'))
  t.is(summarize((await resolver.respond(query, 'udp')) ?? Buffer.alloc(0)).rcode, 'NXDOMAIN')
  t.deepEqual(upstream.names, [])
})

test('a name with unusual bytes is reported, and is forwarded unchanged if it is allowed', async (t) => {
  const { ask, judged, upstream } = await start(t, '*.example.org')
  await ask('c2VjcmV0+Zm9v= x.example.net')
  t.like(judged, [{ name: 'c2vjcmv0+zm9v=\\032x.example.net', verdict: 'denied' }])
  upstream.records.set('my printer.example.org', { cname: 'a+b.example.net' })
  upstream.records.set('a+b.example.net', ['44.1.0.9'])
  t.deepEqual((await ask('My Printer.example.org')).addresses, ['44.1.0.9'])
})

test('the header of a response follows the RFCs, and a denial is authoritative', async (t) => {
  const { resolver } = await start(t, 'api.example.com')
  const respond = async (query: dns.Packet) =>
    dns.decode((await resolver.respond(dns.encode(query), 'udp')) ?? Buffer.alloc(0))
  const questions = [{ name: 'other.test', type: 'A' } as const]
  const opt = (more: object) => [
    { type: 'OPT', name: '.', udpPayloadSize: 1232, ...more } as dns.OptAnswer,
  ]
  t.like(
    await respond({
      questions,
      flags: dns.CHECKING_DISABLED,
      additionals: opt({ flags: dns.DNSSEC_OK }),
    }),
    {
      rcode: 'NXDOMAIN',
      flag_aa: true,
      flag_cd: true,
      additionals: [{ flag_do: true }],
    },
  )
  t.like(await respond({ questions, additionals: opt({ ednsVersion: 1 }) }), {
    rcode: 'NOERROR',
    additionals: [{ extendedRcode: 1, ednsVersion: 0 }],
  })
  t.like(await respond({ id: 9 }), { id: 9, rcode: 'FORMERR' })
})

test('the first server keeps its precedence after a failure and after a time of silence', async (t) => {
  const first = new MockUpstream({ 'git.corp.example': ['10.0.0.5'] })
  const second = new MockUpstream(records)
  const servers: Server[] = []
  for (const upstream of [first, second]) {
    servers.push({ address: '127.0.0.1', port: await upstream.listen('127.0.0.1', 0) })
    t.teardown(() => upstream.close())
  }
  const upstream = new Upstream(() => servers)
  const faults: MockUpstream['tamper'][] = [(response) => [{ ...response, flags: 2 }], () => []]
  for (const fault of faults) {
    first.tamper = fault
    const answers = await Promise.all(
      [1, 2, 3].map(() => upstream.addressesOf('api.example.com', false)),
    )
    t.deepEqual(answers.flat(), ['44.1.0.1', '44.1.0.1', '44.1.0.1'])
    first.tamper = undefined
    t.deepEqual(await upstream.addressesOf('git.corp.example', false), ['10.0.0.5'])
  }
})

test('all 600 records of an answer over TCP are returned and opened', async (t) => {
  const { resolver, upstream, opened } = await start(t, 'big.example.com')
  const addresses = Array.from({ length: 600 }, (_, at) => `44.1.${at >> 8}.${at & 255}`)
  upstream.records.set('big.example.com', addresses)
  const response = await resolver.respond(queryFor('big.example.com'), 'tcp')
  t.deepEqual(summarize(response ?? Buffer.alloc(0)), {
    rcode: 'NOERROR',
    addresses,
    isTruncated: false,
  })
  t.deepEqual(opened, addresses)
})

test('an answer of DNS64 is judged by the IPv4 address in it', async (t) => {
  const { ask, upstream, opened } = await start(t, '*.example.org')
  // A public, a private, a loopback and a metadata address.
  const embedded = ['2c01:1', 'a00:5', '7f00:1', 'a9fe:a9fe']
  upstream.records.set(
    'old.example.org',
    embedded.map((address) => `64:ff9b::${address}`),
  )
  await ask('old.example.org', 'AAAA')
  t.deepEqual(opened, ['64:ff9b::2c01:1'])
})

test('a server that is only slow for some names answers the probe', async (t) => {
  const mock = new MockUpstream()
  const port = await mock.listen('127.0.0.1', 0)
  t.teardown(() => mock.close())
  mock.tamper = (response, { name }) => (name === 'slow.test' ? [] : [response])
  const upstream = new Upstream(() => [{ address: '127.0.0.1', port }])
  const client = readQuery(queryFor('slow.test'))
  await Promise.all([1, 2, 3].map(() => upstream.addressesOf('slow.test', false)))
  t.false(upstream.isSilent, 'no container has waited')
  await Promise.all([1, 2, 3].map(() => upstream.ask('slow.test', 1, 'udp', client)))
  t.true(upstream.isSilent)
  await upstream.probe()
  t.false(upstream.isSilent)
})

test("the agent's own question also goes over TCP, and a slow server need not have that", async (t) => {
  const { upstream, world } = await start(t, 'api.example.com')
  const ask = () => world.upstreamOf().addressesOf('api.example.com', false)
  upstream.tamper = (response, { transport }) => (transport === 'udp' ? [] : [response])
  t.deepEqual(await ask(), ['44.1.0.1'])
  upstream.tamper = (response, { transport }) => [transport === 'udp' ? response : Buffer.of(0)]
  upstream.delayMs = 500
  t.deepEqual(await ask(), ['44.1.0.1'])
})

test('a query goes upstream over TCP if its client has used TCP', async (t) => {
  const { resolver, upstream } = await start(t, 'api.example.com')
  for (const transport of ['tcp', 'udp'] as const)
    await resolver.respond(queryFor('api.example.com'), transport)
  t.deepEqual(
    upstream.seen.map(({ transport }) => transport),
    ['tcp', 'udp'],
  )
})

test('a repeated lookup is answered within its TTL, and is judged and opened again', async (t) => {
  const { resolver, upstream, clock, judged, opened } = await start(t, 'www.example.org')
  upstream.ttlS = 60
  const ttlsAt = async (seconds: number, name = 'www.example.org') => {
    clock.nowMs = seconds * 1_000
    const response = dns.decode((await resolver.respond(queryFor(name), 'udp')) ?? Buffer.alloc(0))
    t.like(response.questions, [{ name }])
    return response.answers?.map((record) => ('ttl' in record ? record.ttl : undefined))
  }
  t.deepEqual(await ttlsAt(0), [60, 60])
  t.deepEqual(await ttlsAt(45, 'WWW.example.ORG'), [15, 15])
  t.deepEqual([upstream.seen.length, judged.length, opened.length], [1, 2, 2])
  t.deepEqual(await ttlsAt(60), [60, 60])
  t.is(upstream.seen.length, 2)
})

test('concurrent lookups share one query, and an answer without a TTL is not kept', async (t) => {
  const { ask, upstream } = await start(t, 'api.example.com')
  const answers = await Promise.all(Array.from({ length: 32 }, () => ask('api.example.com')))
  t.deepEqual([...new Set(answers.flatMap(({ addresses }) => addresses))], ['44.1.0.1'])
  t.is(upstream.seen.length, 1)
  await ask('api.example.com')
  t.is(upstream.seen.length, 2)
})

test('a negative answer is kept only with an SOA record, and only briefly', async (t) => {
  const { ask, upstream, clock } = await start(t, '*.example.org')
  const queriesAt = async (seconds: number, name: string) => {
    clock.nowMs = seconds * 1_000
    const before = upstream.seen.length
    t.is((await ask(name)).rcode, 'NXDOMAIN')
    return upstream.seen.length - before
  }
  t.deepEqual([await queriesAt(0, 'a.example.org'), await queriesAt(0, 'a.example.org')], [1, 1])
  upstream.tamper = (response, { name }) => {
    const data = { mname: 'ns.test', rname: 'root.test', minimum: name[0] === 'b' ? 3_600 : 2 }
    return [{ ...response, authorities: [{ type: 'SOA', name: 'example.org', ttl: 3_600, data }] }]
  }
  for (const [name, keptS] of [
    ['b.example.org', 5],
    ['c.example.org', 2],
  ] as const) {
    const counts = []
    for (const seconds of [0, keptS - 1, keptS]) counts.push(await queriesAt(seconds, name))
    t.deepEqual(counts, [1, 0, 1], name)
  }
})

test('observe mode and other DNSSEC flags do not use a cached answer', async (t) => {
  const [observed, enforced] = [await start(t, 'none', true), await start(t, 'api.example.com')]
  for (const { upstream } of [observed, enforced]) upstream.ttlS = 60
  for (const { ask } of [observed, observed, enforced]) await ask('api.example.com')
  const questions = [{ name: 'api.example.com', type: 'A' } as const]
  await enforced.resolver.respond(dns.encode({ questions, flags: dns.CHECKING_DISABLED }), 'udp')
  t.deepEqual([observed.upstream.seen.length, enforced.upstream.seen.length], [2, 2])
})

test("a denied name does not succeed with a search domain's wildcard record", async (t) => {
  const { ask, upstream, opened } = await start(t, '*.home.example *.corp.example')
  upstream.records.set('db.prod.corp.example', ['44.1.0.7'])
  upstream.tamper = (response, { name }) => {
    const answers = [{ type: 'A', name, data: '44.1.0.8' } as const]
    return [name.endsWith('.home.example') ? { ...response, flags: 0, answers } : response]
  }
  for (const name of ['tracker.example.net', 'tracker.example.net.home.example', 'db.prod', 'nas'])
    t.is((await ask(name)).rcode, 'NXDOMAIN', name)
  t.false(upstream.names.some((name) => name.includes('tracker')))
  t.deepEqual(opened, [])
  for (const name of ['db.prod.corp.example', 'nas.home.example', 'a.b.home.example'])
    t.is((await ask(name)).addresses.length, 1, name)
})

test('cached answers have a higher rate limit, and a limit is reported', (t) => {
  const admitted = (isCached: boolean) => {
    const warnings: string[] = []
    const quota = new Quota(
      (reason) => warnings.push(reason),
      undefined,
      () => 0,
    )
    let count = 0
    for (let left = 6_000; left > 0; left--) {
      if (!quota.admit()) continue
      count++
      if (isCached) quota.noteCached()
    }
    return [Math.round(count / 100) * 100, warnings.length]
  }
  t.deepEqual(
    [admitted(false), admitted(true)],
    [
      [1_000, 1],
      [5_000, 1],
    ],
  )
})

test('a query without a descriptor is reported, and does not count against its server', async (t) => {
  const module = new URL('../../policy/dns/upstream.js', import.meta.url)
  const script = `import { openSync } from 'node:fs'
    import { Upstream } from '${module}'
    const { stdout } = process
    const onShortage = ({ code }) => stdout.write(code + ' ')
    const upstream = new Upstream(() => [{ address: '127.0.0.1', port: 9 }], { onShortage })
    await upstream.ask('first.test', 1, 'tcp')
    try { for (;;) openSync('/dev/null') } catch (error) { stdout.write(error.code + ': ') }
    for (const transport of ['udp', 'udp', 'tcp']) await upstream.ask('a.test', 1, transport)
    stdout.write(String(upstream.isSilent))`
  const node = [process.execPath, '--input-type=module', '-e', script]
  const { stdout } = await promisify(execFile)('prlimit', ['--nofile=128', ...node])
  t.is(stdout, 'EMFILE: EMFILE EMFILE EMFILE false')
})

/** Messages with a few bytes replaced, cut at any point, and followed by arbitrary bytes. */
function damaged(message: Buffer) {
  const changes = fc.array(fc.tuple(fc.nat(message.length - 1), fc.nat(255)), { maxLength: 5 })
  const cut = fc.oneof(fc.constant(message.length), fc.nat(message.length))
  const tail = fc.oneof(fc.constant(new Uint8Array()), fc.uint8Array({ maxLength: 40 }))
  return fc.tuple(changes, cut, tail).map(([replaced, size, more]) => {
    const bytes = Buffer.from(message)
    for (const [at, value] of replaced) bytes[at] = value
    return Buffer.concat([bytes.subarray(0, size), more])
  })
}

test('no query makes the proxy fail, or sends an unlisted name upstream', async (t) => {
  const { resolver, upstream } = await start(t, 'api.example.com')
  const queries = fc.oneof(
    damaged(queryFor('api.example.com')),
    damaged(buildQuery(7, 'api.example.com', 1, true)),
    fc.uint8Array({ maxLength: 1_400 }).map((bytes) => Buffer.from(bytes)),
  )
  await fc.assert(
    fc.asyncProperty(queries, async (query) => {
      const response = await resolver.respond(query, 'udp')
      if (response === undefined) return true
      return response.length <= 1_232 && response.readUInt16BE(0) === query.readUInt16BE(0)
    }),
    { numRuns: 3_000 },
  )
  t.deepEqual(upstream.names, ['api.example.com'])
})

test('no answer makes the parser fail, or yields an address that it does not contain', (t) => {
  const query = buildQuery(7, 'www.example.org', 1, true)
  const asked = readQuery(query)
  const answer = dns.encode({
    id: 7,
    type: 'response',
    questions: [{ name: 'www.example.org', type: 'A' }],
    answers: [
      { type: 'CNAME', name: 'www.example.org', data: 'edge.example.net' },
      { type: 'A', name: 'edge.example.net', data: '44.1.0.3' },
    ],
  })
  let accepted = 0
  fc.assert(
    fc.property(damaged(answer), (bytes) => {
      const read = readAnswer(bytes, query)
      if (read === undefined || asked === undefined) return true
      accepted += read.addresses.length
      const response = buildResponse(asked, read, 512)
      const isContained = ({ text }: { text: string }) =>
        response.includes(Buffer.from(text.split('.').map(Number)))
      return response.length <= 512 && read.addresses.every(isContained)
    }),
    { numRuns: 20_000 },
  )
  t.true(accepted > 0)
})

test('resolv.conf is read as the C library reads it, without the proxy itself', (t) => {
  const text =
    '# comment\r\nnameserver 169.254.0.53\nnameserver\t10.0.0.1 ; main\r\nnameserver bad\n' +
    'domain a.test\nsearch B.test. c.test\nnameserver ::1'
  t.deepEqual(parseResolvConf(text), {
    servers: [
      { address: '10.0.0.1', port: 53 },
      { address: '::1', port: 53 },
    ],
    search: ['b.test', 'c.test'],
  })
})

test('a resolv.conf that cannot be read is not taken for a missing one', (t) => {
  const folder = mkdtempSync(join(tmpdir(), 'midonet-resolv-'))
  t.teardown(() => rmSync(folder, { recursive: true }))
  t.regex(followResolvConf(folder)().failure ?? '', /EISDIR/)
  t.deepEqual(followResolvConf(join(folder, 'missing'))(), { servers: [], search: [] })
})

/** A comparison of the responses that a client gets from a server directly, through the proxy and the forwarder. */
import test, { type ExecutionContext } from 'ava'
import dns from 'dns-packet'
import { Aliases } from '../../policy/dns/aliases.ts'
import { Relay } from '../../policy/dns/forwarder/relay.ts'
import type { Transport } from '../../policy/dns/message.ts'
import { Resolver, type ResolverDependencies } from '../../policy/dns/resolver.ts'
import { Upstream } from '../../policy/dns/upstream.ts'
import type { Policy } from '../../topology/policy/list.ts'
import { exchange, MockUpstream } from '../lab/dns-upstream.ts'
import { signedQuery, variedQueries, variedResponse } from '../lab/traffic/dns-variety.ts'

async function start(t: ExecutionContext) {
  const mock = new MockUpstream()
  mock.tamper = variedResponse
  const port = await mock.listen('127.0.0.1', 0)
  t.teardown(() => mock.close())
  const upstream = new Upstream(() => [{ address: '127.0.0.1', port }])
  const recorded = new Set<string>()
  const dependencies: ResolverDependencies = {
    judgeOfMember: () => undefined,
    upstreamOf: () => upstream,
    isConnected: async () => false,
    addresses: {
      isAllowed: () => false,
      add(_, name) {
        recorded.add(name)
        return true
      },
    },
    aliases: new Aliases(() => {}),
    now: () => performance.now(),
    onBusy() {},
    localityOf: () => 'remote',
    report() {},
    onTimeout() {},
  }
  const proxy = (policy: Policy | undefined) => new Resolver(dependencies, 'e', policy, 1500)
  const relay = new Relay({ upstream, identify: String, judge: async () => 'allowed', warn() {} })
  return { mock, port, proxy, relay, recorded }
}

const decode = (response: Buffer | undefined) => dns.decode(response ?? Buffer.alloc(0))

test('a container without an enforced list gets the very bytes of the server', async (t) => {
  const { port, proxy, recorded } = await start(t)
  const lists = [undefined, [], ['*.test:443'], ['internet']]
  for (const policy of [undefined, ...lists.map((egress) => ({ egress, observes: true }))])
    for (const { title, query, transport } of variedQueries) {
      const direct = await exchange(undefined, '127.0.0.1', query, { port, transport })
      t.truthy(direct)
      t.deepEqual(await proxy(policy).respond(query, transport), direct, title)
    }
  t.true(recorded.has('a.test'))
})

test('observe mode records the addresses of a truncated answer, which some clients use', async (t) => {
  const { proxy, recorded } = await start(t)
  await proxy({ observes: true }).respond(signedQuery('partial.test'), 'udp')
  t.deepEqual([...recorded], ['partial.test'])
})

test('an enforced list passes the DNSSEC flags and signatures, but no other part of a query', async (t) => {
  const { proxy, mock } = await start(t)
  const resolver = proxy({ egress: ['*.test:443'] })
  t.like(decode(await resolver.respond(signedQuery('A.test'), 'udp')), {
    flag_ad: true,
    answers: [{ type: 'A', ttl: 86_400 }, { type: 'RRSIG' }],
  })
  const sent = decode(mock.seen.at(-1)?.bytes)
  t.like(sent, { flag_cd: true, questions: [{ name: 'a.test' }] })
  t.deepEqual(
    sent.additionals?.map((record) => record.type === 'OPT' && record.options),
    [[]],
  )
  for (const flags of [0, dns.AUTHENTIC_DATA]) {
    const query = dns.encode({ flags, questions: [{ name: 'a.test', type: 'A' }] })
    t.is(decode(await resolver.respond(query, 'udp')).flag_ad, flags !== 0)
  }
})

test('a signed denial that does not fit has TC, and is whole over TCP', async (t) => {
  const { proxy, relay } = await start(t)
  const query = signedQuery('missing.test')
  for (const server of [relay, proxy({ observes: true }), proxy({ egress: ['*.test'] })]) {
    const respond = (transport: Transport) =>
      server instanceof Relay
        ? server.respond(query, transport, 'client')
        : server.respond(query, transport)
    const short = await respond('udp')
    t.true(decode(short).flag_tc && (short?.length ?? 0) <= 1_452)
    const whole = decode(await respond('tcp'))
    t.deepEqual([whole.flag_tc, whole.flag_ad, whole.authorities?.length], [false, true, 8])
  }
})

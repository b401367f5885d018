/**
 * The lookups that a list must not break: those at a container's own servers, reverse lookups, and the ones that a
 * program never makes. 44.1.0.0/16 is a server outside the machine.
 */
import { createSocket } from 'node:dgram'
import test, { type ExecutionContext } from 'ava'
import dns from 'dns-packet'
import { dnsProxyAddress, dockerResolver } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import {
  exchange,
  hostNamespaceOf,
  type LookUpOptions,
  lookUp,
  MockUpstream,
  setResolvers,
} from '../../lab/dns-upstream.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import { Engine } from '../../lab/engine.ts'
import { bindSocket, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const [ownServer, ownServer6] = ['44.1.9.4', '2001:db8::2']
const large = Array.from({ length: 200 }, (_, at) => `44.1.8.${at}`)
const records = { 'api.example.com': ['44.1.0.1'], 'large.example.com': large }
const [host, own] = [new MockUpstream(records), new MockUpstream(records)]
const opened: Sockets[] = []
let engine: Engine

test.after.always(async () => {
  for (const closable of [...opened, host, own]) closable.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, '127.0.0.53'))
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await host.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await own.listen(ownServer, 53, await engine.namespaceOf('outside'))
  await (await socketsOf('outside')).serve(6379)
  await network('net', '--subnet', '10.70.0.0/24')
})

test.beforeEach(async () => {
  await start()
  for (const mock of [host, own]) mock.seen.length = 0
})

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(engine.log('node'))
  for (const sockets of opened.splice(1)) sockets.close()
  const ids = (await engine.mustDocker('ps', '-aq')).split('\n').filter((id) => id !== '')
  if (ids.length > 0) await engine.mustDocker('rm', '-f', ...ids)
})

function network(called: string, ...options: string[]): Promise<string> {
  return engine.mustDocker('network', 'create', '-d', 'midonet', ...options, called)
}

async function socketsOf(container: string): Promise<Sockets> {
  const sockets = new Sockets(await engine.namespaceOf(container))
  opened.push(sockets)
  return sockets
}

const label = (key: string, value: string) => ['--label', `org.midonet.${key}=${value}`]
const output = async (...words: string[]) => (await engine.midonet(...words)).stdout

async function container(called: string, on: string, ...options: string[]) {
  await engine.sleeper(called, on, ...proxyDns, ...options)
  const [namespace, sockets] = [await engine.namespaceOf(called), await socketsOf(called)]
  const ask = (name: string, how?: LookUpOptions, server = dnsProxyAddress) =>
    lookUp(namespace, server, name, how)
  return {
    namespace,
    sockets,
    ask,
    address: async (how?: LookUpOptions) => (await ask('api.example.com', how)).addresses.join(),
    reaches: (address: string, port = 6379) =>
      sockets.connect(address, port, 0, 700).then(
        (talk) => talk.echoes().finally(() => talk.end()),
        () => false,
      ),
  }
}

/** Starts a DNS server in a container. */
async function serverIn(t: ExecutionContext, called: string, on: string, ...options: string[]) {
  await engine.sleeper(called, on, ...options)
  const [mock, address] = [new MockUpstream(records), await engine.address(called, on)]
  t.teardown(() => mock.close())
  await mock.listen(address, 53, await engine.namespaceOf(called))
  return { address, clients: () => [...new Set(mock.seen.map(({ from }) => from))] }
}

const wildcard = label('egress', '*.example.com:6379')

test.serial("a query to a container's own server takes the container's routes", async (t) => {
  await network('routed', '--subnet', '10.71.0.0/24', '-o', 'org.midonet.router=edge')
  const app = await container('app', 'routed', '--dns', ownServer, ...wildcard)
  for (const transport of ['udp', 'tcp'] as const)
    t.is(await app.address({ transport }), '44.1.0.1')
  // The answer over UDP is truncated, so the proxy asks again over TCP.
  await app.ask('large.example.com')
  t.true(await app.reaches(large[199] ?? ''))
  t.deepEqual(
    own.seen.map(({ transport }) => transport),
    ['udp', 'tcp', 'udp', 'tcp'],
  )
  const direct = await app.ask('api.example.com', { withinMs: 700 }, ownServer)
  t.is(direct.rcode, 'TIMEOUT', 'the container itself may not ask')
  const denied = () => output('flows', '--denied')
  await eventually(t, denied, (text) => /another DNS server; .*127\.0\.0\.11/.test(text))

  await engine.stopAgent('KILL')
  await engine.startAgent()
  t.is(await app.address(), '44.1.0.1')
  const route = `router edge add route src 10.71.0.0/24 dst ${ownServer}/32 type reject`
  t.like(await engine.midonet('cli', ...route.split(' ')), { code: 0 })
  own.seen.length = 0
  t.is((await app.ask('api.example.com')).rcode, 'SERVFAIL')
  t.deepEqual([...own.seen, ...host.seen], [])
  t.notRegex(await denied(), /icmp/)
})

test.serial("these queries need no upcall, and are not the container's traffic", async (t) => {
  const app = await container('app', 'net', '--dns', ownServer, ...label('observe', 'true'))
  t.is(await app.address(), '44.1.0.1')
  t.true(await app.reaches('44.1.0.1'))
  const upcalls = async () => Number(/upcalls:(\d+)/.exec(await engine.dpctl('show'))?.[1])
  const before = await upcalls()
  // The replies must not use up the record's quota of 512 ports.
  for (let at = 0; at < 800; at++) await app.address()
  t.is(own.seen.length, 801)
  // Each block of 256 source ports may have its own flow.
  t.true((await upcalls()) - before < 50)
  const list = () => output('policy', 'report', 'app', '--list')
  await eventually(t, list, (text) => text.includes('api.example.com:6379'))
  t.notRegex(await list(), /:53|Incomplete/)
  const suggested = await output('policy', 'suggest', 'net')
  t.regex(suggested, /No records were lost/)
  t.notRegex(suggested, /:53\b/)
})

test.serial("a server's ingress list knows the container, on each of its networks", async (t) => {
  const onlyApp = label('ingress', 'app:53/udp')
  const near = await serverIn(t, 'near', 'net', ...onlyApp)
  const app = await container('app', 'net', '--dns', near.address, ...wildcard)
  t.is(await app.address(), '44.1.0.1')
  t.deepEqual(near.clients(), [await engine.address('app', 'net')])
  const stranger = await container('stranger', 'net', '--dns', near.address, ...wildcard)
  t.is((await stranger.ask('api.example.com')).rcode, 'SERVFAIL')
  const denial = /stranger +near +udp 53 .*not in the destination's ingress list$/m
  await eventually(
    t,
    () => output('flows', '--denied'),
    (text) => denial.test(text),
  )

  await engine.mustDocker('rm', '-f', 'app')
  await network('second', '--subnet', '10.72.0.0/24')
  const far = await serverIn(t, 'far', 'second', ...onlyApp)
  const both = await container('app', 'net', '--dns', far.address, ...wildcard)
  await engine.mustDocker('network', 'connect', 'second', 'app')
  t.is(await both.address(), '44.1.0.1')
  t.deepEqual(far.clients(), [await engine.address('app', 'second')])
})

test.serial("the host asks a server on an internal network or on Docker's bridge", async (t) => {
  await network('inner', '--internal', '--subnet', '10.73.0.0/24')
  await engine.mustDocker('network', 'create', '--subnet', '10.74.0.0/24', 'zbridge')
  for (const on of ['inner', 'zbridge']) {
    const server = await serverIn(t, `server-${on}`, on)
    const options = ['--dns', server.address, ...wildcard, ...label('unfiltered', 'zbridge')]
    const app = await container(`app-${on}`, 'net', ...options)
    await engine.mustDocker('network', 'connect', on, `app-${on}`)
    await eventually(t, app.address, '44.1.0.1')
  }
})

test.serial('a server is asked through NAT, and over IPv6', async (t) => {
  await engine.run('ip', 'address', 'add', '2001:db8::1/64', 'dev', 'eth0', 'nodad')
  await engine.outside('ip', 'address', 'add', `${ownServer6}/64`, 'dev', 'eth0', 'nodad')
  const fd = bindSocket(await engine.namespaceOf('outside'), 'udp', ownServer6, 53)
  const socket = createSocket('udp6').bind({ fd })
  t.teardown(() => void socket.close())
  socket.on('message', (bytes, { port, address }) => {
    const answers = [{ name: 'api.example.com', type: 'A', data: '44.1.0.6' } as const]
    socket.send(dns.encode({ ...dns.decode(bytes), type: 'response', answers }), port, address)
  })
  await network('dual', '--ipv6', '--subnet', 'fd00:75::/64')
  const dual = await container('dual', 'dual', '--dns', ownServer6, ...wildcard)
  t.is(await dual.address(), '44.1.0.6')
  const plain = await container('plain', 'net', '--dns', ownServer6, ...wildcard)
  t.is((await plain.ask('api.example.com')).rcode, 'SERVFAIL', 'it has no IPv6 address')

  const twin = ['--ipam-driver', 'midonet', '--subnet', '10.76.0.0/24']
  for (const tenant of ['red', 'blue'])
    await network(tenant, ...twin, '-o', `org.midonet.router=${tenant}`)
  for (const tenant of ['red', 'blue']) {
    const app = await container(tenant, tenant, '--dns', ownServer, ...wildcard)
    for (const transport of ['udp', 'tcp'] as const)
      t.is(await app.address({ transport }), '44.1.0.1')
  }
})

test.serial('the address of a listed name works without a lookup, also a new one', async (t) => {
  host.records.set('node1.example.com', ['44.1.1.1']).set('node2.example.com', ['44.1.1.2'])
  host.records.set('other.example.org', ['44.1.1.9'])
  const list = 'node1.example.com:6379 node2.example.com:6379 *.example.org:6379'
  const app = await container('app', 'net', ...label('egress', list))
  for (const address of ['44.1.1.1', '44.1.1.2']) t.true(await app.reaches(address))
  t.false(await app.reaches('44.1.1.9'))
  t.false(await app.reaches('44.1.1.1', 6380))
  t.deepEqual(host.names.toSorted(), ['node1.example.com', 'node2.example.com'])
  const report = () => output('policy', 'report', 'app')
  await eventually(t, report, (text) => /allowed +node2\.example\.com:6379/.test(text))
  t.notRegex(await report(), /lookups?\b.*node/)
  host.records.set('node2.example.com', ['44.1.1.3'])
  await eventually(t, () => app.reaches('44.1.1.3'), true)
})

test.serial('denials and suggestions name another DNS server as their cause', async (t) => {
  own.records.set('cdn.example.com', ['44.1.2.1'])
  const list = `cdn.example.com:6379 ${ownServer}:53/udp`
  const app = await container('app', 'net', ...label('egress', list))
  const observed = await container('observed', 'net', ...label('observe', 'true'))
  for (const client of [app, observed]) await client.ask('cdn.example.com', {}, ownServer)
  t.deepEqual([await app.reaches('44.1.2.1'), await observed.reaches('44.1.2.1')], [false, true])
  const cause = `answers of "${ownServer}:53/udp"; point the program at Docker's DNS server, ${dockerResolver}`
  const hasCause = (text: string) => text.replace(/\s+/g, ' ').includes(cause)
  await eventually(t, () => output('flows', '--denied', '--from', 'app'), hasCause)
  await eventually(t, () => output('policy', 'report', 'app'), hasCause)
  const suggested = () => output('policy', 'report', 'observed', '--list')
  await eventually(t, suggested, (text) => /^# It asks .*left out: 44\.1\.2\.1:6379$/m.test(text))
  t.deepEqual((await suggested()).match(/^[^#\n].*/gm), [`${ownServer}:53/udp`])
})

test.serial('the reverse lookup of an allowed peer works, and no other', async (t) => {
  const nameOf = (address: string) => `peer${address.replaceAll('.', '-')}.example.net`
  host.tamper = (response, { name, type }) => {
    const data = nameOf(name.split('.').slice(0, 4).reverse().join('.'))
    return [type === 'PTR' ? { ...response, flags: 0, answers: [{ name, type, data }] } : response]
  }
  t.teardown(() => {
    host.tamper = undefined
  })
  const lists = [
    ...label('egress', 'api.example.com:6379'),
    ...label('ingress', 'any:80 44.1.3.0/24:81'),
  ]
  const db = await container('db', 'net', '-p', '8080:80', ...lists)
  const reverse = async (address: string, from = db) => {
    const name = `${address.split('.').reverse().join('.')}.in-addr.arpa`
    const query = dns.encode({
      id: 1,
      flags: dns.RECURSION_DESIRED,
      questions: [{ name, type: 'PTR' }],
    })
    const [answer] =
      dns.decode((await exchange(from.namespace, dockerResolver, query)) ?? query).answers ?? []
    return answer?.type === 'PTR' ? answer.data : undefined
  }
  await db.address()
  for (const address of ['44.1.0.1', '44.1.3.7']) t.is(await reverse(address), nameOf(address))

  const client = '192.0.2.2'
  host.records.set(nameOf(client), ['44.1.0.99'])
  t.is(await reverse(client), undefined)
  t.is((await db.ask(nameOf(client))).rcode, 'NXDOMAIN')
  t.deepEqual(
    host.names.filter((name) => /2.0.192|peer/.test(name)),
    [],
  )
  await eventually(
    t,
    () => output('flows', '--denied'),
    (text) => text.includes(`the name of ${client}`),
  )
  await db.sockets.serve(80)
  t.true(await (await opened[0]?.connect('192.0.2.1', 8080))?.echoes())
  t.is(await reverse(client), nameOf(client))
  t.deepEqual((await db.ask(nameOf(client))).addresses, ['44.1.0.99'])
  t.false(await db.reaches('44.1.0.99'), 'the confirmation opens nothing')

  // The entry of the confirmed name is what lets a job repeat both lookups.
  const trial = await container('trial', 'net', ...label('observe', 'true'))
  t.is(await reverse(client, trial), nameOf(client))
  await trial.ask(nameOf(client))
  const listOf = () => output('policy', 'report', 'trial', '--list')
  await eventually(t, listOf, (text) => text.includes(`${nameOf(client)}/icmp`))
})

test.serial('a server that starts after its client is asked as soon as it runs', async (t) => {
  const address = '10.70.0.53'
  const listed = label('egress', 'api.example.com:6379 *.example.com:6379')
  const app = await container('app', 'net', '--dns', address, ...listed)
  for (const options of [[], label('ingress', 'app:53/udp')]) {
    t.is((await app.ask('large.example.com')).rcode, 'SERVFAIL')
    await serverIn(t, 'late', 'net', '--ip', address, ...options)
    t.is((await app.ask(`${options.length}.example.com`)).rcode, 'NXDOMAIN')
    await engine.mustDocker('rm', '-f', 'late')
  }
})

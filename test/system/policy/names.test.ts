/**
 * DNS names on a Docker Engine: the choice of upstream servers, internal and IPv6-only networks, and changes over
 * time. Each DNS server is a mock with its own answer. 44.1.0.0/16 and NAT64's prefix are a server outside the machine.
 */
import test from 'ava'
import { dnsProxyAddress6 } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import {
  hostNamespaceOf,
  type LookUpOptions,
  lookUp,
  MockUpstream,
  setResolvers,
} from '../../lab/dns-upstream.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { assertEchoes, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const name = 'api.example.com'
const servers = { host: '127.0.0.53', daemon: '44.1.9.2', setting: '44.1.9.3', own: '44.1.9.4' }
const mockOf = (address: string) => new MockUpstream({ [name]: [address] })
const mocks = {
  host: mockOf('44.1.0.1'),
  daemon: mockOf('44.1.0.2'),
  setting: mockOf('44.1.0.3'),
  own: mockOf('44.1.0.4'),
}
const opened: Sockets[] = []
let engine: Engine
let major = 0

test.after.always(async () => {
  for (const closable of [...opened, ...Object.values(mocks)]) closable.close()
  await engine?.close()
})

const start = fixture(async () => {
  engine = await Engine.start([], {}, (engine) => setResolvers(engine, servers.host))
  major = Number.parseInt((await engine.askDocker<{ Version: string }>('/version')).Version, 10)
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await mocks.host.listen(servers.host, 53, hostNamespaceOf(engine))
  for (const key of ['daemon', 'setting', 'own'] as const)
    await mocks[key].listen(servers[key], 53, await engine.namespaceOf('outside'))
  await (await socketsOf('outside', 6)).serve(443)
  await network('net')
})

function network(called: string, ...options: string[]): Promise<string> {
  return engine.mustDocker('network', 'create', '-d', 'midonet', ...options, called)
}

async function socketsOf(container: string, family: 4 | 6): Promise<Sockets> {
  const sockets = new Sockets(await engine.namespaceOf(container), family)
  opened.push(sockets)
  return sockets
}

/** Starts a container with an egress list. */
async function container(called: string, on: string, egress: string, ...options: string[]) {
  await engine.sleeper(called, withPolicy(on, { egress }), ...options)
  const [namespace, sockets] = [
    await engine.namespaceOf(called),
    await socketsOf(called, on === 'six' ? 6 : 4),
  ]
  const ask = (host: string, how?: LookUpOptions, server = '127.0.0.11') =>
    lookUp(namespace, server, host, how)
  return {
    sockets,
    ask,
    address: async (host = name) => (await ask(host)).addresses.join(),
    reaches: (address: string, waitMs?: number) =>
      sockets.connect(address, 443, 0, waitMs).then(
        (talk) => talk.echoes().finally(() => talk.end()),
        () => false,
      ),
  }
}

const codes = async () => (await engine.status()).problemDetails?.map(({ code }) => code)

async function restartAgent(settings: Readonly<Record<string, string>> = {}): Promise<void> {
  await engine.stopAgent()
  await engine.startAgent('022', settings)
}

test.beforeEach(() => start())

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(engine.log('node'))
  for (const sockets of opened.splice(1)) sockets.close()
  const ids = (await engine.mustDocker('ps', '-aq')).split('\n').filter((id) => id !== '')
  if (ids.length > 0) await engine.mustDocker('rm', '-f', ...ids)
})

test.serial(
  'a second DNS server is the upstream server, and does not delay a denial',
  async (t) => {
    const more = ['--dns', '127.0.0.53', '--dns', servers.own]
    const app = await container('app', 'net', `${name}:443/tcp`, ...proxyDns, ...more)
    t.is(await app.address(), '44.1.0.4')
    t.true(await app.reaches('44.1.0.4'))
    // Docker waits four seconds for each further server that it tries.
    t.is((await app.ask('secret.example.com', { withinMs: 3_000 })).rcode, 'NXDOMAIN')
    t.deepEqual(mocks.own.names, [name])
    await engine.stopAgent('KILL')
    await engine.startAgent()
    t.is(await app.address(), '44.1.0.4')
  },
)

test.serial('silent upstream servers are a problem until they respond again', async (t) => {
  const app = await container('app', 'net', '*.example.com:443/tcp', ...proxyDns)
  mocks.host.tamper = () => []
  t.teardown(() => {
    mocks.host.tamper = undefined
  })
  // Concurrent lookups of one name would be one question.
  await Promise.all([1, 2, 3].map((at) => app.ask(`n${at}.example.com`)))
  await eventually(t, codes, ['dns-upstream-silent'])
  mocks.host.tamper = undefined
  await eventually(t, codes, [])
})

test.serial('no query leaves an internal network', async (t) => {
  await network('inner', '--internal', '-o', 'org.midonet.egress=none')
  await network('inner2', '--internal')
  mocks.host.seen.length = 0
  const create = async (called: string, first: string, second: string) => {
    await engine.mustDocker(
      'create',
      '--name',
      called,
      '--label=org.midonet.unfiltered=net',
      '--network',
      first,
      'midonet-test',
      'sleep',
      '600',
    )
    await engine.mustDocker('network', 'connect', second, called)
  }
  await create('plain', 'inner2', 'inner')
  const { code, stderr } = await engine.docker('start', 'plain')
  if (major < 26) t.regex(stderr, /CVE-2024-29018.*add "dns: 169\.254\.0\.53"/)
  else {
    t.is(code, 0)
    await lookUp(await engine.namespaceOf('plain'), '127.0.0.11', name)
  }
  const job = await container('job', 'inner', 'none', ...proxyDns)
  await eventually(t, async () => (await job.ask(name, { withinMs: 500 })).rcode, 'SERVFAIL')
  t.deepEqual(mocks.host.names, [])

  await engine.mustDocker('network', 'connect', 'net', 'job')
  await engine.mustDocker('network', 'disconnect', 'net', 'job')
  await restartAgent()
  await eventually(t, async () => (await job.ask(name, { withinMs: 500 })).rcode, 'SERVFAIL')
  await engine.mustDocker('network', 'connect', 'net', 'job')
  t.not((await job.ask(name)).rcode, 'SERVFAIL', 'the other network reaches the proxy')
  await engine.mustDocker('rm', '-f', 'job')

  // A network that is open on purpose lets the container out anyway, whichever network it joins first.
  await create('first', 'inner', 'net')
  await create('second', 'net', 'inner')
  await engine.mustDocker('start', 'first', 'second')
  await engine.mustDocker('rm', '-f', 'second')
  await engine.mustDocker('network', 'disconnect', 'net', 'first')
  await eventually(t, codes, major < 26 ? ['dns-queries-leak'] : [])

  // Docker asks any other server from the container's namespace.
  await setResolvers(engine, outsideAddress)
  t.teardown(() => setResolvers(engine, servers.host))
  await engine.mustDocker('start', 'plain')
})

test.serial(
  'the suggestion for an internal network has the DNS server if Docker needs it',
  async (t) => {
    await network('watched', '--internal', '-o', 'org.midonet.observe=true')
    await engine.sleeper('app', 'watched')
    const suggest = async () => (await engine.midonet('policy', 'suggest', 'watched')).stdout
    await eventually(t, suggest, (text) => text.includes('app:'))
    t.is((await suggest()).includes('dns: 169.254.0.53'), major < 26)
  },
)

test.serial('names and internet work over IPv6 alone, also with DNS64', async (t) => {
  await network(
    'six',
    '--ipv6',
    '--subnet',
    'fd00:6::/64',
    ...(major >= 28 ? ['--ipv4=false'] : []),
  )
  const [hostAddress6, outsideAddress6] = ['2001:db8::1', '2001:db8::2']
  await engine.run('ip', 'address', 'add', `${hostAddress6}/64`, 'dev', 'eth0', 'nodad')
  await engine.outside('ip', 'address', 'add', `${outsideAddress6}/64`, 'dev', 'eth0', 'nodad')
  const [open, inward] = ['64:ff9b::2c01:7', '64:ff9b::a09:7']
  for (const address of [open, inward])
    await engine.outside('ip', 'address', 'add', address, 'dev', 'lo')
  await engine.outside('ip', '-6', 'route', 'replace', 'default', 'via', hostAddress6)
  await engine.run('ip', '-6', 'route', 'replace', 'default', 'via', outsideAddress6)
  mocks.host.records.set('old.example.org', [open, inward])
  const dns6 = ['--dns', dnsProxyAddress6]
  const app = await container('app', 'six', '*.example.org:443/tcp', ...dns6)
  // Older engines leave an IPv6 server in the container's resolv.conf.
  await app.ask('old.example.org', { type: 'AAAA' }, major >= 28 ? undefined : dnsProxyAddress6)
  const wide = await container('wide', 'six', 'internet:443', ...dns6)
  for (const client of [app, wide]) {
    t.true(await client.reaches(open))
    t.false(await client.reaches(inward, 700))
  }
  if (major < 28) return
  const run = ['run', '--network', withPolicy('six', { egress: name }), 'midonet-test', 'true']
  t.regex((await engine.docker(...run)).stderr, /add "dns: fd6d:6964:6f::53"/)
  await container('wrong', 'six', name, ...proxyDns)
  await eventually(t, codes, ['dns-proxy-unreachable'])
})

test.serial('an idle connection needs no agent after a change has removed its flows', async (t) => {
  mocks.host.records.set('same.example.org', ['44.1.0.1'])
  const app = await container('app', 'net', `${name}:443/tcp same.example.org:80`, ...proxyDns)
  await app.ask(name)
  const talk = await app.sockets.connect('44.1.0.1', 443)
  await assertEchoes(t, [talk])
  // The address joins a second group.
  await app.ask('same.example.org')
  await network('later')
  await engine.stopAgent()
  t.teardown(() => engine.startAgent())
  await assertEchoes(t, [talk])
})

test.serial("a wildcard's address is closed when it becomes local", async (t) => {
  mocks.host.records.set('lan.example.org', ['44.1.7.7'])
  mocks.host.records.set('peer.example.org', ['44.3.0.7'])
  const app = await container('app', 'net', '*.example.org:443/tcp', ...proxyDns)
  const exact = await container('exact', 'net', 'lan.example.org:443/tcp', ...proxyDns)
  for (const client of [app, exact]) await client.ask('lan.example.org')
  await app.ask('peer.example.org')
  t.true(await app.reaches('44.1.7.7'))
  await engine.run('ip', 'link', 'add', 'lan', 'up', 'type', 'veth')
  await engine.run('ip', 'address', 'add', '44.1.7.1/24', 'dev', 'lan', 'noprefixroute')
  const verdict = async (from: string, to: string) =>
    String((await engine.post('/path', { from, to: `${to}:443` }))?.verdict)
  await eventually(
    t,
    () => verdict('app', '44.1.7.7'),
    (text) => /cannot reach.*egress/.test(text),
  )
  t.false(await app.reaches('44.1.7.7', 700))
  t.true(await exact.reaches('44.1.7.7'))
  await network('public', '--subnet', '44.3.0.0/24')
  await engine.sleeper('peer', 'public', '--ip', '44.3.0.7')
  t.regex(await verdict('app', '44.3.0.7'), /is a wildcard/)
})

test.serial('denials name the true lookups, and the name whose address has expired', async (t) => {
  await restartAgent(timers({ dnsHold: 600 }))
  t.teardown(() => restartAgent())
  mocks.host.records.set('moved.example.org', ['44.1.0.9'])
  const search = ['--dns-search', 'own.test']
  const app = await container('app', 'net', 'moved.example.org:443/tcp', ...proxyDns, ...search)
  for (const name of ['a.example.net.own.test', 'a.example.net', 'nexus.eu.own.test'])
    await app.ask(name)
  await app.ask('moved.example.org')
  mocks.host.records.delete('moved.example.org')
  const dropped = async () => (await engine.midonet('flows', '--dropped')).stdout
  await eventually(
    t,
    dropped,
    (text) => /nexus\.eu\.own\.test/.test(text) && /other names/.test(text),
  )
  t.notRegex(await dropped(), /a\.example\.net\.own/)
  const expired = (text: string) => text.includes('the address of moved.example.org expired')
  const trace = async () => (await engine.midonet('trace', 'app', '44.1.0.9:443')).stdout
  await eventually(t, trace, expired)
  t.false(await app.reaches('44.1.0.9', 700))
  await eventually(t, dropped, expired)
})

test.serial('a safe container on an internal network returns when Docker boots', async (t) => {
  await network('booted', '--internal')
  const always = ['--restart', 'always']
  await engine.sleeper('job', withPolicy('booted', { egress: 'none' }), ...proxyDns, ...always)
  await engine.sleeper('open', 'booted', ...always)
  await engine.stopDocker()
  await restartAgent()
  await engine.startDocker()
  const running = await engine.mustDocker(
    'ps',
    '--filter',
    'status=running',
    '--format',
    '{{.Names}}',
  )
  t.deepEqual(running.split('\n').sort(), ['job', 'open'])
})

test.serial("the setting precedes dockerd's servers, which precede the host's", async (t) => {
  await engine.stopDocker()
  await engine.startDocker(['--dns', servers.daemon])
  const app = await container('app', 'net', `${name}:443/tcp`, ...proxyDns)
  t.is(await app.address(), '44.1.0.2')
  await restartAgent({ MIDONET_DNS_SERVERS: servers.setting })
  t.is(await app.address(), '44.1.0.3')
})

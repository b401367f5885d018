/**
 * What `trace`, `flows`, the metrics, `ps`, `inspect` and `events` report about network policies. The host's resolver
 * is a mock, and all of 44.1.0.0/16 is a server outside the machine.
 */

import test from 'ava'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns, remote, withPolicy } from '../../lab/docker/policy.ts'
import { Engine, hostAddress, image } from '../../lab/engine.ts'
import { Responder } from '../../lab/traffic/responder.ts'
import { eventually } from '../../wait.ts'

const upstream = new MockUpstream({
  'api.example.com': ['44.1.0.1'],
  'secret.example.com': ['44.1.0.2'],
  'www.example.org': { cname: 'edge.cdn.example.net' },
  'edge.cdn.example.net': ['44.1.0.3'],
  'img.example.org': ['44.1.0.3'],
  'host.example.org': [hostAddress],
  'intranet.example.org': [remote.private],
})
const servers: Responder[] = []
let engine: Engine

test.before(async () => {
  const settings = { MIDONET_FLOW_LOG: '/run/flows.log' }
  engine = await Engine.start([], settings, (engine) => setResolvers(engine, '127.0.0.53'))
  await upstream.listen('127.0.0.53', 53, hostNamespaceOf(engine))
  await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'shop')
  const start = (name: string, options: Record<string, string>, alias: string) =>
    engine.sleeper(name, `${withPolicy('shop', options)},alias=${alias}`, ...proxyDns)
  await start('shop-db-1', { ingress: 'app:80', egress: 'none' }, 'db')
  await start('shop-app-1', { egress: 'db:80 api.example.com:80 *.example.org:80' }, 'app')
  await start('trial', { egress: 'api.example.com:80', observe: 'true' }, 'trial')
  await engine.sleeper('plain', 'shop')
  for (const name of ['outside', 'shop-db-1'])
    servers.push(await Responder.open(await engine.namespaceOf(name), name, []))
})

test.after.always(async () => {
  for (const closable of [...servers, upstream]) closable.close()
  await engine?.close()
})

test.afterEach.always((t) => {
  if (!t.passed) t.log(engine?.log('node'))
})

async function midonet(...args: string[]): Promise<string> {
  const { stdout, stderr } = await engine.midonet(...args)
  return `${stdout}${stderr}`.trim()
}

/** Returns the verdict of a trace and its notes. */
const summary = async (from: string, to: string) =>
  (await midonet('trace', from, to)).split('\n\n')[0] ?? ''

/** Connects as a program in the container does, and returns the name of the server. */
const connect = async (from: string, to: string, port = 80) =>
  (await engine.exec(from, 'nc', '-w', '2', to, String(port))).stdout

/** Returns the sorted lines of `midonet flows`, without their times and packet counts. */
async function flows(...options: string[]): Promise<readonly string[]> {
  const lines = (await midonet('flows', ...options)).split('\n').slice(1)
  return lines.map((line) => line.split(/ {2,}/).toSpliced(4, 1).slice(1).join(' | ')).sort()
}

test.serial('trace quotes the entries, and names each list that denies', async (t) => {
  t.is(
    await summary('app', 'db:80'),
    'app can reach db:80, and replies return\nAllowed by egress entry "db:80" and ingress entry "app:80".',
  )
  t.is(
    await summary('app', 'db:81'),
    `app cannot reach db:81: not in its egress list, nor in the destination's ingress list`,
  )
  const text = await midonet('trace', 'plain', 'db:80')
  t.regex(text, /^plain cannot reach db:80: not in the destination's ingress list\n/)
  t.regex(text, /ingress list of shop-db-1: no entry matches in "app:80"/)
  t.regex(text, /dropped: denied by the list$/m)
  t.regex(await summary('db', '169.254.0.53:53/udp'), /^db can reach .*, and replies return$/)
  t.regex(await summary('plain', 'example.com:443'), /addresses of example.com are not known/)
  t.regex(await summary('host', 'example.com:443'), /a DNS name is valid only as the destination/)
})

test.serial('a trace of a DNS name sends no query and opens no address', async (t) => {
  t.is(
    await summary('app', 'example.com:443'),
    'app cannot reach example.com:443: not in its egress list',
  )
  t.regex(await summary('app', 'api.example.com:81'), /cannot reach .*: not in its egress list$/)
  t.regex(
    await summary('app', 'WWW.example.org.:80'),
    /addresses of www.example.org are not known.*\nAllowed by egress entry "\*.example.org:80".$/,
  )
  t.regex(await summary('app', 'outside:80'), /cannot reach .*: not in its egress list$/)
  t.regex(await summary('trial', 'secret.example.com:80'), /the connection would be denied.$/)
  // The agent looks up the exact names of an enforced list by itself.
  t.deepEqual(upstream.names, ['api.example.com'])
  t.deepEqual(await flows(), [])
})

test.serial('flows, the flow log and the metrics have DNS names and entries', async (t) => {
  const app = 'shop-app-1'
  for (const name of ['api.example.com', 'img.example.org', 'www.example.org']) {
    t.is(await connect(app, name), 'outside')
    await eventually(t, async () => (await flows('--to', name)).length, 1)
  }
  t.is(await connect(app, 'db'), 'shop-db-1')
  t.is(await connect('trial', 'secret.example.com'), 'outside')
  const names = ['secret.example.com', 'host.example.org', 'intranet.example.org', '44.1.0.9']
  const denied = [...names.map((name) => connect(app, name)), connect(app, 'db', 81)]
  t.is((await Promise.all([...denied, connect('trial', 'db')])).join(''), '')
  const [egress, wildcard] = ['not in its egress list', 'egress entry "*.example.org:80"']
  const ofHost = `its ${wildcard} never opens an address of the host; add an entry for host`
  const shared = `${app} | www.example.org or img.example.org (44.1.0.3, by lookup) | tcp 80 | allowed by ${wildcard}`
  const lines = [
    `${app} | 44.1.0.9 | tcp 80 | denied: ${egress}`,
    `${app} | api.example.com (44.1.0.1, by lookup) | tcp 80 | allowed by egress entry "api.example.com:80"`,
    `${app} | host.example.org (${hostAddress}) | tcp 80 | denied: ${ofHost}`,
    `${app} | intranet.example.org (${remote.private}) | tcp 80 | denied: its ${wildcard} is a wildcard, ` +
      'which never opens a private address, the LAN or a container; add the exact name',
    `${app} | secret.example.com | dns | denied: ${egress}`,
    `${app} | shop-db-1 | tcp 80 | allowed by egress entry "db:80" and ingress entry "app:80"`,
    `${app} | shop-db-1 | tcp 81 | denied: ${egress}, nor in the destination's ingress list`,
    shared,
    `trial | secret.example.com (44.1.0.2, by lookup) | tcp 80 | would be denied: ${egress}`,
    `trial | secret.example.com | dns | would be denied: ${egress}`,
    `trial | shop-db-1 | tcp 80 | denied: not in the destination's ingress list, nor in its egress list`,
  ]
  await eventually(t, () => flows(), lines)
  t.deepEqual(await flows('--to', 'IMG.example.org'), [shared])
  t.is(
    await summary('app', 'host.example.org:80'),
    `app cannot reach host.example.org:80: ${ofHost}`,
  )
  t.regex(await midonet('trace', 'app', 'api.example.com:80'), /resolved \S+ to 44\.1\.0\.1\n/)

  const log = (await engine.run('cat', '/run/flows.log')).stdout.trim().split('\n')
  t.like(
    log
      .map((line) => JSON.parse(line))
      .find((flow) => flow.from === app && flow.protocol === 'dns'),
    { verdict: 'refused', causeCode: 'policy', dnsNames: ['secret.example.com'], dst: '' },
  )
  const series = (await engine.metrics()).match(/^midonet_\w*refused\S+/gm)?.sort()
  const [ofApp, ofTrial] = [app, 'trial'].map((name) => `container="${name}",network="shop"`)
  t.deepEqual(series, [
    `midonet_container_refused_lookups_total{${ofApp},name="secret.example.com",verdict="refused"}`,
    `midonet_container_refused_lookups_total{${ofTrial},name="secret.example.com",verdict="observed"}`,
    `midonet_container_refused_packets_total{${ofApp},verdict="refused"}`,
    'midonet_container_refused_packets_total{container="shop-db-1",network="shop",verdict="refused"}',
    'midonet_container_refused_packets_total{container="trial",network="shop",verdict="observed"}',
    'midonet_refused_packets_total{network="shop",group="org.midonet.egress",verdict="observed"}',
    'midonet_refused_packets_total{network="shop",group="org.midonet.egress",verdict="refused"}',
    'midonet_refused_packets_total{network="shop",group="org.midonet.ingress",verdict="refused"}',
  ])
})

test.serial('flows has the lookups of a container that has already exited', async (t) => {
  const attachment = withPolicy('shop', { egress: 'api.example.com:80' })
  const script = 'nc -w 2 api.example.com 80; nc -w 2 api.example.com.evil.example 80'
  const run = ['run', '--rm', '--name', 'job', '--network', attachment, ...proxyDns, image]
  t.like(await engine.docker(...run, 'sh', '-c', script), { stdout: 'outside' })
  await eventually(
    t,
    async () => String(await flows('--from', 'job')),
    /^job \| api.example.com \(44.1.0.1, by lookup\) \| tcp 80 \| allowed.*,job \| api.example.com.evil.example \| dns \| denied/,
  )
  t.notRegex(await engine.metrics(), /container="job"/)
})

test.serial('ps, inspect and events show the lists, and no generated object', async (t) => {
  const ps = await midonet('ps', '--all')
  t.regex(ps, /\nshop-db-1 .* ingress, egress\ntrial .* egress \(observe mode\)$/)
  const inspected = await midonet('inspect', 'shop-app-1')
  t.regex(inspected, /Inbound +not filtered\n.*\n +accept to db:80 +\(egress list\)\n/)
  t.regex(
    inspected,
    /api\.example\.com \(44\.1\.0\.1, by lookup\) +tcp 80 +\d+ +allowed by egress entry/,
  )
  t.regex(await midonet('inspect', 'trial'), /reject everything else.*not enforced/)
  const events = await midonet('events')
  t.regex(events, /container connect shop-db-1 .*ingress=app:80 egress=none/)
  const others = [midonet('status'), midonet('completion', 'words', '--', 'inspect', '')]
  for (const text of [ps, inspected, events, ...(await Promise.all(others))])
    t.notRegex(text, /policy:|dns-proxy|midonet-dns/)
})

test.serial('the lists and the DNS proxy survive the CLI and a restore', async (t) => {
  const chain = (await engine.objects('chain')).find(({ id }) => /^policy:ingress/.test(`${id}`))
  t.regex(
    await midonet('cli', '-e', `chain ${chain?.id} add rule type accept`),
    /belongs to a network policy and is read-only/,
  )
  const bridge = (await engine.objects('bridge')).find(({ id }) => /^dns-proxy/.test(`${id}`))
  await midonet('cli', '-e', `delete bridge ${bridge?.id}`)
  await eventually(t, () => connect('shop-app-1', 'api.example.com'), 'outside')
  t.like(await engine.midonet('backup', '/run/backup'), { code: 0 })
  t.like(await engine.midonet('restore', '/run/backup'), { code: 0 })
  await eventually(t, () => connect('shop-app-1', 'api.example.com'), 'outside')
  t.is(await connect('plain', 'db'), '')
})

test.serial('the remedy for a neighbor of an ingress list allows its other address', async (t) => {
  const borrow = async (name: string, address: string) => {
    await engine.exec(name, 'ip', 'address', 'add', `${address}/32`, 'dev', 'eth0')
    const target = await engine.address('trial', 'shop')
    return (await engine.exec(name, 'ping', '-c1', '-W2', '-I', address, target)).code
  }
  t.true(await engine.reaches('plain', await engine.address('trial', 'shop')))
  t.not(await borrow('plain', '10.1.0.200'), 0)
  await eventually(
    t,
    async () => String(await flows('--dropped', '--from', '10.1.0.200')),
    /denied: port security: .* set org.midonet.allowed-addresses=ADDRESS$/,
  )
  await engine.sleeper('spare', withPolicy('shop', { 'allowed-addresses': '10.1.0.201' }))
  t.is(await borrow('spare', '10.1.0.201'), 0)
})

test.serial('a reply through another network is observed by the list that it passes', async (t) => {
  const create = ['network', 'create', '-d', 'midonet', '-o', 'org.midonet.router=split']
  for (const name of ['first', 'second', 'third']) await engine.mustDocker(...create, name)
  // The default route is on the first network, whose port does not see the requests.
  await engine.sleeper(
    'split',
    withPolicy('first', { egress: 'none', observe: 'true' }),
    ...proxyDns,
  )
  await engine.mustDocker('network', 'connect', 'second', 'split')
  const address = await engine.address('split', 'second')
  for (const [client, ingress] of Object.entries({ closed: 'none', open: 'any' })) {
    await engine.sleeper(client, withPolicy('third', { ingress }))
    t.like(await engine.exec(client, 'ping', '-c', '1', '-W', '2', address), { code: 0 })
    t.regex(
      await midonet('flows', '--dropped', '--from', client),
      /replies are dropped: they match no tracked connection and no entry in the server's egress list/,
    )
    t.regex(
      await summary(client, address),
      /\nWithout observe mode, the replies would be dropped\./,
    )
  }
})

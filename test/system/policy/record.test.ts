/** The record of traffic on a Docker Engine has no false denials and no silent gaps, and knows what an observation needs. */
import { once } from 'node:events'
import { closeSync } from 'node:fs'
import { Socket } from 'node:net'
import test from 'ava'
import { isDowntime } from '../../../api/inspect-text.ts'
import type { FlowList } from '../../../api/inspect-view.ts'
import type { Suggestion } from '../../../api/policy.ts'
import { readIfExists } from '../../../files/file.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import { lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import { Engine, hostAddress, image, outsideAddress } from '../../lab/engine.ts'
import { addCrowd, crowdAddress, visit } from '../../lab/traffic/crowd.ts'
import { bindSocket, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually } from '../../wait.ts'

const [site, siteAddress] = ['site.example.com', crowdAddress(1)]
const upstream = new MockUpstream({ [site]: [siteAddress] })
const flowLog = '/run/flows.log'
const opened: Sockets[] = []
let engine: Engine
let outside: string

test.after.always(async () => {
  for (const resource of [upstream, ...opened]) resource.close()
  await engine?.close()
})

function socketsIn(namespace: string, family: 4 | 6 = 4): Sockets {
  const sockets = new Sockets(namespace, family)
  opened.push(sockets)
  return sockets
}

const start = fixture(async () => {
  const settings = { MIDONET_FLOW_LOG: flowLog }
  engine = await Engine.start([], settings, (machine) => setResolvers(machine, outsideAddress))
  outside = await engine.namespaceOf('outside')
  await addCrowd(engine)
  await upstream.listen(outsideAddress, 53, outside)
  await socketsIn(outside).serve(80)
})

async function network(name: string, ...options: string[]): Promise<void> {
  await start()
  const compose = [`project=${name}`, 'network=default'].map(
    (one) => `--label=com.docker.compose.${one}`,
  )
  await engine.mustDocker('network', 'create', '-d', 'midonet', ...compose, ...options, name)
}

const labels = (...all: string[]) => all.flatMap((label) => ['--label', `org.midonet.${label}`])

/** Returns the options that Compose gives the container of a service. Each project has a network of its name. */
function asService(project: string, service: string): string[] {
  const compose = [`project=${project}`, `service=${service}`, 'config-hash=1']
  const own = compose.flatMap((label) => ['--label', `com.docker.compose.${label}`])
  return [...own, '--network-alias', service, ...proxyDns]
}

async function run(container: string, ...options: string[]): Promise<string> {
  const [project = '', service = ''] = container.split('-')
  await engine.sleeper(container, project, ...asService(project, service), ...options)
  return engine.namespaceOf(container)
}

/** Returns whether a server accepts a connection. */
async function connects(namespace: string, host: string, port: number): Promise<boolean> {
  const options = { fd: bindSocket(namespace, 'tcp', '0.0.0.0', 0), manualStart: true }
  const socket = new Socket(options).connect({ host, port })
  const connected = once(socket, 'connect', { signal: AbortSignal.timeout(2_500) })
  return connected.then(Boolean, () => false).finally(() => socket.destroy())
}

const flows = (query: string) => engine.get<FlowList>(`/flows?${query}`)

async function deniedOf(name: string): Promise<readonly string[]> {
  const listed = await flows(`name=${name}&dropped=true`)
  return listed.flows.map(({ to, protocol, port }) => `${to} ${protocol} ${port}`).sort()
}

/** Returns the lists and the notes that the observation of a network suggests, by service. */
async function suggested(name: string) {
  const { services } = await engine.get<Suggestion>(`/policy/suggestion?network=${name}`)
  return Object.fromEntries(
    services.map(({ name, ingress, egress, notes }) => [
      name,
      {
        ingress: ingress.join(' ') || 'none',
        egress: egress.join(' ') || 'none',
        notes: Object.fromEntries(notes.map(({ code, message }) => [code, message])),
      },
    ]),
  )
}

test.serial('the error that a container sends for a late DNS answer is not a denial', async (t) => {
  await network('late', '--ipv6', '--subnet', '10.1.0.0/24', '--subnet', 'fd00:1::/64')
  const namespaces = [
    await run('late-enforced-1', ...labels(`egress=${site}:80`)),
    await run('late-observed-1', ...labels('egress=none', 'observe=true')),
  ]
  upstream.delayMs = 500
  t.teardown(() => Object.assign(upstream, { delayMs: 0 }))
  for (const [at, container] of ['late-enforced-1', 'late-observed-1'].entries())
    for (const [proxy, counter] of [
      [dnsProxyAddress, 'IcmpOutDestUnreachs'],
      [dnsProxyAddress6, 'Icmp6OutDestUnreachs'],
    ] as const) {
      t.like(await lookUp(namespaces[at], proxy, site, { withinMs: 1 }), { rcode: 'TIMEOUT' })
      const script = `nsenter -t ${await engine.pidOf(container)} -n nstat -asz ${counter}`
      await eventually(t, () => engine.sh(script), new RegExp(`${counter} +1 `))
    }
  t.deepEqual(await deniedOf('late-enforced-1'), [])
  t.deepEqual(await deniedOf('late-observed-1'), [`${site} dns 0`])
  t.notRegex(await engine.metrics(), /^midonet_\w*refused_packets\w*\{.*late/m)
  t.notRegex(await engine.sh(`cat ${flowLog}`), /icmp/)
  t.like(await suggested('late'), { observed: { egress: `${site}/icmp` } })
})

test.serial('the lookup of a service that has not started is no denial and no entry', async (t) => {
  await network('order')
  const options = ['--network', 'order', ...asService('order', 'db'), '--stop-timeout', '0']
  await engine.mustDocker('create', '--name', 'order-db-1', ...options, image, 'sleep', '600')
  const search = ['--dns-search', 'corp.example']
  for (const [name, ...policy] of [
    ['order-listed-1', 'egress=db:5432'],
    ['order-unlisted-1', 'egress=none'],
    ['order-observed-1', 'egress=none', 'observe=true'],
  ] as const) {
    const namespace = await run(name, ...search, ...labels(...policy))
    for (const asked of ['db', 'db.corp.example', 'nas.corp.example'])
      t.like(await lookUp(namespace, dnsProxyAddress, asked), { rcode: 'NXDOMAIN' })
    t.deepEqual(await deniedOf(name), ['nas.corp.example dns 0'])
  }
  t.like(await suggested('order'), { observed: { egress: 'nas.corp.example/icmp' } })
  t.notRegex(await engine.metrics(), /name="db/)
  t.notRegex(await engine.sh(`cat ${flowLog}`), /"to":"db/)
  t.regex(`${(await flows('name=order-listed-1')).notes}`, /no running container is named db/)
  await engine.mustDocker('start', 'order-db-1')
  await eventually(t, async () => `${(await flows('name=order-listed-1')).notes ?? ''}`, /^$/)
})

test.serial('a port that has accepted no connection is named, but not allowed', async (t) => {
  await network('ports')
  const client = await run('ports-client-1', ...labels('observe=true'))
  const server = await run('ports-server-1', '-p', '8022:22', ...labels('observe=true'))
  const address = await engine.address('ports-server-1', 'ports')
  await engine.sh('ip netns exec outside iptables -A INPUT -p tcp --dport 81 -j DROP')
  await lookUp(client, dnsProxyAddress, site)
  t.true(await connects(client, siteAddress, 80))
  for (const [host, port] of [
    [siteAddress, 81],
    [siteAddress, 443],
    [address, 22],
    [address, 5432],
  ] as const)
    t.false(await connects(client, host, port))
  // These clients are so many that the kernel merges them.
  for (let n = 10; n < 50; n++)
    await t.throwsAsync(visit(outside, crowdAddress(n), hostAddress, 8022))
  const before = await suggested('ports')
  t.like(before, { client: { egress: `${site}:80` }, server: { ingress: 'any:22' } })
  for (const entry of [`${site}:81`, `${site}:443`, 'server:22', 'server:5432'])
    t.regex(before.client?.notes['not-accepted'] ?? '', new RegExp(`${entry}\\b`))
  t.regex(before.server?.notes['not-accepted'] ?? '', /client:22 client:5432/)
  await socketsIn(server).serve(5432)
  t.true(await connects(client, address, 5432))
  const after = await suggested('ports')
  t.like(after, {
    client: { egress: `server:5432 ${site}:80` },
    server: { ingress: 'any:22 client:5432' },
  })
  t.notRegex(JSON.stringify([after.client?.notes, after.server?.notes]), /5432/)
})

/** Starts two replicas that announce themselves to a group, and returns when each has received the other. */
async function discover(group: string, policy: readonly string[]): Promise<void> {
  const members = []
  for (const name of ['cluster-node-1', 'cluster-node-2']) {
    await engine.docker('rm', '-f', name)
    const socket = await socketsIn(await run(name, ...labels(...policy))).datagrams(45_588)
    socket.addMembership(group)
    socket.setMulticastLoopback(false)
    members.push(socket)
  }
  const signal = AbortSignal.timeout(20_000)
  const received = members.map((socket) => once(socket, 'message', { signal }))
  for (const socket of members) socket.send('here', 45_588, group)
  await Promise.all(received)
}

test.serial('replicas that find each other by multicast still do with their lists', async (t) => {
  const group = '239.6.7.8'
  await network('cluster')
  await run('cluster-bystander-1', ...labels('observe=true'))
  await discover(group, ['observe=true'])
  const { node, bystander } = await suggested('cluster')
  t.like(node, { ingress: 'node:45588/udp', egress: `${group}:45588/udp` })
  t.regex(node?.notes.multicast ?? '', /239\.6\.7\.8:45588/)
  t.deepEqual(bystander, { ingress: 'none', egress: 'none', notes: {} })
  await discover(group, [`ingress=${node?.ingress}`, `egress=${node?.egress}`])
  t.deepEqual(await deniedOf('cluster'), [])
})

test.serial('a multicast from a link-local address gets a note whose remedy works', async (t) => {
  await network('six', '--ipv6', '--subnet', '10.6.0.0/24', '--subnet', 'fd00:6::/64')
  const inside = async (name: string, command: string) =>
    engine.sh(`nsenter -t ${await engine.pidOf(name)} -n ${command}`)
  const announce = async (ofSender: string, ofListener: string) => {
    await engine.docker('rm', '-f', 'six-sender-1', 'six-listener-1')
    // Node.js aborts if it receives a datagram from a link-local address of another namespace.
    const listener = bindSocket(
      await run('six-listener-1', ...labels(ofListener)),
      'udp',
      '::',
      5353,
    )
    t.teardown(() => closeSync(listener))
    const sender = await socketsIn(await run('six-sender-1', ...labels(ofSender)), 6).datagrams()
    // Linux sends from another address until it has verified the link-local one.
    await eventually(t, () => inside('six-sender-1', 'ip -6 address show tentative'), /^$/)
    sender.send('here', 5353, 'ff02::1')
    await eventually(t, () => inside('six-listener-1', 'ss -Hlun sport 5353'), /^UNCONN +[1-9]/)
  }
  await announce('observe=true', 'observe=true')
  const { sender, listener } = await suggested('six')
  t.deepEqual([sender?.egress, listener?.ingress], ['[ff02::1]:5353/udp', 'none'])
  t.regex(sender?.notes.multicast ?? '', /a listener needs any:PORT\/udp/)
  await announce(`egress=${sender?.egress}`, 'ingress=any:5353/udp')
})

test.serial('a reverse lookup gets an entry, unless it is that of a peer', async (t) => {
  const reverseOf = (address: string) => `${address.split('.').reverse().join('.')}.in-addr.arpa`
  const [client, stranger] = [crowdAddress(2), crowdAddress(3)]
  const lookUpName = async (namespace: string, address: string) => {
    const name = `host${address.split('.')[3]}.example.net`
    upstream.records.set(name, [address])
    upstream.tamper = (response, query) => [
      query.type === 'PTR'
        ? { ...response, flags: 0x180, answers: [{ name: query.name, type: 'PTR', data: name }] }
        : response,
    ]
    const { rcode } = await lookUp(namespace, dnsProxyAddress, reverseOf(address), { type: 'PTR' })
    return [rcode, ...(await lookUp(namespace, dnsProxyAddress, name)).addresses]
  }
  t.teardown(() => Object.assign(upstream, { tamper: undefined }))
  await network('reverse')
  const observed = await run('reverse-db-1', '-p', '8080:80', ...labels('observe=true'))
  await socketsIn(observed).serve(80)
  await visit(outside, client, hostAddress, 8080)
  for (const address of [client, stranger]) await lookUpName(observed, address)
  const { db } = await suggested('reverse')
  t.is(db?.egress, `${stranger}/icmp`)
  t.regex(db?.notes['reverse-lookup'] ?? '', new RegExp(`${stranger}/icmp`))
  const enforced = await run('reverse-enforced-1', ...labels(`egress=${db?.egress}`))
  t.deepEqual(await lookUpName(enforced, stranger), ['NOERROR', stranger])
  for (let n = 100; n < 120; n++) await lookUpName(observed, crowdAddress(n))
  const { db: crowded } = await suggested('reverse')
  t.is(crowded?.egress, 'none')
  t.regex(crowded?.notes['reverse-lookup'] ?? '', /will be denied/)
})

test.serial('a denied connection has the name of the VIP that its client has dialed', async (t) => {
  await network('pool', '-o', 'org.midonet.router=pool')
  await run('pool-member-1', ...labels('ingress=none'))
  const client = await run('pool-client-1', ...labels('egress=none'))
  const member = await engine.address('pool-member-1', 'pool')
  const pool = 'load-balancer front pool web'
  const commands = [
    'load-balancer create name front router pool',
    'load-balancer front create pool name web',
    `${pool} create member address ${member} protocol-port 80`,
    `${pool} create vip name datagrams address 203.0.113.7 protocol udp protocol-port 80`,
    `${pool} create vip name http address 203.0.113.7 protocol-port 80`,
  ]
  t.like(await engine.midonet('cli', ...commands.flatMap((line) => ['-e', line])), { code: 0 })
  for (const port of [80, 81]) t.false(await connects(client, '203.0.113.7', port))
  t.deepEqual(await deniedOf('pool-client-1'), ['203.0.113.7 tcp 81', 'http tcp 80'])
})

test.serial('a denial that the lists now allow is fixed', async (t) => {
  await network('fixed')
  const namespace = await run('fixed-app-1', ...labels('egress=none'))
  for (const name of [site, 'other.example.com']) await lookUp(namespace, dnsProxyAddress, name)
  for (const port of [80, 81]) t.false(await connects(namespace, siteAddress, port))
  t.notRegex((await engine.midonet('flows', '--denied', 'fixed')).stdout, /fixed:/)
  await engine.mustDocker('rm', '-f', 'fixed-app-1')
  await run('fixed-app-1', ...labels(`egress=*.example.com:587 ${siteAddress}:80`))
  const { stdout } = await engine.midonet('flows', '--denied', 'fixed')
  t.is(stdout.match(/ fixed: the lists allow it now$/gm)?.length, 3, stdout)
  t.regex(stdout, /tcp 81 +1 +denied: not in its egress list/)
})

test.serial('the denials of a container whose upcalls were lost are a gap', async (t) => {
  await network('lost')
  const socket = await socketsIn(await run('lost-app-1', ...labels('egress=none'))).datagrams()
  const since = new Date().toISOString()
  await engine.signalAgent('STOP')
  try {
    for (let n = 0; n < 20_000; n++)
      await new Promise((resolve) => socket.send('?', 9, siteAddress, resolve))
  } finally {
    await engine.signalAgent('CONT')
  }
  const gapsOf = async () => (await flows(`dropped=true&since=${since}`)).gaps ?? []
  t.like(await eventually(t, gapsOf, (gaps) => gaps.length > 0), [
    { code: 'overload', container: 'lost-app-1', isOfDenials: true },
  ])
})

test.serial('a kill loses no line that is a second old, and each downtime is a gap', async (t) => {
  await network('down')
  const namespace = await run('down-app-1', ...labels(`egress=${site}:80 unused.example.com:80`))
  await lookUp(namespace, dnsProxyAddress, site)
  await lookUp(namespace, dnsProxyAddress, 'other.example.com')
  t.true(await connects(namespace, siteAddress, 80))
  t.false(await connects(namespace, siteAddress, 22))
  // No query hurries these writes. The former delays were longer than this wait.
  const stored = (file: string) => () =>
    readIfExists(`/proc/${engine.pid}/root/var/lib/midonet/${file}`) ?? ''
  await eventually(t, stored('allowed-traffic'), /down-app-1/, 4_000)
  await eventually(t, stored('refused-traffic'), /down-app-1.*"port":22/, 4_000)
  await eventually(t, stored('refused-traffic'), /down-app-1.*other\.example\.com/, 4_000)
  await eventually(t, stored('used-entries'), /down\/app.*site\.example\.com:80/, 4_000)
  const outages = []
  for (const signal of ['KILL', 'TERM'] as const) {
    await engine.stopAgent(signal)
    const stoppedMs = Date.now()
    t.false(await connects(namespace, siteAddress, 23))
    outages.push({ stoppedMs, deniedMs: Date.now() })
    await engine.startAgent()
  }
  await engine.mustDocker('rm', '-f', 'down-app-1')
  const { flows: lines, gaps: all = [] } = await flows('name=down-app-1')
  const gaps = all.filter(isDowntime)
  const ofApp = { fromContainer: { project: 'down', service: 'app', network: 'down' } }
  for (const port of [80, 22, 0])
    t.like(
      lines.find((line) => line.port === port),
      ofApp,
    )
  t.like(gaps, [{ code: 'agent-killed' }, { code: 'agent-down' }])
  for (const [at, { stoppedMs, deniedMs }] of outages.entries()) {
    const { first = '', last = '' } = gaps[at] ?? {}
    t.true(Date.parse(first) <= stoppedMs && Date.parse(last) >= deniedMs, `${first} ${last}`)
    t.true(stoppedMs - Date.parse(first) < 20_000, `${first} is long before the agent's end`)
  }
  const { stdout } = await engine.midonet('flows', '--denied')
  t.regex(stdout, /^The agent was down from \d\d:\d\d:\d\d to .*\nThe agent was stopped from /m)
  t.is((await flows(`since=${new Date().toISOString()}`)).gaps, undefined)
})

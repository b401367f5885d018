/** The record of traffic on a Docker Engine: directions, many peers, and connections whose server name decides. */
import { once } from 'node:events'
import { Socket } from 'node:net'
import { connect } from 'node:tls'
import test from 'ava'
import type { FlowList } from '../../../api/inspect-view.ts'
import type { Suggestion } from '../../../api/policy.ts'
import type { RunReport } from '../../../api/report.ts'
import { quota } from '../../../datapath/ebpf/sensor/layout.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import { lookUp, MockUpstream, setResolvers } from '../../lab/dns-upstream.ts'
import { proxyDns } from '../../lab/docker/policy.ts'
import { Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { addCrowd, crowdAddress, visit } from '../../lab/traffic/crowd.ts'
import { askDatagram, bindDatagrams, bindSocket, Sockets } from '../../lab/traffic/sockets.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'

const [checked, plain, site] = ['checked.example.com', 'plain.example.com', '44.1.0.1']
const upstream = new MockUpstream({ [checked]: [site], [plain]: [site] })
const sites = new TlsSites([checked, plain])
const opened: Sockets[] = []
const crowd = Array.from({ length: 2 * quota.entries }, (_, number) => crowdAddress(number))
let engine: Engine
let outside: string

test.after.always(async () => {
  for (const resource of [upstream, sites, ...opened]) resource.close()
  await engine?.close()
})

function socketsIn(namespace: string): Sockets {
  const sockets = new Sockets(namespace)
  opened.push(sockets)
  return sockets
}

const start = fixture(async () => {
  engine = await Engine.start([], {}, (machine) => setResolvers(machine, outsideAddress))
  outside = await engine.namespaceOf('outside')
  await addCrowd(engine)
  await sites.listen(outside, site)
  await upstream.listen(outsideAddress, 53, outside)
  await socketsIn(outside).serve(80)
  await engine.mustDocker('network', 'create', '-d', 'midonet', '--subnet', '10.1.0.0/24', 'net')
})

async function container(name: string, ...options: string[]): Promise<string> {
  await start()
  await engine.sleeper(name, 'net', ...options)
  return engine.namespaceOf(name)
}

const withLabel = (label: string) => ['--label', `org.midonet.${label}`, ...proxyDns]

async function flowsOf(name: string): Promise<string[]> {
  const { flows, gaps = [] } = await engine.get<FlowList>(`/flows?name=${name}`)
  const lines = flows.map(
    ({ from, to, dnsNames = [to], port, protocol, verdict }) =>
      `${from} > ${dnsNames} ${port}/${protocol} ${verdict}`,
  )
  return [...lines.sort(), ...gaps.map((gap) => `gap of ${gap.container}`)]
}

const reportOf = (name: string) => engine.get<RunReport>(`/policy/report?container=${name}`)

async function shakeHands(namespace: string, servername: string): Promise<void> {
  const options = { fd: bindSocket(namespace, 'tcp', '0.0.0.0', 0), manualStart: true }
  const socket = new Socket(options).connect({ host: site, port: 443 })
  await once(socket, 'connect')
  const secured = connect({ socket, servername, rejectUnauthorized: false })
  await once(secured, 'secureConnect').finally(() => secured.destroy())
}

test.serial(
  'basics: replies that continue after a restart of their client are no connection',
  async (t) => {
    const before = socketsIn(await container('client', '--ip', '10.1.0.200'))
    const server = await socketsIn(outside).datagrams(50_000)
    const asked = once(server, 'message')
    const client = await before.datagrams(123)
    client.send('?', 50_000, outsideAddress)
    const [, { address, port }] = await asked
    before.close()
    await engine.mustDocker('restart', '-t', '0', 'client')
    const restarted = await socketsIn(await engine.namespaceOf('client')).datagrams(123)
    server.send('late', port, address)
    await once(restarted, 'message')
    t.deepEqual(await flowsOf('client'), [`client > ${outsideAddress} 50000/udp passed`])
  },
)

test.serial(
  'basics: the clients of a public server are one line, and hide nothing of a neighbor',
  async (t) => {
    const ports = ['-p', '8000:80', '-p', '8053:53/udp']
    const web = socketsIn(await container('web', ...ports, ...withLabel('observe=true')))
    await web.serve(80)
    await web.serveDatagrams(53)
    await socketsIn(await container('admin', '-p', '8001:80')).serve(80)
    for (const source of crowd) {
      await visit(outside, source, hostAddress, 8000)
      const client = await bindDatagrams(outside, source, 0)
      await askDatagram(client, hostAddress, 8053).finally(() => client.close())
    }
    const admins = crowd.slice(0, 10)
    for (const source of admins) await visit(outside, source, hostAddress, 8001)
    t.deepEqual(await flowsOf('web'), [
      'internet > web 53/udp passed',
      'internet > web 80/tcp passed',
    ])
    t.deepEqual(
      await flowsOf('admin'),
      admins.map((source) => `${source} > admin 80/tcp passed`),
    )
    t.regex(
      (await engine.midonet('flows', 'web')).stdout,
      /internet \(~([7-9]\d|1[0-4]\d)0\) +web +tcp 80/,
    )
    t.regex(
      (await engine.midonet('flows', '--from', crowdAddress(900))).stderr,
      /among the merged peers/,
    )
    t.like(await engine.get<Suggestion>('/policy/suggestion?network=net'), {
      isComplete: true,
      services: [
        {
          driverOpts: {
            'org.midonet.ingress': 'any:80 any:53/udp',
            'org.midonet.egress': 'none',
          },
        },
      ],
    })
    t.deepEqual((await engine.status()).problems, [])
  },
)

test.serial("a crawler's servers are one line, unless it is observed", async (t) => {
  for (const [name, options] of Object.entries({
    open: [],
    listed: withLabel('egress=internet:80'),
  })) {
    const namespace = await container(name, ...options)
    for (const server of crowd) await visit(namespace, '0.0.0.0', server, 80)
    t.deepEqual(await flowsOf(name), [`${name} > internet 80/tcp passed`])
  }
  const { isComplete, lines } = await reportOf('listed')
  t.true(isComplete)
  t.is(
    lines.reduce((sum, { count }) => sum + count, 0),
    crowd.length,
  )
  const observed = await container('observed', ...withLabel('observe=true'))
  for (const server of crowd.slice(0, 100)) await visit(observed, '0.0.0.0', server, 80)
  t.is((await flowsOf('observed')).length, 100)
  t.deepEqual((await engine.status()).problems, [])
})

test.serial(
  'a connection that its server name has denied is not also listed as allowed',
  async (t) => {
    const namespace = await container('fronted', ...withLabel(`egress=${checked}:443`))
    await lookUp(namespace, dnsProxyAddress, checked)
    await t.throwsAsync(shakeHands(namespace, plain))
    const denied = `fronted > ${plain} 443/tcp refused`
    t.deepEqual(await flowsOf('fronted'), [denied])
    await shakeHands(namespace, checked)
    // The kernel counts the packets of both connections together, so their line has neither name.
    const [packets, allowed] = [site, checked].map((to) => `fronted > ${to} 443/tcp passed`)
    t.deepEqual(await flowsOf('fronted'), [packets, allowed, denied])
  },
)

for (const [at, names] of [
  [checked, plain],
  [plain, checked],
].entries())
  test.serial(
    `an entry with /tcp beside a plain one counts each connection once: ${names}`,
    async (t) => {
      const namespace = await container(
        `mixed${at}`,
        ...withLabel(`egress=${checked}:443 ${plain}:443/tcp`),
      )
      for (const name of names) {
        await lookUp(namespace, dnsProxyAddress, name)
        for (const _ of [1, 2, 3]) await shakeHands(namespace, name)
      }
      const { isComplete, lines } = await reportOf(`mixed${at}`)
      t.true(isComplete)
      // Once the entry with /tcp has opened the address, no name is read, so a line can stand for both.
      const connections = lines.filter(({ unit }) => unit === 'connections')
      t.is(
        connections.reduce((sum, { count }) => sum + count, 0),
        6,
      )
      for (const name of names)
        t.true(
          connections.some(({ entries }) =>
            entries.some((entry) => entry.startsWith(`${name}:443`)),
          ),
        )
    },
  )

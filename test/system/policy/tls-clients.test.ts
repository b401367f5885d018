/**
 * The hellos of real clients pass the check of the server name, and on eBPF they need no upcall. All sites share one
 * address of each family. Each client has its own site, and runs in the network namespace of a container.
 *
 *   client ── the check ── the host ── loss ── the sites
 */
import test, { type ExecutionContext } from 'ava'
import type { RunReport } from '../../../api/report.ts'
import { dnsProxyAddress } from '../../../topology/policy/list.ts'
import { fixture } from '../../fixture.ts'
import { lookUp, MockUpstream } from '../../lab/dns-upstream.ts'
import { proxyDns, withPolicy } from '../../lab/docker/policy.ts'
import { siteAddresses, startSiteEngine } from '../../lab/docker/site-engine.ts'
import type { Engine } from '../../lab/engine.ts'
import { prepareClients, tlsClients } from '../../lab/traffic/tls-clients.ts'
import { TlsSites } from '../../lab/traffic/tls-sites.ts'

type Client = keyof typeof tlsClients

const clients = Object.keys(tlsClients) as readonly Client[]
const nameOf = (client: Client) => `${client}.example.com`
const names = clients.map(nameOf)
const other = 'other.example.net'
/** The connections of each client in one test. */
const count = 10
/** The time after which a client counts as hanging. */
const hangS = 120
const upstream = new MockUpstream(Object.fromEntries(names.map((name) => [name, siteAddresses])))
const sites = new TlsSites([...names, other])
/** Without segmentation offload, the check sees each segment of a hello by itself. */
const containers = {
  offloaded: { egress: '*.example.com:443', offload: 'on' },
  segmented: { egress: names.map((name) => `${name}:443`).join(' '), offload: 'off' },
} as const
type Container = keyof typeof containers
let engine: Engine
let environment: Readonly<Record<string, string>>

const start = fixture(async () => {
  environment = await prepareClients(sites)
  engine = await startSiteEngine(upstream, sites)
  // A loss then hits single segments.
  await engine.sh('ethtool -K eth0 tso off gso off')
  for (const [name, { egress, offload }] of Object.entries(containers)) {
    await engine.sleeper(name, withPolicy('net', { egress }), ...proxyDns)
    const pid = await engine.pidOf(name)
    await engine.sh(`nsenter -t ${pid} -n ethtool -K eth0 tso ${offload} gso ${offload}`)
    for (const site of names)
      for (const type of ['A', 'AAAA'] as const)
        await lookUp(await engine.namespaceOf(name), dnsProxyAddress, site, { type })
  }
})

test.afterEach.always((t) => {
  if (!t.passed) t.log(engine.log('node'))
})

test.after.always(async () => {
  for (const server of [upstream, sites]) server.close()
  await engine?.close()
})

/** Runs a client without a DNS server, and returns its output. */
async function run(client: Client, container: Container, address: string, name: string, n: number) {
  const variables = Object.entries({ ...environment, NAME: name, ADDRESS: address, COUNT: n })
  const script = `export HOME=$(mktemp -d /run/client.XXXXXX)
    printf '127.0.0.1 localhost %s\\n%s %s\\n' "$(hostname)" $ADDRESS $NAME >$HOME.hosts
    mount --bind $HOME.hosts /etc/hosts && mount --bind /dev/null /etc/resolv.conf && cd ${sites.root} || exit
    ${tlsClients[client]}`
  const { stdout, stderr } = await engine.run(
    ...['nsenter', '-t', await engine.pidOf(container), '-n', 'unshare', '-m', 'env', '-i'],
    ...variables.map((pair) => pair.join('=')),
    ...['timeout', String(hangS), 'sh', '-c', script],
  )
  return `${stdout}${stderr}`
}

/** Drops a tenth of the packets in each direction. Returns a reader of the two numbers. */
async function loseSome(t: ExecutionContext): Promise<() => Promise<readonly number[]>> {
  const places = [
    { nft: 'ip netns exec outside nft', match: 'tcp dport 443' },
    { nft: 'nft', match: 'tcp sport 443' },
  ]
  for (const { nft, match } of places) {
    await engine.sh(`${nft} 'add table inet loss
      add chain inet loss in { type filter hook prerouting priority -500; }
      add rule inet loss in ${match} numgen random mod 10 0 counter drop'`)
    t.teardown(async () => void (await engine.sh(`${nft} delete table inet loss`)))
  }
  const lostAt = async ({ nft }: { nft: string }) =>
    Number(/packets (\d+)/.exec(await engine.sh(`${nft} list table inet loss`))?.[1])
  return () => Promise.all(places.map(lostAt))
}

async function upcalls(): Promise<number> {
  return Number(/upcalls:(\d+)/.exec(await engine.dpctl('show'))?.[1])
}

function reportOf(container: Container): Promise<RunReport> {
  return engine.ask(`/policy/report?container=${container}`)
}

function connectionsOf(client: Client, { lines }: RunReport): number {
  const own = lines.filter(({ destination }) => destination === `${nameOf(client)}:443`)
  return own.find(({ serverName }) => serverName === 'seen')?.count ?? 0
}

const [address, address6] = siteAddresses
const cases = [
  { container: 'offloaded', at: address, hasLoss: false },
  { container: 'segmented', at: address6, hasLoss: false },
  { container: 'segmented', at: address, hasLoss: true },
  { container: 'offloaded', at: address6, hasLoss: true },
] as const

for (const { container, at, hasLoss } of cases)
  test.serial(
    `each ${container} hello to ${at} passes${hasLoss ? ', with loss' : ''}`,
    async (t) => {
      await start()
      // The first connection resolves the neighbors.
      t.regex(await run('curl', container, at, nameOf('curl'), 1), /Page of/)
      const lost = hasLoss ? await loseSome(t) : undefined
      const earlier = await reportOf(container)
      const before = await upcalls()
      await Promise.all(
        clients.map(async (client) => {
          const output = await run(client, container, at, nameOf(client), count)
          t.is(output.split(`Page of ${nameOf(client)}`).length - 1, count, `${client}: ${output}`)
        }),
      )
      const caused = (await upcalls()) - before
      for (const packets of (await lost?.()) ?? []) t.true(packets > 0)
      const report = await reportOf(container)
      t.deepEqual(report.notes, [])
      t.false(report.hasDenials, (await engine.midonet('flows', '--dropped')).stdout)
      for (const client of clients) {
        const recorded = connectionsOf(client, report) - connectionsOf(client, earlier)
        // Chromium also loads its page and an icon, and opens spare connections.
        t.is(client === 'chromium' ? Math.min(recorded, count) : recorded, count, client)
      }
      // Neighbors may be probed meanwhile. One upcall for each connection of a single client would reach this number.
      t.true(caused < count, `${caused} upcalls`)
    },
  )

for (const { container, at } of cases.slice(0, 2))
  test.serial(`each ${container} hello for another site at ${at} is reset`, async (t) => {
    await start()
    sites.forget()
    await Promise.all(
      clients.map(async (client) => {
        const output = await run(client, container, at, other, 1)
        t.regex(output, /connection reset|ECONNRESET|ERR_CONNECTION_RESET/i, client)
      }),
    )
    t.deepEqual(sites.hellos, [])
  })

/** Tests of BGP with two gateway hosts and a third host that uses their routes. */
import test, { type ExecutionContext } from 'ava'
import { isLong } from '../../effort.ts'
import {
  droppedSessions,
  learnedBy,
  sessionsOf,
  startRouter,
  statusOf,
} from '../../lab/bgp-world.ts'
import { Hosts, hostName } from '../../lab/hosts.ts'
import { assertEchoes, Sockets, type Talk } from '../../lab/sockets.ts'
import { guest } from '../../lab/stage.ts'
import { eventually } from '../../wait.ts'

const [world, outside, publicNet] = ['198.51.100.0/24', '198.51.100.9', '203.0.113.0/24']
/** The probability that a single gateway gets all of these connections is 2^-23. */
const connections = 24
/** Shared namespaces. A namespace that is created within a host is invisible to other hosts. */
const shared = {
  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await guest.run('sh', '-c', script)
    return code === 0 ? stdout : `${stdout}${stderr} (status ${code})`
  },
}
let hosts: Hosts
const [client, server] = [new Sockets('/run/netns/hs-a'), new Sockets('/run/netns/hs-o')]

const gateways = [
  { name: 'r1', port: 'up1', host: 0, asn: 3, net: '10.0.1' },
  { name: 'r2', port: 'up2', host: 1, asn: 4, net: '10.0.2' },
] as const
const [first, second] = [`${world} via 10.0.1.2`, `${world} via 10.0.2.2`]
const both = `${first}, ${second}`

test.before(async (t) => {
  hosts = await Hosts.open()
  for (const { dir } of hosts.stages) await shared.sh(`chmod 711 ${dir}`)
  hosts.addStation('a', 2, ['addr add 172.16.0.2/24 dev eth0', 'route add default via 172.16.0.1'])
  t.is(await createLinks(), '')
  for (const [index, { name, asn, net }] of gateways.entries()) {
    const more = ['bfd', 'bfd profile patient']
    const settings = { asn, routerId: `198.51.100.${index + 1}`, networks: [world] }
    const peers = [{ address: `${net}.1`, asn: 100, more }]
    t.is(await startRouter(shared, `hs-${name}`, { ...settings, peers }), '')
  }
  await hosts.put(...topology())
  await hosts.bind('a', 2)
  for (const { port, host } of gateways)
    await hosts.put(['binding', { id: port, host: hosts.ids[host] ?? '', interface: port }])
  await server.serve(7000)
})

test.after.always(async (t) => {
  if (hosts === undefined) return
  server.close()
  await shared.sh('kill $(cat /run/router-hs-r*/*.pid); rm -rf /run/router-hs-r*')
  for (const stage of hosts.stages) {
    await stage.stopAgent('TERM')
    const output = await stage.clean()
    const left = await stage.sh(
      `ls ${stage.dir}/run/bgp 2>/dev/null; ip link 2>/dev/null | grep " mb"`,
    )
    if (output !== '' || !/^( \(status 1\))?$/.test(left)) t.fail(`${output} ${left}`)
  }
  await hosts.close()
})

/** Creates the links from the gateways to their upstream routers, and the LAN that connects those routers. */
function createLinks(): Promise<string> {
  return shared.sh(`set -e
for n in r1 r2 lan o; do ip netns add hs-$n; ip -n hs-$n link set lo up; done
ip -n hs-lan link add br0 type bridge
ip -n hs-lan link set br0 up
${gateways
  .map(
    ({ name, port, host, net }) => `
ip link add ${port} netns ${hostName(host)} type veth peer name eth0 netns hs-${name}
ip -n ${hostName(host)} link set ${port} up
ip -n hs-${name} addr add ${net}.2/30 dev eth0
ip -n hs-${name} link set eth0 up`,
  )
  .join('')}
for n in r1:198.51.100.1 r2:198.51.100.2 o:${outside}; do
  ip -n hs-lan link add v\${n%%:*} type veth peer name eth1 netns hs-\${n%%:*}
  ip -n hs-lan link set v\${n%%:*} master br0 up
  ip -n hs-\${n%%:*} addr add \${n#*:}/24 dev eth1
  ip -n hs-\${n%%:*} link set eth1 up
done
ip -n hs-o route add default via 198.51.100.1
`)
}

/** Returns the topology: outbound traffic uses SNAT, and both gateways can translate the replies. */
function topology() {
  const target = {
    first: '203.0.113.10',
    last: '203.0.113.10',
    ports: { first: 1024, last: 65_535 },
  }
  const router = { kind: 'router', router: 'edge', adminUp: true } as const
  const condition = { outPortGroup: { is: 'ups' } }
  const back = { dst: { is: '203.0.113.10/32' } }
  const snat = { kind: 'snat', targets: [target], verdict: 'accept' }
  return [
    ['portGroup', { id: 'ups', stateful: true }],
    ['chain', { id: 'out' }],
    ['chain', { id: 'in' }],
    ['rule', { id: 'snat', chain: 'out', position: 1, condition, action: snat }],
    [
      'rule',
      {
        id: 'back',
        chain: 'in',
        position: 1,
        condition: back,
        action: { kind: 'reverseSnat', verdict: 'accept' },
      },
    ],
    ['router', { id: 'edge', adminUp: true, asn: 100, inboundChain: 'in', outboundChain: 'out' }],
    ['bridge', { id: 'inside', adminUp: true, mtu: 1450 }],
    ['port', { id: 'in-r', kind: 'bridge', bridge: 'inside', adminUp: true, peer: 'r-in' }],
    [
      'port',
      {
        ...router,
        id: 'r-in',
        peer: 'in-r',
        mac: '02:00:00:00:e1:01',
        addresses: ['172.16.0.1/24'],
      },
    ],
    ['port', { id: 'a', kind: 'bridge', bridge: 'inside', adminUp: true }],
    ...gateways.flatMap(({ port, asn, net }) => {
      const mac = `02:00:00:00:e1:1${asn}`
      const own = { ...router, id: port, mac, addresses: [`${net}.1/30`], portGroups: ['ups'] }
      const peer = { id: `peer-${port}`, router: 'edge', asn, address: `${net}.2`, bfd: true }
      return [
        ['port', own],
        ['bgpPeer', { ...peer, connectRetry: 1 }],
      ] as const
    }),
    ['bgpNetwork', { id: 'public', router: 'edge', prefix: publicNet }],
  ] as const
}

/** Returns the routes on the third host, which is not a gateway. */
const learned = () => learnedBy(hosts.stage(2))

/** Waits until an upstream router has, or no longer has, a route to the advertised network. */
function advertised(t: ExecutionContext, name: string, isThere: boolean): Promise<string> {
  const read = () => shared.sh(`ip -n hs-${name} route`)
  return eventually(t, read, (routes) => routes.includes(publicNet) === isThere, 90_000)
}

/** Waits until both gateways are in use, and opens connections from endpoint a to the external server. */
async function connect(t: ExecutionContext): Promise<readonly Talk[]> {
  await eventually(t, learned, both, 90_000)
  for (const { name, host } of gateways) {
    await advertised(t, name, true)
    await eventually(t, () => sessionsOf(hosts.stage(host)), /Established up/)
  }
  t.teardown(() => client.close())
  const sockets = await Promise.all(
    Array.from({ length: connections }, () => client.connect(outside, 7000)),
  )
  for (const { seenAs } of sockets) t.regex(seenAs, /^203\.0\.113\.10:/)
  await assertEchoes(t, sockets)
  return sockets
}

/** Returns the number of bytes that an upstream router has received from the virtual router. */
async function received(name: string): Promise<number> {
  const path = '/sys/class/net/eth0/statistics/rx_bytes'
  return Number(await shared.sh(`ip netns exec hs-${name} cat ${path}`))
}

test.serial(
  'a third host uses the routes of two gateways, and replies return through one gateway',
  async (t) => {
    const sockets = await connect(t)
    const before = await Promise.all(gateways.map(({ name }) => received(name)))
    await assertEchoes(t, sockets)
    for (const [index, { name }] of gateways.entries()) {
      const bytes = (await received(name)) - (before[index] ?? 0)
      t.true(bytes >= 20_000, `${bytes} bytes by ${name}`)
    }
  },
)

if (isLong)
  test.serial(
    "when a gateway's agent and daemons die, its routes are withdrawn and connections survive",
    async (t) => {
      const sockets = await connect(t)
      const gateway = hosts.stage(1)
      await gateway.stopAgent('KILL')
      // The agent is dead, so the daemons are not restarted.
      await gateway.sh(`kill -KILL $(cat ${gateway.dir}/run/bgp/*/*.pid)`)
      await advertised(t, 'r2', false)
      await eventually(t, learned, first, 60_000)
      await assertEchoes(t, sockets)
      await gateway.startAgent()
      await eventually(t, learned, both, 60_000)
      await advertised(t, 'r2', true)
    },
  )

if (isLong)
  test.serial(
    'when only the agent dies, peers see no change and the next agent adopts the daemons',
    async (t) => {
      const sockets = await connect(t)
      const before = await droppedSessions(shared, 'hs-r2')
      await hosts.stage(1).stopAgent('KILL')
      await assertEchoes(t, sockets).finally(() => hosts.stage(1).startAgent())
      await eventually(t, learned, both)
      await assertEchoes(t, sockets)
      t.is(await droppedSessions(shared, 'hs-r2'), before)
    },
  )

if (isLong)
  test.serial(
    'a gateway that loses the store and all tunnels stops attracting traffic',
    async (t) => {
      const sockets = await connect(t)
      await shared.sh(`ip -n hs-net link set ${hostName(1)} down`)
      await eventually(t, learned, first, 90_000)
      await advertised(t, 'r2', false)
      t.regex(await statusOf(hosts.stage(1)), /BGP networks are withdrawn/)
      await assertEchoes(t, sockets)
      await shared.sh(`ip -n hs-net link set ${hostName(1)} up`)
      await connect(t)
    },
  )

/**
 * Asymmetric routing: replies return through a different gateway from the one that the request used.
 *
 *   a (host 1) ─ red ─ router ─┬─ up1 (host 2) ─▶ outside    packets from inside
 *                              └─ up2 (host 3) ◀─ outside    packets from outside
 */

import test, { type ExecutionContext } from 'ava'
import { EchoStream } from '../../lab/hosts/hosts-traffic.ts'
import { Hosts, hostName, sh } from '../../lab/hosts.ts'
import { stationChild } from '../../lab/stage/station.ts'

const outside = '198.18.0.1'
/** The source address of connections from the outside. */
const client = '203.0.114.2'
const publicAddress = '192.0.2.1'
const vip = '192.0.2.80'
let hosts: Hosts

test.before(async () => {
  hosts = await Hosts.open()
  hosts.addStation('a', 0, [
    'link set eth0 address 02:00:00:00:e1:0a',
    'addr add 10.1.0.2/24 dev eth0',
    'route add default via 10.1.0.1',
  ])
  addOutside()
  await hosts.put(...topology())
  for (const [port, host] of [
    ['a', 0],
    ['up1', 1],
    ['up2', 2],
  ] as const)
    await hosts.bind(port, host)
  await hosts.synchronize()
  const echo = [stationChild, 'serve', '7000', '--reply', 'echo', '--address']
  await hosts.serve('out', process.execPath, ...echo, outside)
  await hosts.serve('a', process.execPath, ...echo, '10.1.0.2')
})

test.after.always(() => hosts?.close())

/** Creates a namespace with a link to each gateway. It receives on the first and replies on the second. */
function addOutside(): void {
  hosts.addStation('out', 1, ['addr add 203.0.113.2/24 dev eth0', `addr add ${outside}/32 dev lo`])
  const script = `ip -n ${hostName(1)} link set v-out down
ip -n ${hostName(1)} link set v-out name v-up1
ip -n ${hostName(1)} link set v-up1 up
ip link add name v-up2 netns ${hostName(2)} mtu 1450 type veth peer name eth1 mtu 1450 netns hs-out
ip -n ${hostName(2)} link set v-up2 up
ip -n hs-out addr add 203.0.114.2/24 dev eth1
ip -n hs-out link set eth0 address 02:00:00:00:e2:02
ip -n hs-out link set eth1 address 02:00:00:00:e2:03 up
ip -n hs-out route add 192.0.2.0/24 via 203.0.114.1 dev eth1
ip netns exec hs-out sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.eth0.rp_filter=0 net.ipv4.conf.all.arp_announce=2`
  sh(script)
}

function topology() {
  const nat = { first: publicAddress, last: publicAddress, ports: { first: 1024, last: 65_535 } }
  const router = { kind: 'router', router: 'r', adminUp: true } as const
  const route = { router: 'r', src: '0.0.0.0/0', weight: 1 } as const
  return [
    ['portGroup', { id: 'ups', stateful: true }],
    ['chain', { id: 'out' }],
    ['chain', { id: 'in' }],
    [
      'rule',
      {
        ...{ id: 'snat', chain: 'out', position: 1, condition: { outPortGroup: { is: 'ups' } } },
        action: { kind: 'snat', targets: [nat], verdict: 'accept' },
      },
    ],
    [
      'rule',
      {
        ...{ id: 'back', chain: 'in', position: 1 },
        condition: { dst: { is: `${publicAddress}/32` } },
        action: { kind: 'reverseSnat', verdict: 'accept' },
      },
    ],
    ['router', { id: 'r', adminUp: true, inboundChain: 'in', outboundChain: 'out' }],
    ['bridge', { id: 'red', adminUp: true, mtu: 1450 }],
    ['port', { id: 'red-r', kind: 'bridge', bridge: 'red', adminUp: true, peer: 'r-red' }],
    [
      'port',
      {
        ...{ ...router, id: 'r-red', peer: 'red-r', mac: '02:00:00:00:e1:01' },
        addresses: ['10.1.0.1/24'],
      },
    ],
    [
      'port',
      {
        ...{ id: 'a', kind: 'bridge', bridge: 'red', adminUp: true },
        stations: [{ mac: '02:00:00:00:e1:0a', addresses: ['10.1.0.2'] }],
      },
    ],
    ...[
      ['up1', '203.0.113', '02'],
      ['up2', '203.0.114', '03'],
    ].map(([id = '', net, last]) => {
      const mac = `02:00:00:00:e1:${last}`
      const neighbors = [{ address: `${net}.2`, mac: `02:00:00:00:e2:${last}` }]
      const own = { id, mac, addresses: [`${net}.1/24`], neighbors, portGroups: ['ups'] }
      return ['port', { ...router, ...own }] as const
    }),
    [
      'route',
      {
        ...route,
        id: 'all',
        dst: '0.0.0.0/0',
        action: 'port',
        port: 'up1',
        gateway: '203.0.113.2',
      },
    ],
    ['route', { ...route, id: 'public', dst: '192.0.2.0/24', action: 'blackhole' }],
    ['loadBalancer', { id: 'lb', router: 'r', adminUp: true }],
    ['balancerPool', { id: 'pool', loadBalancer: 'lb', adminUp: true }],
    [
      'poolMember',
      { id: 'm', pool: 'pool', address: '10.1.0.2', port: 7000, weight: 1, adminUp: true },
    ],
    [
      'vip',
      {
        ...{ id: 'vip', pool: 'pool', loadBalancer: 'lb', address: vip, port: 80 },
        ...{ protocol: 'tcp', persistence: 'none', adminUp: true },
      },
    ],
  ] as const
}

const directions = {
  outbound: { from: 'a', to: outside, port: 7000, source: publicAddress },
  inbound: { from: 'out', to: vip, port: 80, source: client },
} as const

/** Opens a connection that carries traffic until the test ends, and checks its translation. */
async function connect(t: ExecutionContext, direction: keyof typeof directions) {
  const { from, to, port, source } = directions[direction]
  const stream = new EchoStream(from, to, port)
  t.teardown(() => stream.close())
  await stream.progress()
  t.is(stream.source, source)
  return stream
}

async function messages(index: number): Promise<Record<string, number>> {
  const status = Object(await hosts.stage(index).ask('GET', '/status'))
  return Object(status.forwarding?.forwarder?.stateMessages)
}

test.serial('the gateway that receives the reply reverses the SNAT', async (t) => {
  await connect(t, 'outbound')
  const [one, two, three] = await Promise.all([0, 1, 2].map(messages))
  t.log({ one, two, three })
  t.true((one?.sent ?? 0) > 0)
  t.true((three?.taken ?? 0) > 0)
  t.is(one?.givenUp, 0)
})

test.serial("a VIP replies through a different gateway from the request's", async (t) => {
  await connect(t, 'inbound')
})

test.serial('connections survive a restart of the agents', async (t) => {
  const streams = [await connect(t, 'outbound'), await connect(t, 'inbound')]
  for (const index of [0, 2, 1]) {
    await hosts.stage(index).stopAgent('KILL')
    await hosts.stage(index).startAgent()
    await hosts.synchronize()
    await Promise.all(streams.map((stream) => stream.progress()))
  }
})

async function moveTo(host: number): Promise<void> {
  hosts.moveStation('a', host)
  await hosts.bind('a', host)
  await hosts.synchronize()
}

test.serial('connections survive the move of their port to another host', async (t) => {
  const streams = [await connect(t, 'outbound'), await connect(t, 'inbound')]
  t.teardown(() => moveTo(0))
  await moveTo(2)
  await Promise.all(streams.map((stream) => stream.progress()))
})

/**
 * New TCP connections to a VIP whose members are on another host. As in a Swarm, the client is on the members'
 * network, so every balancer translates both addresses. The timed rows use the stations of hosts.ts.
 */
import { setImmediate } from 'node:timers/promises'
import { DockerCluster } from '../lab/cluster/docker-hosts.ts'
import { hostAddress } from '../lab/engine.ts'
import { statusOf } from '../lab/hosts/encryption.ts'
import { env, Hosts, hostName, sh, underlayOf } from '../lab/hosts.ts'
import { balancerObjects } from '../lab/stage/balancer.ts'
import { addCrowd, crowdAddress } from '../lab/traffic/crowd.ts'
import { waitFor } from '../wait.ts'
import { addressOf, type Route, Service } from './exchanges.ts'
import { furnish, median } from './hosts.ts'
import type { Row } from './row.ts'
import { BenchError } from './sim-world.ts'
import { countsOf, settle } from './workloads.ts'

const limits = { connections: 10_000, upcalls: 50, rounds: 81, batch: 250 } as const
const vip = '10.1.0.100'
const peerVip = '10.9.0.100'

/** Counts the upcalls of both hosts, for a container and for many clients of a published port. */
export async function benchVipUpcalls(): Promise<Row[]> {
  const cluster = await DockerCluster.open(2)
  try {
    const entry = cluster.engine(0)
    await addCrowd(entry)
    for (const index of [0, 1]) await cluster.network(index, 'shop', '10.1.0.0/24')
    await cluster.container(0, 'client', 'shop')
    // One thread is client and server, so it must know which container gets a connection.
    const members = [await cluster.container(1, 'member', 'shop')]
    const router = String((await entry.objects('network'))[0]?.router)
    const published = { hostPort: 8080, port: 81 }
    await entry.put(...balancerObjects({ router, vips: [vip], members, published }))
    const server = await cluster.engine(1).namespaceOf('member')
    const count = async (
      name: string,
      client: string,
      port: number,
      routeOf: (at: number) => Route,
    ) => {
      const service = new Service('tcp', [await entry.namespaceOf(client), server], port)
      const counters = await Promise.all(cluster.engines.map(settle))
      const failures = service.exchange(
        Array.from({ length: limits.connections }, (_, at) => routeOf(at)),
      )
      service.close()
      let upcalls = 0
      for (const counter of counters) upcalls += await counter()
      return [
        ...countsOf(name, { upcalls }).map((row) => ({ ...row, goal: limits.upcalls })),
        ...countsOf(name, { failures }),
      ]
    }
    return [
      ...(await count('vip-hosts', 'client', 80, () => ({ to: addressOf(vip, 80) }))),
      ...(await count('vip-hosts-published', 'outside', published.port, (at) => ({
        from: addressOf(crowdAddress(at)),
        to: addressOf(hostAddress, published.hostPort),
      }))),
    ]
  } finally {
    await cluster.close()
  }
}

/** Compares the rate with that of direct connections, and with that of the kernel's VXLAN and nftables. */
export async function benchVipRate(): Promise<Row[]> {
  const ns = await timeConnections(balanceWithNftables, limits)
  const ours = { unit: '1/s', ours: 1e9 / ns.vip, better: 'higher' } as const
  return [
    { name: 'vip-hosts-direct', ...ours, peer: 1e9 / ns.direct, goal: 0.75 },
    { name: 'vip-hosts-nftables', ...ours, peer: 1e9 / ns.peer, goal: 1 },
  ]
}

/** Returns the nanoseconds of a connection on each path, as medians of alternating batches. @throws BenchError */
export async function timeConnections(
  balancePeer: (hosts: Hosts) => void,
  { rounds, batch }: { readonly rounds: number; readonly batch: number },
): Promise<Record<'vip' | 'direct' | 'peer', number>> {
  const hosts = await Hosts.open({ count: 2, startsInTurn: true })
  const services: Service[] = []
  const open = (client: string, server: string, address: string) => {
    const port = 8000 + services.length
    const service = new Service('tcp', [`/run/netns/hs-${client}`, `/run/netns/hs-${server}`], port)
    services.push(service)
    const routes = Array.from({ length: batch }, () => ({ to: addressOf(address, port) }))
    return { address, exchange: () => service.exchange(routes), ns: [] as number[] }
  }
  try {
    await furnish(hosts, 1450, [underlayOf(0), underlayOf(1)])
    runIn('hs-q', 'ip address add 10.9.0.4/24 dev eth0')
    // If br_netfilter is loaded, it would slow down only the kernel's bridges.
    for (const host of [0, 1])
      runIn(hostName(host), 'sysctl -qew net.bridge.bridge-nf-call-iptables=0')
    balancePeer(hosts)
    await balanceWithRouter(hosts)
    const sides = [
      open('a', 'b', vip),
      open('a', 'b', '10.1.0.3'),
      open('p', 'q', peerVip),
    ] as const
    for (let round = 0; round < rounds; round++) {
      for (const { address, exchange, ns } of round % 2 === 0 ? sides : sides.toReversed()) {
        const startMs = performance.now()
        const failures = exchange()
        ns.push((1e6 * (performance.now() - startMs)) / batch)
        if (failures > 0)
          throw new BenchError(`${failures} connections to ${address} failed in round ${round}`)
      }
      await setImmediate()
    }
    return { vip: median(sides[0].ns), direct: median(sides[1].ns), peer: median(sides[2].ns) }
  } finally {
    for (const service of services) service.close()
    await hosts.close()
  }
}

function runIn(namespace: string, ...commands: readonly string[]): void {
  for (const command of commands) sh(`PATH=${env.PATH} ip netns exec ${namespace} ${command}`)
}

/** The ports get static addresses, as those of containers have. The kernel balances only between such ports. */
async function balanceWithRouter(hosts: Hosts): Promise<void> {
  const members = ['10.1.0.3', '10.1.0.4']
  const onBridge = { kind: 'bridge', bridge: 'red', adminUp: true }
  runIn('hs-b', 'ip address add 10.1.0.4/24 dev eth0')
  for (const [id, addresses] of Object.entries({ a: ['10.1.0.2'], b: members })) {
    const mac = (await hosts.in(id, 'cat /sys/class/net/eth0/address')).trim()
    await hosts.put(['port', { id, ...onBridge, stations: [{ mac, addresses }] }])
  }
  const gateway = { mac: '02:00:00:00:e0:01', addresses: ['10.1.0.1/24'], adminUp: true }
  await hosts.put(
    ['router', { id: 'r', adminUp: true }],
    ['port', { id: 'red-r', ...onBridge, peer: 'r-red' }],
    ['port', { id: 'r-red', kind: 'router', router: 'r', peer: 'red-r', ...gateway }],
    ...balancerObjects({ router: 'r', vips: [vip], members }),
  )
  await hosts.synchronize()
  for (const stage of hosts.stages) {
    const isPreparing = async () => (await statusOf(stage)).forwarding?.forwarder?.isPreparing
    await waitFor('the prepared flows', isPreparing, false)
  }
}

/** The client's host translates. It does not track the outer packets of either tunnel. */
function balanceWithNftables(): void {
  const table = `table ip balance {
    chain received { type filter hook prerouting priority raw; ip protocol udp notrack; }
    chain sent { type filter hook output priority raw; ip protocol udp notrack; }
    chain choose {
      type nat hook prerouting priority dstnat
      ip daddr ${peerVip} dnat to numgen inc mod 2 map { 0 : 10.9.0.3, 1 : 10.9.0.4 }
    }
    chain hairpin { type nat hook postrouting priority srcnat; ct status dnat snat to 10.9.0.1; }
  }`
  runIn(
    hostName(0),
    'ip address add 10.9.0.1/24 dev br-k',
    `ip address add ${peerVip}/32 dev br-k`,
    'sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.br-k.send_redirects=0',
    `nft '${table}'`,
  )
}

/** As with Docker's overlay driver, a namespace on the client's bridge has the VIP, and IPVS selects it by a mark. */
export function balanceWithIpvs(hosts: Hosts): void {
  hosts.addStation('lb', 0, ['addr add 10.9.0.1/24 dev eth0', `addr add ${peerVip}/32 dev eth0`])
  runIn(hostName(0), 'ip link set v-lb master br-k')
  runIn(
    'hs-lb',
    'busybox modprobe ip_vs',
    'ipvsadm -A -f 256 -s rr',
    'ipvsadm -a -f 256 -r 10.9.0.3 -m',
    'ipvsadm -a -f 256 -r 10.9.0.4 -m',
    'sysctl -qw net.ipv4.ip_forward=1 net.ipv4.vs.conntrack=1 net.ipv4.vs.conn_reuse_mode=0',
    `iptables -t mangle -A INPUT -d ${peerVip} -j MARK --set-mark 256`,
    'iptables -t nat -A POSTROUTING -m ipvs --ipvs -d 10.9.0.0/24 -j SNAT --to-source 10.9.0.1',
  )
}

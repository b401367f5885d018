/**
 * Two hosts separated by two routers whose link has a smaller MTU than the hosts:
 *
 *   host 1 ═ 1500 ═ hs-net ═ 1380 ═ hs-mid ═ 1500 ═ host 2
 *
 * IPv4 tunnel packets are fragmented in transit, and IPv6 senders receive Packet Too Big. Neither causes a
 * black hole.
 */
import test, { type ExecutionContext } from 'ava'
import { fixture } from '../../fixture.ts'
import { answered, ping, sendTcp, serveTcp } from '../../lab/hosts/hosts-traffic.ts'
import { address6Of, addressOf, furnishHosts, type Station } from '../../lab/hosts/hosts-world.ts'
import { Hosts, sh, underlayOf } from '../../lab/hosts.ts'
import { eventually, waitFor } from '../../wait.ts'

const mtu = 1450
const a: Station = { name: 'a', host: 0, bridge: 'red', n: 2 }
const b: Station = { name: 'b', host: 1, bridge: 'red', n: 3 }
const e: Station = { name: 'e', host: 1, bridge: 'blue', n: 6 }
let hosts: Hosts

test.before(async () => {
  hosts = await Hosts.open({ count: 2 })
  await furnishHosts(hosts, mtu, [a, b, e])
  narrow()
  await waitForUnderlay(underlayOf(1))
  await hosts.synchronize()
})

test.after.always(async () => {
  await hosts?.close()
})

/** Inserts the routers between the hosts. Each uses proxy ARP for the addresses behind it. */
function narrow(): void {
  const script = `ip netns add hs-mid
ip -n hs-net link set hs-2 nomaster netns hs-mid
ip link add mid0 netns hs-net mtu 1380 type veth peer name mid1 netns hs-mid mtu 1380
for in in hs-net hs-mid; do
  ip netns exec $in sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.proxy_arp=1
  ip -n $in link set lo up
done
ip -n hs-net link set mid0 up
ip -n hs-mid link set mid1 up
ip -n hs-mid link set hs-2 up
ip -n hs-net addr add 192.168.77.201/32 dev lo
ip -n hs-mid addr add 192.168.77.202/32 dev lo
ip -n hs-net route add 192.168.77.0/24 dev br0
ip -n hs-net route add 192.168.77.2 dev mid0
ip -n hs-mid route add 192.168.77.0/24 dev mid1
ip -n hs-mid route add 192.168.77.2 dev hs-2
ip neigh flush dev hs-store
for at in hs-1 hs-2; do ip -n $at neigh flush all; done`
  sh(script)
}

async function waitForUnderlay(address: string): Promise<void> {
  const probe = () => hosts.stage(0).sh(`busybox ping -c 1 -W 1 ${address}`)
  await waitFor(`host 1 to reach ${address}`, probe, answered)
}

const servers = fixture(async () => {
  for (const { name } of [a, b, e]) await serveTcp(hosts, name)
})

/** The number of IPv4 packets that host 2 has reassembled. */
async function reassembled(): Promise<number> {
  const text = await hosts.stage(1).sh('cat /proc/net/snmp')
  const [names = '', values = ''] = text.split('\n').filter((line) => line.startsWith('Ip:'))
  return Number(values.split(' ')[names.split(' ').indexOf('ReasmOKs')])
}

type AddressOf = (station: Station) => string

async function checkTcp(t: ExecutionContext, address: AddressOf = addressOf): Promise<void> {
  await servers()
  for (const [from, to] of [
    [a, b],
    [b, a],
    [a, e],
    [e, a],
  ] as const) {
    const expected = `from ${address(from)} got 1000000\n`
    t.is(
      await sendTcp(hosts, from.name, address(to), 1_000_000),
      expected,
      `${from.name} to ${to.name}`,
    )
  }
}

test.serial('the largest packets arrive in fragments, both bridged and routed', async (t) => {
  for (const to of [b, e]) {
    const before = await reassembled()
    t.regex(await ping(hosts, 'a', addressOf(to), { size: mtu - 28 }), answered)
    t.true((await reassembled()) > before)
  }
})

test.serial('TCP transfers complete in both directions', (t) => checkTcp(t))

const underlay6 = fixture(async () => {
  sh(`for in in hs-net hs-mid; do ip netns exec $in sysctl -qw net.ipv6.conf.all.forwarding=1; done
ip -n hs-1 addr add fd77:1::1/64 dev under0 nodad
ip -n hs-net addr add fd77:1::ff/64 dev br0 nodad
ip -n hs-net addr add fd77:9::1/64 dev mid0 nodad
ip -n hs-mid addr add fd77:9::2/64 dev mid1 nodad
ip -n hs-mid addr add fd77:2::ff/64 dev hs-2 nodad
ip -n hs-2 addr add fd77:2::1/64 dev under0 nodad
ip -n hs-1 route add fd77:2::/64 via fd77:1::ff
ip -n hs-net route add fd77:2::/64 via fd77:9::2
ip -n hs-mid route add fd77:1::/64 via fd77:9::1
ip -n hs-2 route add fd77:1::/64 via fd77:2::ff`)
  await waitForUnderlay('fd77:2::1')
})

/** The tunnels use IPv6 until the test ends: of several zones, the first by id counts. */
async function overIpv6(t: ExecutionContext): Promise<void> {
  await underlay6()
  const zone = 'a-six'
  t.teardown(async () => {
    await hosts.transact([{ op: 'delete', kind: 'tunnelZone', id: zone, cascade: true }])
    await hosts.synchronize()
  })
  await hosts.put(
    ['tunnelZone', { id: zone, name: zone, encapsulation: 'vxlan' }],
    ...hosts.ids.map((host, index) => {
      const value = { id: `${zone}_${host}`, zone, host, address: `fd77:${index + 1}::1` }
      return ['zoneMember', value] as const
    }),
  )
  await hosts.synchronize()
}

test.serial('over IPv6, too, the largest packets arrive', async (t) => {
  await overIpv6(t)
  // Path MTU discovery costs the first large packet in each direction.
  for (const to of [b, e])
    await eventually(
      t,
      () => ping(hosts, 'a', addressOf(to), { size: mtu - 28, waitS: 1 }),
      answered,
    )
  const route = await hosts.stage(0).sh('ip -6 route get fd77:2::1')
  t.regex(route, /mtu 1380/, 'the path MTU that host 1 has discovered')
})

test.serial('over IPv6, TCP transfers of both families complete', async (t) => {
  await overIpv6(t)
  await checkTcp(t)
  await checkTcp(t, address6Of)
})

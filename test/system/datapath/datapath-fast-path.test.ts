/**
 * The fast path's programs between real stacks. No device vouches for checksums, so each is checked.
 *
 *    in 10.1.0.2 ─ mn… ══ mu… ─ this host ─ eth0 192.0.2.1 ══ out 192.0.2.2 ── MTU 1300 ── far 198.51.100.2
 */

import { spawnSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { setImmediate as turn } from 'node:timers/promises'
import test from 'ava'
import { openFastPath } from '../../../datapath/fast-path/kernel-fast-path.ts'
import { type FastPlan, fastLimits } from '../../../datapath/fast-path.ts'
import { interfaceIndex } from '../../../datapath/linux/syscall.ts'
import { toCidr } from '../../../gateway/uplink/link.ts'
import { askDatagram, Sockets } from '../../lab/sockets.ts'
import { enterFreshNetwork } from '../../lab/tap-port.ts'
import { eventually } from '../../wait.ts'

const [mn, mu] = ['mn00000000001', 'mu00000000001']
const [hostIp, outIp, farIp] = ['192.0.2.1', '192.0.2.2', '198.51.100.2']
const names = ['fast-in', 'fast-out', 'fast-far'] as const

function shell(script: string): string {
  const env = { PATH: '/usr/sbin:/usr/bin:/sbin:/bin' }
  const { status, stdout, stderr } = spawnSync('sh', ['-ec', script], { encoding: 'utf8', env })
  if (status !== 0) throw new Error(`${script}: ${stderr}`)
  return stdout
}

enterFreshNetwork()
shell(`for name in ${names.join(' ')}; do ip netns add $name; done
ip link add ${mn} up type veth peer name ${mu} address 02:00:00:00:00:01
ip link add eth0 link ${mn} address 02:00:00:00:00:02 netns fast-in type macvlan
ip link add eth0 up type veth peer name eth0 netns fast-out
ip link set ${mu} up; ip address add 10.1.0.1/24 dev ${mu}
ip address add ${hostIp}/24 dev eth0; ip route add default via ${outIp}
ip netns exec fast-in sh -ec 'ip link set eth0 up; ip address add 10.1.0.2/24 dev eth0
  ip route add default via 10.1.0.1'
ip netns exec fast-out sh -ec 'ip link set eth0 up; ip address add ${outIp}/24 dev eth0
  ip link add eth1 up type veth peer name eth0 netns fast-far; ip address add 198.51.100.1/24 dev eth1
  ip route replace 198.51.100.0/24 dev eth1 mtu lock 1300
  ethtool -K eth0 tx off; echo 1 >/proc/sys/net/ipv4/ip_forward'
ip netns exec fast-far sh -ec 'ip link set eth0 up; ip address add ${farIp}/24 dev eth0
  ip route add default via 198.51.100.1'
ethtool -K eth0 tx off; echo 1 >/proc/sys/net/ipv4/ip_forward
nft 'add table ip t; add chain ip t out { type nat hook postrouting priority 100; }
  add rule ip t out ip saddr 10.1.0.0/24 masquerade
  add chain ip t through { type filter hook forward priority 0; }; add rule ip t through counter'`)

const at = (ip: string, port: number) => ({ address: toCidr(`${ip}/32`).address, port })
const plan = (source = hostIp): FastPlan => ({
  routes: [
    { dst: toCidr(`${hostIp}/32`), kind: 'host' },
    { dst: toCidr('10.1.0.1/32'), kind: 'host' },
    {
      ...{ dst: toCidr('0.0.0.0/0'), kind: 'device', link: interfaceIndex('eth0'), mtu: 1500 },
      source: at(source, 0).address,
    },
    {
      ...{ dst: toCidr('10.1.0.0/24'), kind: 'uplink', link: interfaceIndex(mn), mtu: 1500 },
      ...{ hostMac: 0x0200_0000_0001, routerMac: 0x0200_0000_0002 },
    },
  ],
  published: [{ at: at(hostIp, 8080), to: at('10.1.0.2', 80) }],
  udpTargets: [at('10.1.0.2', 53)],
  tunnelPorts: [4789],
})

let path = openFastPath()
const host = new Sockets('/proc/thread-self/ns/net')
const inside = new Sockets('/run/netns/fast-in')
const out = new Sockets('/run/netns/fast-out')
const far = new Sockets('/run/netns/fast-far')

/** Packets that the host's stack has forwarded. */
const forwarded = () => Number(/packets (\d+)/.exec(shell('nft list chain ip t through'))?.[1])
/** The SNAT port that the fast path chooses for a container's port if it is free. */
const shifted = (port: number) => 4_096 + (port % 28_672)

test.before(async () => {
  await Promise.all([inside.serve(80), out.serve(443), far.serve(443)])
  await Promise.all([out.serveDatagrams(53), out.serveDatagrams(54)])
  path.install(plan())
  // As an agent does, and an emulated machine needs.
  setInterval(() => isOpen && path.open(), 1_000).unref()
})

let isOpen = true
function setOpen(wanted: boolean): void {
  isOpen = wanted
  if (wanted) path.open()
  else path.close()
}

/** Empties the table of connections. */
function reinstall(): void {
  path.remove()
  path.install(plan())
}

test.beforeEach(() => setOpen(true))

test.after.always(() => {
  for (const one of [host, inside, out, far]) one.close()
  shell(`for name in ${names.join(' ')}; do ip netns delete $name; done`)
})

for (const offload of ['on', 'off'])
  test.serial(`TCP bypasses the host in both directions, with offloads ${offload}`, async (t) => {
    shell(`ethtool -K ${mn} tx ${offload}`)
    const [before, bytes] = [forwarded(), randomBytes(2_000_000)]
    const leaving = await inside.connect(outIp, 443)
    t.is(leaving.seenAs, `${hostIp}:${shifted(leaving.socket.localPort ?? 0)}`)
    const entering = await out.connect(hostIp, 8080)
    t.is(entering.seenAs, `${outIp}:${entering.socket.localPort}`)
    t.deepEqual([await leaving.echoes(bytes), await entering.echoes(bytes)], [true, true])
    const states = () => [...path.connections()].slice(-2).map((one) => `${one.kind} ${one.state}`)
    t.deepEqual(states(), ['out established', 'published established'])
    await Promise.all([leaving.end(), entering.end()])
    t.deepEqual(states(), ['out closing', 'published closing'])
    t.is(forwarded(), before)
  })

test.serial(
  'UDP uses one port for all remote endpoints, and fragments follow in both directions',
  async (t) => {
    const [before, asker, bytes] = [forwarded(), await inside.datagrams(40_000), randomBytes(4_433)]
    const seenAs = `${hostIp}:${shifted(40_000)}`
    t.like(await askDatagram(asker, outIp, 53), { seenAs })
    t.deepEqual(await askDatagram(asker, outIp, 54, bytes), { seenAs, bytes, port: 54 })
    t.is(forwarded(), before)
  },
)

test.serial('ICMP errors reach their target, outside and inside', async (t) => {
  const [before, asker] = [forwarded(), await inside.datagrams()]
  await new Promise<void>((resolve) => asker.connect(9, outIp, resolve))
  asker.send('?')
  t.like((await once(asker, 'error'))[0], { code: 'ECONNREFUSED' })

  const server = await out.datagrams(55)
  const reported = once(server, 'message')
  shell(`ip netns exec fast-in bash --norc -c 'echo bye >/dev/udp/${outIp}/55'`)
  const [, { port }] = await reported
  await new Promise<void>((resolve) => server.connect(port, hostIp, resolve))
  server.send('too late')
  t.like((await once(server, 'error'))[0], { code: 'ECONNREFUSED' })
  t.is(forwarded(), before)
})

test.serial('a narrow path is learnt, and traceroute sees each hop', async (t) => {
  t.true(await (await inside.connect(farIp, 443)).echoes(randomBytes(100_000)))
  t.regex(shell(`ip -n fast-in route get ${farIp}`), /mtu 1300/)
  const hops = shell(`ip netns exec fast-in busybox traceroute -n -q 1 -m 4 ${farIp}`)
  t.deepEqual(hops.match(/(?<=^ \d {2})\S+/gm), ['10.1.0.1', outIp, farIp])
})

test.serial('the host and a container never share a port, whoever comes first', async (t) => {
  const own = await host.connect(outIp, 443, shifted(41_000))
  const later = await inside.connect(outIp, 443, 41_000)
  t.is(own.seenAs, `${hostIp}:${shifted(41_000)}`)
  t.not(later.seenAs, own.seenAs)

  const first = await inside.connect(outIp, 443, 42_000)
  const moved = await host.connect(outIp, 443, shifted(42_000))
  t.is(first.seenAs, `${hostIp}:${shifted(42_000)}`)
  t.not(moved.seenAs, first.seenAs)
  for (const talk of [own, later, first, moved]) t.true(await talk.echoes(randomBytes(50_000)))

  const [guest, owner] = [await inside.datagrams(43_000), await host.datagrams(shifted(43_000))]
  const { seenAs } = await askDatagram(guest, outIp, 53)
  t.not((await askDatagram(owner, outIp, 53)).seenAs, seenAs)
  t.like(await askDatagram(guest, outIp, 53), { seenAs })
})

test.serial(
  'when the fast path is closed the host takes new connections, and each keeps its path',
  async (t) => {
    const [fast, fastAsker] = [await inside.connect(outIp, 443), await inside.datagrams(44_000)]
    const { seenAs } = await askDatagram(fastAsker, outIp, 53)
    setOpen(false)
    const [slow, slowAsker] = [
      await inside.connect(outIp, 443, 45_000),
      await inside.datagrams(45_000),
    ]
    t.is(slow.seenAs, `${hostIp}:45000`)
    await t.throwsAsync(out.connect(hostIp, 8080), { code: 'ECONNREFUSED' })
    for (const wanted of [false, true]) {
      setOpen(wanted)
      t.deepEqual([await fast.echoes(), await slow.echoes()], [true, true])
      t.like(await askDatagram(fastAsker, outIp, 53), { seenAs })
      t.like(await askDatagram(slowAsker, outIp, 53), { seenAs: `${hostIp}:45000` })
    }
  },
)

test.serial('replies from a published UDP port are left to the host', async (t) => {
  t.like(await askDatagram(await inside.datagrams(53), outIp, 53), { seenAs: `${hostIp}:53` })
})

test.serial('tunnel ports and privileged source ports are left to the host', async (t) => {
  await out.serveDatagrams(4789)
  const seenAs = async (from: number, to: number) =>
    (await askDatagram(await inside.datagrams(from), outIp, to)).seenAs
  t.is(await seenAs(47_000, 4789), `${hostIp}:47000`)
  t.is(shifted(29_365), 4789)
  t.not(await seenAs(29_365, 53), `${hostIp}:4789`)
  t.is(await seenAs(700, 53), `${hostIp}:700`)
  t.is((await inside.connect(outIp, 443, 701)).seenAs, `${hostIp}:701`)
})

test.serial('a reset from outside with the expected number ends a connection', async (t) => {
  const talk = await out.connect(hostIp, 8080, 48_000)
  t.true(await talk.echoes())
  const state = () => [...path.connections()].find(({ far }) => far.port === 48_000)?.state
  t.is(state(), 'established')
  talk.socket.resetAndDestroy()
  await eventually(t, state, 'closing')
})

test.serial('UDP that never pauses follows the host to another address', async (t) => {
  const asker = await inside.datagrams()
  t.regex((await askDatagram(asker, outIp, 53)).seenAs, /^192\.0\.2\.1:/)
  shell('ip address add 192.0.2.7/24 dev eth0')
  path.install(plan('192.0.2.7'))
  t.regex((await askDatagram(asker, outIp, 53)).seenAs, /^192\.0\.2\.7:/)
  path.install(plan())
})

test.serial('another agent takes over the connections', async (t) => {
  const talk = await inside.connect(outIp, 443)
  const count = path.countConnections()
  path = openFastPath()
  t.true(path.isInstalled)
  path.install(plan())
  t.is(path.countConnections(), count)
  t.true(await talk.echoes())
})

test.serial(
  'short connections never evict an established one, and the host takes the excess',
  async (t) => {
    const standing = await inside.connect(outIp, 443)
    shell(`ip netns exec fast-out ip route add blackhole 203.0.113.0/24`)
    t.teardown(reinstall)
    const flooder = await inside.datagrams()
    for (let count = 0; count < fastLimits.connections + 1_000; count++) {
      flooder.send('!', 1 + (count % 60_000), `203.0.113.${1 + Math.floor(count / 60_000)}`)
      if (count % 1_000 === 0) await turn()
    }
    await turn()
    t.true(path.countConnections() > fastLimits.connections - 100)
    t.true(await standing.echoes())
    t.is((await inside.connect(outIp, 443, 46_000)).seenAs, `${hostIp}:46000`)
  },
)

test.serial('foreign filters are detected, and removal leaves nothing behind', (t) => {
  const eth0 = interfaceIndex('eth0')
  t.teardown(() => {
    shell('ip rule del fwmark 7 table 7; ip xfrm policy flush; tc qdisc del dev eth0 clsact')
    reinstall()
  })
  t.like(path.readPolicy(), { hasRules: false, hasIpsec: false })
  t.false(path.isFiltered(eth0))
  shell(`ip rule add fwmark 7 table 7; ip xfrm policy add dst ${farIp} dir out action block`)
  t.like(path.readPolicy(), { hasRules: true, hasIpsec: true })
  path.remove()
  t.false(openFastPath().isInstalled)
  t.notRegex(shell('tc qdisc show dev eth0'), /clsact/)
  shell('tc qdisc add dev eth0 ingress')
  t.true(path.isFiltered(eth0))
  path.install(plan())
  t.is(shell('tc filter show dev eth0 ingress'), '', 'it keeps out of what others have')

  shell('tc qdisc del dev eth0 ingress')
  path.install(plan())
  shell('tc filter add dev eth0 egress prio 1 u32 match u32 0 0')
  path.install(plan())
  t.regex(shell('tc filter show dev eth0 ingress'), /midonet-fast/, 'but stays where it was first')
  t.true(path.isFiltered(eth0))
  path.remove()
  t.regex(shell('tc filter show dev eth0 egress'), /u32/)
})

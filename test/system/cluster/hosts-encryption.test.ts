/**
 * Three hosts that migrate to WireGuard, in a guest whose kernel has it. The third host later moves behind NAT.
 * Agents start slowly there, so the tests share the cluster.
 */
import { readFileSync, statSync } from 'node:fs'
import test, { type ExecutionContext } from 'ava'
import { isFullSize } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { peerOf, problemCodes, statusOf, waitForEncryption } from '../../lab/hosts/encryption.ts'
import {
  answered,
  PingStream,
  ping,
  StationProcess,
  sendTcp,
  serveTcp,
} from '../../lab/hosts/hosts-traffic.ts'
import { addressOf, furnishHosts, stationOf } from '../../lab/hosts/hosts-world.ts'
import { markerOptions, UnderlayCapture } from '../../lab/hosts/underlay-capture.ts'
import { Hosts, hostName, joinUnderlay, sh, storeAddress, underlayOf } from '../../lab/hosts.ts'
import { eventually, waitFor } from '../../wait.ts'

const forgeChild = new URL('../../lab/programs/forge-child.js', import.meta.url).pathname
const stations = ['a', 'b', 'c'].map(stationOf)
const [a = '', b = '', c = ''] = stations.map(addressOf)
const streamOptions = ['-i', '0.1', ...markerOptions]
let hosts: Hosts

test.before(async () => {
  hosts = await Hosts.open({ startsInTurn: true, settings: { MIDONET_TEST_TIMERS: 'lease=30000' } })
  // The networks are older than the encryption, so their MTU is too large for it.
  await furnishHosts(hosts, 1450, stations)
  // On Open vSwitch the agent answers ARP, so the stream's stations must not probe while it restarts.
  for (const [from, to, address] of [
    ['a', 'b', b],
    ['b', 'a', a],
  ] as const) {
    const mac = (await hosts.in(to, 'cat /sys/class/net/eth0/address')).trim()
    await hosts.in(from, `ip neighbor replace ${address} lladdr ${mac} dev eth0 nud permanent`)
    // A learned address expires with its host's lease, and a start takes longer here. A container's is static too.
    await hosts
      .stage(0)
      .ask('PATCH', `/v1/port/${to}`, { stations: [{ mac, addresses: [address] }] })
  }
  await hosts.synchronize()
  // Without a default route, packets for the inner subnet could not leak.
  for (const stage of hosts.stages) await stage.sh(`ip route add default via ${storeAddress}`)
})

test.after.always(async () => {
  await hosts?.close()
})

const reaches = (from: string, to: string) =>
  waitFor(`${from} to reach ${to}`, () => ping(hosts, from, to, { waitS: 2 }), answered)

async function innerOf(host: number): Promise<string> {
  return (await statusOf(hosts.stage(host))).encryption?.address?.split('/')[0] ?? ''
}

async function withStream<T>(work: (stream: PingStream) => Promise<T>): Promise<T> {
  const stream = new PingStream('a', b, streamOptions)
  try {
    await stream.progress()
    return await work(stream)
  } finally {
    stream.close()
  }
}

/** Migrates host by host under traffic. The second host's firewall blocks WireGuard at first. */
const migrated = fixture(async () => {
  await reaches('a', b)
  return await withStream(async (stream) => {
    const before = await UnderlayCapture.during(() => stream.progress())
    const [first, second, third] = [hosts.stage(0), hosts.stage(1), hosts.stage(2)]
    await first.restartAgent({ MIDONET_ENCRYPT: 'migrate' })
    await waitFor('the zone', async () => (await statusOf(first)).encryption?.mtu, 1390)
    const alone = await problemCodes(first)
    await second.sh(`nft 'add table ip closed
add chain ip closed in { type filter hook input priority 0; }
add rule ip closed in udp dport 51872 drop'`)
    await second.restartAgent({ MIDONET_ENCRYPT: 'migrate' })
    const isReported = (codes: readonly string[]) => codes.includes('encryption-no-handshake')
    await waitFor('the blocked port to be reported', () => problemCodes(second), isReported)
    const blocked = (await peerOf(first, hosts.ids[1]))?.state
    await second.sh('nft delete table ip closed')
    await third.restartAgent({ MIDONET_ENCRYPT: 'migrate' })
    await waitForEncryption(hosts.stages)
    for (const stage of hosts.stages) await stage.restartAgent({ MIDONET_ENCRYPT: 'on' })
    await stream.progress()
    return { before, alone, blocked, lost: stream.lost }
  })
})

test.serial('a cluster migrates host by host without losing a packet', async (t) => {
  // The test has six starts of an agent, each of which can take the emulator 100 seconds.
  t.timeout(900_000)
  const { before, alone, blocked, lost } = await migrated()
  t.true(before.withMarker > 0 && before.vxlan > 0, 'the capture shows unencrypted payloads')
  t.true(alone.includes('encryption-peer-clear'))
  t.is(blocked, 'clear')
  t.deepEqual(lost, [])
  const zones = async () => JSON.stringify(await hosts.stage(0).ask('GET', '/v1/zoneMember'))
  await eventually(t, zones, (text) => !text.includes('"default"'))
  for (const stage of hosts.stages) await eventually(t, () => problemCodes(stage), [])
})

test.serial('commands and metrics show each peer, and never the private key', async (t) => {
  await migrated()
  const stage = hosts.stage(0)
  const mac = (await hosts.in('b', 'cat /sys/class/net/eth0/address')).trim()
  const packet = `'eth(src=02:00:00:00:0a:01,dst=${mac}),eth_type(0x88b5)'`
  const outputs = [
    await stage.cli('status', '--verbose'),
    await stage.cli('trace', '--in', 'a', '--packet', packet),
    String(
      await stage.sh(`curl -s --unix-socket ${stage.dir}/run/agent.sock http://agent/metrics`),
    ),
  ] as const
  t.regex(
    outputs[0],
    /encryption on, 2 of 2 other hosts encrypted\nWARNING etcd is used without TLS/,
  )
  t.regex(outputs[0], /encrypted +198\.19\.\d+\.\d+ +192\.168\.77\.2:51872 +\d+ (s|min) ago/)
  t.regex(outputs[1], /tunneled to host .*, encrypted by WireGuard/)
  t.regex(outputs[2], /^midonet_peer_encrypted\{.*\} [12]$/m)
  t.regex(outputs[2], /^midonet_peer_handshake_age_seconds\{/m)
  const file = `${stage.dir}/state/wireguard-key`
  t.is(statSync(file).mode & 0o777, 0o600)
  const stored = [await stage.ask('GET', '/topology'), await stage.ask('GET', '/v1/hostKey')]
  const everything = JSON.stringify([outputs, stored, stage.said, await statusOf(stage)])
  t.false(everything.includes(readFileSync(file, 'utf8').trim()))
})

test.serial(
  'the underlay shows no payload through deaths, deletions, a reboot and a rotation',
  async (t) => {
    await migrated()
    const [first, second] = [hosts.stage(0), hosts.stage(1)]
    const identity = async () => {
      const { publicKey, address } = (await statusOf(first)).encryption ?? {}
      return { publicKey, address }
    }
    const before = await identity()
    const seen = await UnderlayCapture.during(() =>
      withStream(async (stream) => {
        const sent = (await peerOf(first, hosts.ids[1]))?.sentBytes ?? 0
        await first.stopAgent('KILL')
        await stream.progress()
        await first.startAgent()
        await stream.progress()
        t.deepEqual(stream.lost, [], 'the death of an agent loses nothing')
        t.true(((await peerOf(first, hosts.ids[1]))?.sentBytes ?? 0) > sent, 'the peer was kept')
        await first.sh('ip link del mt-wg')
        await stream.progress()
        t.regex(JSON.stringify((await statusOf(first)).repairs), /interface mt-wg restored/)
        // Nothing repairs the interface or the firewall now, and the flows still tunnel.
        const inner = await innerOf(1)
        await first.stopAgent('KILL')
        await first.sh('ip link del mt-wg; nft flush ruleset')
        t.regex(await first.sh(`ip route get ${inner}`), /No route to host/)
        t.notRegex(await ping(hosts, 'a', b, { waitS: 2 }), answered)
        // A reboot loses all kernel state.
        await first.clean()
        t.notRegex(await first.sh('ip link; ip route; nft list tables'), /mt-wg|198\.19|midonet/)
        await first.startAgent()
        await stream.progress()
        t.deepEqual(await identity(), before)
        t.regex(await first.cli('host', 'rotate-key'), /^The new public key is \S{43}=$/m)
        await waitForEncryption(hosts.stages)
        await stream.progress()
        t.not((await identity()).publicKey, before.publicKey)
        t.deepEqual(await problemCodes(second), [])
      }),
    )
    t.like(seen, { withMarker: 0, vxlan: 0 })
    t.true(seen.wireGuard > 200)
  },
)

test.serial("clear VXLAN with a member's inner address is dropped", async (t) => {
  await migrated()
  const [victim, member] = [await innerOf(0), await innerOf(1)]
  const { tunnelKey } = Object(await hosts.stage(0).ask('GET', '/v1/binding/a'))
  sh('ip netns add hs-lan; ip -n hs-lan link set lo up')
  joinUnderlay('hs-lan', 8)
  sh(`ip -n hs-lan addr add ${member}/32 dev lo
ip -n hs-lan route add ${underlayOf(0)} dev under0 src ${member}
ip -n hs-lan route add ${victim} via ${underlayOf(0)} src ${member}
ip netns exec hs-1 sysctl -qw net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.under0.rp_filter=0`)
  // This container is on a masqueraded network of the member, which would encrypt its packets.
  hosts.addStation('box', 1, [
    'addr add 172.30.0.2/24 dev eth0',
    'route add default via 172.30.0.1',
  ])
  await hosts.stage(1).sh(`ip addr add 172.30.0.1/24 dev v-box; sysctl -qw net.ipv4.ip_forward=1
nft 'add table ip box
add chain ip box out { type nat hook postrouting priority 100; }
add rule ip box out ip saddr 172.30.0.2 masquerade'`)
  const frames = new StationProcess(
    'a',
    ...'tcpdump -Z root -lne -i eth0 ether proto 0x88b5'.split(' '),
  )
  t.teardown(() => frames.close())
  await waitFor('tcpdump to listen', () => frames.output, /listening on/)
  const forge = (from: string, to: string, n: number) =>
    sh(
      `ip netns exec ${from} ${process.execPath} ${forgeChild} ${to} ${tunnelKey} 02:00:00:00:0f:0${n}`,
    )
  forge('hs-lan', underlayOf(0), 1)
  forge('hs-lan', victim, 2)
  forge('hs-box', victim, 3)
  // The same packet arrives if the member itself sends it.
  forge(hostName(1), victim, 4)
  await eventually(t, () => frames.output, /02:00:00:00:0f:04/)
  t.notRegex(frames.output, /02:00:00:00:0f:0[123]/)
  const drops = (host: number) => hosts.stage(host).sh('nft list chain inet midonet inner_ingress')
  t.regex(await drops(0), /ip saddr .* packets 2 /)
  t.regex(await drops(1), /ip daddr .* packets 1 /)
})

/** Sends every size up to `mtu`, and a TCP stream that starts with the network's larger MTU. */
async function checkSizes(t: ExecutionContext, mtu: number): Promise<void> {
  for (const host of [0, 1])
    await eventually(t, async () => (await statusOf(hosts.stage(host))).encryption?.mtu, mtu)
  await hosts.synchronize([0, 1])
  await reaches('a', b)
  await hosts.in('a', 'ip route flush cache')
  // This also counts the fragments of tunnel packets before they are encrypted.
  const created = () => hosts.stage(0).sh('nstat -asz IpFragCreates Ip6FragCreates | tail -n 2')
  const before = await created()
  const seen = await UnderlayCapture.during(async () => {
    const sizes = `for size in $(seq ${1350 - 28} ${mtu - 28}); do`
    const pings = `${sizes} busybox ping -q -c 1 -W 20 -s $size ${b} >/dev/null || echo $size; done`
    t.is(await hosts.in('a', pings), '')
    t.regex(await sendTcp(hosts, 'a', b, 300_000), /got 300000/)
  })
  t.like(seen, { fragments: 0, vxlan: 0 })
  t.is(await created(), before)
  t.regex(await hosts.in('a', `ip route get ${b}`), new RegExp(`mtu ${mtu}`))
}

const server = fixture(() => serveTcp(hosts, 'b'))

test.serial('no packet size is fragmented over IPv4', async (t) => {
  await migrated()
  await server()
  await checkSizes(t, 1390)
})

test.serial(
  'a host behind NAT is reached after an idle time, and after its mapping changes',
  async (t) => {
    await migrated()
    const [first, third] = [hosts.stage(0), hosts.stage(2)]
    await third.stopAgent('TERM')
    sh('ip -n hs-3 link del under0; ip netns add hs-nat')
    joinUnderlay('hs-nat', 20)
    sh(`ip link add under0 netns hs-3 type veth peer name inside netns hs-nat
ip -n hs-3 addr add 10.99.0.2/24 dev under0; ip -n hs-3 link set under0 up
ip -n hs-3 route add default via 10.99.0.1
ip -n hs-nat addr add 10.99.0.1/24 dev inside; ip -n hs-nat link set inside up
ip netns exec hs-nat nft 'add table ip nat
add chain ip nat out { type nat hook postrouting priority 100; }
add rule ip nat out oifname under0 masquerade random'
ip netns exec hs-nat sysctl -qw net.ipv4.ip_forward=1 net.netfilter.nf_conntrack_udp_timeout_stream=40`)
    await third.restartAgent({ MIDONET_UNDERLAY: '10.99.0.0/24' })
    const peer = () => peerOf(first, hosts.ids[2])
    await eventually(t, async () => (await peer())?.endpoint, /^192\.168\.77\.21:/)
    await reaches('a', c)
    const mapping = (await peer())?.endpoint
    // The probes of a running agent would hold the mapping open too.
    await third.stopAgent('TERM')
    await eventually(t, async () => (await peer())?.isAlive, false)
    // The NAT forgets an unused mapping after 40 s.
    const idleMs = isFullSize ? 300_000 : 60_000
    const idleUntil = performance.now() + idleMs
    const endpoints = new Set<string | undefined>()
    const idle = async () =>
      endpoints.add((await peer())?.endpoint) && performance.now() > idleUntil
    await waitFor('the idle time to pass', idle, true, idleMs)
    t.deepEqual([...endpoints], [mapping])
    const inner = (await peer())?.address
    t.regex(await first.sh(`busybox ping -c 1 -W 20 ${inner}`), answered)
    await third.startAgent()
    sh('ip -n hs-nat addr flush dev under0; ip -n hs-nat addr add 192.168.77.22/24 dev under0')
    await eventually(t, async () => (await peer())?.endpoint, /^192\.168\.77\.22:/)
    await reaches('a', c)
  },
)

test.serial('removing a host revokes its key, even while its agent runs', async (t) => {
  await migrated()
  const [first, third] = [hosts.stage(0), hosts.stage(2)]
  const inner = await innerOf(2)
  const send = () => first.sh(`busybox ping -c 1 -W 2 ${inner}`)
  await eventually(t, send, answered)
  await first.cli('host', 'remove', '--force', hosts.ids[2] ?? '')
  await eventually(t, send, /Required key not available/)
  await third.stopAgent('TERM')
  t.notRegex(JSON.stringify(await first.ask('GET', '/v1/hostKey')), new RegExp(`${hosts.ids[2]}`))
})

test.serial('no packet size is fragmented over IPv6', async (t) => {
  await migrated()
  await server()
  for (const host of [0, 1]) {
    await hosts.stage(host).sh(`ip addr add ${underlayOf(host, 6)}/64 dev under0 nodad`)
    await hosts.stage(host).restartAgent({ MIDONET_UNDERLAY: 'fd77::/64' })
  }
  const endpoint = async () => (await peerOf(hosts.stage(0), hosts.ids[1]))?.endpoint
  await eventually(t, endpoint, '[fd77::2]:51872')
  const reverse = async () => (await peerOf(hosts.stage(1), hosts.ids[0]))?.endpoint
  await eventually(t, reverse, '[fd77::1]:51872')
  await checkSizes(t, 1370)
})

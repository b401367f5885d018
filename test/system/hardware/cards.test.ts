/** Two hosts whose tunnel crosses emulated network cards with their offloads. */
import test from 'ava'
import { answered, ping, sendTcp, serveTcp } from '../../lab/hosts/hosts-traffic.ts'
import { address6Of, addressOf, furnishHosts, type Station } from '../../lab/hosts/hosts-world.ts'
import { Hosts, hostName, sh, underlayOf } from '../../lab/hosts.ts'
import { plugIn } from '../../vm/cards.ts'
import { eventually, waitFor } from '../../wait.ts'

const a: Station = { name: 'a', host: 0, bridge: 'red', n: 2 }
const b: Station = { name: 'b', host: 1, bridge: 'blue', n: 6 }
const names = [0, 1].map(hostName)
const size = 3_000_000
let hosts: Hosts

const onHost = async (script: string) => (await hosts.in('1', script)).trim()
const problems = async () => JSON.stringify(await hosts.stage(0).ask('GET', '/status'))
const probe = () => ping(hosts, 'a', addressOf(b), { waitS: 1 })

/** Returns the counters that show whether a card, the kernel's ARP queue or the datapath has lost a packet. */
async function readCounters(): Promise<string> {
  const script = 'ip -s -s link; ip neigh; cat /proc/net/stat/arp_cache; nstat -as'
  const texts: string[] = []
  for (const at of [0, 1])
    texts.push(
      await hosts.in(String(at + 1), script),
      JSON.stringify(await hosts.stage(at).ask('GET', '/status')),
    )
  return texts.join('\n')
}

test.before(async () => {
  hosts = await Hosts.open({ count: 2 })
  await furnishHosts(hosts, 1450, [a, b])
  for (const { name } of [a, b]) await serveTcp(hosts, name)
  // The first ports load the programs, which takes an emulated verifier longer than a ping waits.
  await waitFor('the tunnel over the veth pairs', probe, answered)
})

test.after.always(() => hosts?.close())

for (const [title, pair, card, link, setUp] of [
  ['virtio-net', 0, 'virtio', 'virtio', ''],
  ['e1000e', 1, 'intel', 'intel', ''],
  [
    'a VLAN on a bond',
    2,
    'member',
    'bond.7',
    `ip link add bond type bond mode active-backup; ip link set member master bond; ip link set bond up
ip link add link bond name bond.7 type vlan id 7`,
  ],
] as const)
  test.serial(`the tunnel works over ${title}`, async (t) => {
    sh(plugIn(pair, card, names))
    for (const [at, name] of names.entries())
      sh(`ip netns exec ${name} sh -ec '${setUp}
ip link set ${link} up; ip route replace ${underlayOf(1 - at)} dev ${link} src ${underlayOf(at)}'`)
    for (const name of ['1', '2'])
      await eventually(t, () => hosts.in(name, `ip link show ${link}`), /LOWER_UP/)
    const offloads = await onHost(`ethtool -k ${card}`)
    for (const offload of [
      'tx-checksumming',
      'tcp-segmentation-offload',
      'generic-receive-offload',
    ])
      t.regex(offloads, new RegExp(`^${offload}: on`, 'm'))
    for (const address of [addressOf(b), address6Of(b)])
      for (const bytes of [56, 1_400, 8_000]) {
        const output = await ping(hosts, 'a', address, { size: bytes })
        if (!answered.test(output)) t.log(await readCounters())
        t.regex(output, answered, `${bytes} to ${address}`)
      }
    for (const [from, to] of [
      [a, b],
      [b, a],
    ] as const) {
      t.is(
        await sendTcp(hosts, from.name, addressOf(to), size),
        `from ${addressOf(from)} got ${size}\n`,
      )
      t.regex(await hosts.in(to.name, 'nstat -asz TcpInCsumErrors'), /TcpInCsumErrors +0 /)
    }
    const [{ stats64 }] = JSON.parse(await onHost(`ip -j -s link show ${card}`))
    t.true(Math.min(stats64.rx.bytes, stats64.tx.bytes) > size, 'the traffic has crossed the card')
  })

test.serial('a card that becomes a port loses large receive offload', async (t) => {
  sh(plugIn(3, 'merging', names))
  const offload = () => onHost('ethtool -k merging | grep large-receive')
  await onHost('ip link set merging up; ethtool -K merging lro on')
  t.regex(await offload(), /: on/)
  await hosts.put(
    ['port', { id: 'merging', kind: 'bridge', bridge: 'red', adminUp: true }],
    ['binding', { id: 'merging', host: hosts.ids[0], interface: 'merging' }],
  )
  await eventually(t, offload, /: off/)
})

test.serial("another user of the tunnel's port is reported, until it has left", async (t) => {
  await onHost('ip link add flannel up type vxlan id 1 dstport 8472')
  const [zone] = (await hosts.stage(0).ask('GET', '/v1/tunnelZone')) as { id: string }[]
  await hosts.put(['tunnelZone', { id: '', ...zone, udpPort: 8472 }])
  await eventually(t, problems, /another overlay.*tunnel-zone default set port 7382/)
  await onHost('ip link del flannel')
  await eventually(t, probe, answered)
  t.notRegex(await problems(), /another overlay/)
})

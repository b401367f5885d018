/**
 * Tests of the BGP walk-through against real upstream routers. Its commands are entered verbatim: a router
 * port bound to a veth, an AS number, peers and networks. Later tests fail uplinks under bidirectional
 * traffic.
 */

import { once } from 'node:events'
import { get } from 'node:http'
import { text } from 'node:stream/consumers'
import test, { type ExecutionContext } from 'ava'
import { isLong } from '../../effort.ts'
import { fixture } from '../../fixture.ts'
import { cli } from '../../lab/bundle.ts'
import { Engine } from '../../lab/engine.ts'
import {
  closingNotification,
  droppedSessions,
  layCables,
  learnedBy,
  neighborOf,
  sessionsOf,
  startRouters,
  statusOf,
  vtysh,
} from '../../lab/gateway/bgp-world.ts'
import { frrDir, prepareFrr } from '../../lab/install/release.ts'
import { ping } from '../../lab/stage/station.ts'
import { Stage } from '../../lab/stage.ts'
import { assertEchoes, Sockets, type Talk } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

let stage: Stage
let inside: Sockets
let world: Sockets

test.before(async (t) => {
  const engine = await Engine.open()
  stage = new Stage(engine, 'ebpf', { MIDONET_BGP_ROUTES: '50', MIDONET_FRR_DIR: frrDir })
  inside = new Sockets(`/proc/${engine.pid}/root/run/netns/a`)
  world = new Sockets(`/proc/${engine.pid}/root/run/netns/o`)
  t.is(await stage.sh(prepareFrr), '')
  t.is(await layCables(stage), '')
  t.is(
    await startRouters(stage, { r1: ['bfd', 'bfd profile patient'], r2: ['password hunter2'] }),
    '',
  )
  await world.serve(7000)
  await stage.startAgent()
})

test.after.always(async () => {
  for (const sockets of [inside, world]) sockets?.close()
  await stage?.close()
})

/** Runs commands in one session on standard input, with aliases as on a terminal. */
async function type(...lines: string[]): Promise<string> {
  const run = `MIDONET_RUN_DIR=${stage.dir}/run ${process.execPath} ${cli} cli --aliases`
  return await stage.sh(`${run} <<'END'\n${lines.join('\n')}\nEND`)
}

/** The commands that restore the aliases `router0`, `host0` and so on in a new session. */
const known = ['router list', 'host list', 'router router0 list port', 'bridge list']

const learned = () => learnedBy(stage)
const sessions = () => sessionsOf(stage)
const status = () => statusOf(stage)
const routesOf = (router: string) => stage.sh(`ip -n ${router} route`)
const outside = '198.51.100.0/24'
const first = `${outside} via 10.0.1.2`
const second = `${outside} via 10.0.2.2`
const both = `${first}, ${second}`

/** Creates the router with its first peer, and returns the output of the commands. */
const walkThrough = fixture(() =>
  type(
    'router create name edge',
    'bridge create name inside',
    'router router0 add port address 172.16.0.1 net 172.16.0.0/24',
    'bridge bridge0 add port',
    'router router0 port port0 set peer bridge0:port0',
    'bridge bridge0 add port',
    'host list',
    'host host0 add binding port bridge0:port1 interface va',
    'router router0 add port address 10.0.2.1 net 10.0.2.0/30',
    'host host0 add binding port router0:port1 interface up2out',
    'router router0 add port address 10.0.1.1 net 10.0.1.0/30',
    'host host0 add binding port router0:port2 interface gns3out',
    'router router0 set asn 100',
    'router router0 add bgp-peer asn 3 address 10.0.1.2',
    'router router0 add bgp-network net 172.16.0.0/24',
  ),
)

async function idsOf(query: string): Promise<readonly string[]> {
  const objects = await stage.ask('GET', `/v1/${query}`)
  return Array.isArray(objects) ? objects.map(({ id }) => id) : []
}

/** Adds the peers that are missing, and waits until both uplinks are in use. */
async function twoUplinks(): Promise<void> {
  await walkThrough()
  const commands: string[] = []
  const [one] = await idsOf('bgpPeer?asn=3')
  if ((await idsOf('bgpPeer?asn=4')).length === 0)
    commands.push(
      'router router0 add bgp-peer asn 4 address 10.0.2.2 password hunter2 connect-retry 1',
      one === undefined
        ? 'router router0 add bgp-peer asn 3 address 10.0.1.2 bfd true connect-retry 1'
        : `router router0 bgp-peer ${one} set bfd true connect-retry 1`,
    )
  if (commands.length > 0) await type(...known, ...commands)
  await waitFor(
    'both sessions',
    sessions,
    '10.0.1.2 Established up, 10.0.2.2 Established -',
    60_000,
  )
  await waitFor('the routes of both peers', learned, both)
  await waitFor('the route back', () => routesOf('r1'), /172\.16\.0\.0\/24 .*via 10\.0\.1\.1/)
}

const snatRules = fixture(() =>
  type(
    ...known,
    'router router0 add bgp-network net 203.0.113.0/24',
    'chain create name out',
    'chain create name in',
    'chain chain0 add rule pos 1 flow return-flow type accept',
    'chain chain0 add rule pos 2 src 172.16.0.0/24 type snat target 203.0.113.10:1024-65535',
    'chain chain1 add rule dst 203.0.113.10/32 type rev_snat',
    'router router0 set outfilter chain0 infilter chain1',
  ),
)

/** Opens enough SNAT connections to the external server that both uplinks carry some. */
async function connect(t: ExecutionContext): Promise<readonly Talk[]> {
  await twoUplinks()
  t.notRegex(await snatRules(), /status/)
  for (const router of ['r1', 'r2'])
    await eventually(t, () => routesOf(router), /203\.0\.113\.0\/24/)
  t.teardown(() => inside.close())
  const talks = await Promise.all(
    Array.from({ length: 12 }, () => inside.connect('198.51.100.9', 7000)),
  )
  await assertEchoes(t, talks)
  return talks
}

test.serial('the walk-through establishes a session, and pings pass', async (t) => {
  t.regex(await walkThrough(), /host host0 interface gns3out port router0:port2/)
  await eventually(t, () => routesOf('r1'), /172\.16\.0\.0\/24 .*via 10\.0\.1\.1/, 60_000)
  await eventually(t, sessions, /10\.0\.1\.2 Established/)
  await eventually(
    t,
    () => stage.cli('status'),
    /edge +100 +10\.0\.1\.2 +3 +Established +\d+ s +1 +1 /,
  )
  await eventually(t, learned, first)
  t.regex(await ping(stage, 'o', '172.16.0.2'), / 3 packets received/)
  t.regex(await ping(stage, 'a', '198.51.100.9'), / 3 packets received/)
})

test.serial(
  'a second peer with a password is used, and routes are not re-advertised',
  async (t) => {
    await twoUplinks()
    const output = await stage.sh(
      'for n in 1 2; do ip netns exec r$n vtysh --vty_socket /run/router-r$n -c "show ip bgp"; done',
    )
    t.regex(output, /100 i/)
    t.notRegex(output, /100 [34]/, 'the virtual router does not provide transit')
    const peers = await type(...known, 'router router0 list bgp-peer')
    t.regex(peers, /10\.0\.2\.2/)
    t.notRegex(peers, /hunter2/)
    const table = await stage.cli('status')
    t.regex(table, /10\.0\.1\.2 +3 +Establ.* up\n/)
    t.notRegex(table, /hunter2|PROBLEM BGP/)
  },
)

test.serial('an advertised network follows the topology', async (t) => {
  await twoUplinks()
  await type(...known, 'router router0 add bgp-network net 198.18.0.0/24')
  await eventually(t, () => routesOf('r1'), /198\.18\.0\.0\/24/)
  const [network] = await idsOf('bgpNetwork?prefix=198.18.0.0/24')
  await stage.ask('DELETE', `/v1/bgpNetwork/${network}`)
  await eventually(
    t,
    () => routesOf('r1'),
    (routes) => !routes.includes('198.18.0.0/24'),
  )
})

test.serial('outbound traffic uses the SNAT address', async (t) => {
  for (const { seenAs } of await connect(t)) t.regex(seenAs, /^203\.0\.113\.10:/)
  t.regex(await ping(stage, 'a', '198.51.100.9'), / 3 packets received/)
  t.regex(await ping(stage, 'o', '172.16.0.2'), / 3 packets received/)
})

test.serial('a connection survives on the other uplink when an uplink goes down', async (t) => {
  const talks = await connect(t)
  await stage.sh('ip -n r2 link set eth0 down')
  await eventually(t, learned, first)
  await assertEchoes(t, talks)
  await stage.sh('ip -n r2 link set eth0 up')
  await eventually(t, learned, both)
})

test.serial('BFD detects an uplink that drops everything, and connections continue', async (t) => {
  const talks = await connect(t)
  t.teardown(() => stage.sh('ip link set tap0 master br0'))
  await stage.sh('ip link set tap0 nomaster')
  await eventually(t, learned, second)
  await eventually(t, status, /"lastReset":"[^"]*BFD/)
  await assertEchoes(t, talks)
  await stage.sh('ip link set tap0 master br0')
  await eventually(t, learned, both, 60_000)
})

test.serial('sessions and connections survive agent restarts', async (t) => {
  const talks = await connect(t)
  const before = await droppedSessions(stage, 'r1')
  await stage.stopAgent('KILL')
  await assertEchoes(t, talks).finally(() => stage.startAgent())
  await eventually(t, learned, both)
  await assertEchoes(t, talks)
  t.regex(await ping(stage, 'o', '172.16.0.2'), / 3 packets received/)
  t.is(await droppedSessions(stage, 'r1'), before)
})

test.serial('the next agent finishes a change that a crash has interrupted', async (t) => {
  await twoUplinks()
  const folder = `${stage.dir}/run/bgp/*`
  const [router] = await idsOf('router?name=edge')
  const advertise = (prefix: string) => stage.put('bgpNetwork', { id: 'moved', router, prefix })
  t.teardown(() => stage.ask('DELETE', '/v1/bgpNetwork/moved'))
  await advertise('198.18.0.0/24')
  await eventually(t, () => routesOf('r2'), /198\.18\.0\.0/)
  const before = await droppedSessions(stage, 'r2')
  for (const [from, to, isBegun] of [
    ['198.18.0.0/24', '198.18.1.0/24', false],
    ['198.18.1.0/24', '198.18.2.0/24', true],
  ] as const) {
    // The stopped daemon holds the agent at the first command of the change.
    await stage.sh(`kill -STOP $(cat ${folder}/bgpd.pid)`)
    await advertise(to)
    await waitFor('the change', () => stage.sh(`grep -c ${to} ${folder}/applied.json`), '1\n')
    await stage.stopAgent('KILL')
    await stage.sh(`kill -CONT $(cat ${folder}/bgpd.pid)`)
    const removal = `-c configure -c 'router bgp' -c 'address-family ipv4' -c 'no network ${from}'`
    if (isBegun) t.is(await stage.sh(`vtysh --vty_socket ${folder} -d bgpd ${removal}`), '')
    await stage.startAgent()
    await eventually(
      t,
      () => routesOf('r2'),
      (routes) => routes.includes(to) && !routes.includes(from),
    )
    t.is(await droppedSessions(stage, 'r2'), before)
  }
})

test.serial('the next agent repeats a restart of the daemon that has not happened', async (t) => {
  await twoUplinks()
  const [router] = await idsOf('router?name=edge')
  const running = () =>
    stage.sh(`vtysh --vty_socket ${stage.dir}/run/bgp/* -d bgpd -c 'show running-config'`)
  t.teardown(async () => {
    await stage.ask('PATCH', `/v1/router/${router}`, { asn: 100 })
    await twoUplinks()
  })
  // The agent does not stop a daemon that could not start again.
  await stage.sh(`chmod o-x ${stage.dir}/run/bgp`)
  await stage.ask('PATCH', `/v1/router/${router}`, { asn: 64999 })
  await waitFor('the change', () => stage.sh(`cat ${stage.dir}/run/bgp/*/bgpd.conf`), /bgp 64999/)
  await stage.stopAgent('KILL')
  await stage.sh(`chmod o+x ${stage.dir}/run/bgp`)
  await stage.startAgent()
  await eventually(t, running, /router bgp 64999/)
})

test.serial('a dead daemon is restarted, and the repair is recorded', async (t) => {
  await twoUplinks()
  await stage.sh(`kill -KILL $(cat ${stage.dir}/run/bgp/*/bgpd.pid)`)
  await eventually(t, status, /bgpd exited and was restarted/)
  await eventually(t, learned, both)
})

async function sessionGauges(): Promise<string> {
  const request = get({ socketPath: `${stage.dir}/run/agent.sock`, path: '/metrics' })
  const metrics = await text((await once(request, 'response'))[0])
  return [...metrics.matchAll(/^midonet_bgp_session_up\S+ (\d)$/gm)].map(([, up]) => up).join()
}

test.serial(
  'a daemon that hangs is reported, its sessions are down, and it restarts',
  async (t) => {
    await twoUplinks()
    t.is(await sessionGauges(), '1,1')
    t.like(await neighborOf(stage, 'r2', '10.0.2.1'), { bgpTimerHoldTimeMsecs: 9_000 })
    await stage.sh(`kill -STOP $(cat ${stage.dir}/run/bgp/*/bgpd.pid)`)
    await eventually(t, status, /bgp-unresponsive/)
    t.is(await sessionGauges(), '0,0')
    t.notRegex(await sessions(), /Established/)
    await eventually(t, status, /FRR stopped responding and was restarted/, 60_000)
    await twoUplinks()
    t.notRegex(await status(), /bgp-unresponsive/)
  },
)

test.serial('`bfd false` ends the BFD session', async (t) => {
  await twoUplinks()
  const [peer] = await idsOf('bgpPeer?asn=3')
  t.teardown(() => stage.ask('PATCH', `/v1/bgpPeer/${peer}`, { bfd: true }))
  await stage.ask('PATCH', `/v1/bgpPeer/${peer}`, { bfd: false })
  await eventually(t, sessions, '10.0.1.2 Established -, 10.0.2.2 Established -')
  await eventually(t, () => vtysh(stage, 'r1', 'show bfd peers brief'), /10\.0\.1\.1 +(down|init)/)
})

test.serial('an IPv6 session exchanges IPv6 prefixes beside the IPv4 sessions', async (t) => {
  await twoUplinks()
  const before = await droppedSessions(stage, 'r1')
  const addresses = `set -e
ip netns exec r2 sh -c 'echo 1 >/proc/sys/net/ipv6/conf/all/forwarding'
ip -n r2 addr add 2001:db8:2::2/64 dev eth0 nodad
ip -n r2 addr add 2001:db8:ff::2/64 dev eth1 nodad
ip -n o addr add 2001:db8:ff::9/64 dev eth1 nodad
ip -n o route add default via 2001:db8:ff::2
ip -n a addr add 2001:db8:a::2/64 dev eth0 nodad
ip -n a route add default via 2001:db8:a::1`
  t.is(await stage.sh(addresses), '')
  const neighbor = 'neighbor 2001:db8:2::1'
  await vtysh(
    stage,
    'r2',
    ...['configure', 'router bgp 4', `${neighbor} remote-as 100`, `${neighbor} bfd`],
    ...[`${neighbor} bfd profile patient`, 'address-family ipv6 unicast', `${neighbor} activate`],
    'network 2001:db8:ff::/64',
  )
  const [router] = await idsOf('router?name=edge')
  const ports = (await stage.ask('GET', `/v1/port?router=${router}`)) as Record<string, string[]>[]
  const added = { '172.16.0.1/24': '2001:db8:a::1/64', '10.0.2.1/30': '2001:db8:2::1/64' }
  for (const [own, more] of Object.entries(added)) {
    const port = ports.find(({ addresses }) => addresses?.includes(own))
    await stage.ask('PATCH', `/v1/port/${port?.id}`, { addresses6: [more] })
  }
  const output = await type(
    ...known,
    'router router0 add bgp-network net 2001:db8:a::/64',
    'router router0 add bgp-peer asn 6 address 2001:db8:2::2 bfd true connect-retry 1',
  )
  t.notRegex(output, /status/)
  const [peer] = await idsOf('bgpPeer?asn=6')
  await eventually(t, status, /"lastReset":"[^"]*Bad Peer AS/)
  await stage.ask('PATCH', `/v1/bgpPeer/${peer}`, { asn: 4 })
  await eventually(t, sessions, /2001:db8:2::2 Established up/, 60_000)
  await eventually(t, learned, /2001:db8:ff::\/64 via 2001:db8:2::2/)
  await eventually(t, () => stage.sh('ip -6 -n r2 route'), /2001:db8:a::\/64 .*proto bgp/)
  t.regex(await ping(stage, 'a', '2001:db8:ff::9'), / 3 packets received/)
  t.regex(await ping(stage, 'o', '2001:db8:a::2'), / 3 packets received/)
  t.is(await droppedSessions(stage, 'r1'), before)
  await stage.ask('DELETE', `/v1/bgpPeer/${peer}`)
  await eventually(t, learned, both)
  await eventually(t, status, /bgp-network-unadvertised/)
  const [network] = await idsOf('bgpNetwork?prefix=2001:db8:a::/64')
  await stage.ask('DELETE', `/v1/bgpNetwork/${network}`)
})

/** Adds or deletes kernel routes on r1, which then advertises or withdraws them. */
function routesOfR1(verb: 'add' | 'del', count: number): Promise<string> {
  const one = `route ${verb} blackhole 100.64.0.%g/32 proto static`
  return stage.sh(`seq -f '${one}' ${count} | ip -n r1 -batch -`)
}

async function destinations(): Promise<number> {
  const routes = (await stage.ask('GET', '/v1/learnedRoute?limit=1000')) as { dst: string }[]
  return new Set(routes.map(({ dst }) => dst)).size
}

test.serial(
  'routes beyond the limit are ignored, and a flood of routes closes the sessions',
  async (t) => {
    await twoUplinks()
    t.is(await routesOfR1('add', 80), '')
    await eventually(t, destinations, 50)
    await eventually(
      t,
      status,
      /router edge: 31 learned routes are ignored .* 50; raise MIDONET_BGP_ROUTES/,
    )
    t.is(await routesOfR1('del', 80), '')
    await eventually(t, learned, both)
    t.notRegex(await status(), /learned routes are ignored/)
    // The sessions stay down for a minute, unless their peers are added again.
    t.teardown(deletePeers)
    t.is(await routesOfR1('add', 250), '')
    // The other router advertises them too.
    await eventually(t, learned, '')
    await eventually(t, sessions, /10\.0\.1\.2 (Idle|Active|Connect)/)
    t.is(await routesOfR1('del', 250), '')
    if (isLong) await eventually(t, learned, both, 150_000)
  },
)

const left = () =>
  stage.sh(`ls /run/netns | grep midonet; ip link | grep " mb"; ls ${stage.dir}/run/bgp`)

async function deletePeers(): Promise<void> {
  for (const id of await idsOf('bgpPeer')) await stage.ask('DELETE', `/v1/bgpPeer/${id}`)
  await waitFor('the daemons to be removed', left, '')
}

test.serial(
  'deleting and adding a peer leaves the session of the other uplink alone',
  async (t) => {
    await twoUplinks()
    const before = await droppedSessions(stage, 'r2')
    // This peer is at the port with the lowest address, which is the BGP identifier.
    const [peer] = await idsOf('bgpPeer?asn=3')
    await stage.ask('DELETE', `/v1/bgpPeer/${peer}`)
    await eventually(t, sessions, '10.0.2.2 Established -')
    // The next agent must not choose another identifier either.
    await stage.stopAgent('KILL')
    await stage.startAgent()
    const repairs = async () => Object(await stage.ask('GET', '/status')).repairs
    const repairsBefore = await repairs()
    await eventually(t, learned, second)
    await type(
      ...known,
      'router router0 add bgp-peer asn 3 address 10.0.1.2 bfd true connect-retry 1',
    )
    await twoUplinks()
    t.is(await droppedSessions(stage, 'r2'), before)
    t.deepEqual(await repairs(), repairsBefore)
  },
)

test.serial('deleting all peers removes the daemons, namespaces and links', async (t) => {
  await twoUplinks()
  t.regex(await left(), /midonet-bgp/)
  await deletePeers()
  t.is(await stage.sh('pgrep -f "[r]un/bgp"'), ' (status 1)')
  // This peer has no BFD, so only a NOTIFICATION ends its session before the hold time.
  t.is(await closingNotification(stage, 'r2', '10.0.2.1'), 'Cease/Administrative Shutdown')
  await eventually(t, learned, '')
})

test.serial('a missing FRR is reported with a remedy, and everything else works', async (t) => {
  await twoUplinks()
  await deletePeers()
  t.teardown(deletePeers)
  t.is(await stage.sh(`mount -t tmpfs none ${frrDir}`), '')
  const [router] = await idsOf('router?name=edge')
  const peer = { id: 'p', router, asn: 3, address: '10.0.1.2', connectRetry: 1 }
  await stage.put('bgpPeer', peer)
  await eventually(
    t,
    status,
    /BGP needs FRR, but zebra, bgpd, bfdd are not in .*; set MIDONET_FRR_DIR/,
  )
  t.regex(await stage.cli('status'), /PROBLEM BGP/)
  t.regex(await ping(stage, 'a', '10.0.1.1'), / 3 packets received/)
  // FRR is installed, but its user cannot reach its files.
  t.is(await stage.sh(`chmod 700 ${stage.dir}; umount ${frrDir}`), '')
  await stage.put('bgpPeer', { ...peer, bfd: true })
  await eventually(t, status, new RegExp(`FRR's user frr cannot enter ${stage.dir}; .*chmod o\\+x`))
  t.is(await stage.sh(`chmod 711 ${stage.dir}`), '')
  await stage.put('bgpPeer', peer)
  await eventually(t, learned, first, 60_000)
  t.notRegex(await stage.cli('status'), /PROBLEM BGP/)
})

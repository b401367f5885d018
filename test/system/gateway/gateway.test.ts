/**
 * Tests of the gateway on a real kernel. Linux namespaces replace the virtual routers:
 *
 *   outside ── eth0 │  host   │ mu… ═ mn… ─ bridge ── r1: 10.1.0.5
 *                   │         │ mu… ═ mn… ─ bridge ── r2: 10.2.0.5
 */

import type { ChildProcess } from 'node:child_process'
import { createInterface } from 'node:readline'
import test from 'ava'
import type { Problem } from '../../../problems/index.ts'
import { Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { prepareFirewall } from '../../lab/install/release.ts'
import { eventually, waitFor } from '../../wait.ts'

interface Uplink {
  readonly router: string
  readonly interface: string
  readonly hostAddress: string
  readonly hostMac: string
  readonly mac: string
  readonly address: string
}

interface GatewayResponse {
  readonly uplinks: readonly Uplink[]
  readonly repairs: readonly { readonly what: string }[]
  readonly passes: number
  /** The result of the request `evaluate`. */
  readonly dropping: readonly Problem[]
  readonly status: { readonly problems: readonly Problem[] }
}

let testHost: Engine
let host: ChildProcess
let responses: AsyncIterator<string>

let isRunning = false

test.beforeEach(async () => {
  if (isRunning) return
  await testHost?.close()
  testHost = await Engine.open()
  await sh(prepareFirewall)
  await sh('echo 1 >/proc/sys/net/ipv4/ip_forward')
  // The Linux bridges replace the datapath, whose packets netfilter does not see.
  await sh('f=/proc/sys/net/bridge/bridge-nf-call-iptables; [ ! -e $f ] || echo 0 >$f')
  const script = new URL('../../lab/programs/gateway-host.js', import.meta.url).pathname
  host = testHost.spawn(process.execPath, script)
  host.stderr?.pipe(process.stderr)
  if (host.stdout === null) return
  responses = createInterface({ input: host.stdout })[Symbol.asyncIterator]()
  for (const uplink of (await request('settle')).uplinks) await makeRouter(uplink)
  await testHost.run('ip', 'netns', 'exec', 'r1', 'sh', '-c', httpd('web'))
  await testHost.run('ip', 'netns', 'exec', 'r2', 'sh', '-c', httpd('blue'))
  isRunning = true
})

test.after.always('stop the test host', async () => {
  await testHost?.close()
})

function httpd(name: string): string {
  return `mkdir -p /run/${name}; echo ${name} >/run/${name}/index.html; busybox httpd -p 80 -h /run/${name}`
}

async function request(line: string): Promise<GatewayResponse> {
  host.stdin?.write(`${line}\n`)
  return JSON.parse((await responses.next()).value)
}

/** Waits for a complete periodic check of the host. */
async function waitForCheck(): Promise<void> {
  const passes = async () => (await request('settle')).passes
  // The next check to finish may have started before this call.
  const target = (await passes()) + 2
  await waitFor('a check of the gateway', passes, (count) => count >= target)
}

async function sh(script: string): Promise<string> {
  const { code, stdout, stderr } = await testHost.run('sh', '-c', `set -e; ${script}`)
  if (code !== 0) throw new TypeError(`${script}: ${stderr}`)
  return stdout
}

/** Creates a namespace with the router's uplink address and a container address from the router's network. */
async function makeRouter(uplink: Uplink): Promise<void> {
  const { router, mac, address } = uplink
  const container = router === 'r1' ? '10.1.0.5' : '10.2.0.5'
  const hostEnd = uplink.hostAddress.replace('/30', '')
  await sh(`ip netns add ${router}
    ip link add sw-${router} type bridge
    ip link add up-${router} master sw-${router} type veth peer name eth0 address ${mac} netns ${router}
    ip link set ${uplink.interface.replace('mu', 'mn')} master sw-${router}
    ip link set sw-${router} up; ip link set up-${router} up
    ip -n ${router} link set lo up; ip -n ${router} link set eth0 up
    ip -n ${router} address add ${address} dev eth0
    ip -n ${router} address add ${container}/32 dev lo
    ip -n ${router} neighbor add ${hostEnd} lladdr ${uplink.hostMac} dev eth0
    ip -n ${router} route add default via ${hostEnd} src ${container}`)
}

/** Fetches a page from a web server, in a namespace or on the host itself. */
async function fetchFrom(from: string, address: string, port: number): Promise<string> {
  const { stdout } =
    from === 'machine'
      ? await testHost.fetch(address, port)
      : await testHost.fetch(address, port, 'ip', 'netns', 'exec', from)
  return stdout.trim()
}

async function reaches(from: string, address: string, ...options: string[]): Promise<boolean> {
  const ping = ['busybox', 'ping', '-c', '1', '-W', '3', ...options, address]
  return (await testHost.run('ip', 'netns', 'exec', from, ...ping)).code === 0
}

test.serial('egress traffic is translated', async (t) => {
  t.true(await reaches('r1', outsideAddress))
  t.true(await reaches('r2', outsideAddress))
})

test.serial('the host reaches containers', async (t) => {
  t.is(await fetchFrom('machine', '10.1.0.5', 80), 'web')
})

test.serial('published ports are reachable from all clients', async (t) => {
  for (const from of ['outside', 'machine', 'r2'])
    t.is(await fetchFrom(from, hostAddress, 8080), 'web', from)
  t.is(await fetchFrom('machine', '127.0.0.1', 8080), 'web')
  t.is(await fetchFrom('machine', '127.0.0.1', 8081), 'web')
  t.is(await fetchFrom('outside', hostAddress, 8081), '')
})

test.serial('routers do not reach each other through the host', async (t) => {
  t.false(await reaches('r1', '10.2.0.5'))
  t.is(await fetchFrom('r1', '10.2.0.5', 80), '')
})

test.serial('unpublished ports are unreachable from outside', async (t) => {
  await sh(`ip -n outside route add 10.0.0.0/8 via ${hostAddress}`)
  t.is(await fetchFrom('outside', '10.1.0.5', 80), '')
  await sh('ip -n outside route del 10.0.0.0/8')
})

test.serial('spoofed source addresses are dropped', async (t) => {
  await sh('ip -n r1 address add 10.66.0.1/32 dev lo')
  t.true(await reaches('r1', outsideAddress, '-I', '10.1.0.5'))
  t.false(await reaches('r1', outsideAddress, '-I', '10.66.0.1'))
  t.false(await reaches('r1', hostAddress, '-I', '10.66.0.1'))
})

test.serial("containers do not reach the host's loopback", async (t) => {
  await sh(`mkdir -p /run/lo; echo secret >/run/lo/index.html
    busybox httpd -p 127.0.0.5:7000 -h /run/lo`)
  const { uplinks } = await request('settle')
  const via = uplinks.find(({ router }) => router === 'r1')?.hostAddress.replace('/30', '')
  // A container with sufficient privileges could send such packets.
  await sh(`ip -n r1 rule add pref 0 to 127.0.0.5 lookup 77; ip -n r1 rule add pref 1 lookup local
    ip -n r1 rule del pref 0 lookup local
    ip -n r1 route add default via ${via} src 10.1.0.5 table 77
    ip netns exec r1 sh -c 'echo 1 >/proc/sys/net/ipv4/conf/all/route_localnet'`)
  t.is(await fetchFrom('r1', '127.0.0.5', 7000), '')
  // Without the guard chain the request succeeds, which shows that this chain blocks it.
  t.teardown(async () => {
    await sh('ip -n r1 route flush table 77')
    await waitForCheck()
  })
  // The periodic check may restore the chain before the request is sent.
  const unguarded = async () => {
    await sh('nft flush chain inet midonet guard')
    return await fetchFrom('r1', '127.0.0.5', 7000)
  }
  await eventually(t, unguarded, 'secret')
})

test.serial('external changes are repaired and recorded', async (t) => {
  const { uplinks } = await request('settle')
  const name = uplinks.find(({ router }) => router === 'r1')?.interface ?? ''
  const before = (await request('settle')).repairs.length
  await sh('nft flush chain inet midonet postrouting')
  await sh(`ip route del 10.1.0.0/24; ip address flush dev ${name}`)
  await sh('echo 0 >/proc/sys/net/ipv4/ip_forward')
  await waitForCheck()
  const repairs = (await request('settle')).repairs.slice(before).map(({ what }) => what)
  for (const pattern of [
    /table inet midonet/,
    /route to 10\.1\.0\.0\/24/,
    /address 169/,
    /forward/,
  ])
    t.true(
      repairs.some((what) => pattern.test(what)),
      String(pattern),
    )
  t.true(await reaches('r1', outsideAddress))
})

/** Returns the commands that add Docker 20.10's rules for a network, with either iptables variant. */
function dockerRules(iptables: string, bridge: string): string {
  const rules = [
    ...['-P FORWARD DROP', '-N DOCKER-USER', '-N DOCKER', '-N DOCKER-ISOLATION-STAGE-2'],
    '-A FORWARD -j DOCKER-USER',
    `-A FORWARD -o ${bridge} -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT`,
    `-A FORWARD -o ${bridge} -j DOCKER`,
    `-A FORWARD -i ${bridge} -j ACCEPT`,
    `-A DOCKER-ISOLATION-STAGE-2 -o ${bridge} -j DROP`,
  ]
  return rules.map((rule) => `${iptables} -w ${rule}`).join('\n')
}

for (const iptables of ['iptables', 'iptables-legacy'])
  test.serial(
    `Docker's rules by ${iptables}: egress works, and its networks stay isolated`,
    async (t) => {
      await sh(`ip netns add c; ip link add br-app type bridge; ip link set br-app up
      ip link add vc master br-app type veth peer name eth0 netns c; ip link set vc up
      ip address add 172.30.0.1/24 dev br-app
      ip -n c address add 172.30.0.2/24 dev eth0; ip -n c link set eth0 up
      ip -n c route add default via 172.30.0.1`)
      await testHost.run('ip', 'netns', 'exec', 'c', 'sh', '-c', httpd('database'))
      await sh(dockerRules(iptables, 'br-app'))
      await waitForCheck()
      t.true(await reaches('r1', outsideAddress))
      t.is(await fetchFrom('machine', '172.30.0.2', 80), 'database')
      t.is(await fetchFrom('r1', '172.30.0.2', 80), '')
      // The kernel removes the links of a deleted namespace later, possibly after the next test has begun.
      await sh(`${iptables} -w -P FORWARD ACCEPT; ${iptables} -w -F; ${iptables} -w -X
      ip netns pids c | xargs kill; ip link del vc; ip netns del c; ip link del br-app`)
    },
  )

function nftChain(policy: string, rules: string, others = ''): string {
  const chain = `chain fw { type filter hook forward priority 10; policy ${policy}; ${rules}\n}`
  return `nft 'table inet admin { ${others}\n${chain}\n}'`
}

const replies = 'ct state vmap { established : accept, related : accept, invalid : drop };'
const userChain = 'iptables -N USER; iptables -I FORWARD -j USER; iptables -A USER'

/** Firewalls, each with whether it breaks egress or the published port for everyone. */
const firewalls: readonly (readonly [script: string, drops: boolean])[] = [
  [
    nftChain(
      'drop',
      `${replies} iifname @ifs accept; tcp dport 22 accept;`,
      'set ifs { type ifname; elements = { "docker0" }; }',
    ),
    true,
  ],
  [nftChain('drop', `${replies} iifname "mu*" accept;`), true],
  [nftChain('drop', 'ct state new accept;'), true],
  [
    nftChain(
      'accept',
      'oifname "eth0" jump out;',
      'chain out { ip saddr 10.0.0.0/8 counter reject; }',
    ),
    true,
  ],
  [nftChain('drop', `${replies} oifname "eth0" accept; ct status dnat accept;`), false],
  [nftChain('drop', 'ip saddr 10.0.0.0/8 accept; ip daddr 10.0.0.0/8 accept;'), false],
  [nftChain('drop', 'meta mark 0 accept;'), false],
  [nftChain('drop', 'iifname "eth0" goto pass; jump pass;', 'chain pass { accept; }'), false],
  [nftChain('accept', 'tcp dport 25 drop; ip saddr 10.1.0.9 drop; meta nfproto ipv6 drop;'), false],
  [nftChain('drop', '', 'flags dormant;'), false],
  [
    `${userChain} -i eth0 -p tcp -m multiport --dports 70:90 -m comment --comment 'a -j b' -j REJECT`,
    true,
  ],
  [`iptables-legacy -w -I FORWARD ! -i eth0 -m conntrack --ctstate NEW -j DROP`, true],
  [`${userChain} -i eth0 ! -s 192.0.2.0/24 -j DROP`, false],
  [`${userChain} -p tcp -j RETURN; iptables -A USER -j DROP`, false],
]

test.serial(
  'another firewall is reported if it drops real connections, with rules that help',
  async (t) => {
    await testHost.run('ip', 'netns', 'exec', 'outside', 'sh', '-c', httpd('far'))
    const works = async (seconds: number) => {
      const from = (name: string, address: string, port: number) =>
        testHost.fetchWithin(seconds, address, port, 'ip', 'netns', 'exec', name)
      const pages = await Promise.all([
        from('r1', outsideAddress, 80),
        from('outside', hostAddress, 8080),
      ])
      return pages.every(({ stdout }) => stdout !== '')
    }
    for (const [script, drops] of firewalls) {
      await sh(script)
      t.is(await works(drops ? 0.5 : 5), !drops, script)
      const { dropping } = await request('evaluate')
      t.is(dropping.length, drops ? 1 : 0, script)
      for (const problem of dropping) {
        if (problem.code === 'firewall-drops-traffic') await sh(problem.commands)
        t.true(await works(5), script)
        t.deepEqual((await request('evaluate')).dropping, [], script)
      }
      await sh(`nft 'add table inet admin; delete table inet admin'
      iptables -F; iptables -X; iptables-legacy -w -F`)
    }
    await sh('ip netns pids outside | xargs kill')
  },
)

test.serial('cleanup removes all links and rules', async (t) => {
  t.regex(await sh('nft list ruleset'), /midonet/)
  isRunning = false
  await request('remove')
  t.notRegex(await sh('ip -o link'), /: m[un][0-9a-f]{11}/)
  t.notRegex(await sh('nft list ruleset'), /midonet/)
})

/**
 * Tests of two emulated switches and the containers of two Docker Engines on one bridge.
 *
 *   servers a1, a2 (VLAN 7) ─ switch a ═╦═ engine 0: shop0, back0
 *   server b1 ─────────────── switch b ═╩═ engine 1: shop1, back1
 */

import test, { type ExecutionContext } from 'ava'
import { isLong } from '../../effort.ts'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import { type Engine, outsideAddress } from '../../lab/engine.ts'
import type { OvsdbServer } from '../../lab/gateway/ovsdb-server.ts'
import { startEmulator } from '../../lab/gateway/vtep-switch.ts'
import { namespace, underlayOf } from '../../lab/hosts.ts'
import { Pings } from '../../lab/traffic/pings.ts'
import { eventually } from '../../wait.ts'

const onBridge = {
  a1: '10.7.0.201',
  a2: '10.7.0.202',
  b1: '10.7.0.203',
  shop0: '10.7.0.10',
  shop1: '10.7.0.11',
}
const behindRouter = { back0: '10.8.0.10', back1: '10.8.0.11' }
/** The emulator polls its tables once a second and applies changes slowly. */
const timeoutMs = 90_000

let cluster: DockerCluster
let engines: readonly [Engine, Engine]
let a: OvsdbServer
let b: OvsdbServer
/** Whether the switches are bound to the bridge. */
let isBound = false

test.before(async () => {
  cluster = await DockerCluster.open(2)
  engines = [cluster.engine(0), cluster.engine(1)]
  for (const [index, engine] of engines.entries())
    for (const [name, net] of Object.entries({ shop: '10.7.0', back: '10.8.0' })) {
      const ipam = [
        '--ipam-driver',
        'midonet',
        '--subnet',
        `${net}.0/24`,
        '--ip-range',
        `${net}.0/25`,
      ]
      const options = ['-o', `org.midonet.bridge=${name}`, '-o', 'org.midonet.router=shop']
      await engine.mustDocker('network', 'create', '-d', 'midonet', ...ipam, ...options, name)
      await engine.sleeper(`${name}${index}`, name, '--ip', `${net}.1${index}`)
    }
  a = await startEmulator('a', 10)
  b = await startEmulator('b', 11)
  for (const name of ['a1', 'a2', 'b1'] as const) await configure(name)
})

function configure(server: 'a1' | 'a2' | 'b1'): Promise<string> {
  return sh(
    server,
    `ip addr add ${onBridge[server]}/24 dev eth0; ip route add default via 10.7.0.1`,
  )
}

test.after.always(async () => {
  await Promise.all([a, b].map((server) => server?.close()))
  await cluster?.close()
})

/** Runs a script on a server or in a container. A container's name ends in the number of its engine. */
async function sh(name: string, script: string): Promise<string> {
  const { stdout, stderr } = /^[ab]\d$/.test(name)
    ? await namespace(`hs-${name}`).run('sh', '-c', script)
    : await engines[name.endsWith('0') ? 0 : 1].docker('exec', name, 'sh', '-c', script)
  return `${stdout}${stderr}`.trim()
}

async function cli(t: ExecutionContext, ...commands: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await engines[0].midonet(
    'cli',
    ...commands.flatMap((command) => ['-e', command]),
  )
  t.is(code, 0, stderr)
  return stdout
}

const ping = (from: string, to: string) => sh(from, `busybox ping -c 1 -W 1 -s 1422 ${to}`)
/** The emulator follows its database with a delay, so a first packet may be lost. */
const reaches = (t: ExecutionContext, from: string, to: string) =>
  eventually(t, async () => `${from}: ${await ping(from, to)}`, / 0% packet loss/, timeoutMs)
const remoteMacs = (of: OvsdbServer) => of.sh('vtep-ctl list-remote-macs $(vtep-ctl list-ls)')

/** Adds and binds the switches, unless an earlier test has. */
async function bind(t: ExecutionContext): Promise<void> {
  if (isBound) return
  await cli(
    t,
    `vtep add name a management-ip ${underlayOf(10)} management-port 6640 tunnel-zone default`,
    `vtep add name b management-ip ${underlayOf(11)} tunnel-zone default`,
    'vtep a add binding physical-port swp1 vlan 0 network-id shop',
    'vtep a add binding physical-port swp2 vlan 7 network-id shop',
    'vtep b add binding physical-port swp1 vlan 0 network-id shop',
  )
  isBound = true
  for (const server of ['a1', 'a2', 'b1']) await reaches(t, server, onBridge.shop0)
}

test.serial("switches are added and bound with the commands of Midokura's MidoNet", async (t) => {
  await bind(t)
  const lists = await cli(t, 'vtep list', 'vtep a list physical-port')
  t.regex(lists, /name a .* connection-state connected switch-name br0/)
  t.regex(lists, /swp1\n.*swp2/)
  const status = async () => (await engines[1].midonet('status')).stdout
  t.regex(
    await eventually(t, status, /no problems/),
    /^a +connected to \S+ +2 +\d learned, \d advertised$/m,
  )
})

/** Sends one broadcast, and returns how many copies each of the other endpoints receives. */
async function countCopies(t: ExecutionContext, from: string): Promise<readonly number[]> {
  const others = Object.keys(onBridge).filter((name) => name !== from)
  const script = `awk '/^Icmp:/ { if (at) print $at; for (i = 1; i <= NF; i++) if ($i == "InEchos") at = i }' /proc/net/snmp`
  const count = () => Promise.all(others.map(async (name) => Number(await sh(name, script))))
  const before = await count()
  const since = async () => (await count()).map((now, at) => now - (before[at] ?? 0))
  // There is no reply, so this also gives a duplicate one second to arrive.
  await sh(from, 'busybox ping -c 1 -W 1 10.7.0.255')
  return await eventually(t, since, (counts) => !counts.includes(0))
}

/** Sets the replication mode of switch a, and waits until the emulator floods in that mode. */
async function replicate(t: ExecutionContext, mode: string): Promise<void> {
  await bind(t)
  await cli(t, `vtep a set replication ${mode}`)
  const floods = () =>
    a.sh('ovs-ofctl dump-flows $(ovs-vsctl list-br | grep _vtep_ls) table=1 | grep priority=0')
  // The outputs are the switch's two ports, plus either the proxy or both hosts.
  const outputs = mode === 'source-node' ? 4 : 3
  await eventually(t, floods, (flow) => flow.match(/output/g)?.length === outputs, timeoutMs)
}

for (const mode of isLong ? ['service-node', 'source-node'] : ['service-node']) {
  test.serial(`${mode}: a broadcast arrives exactly once at every endpoint`, async (t) => {
    await replicate(t, mode)
    for (const to of Object.values(onBridge).slice(1)) await reaches(t, 'a1', to)
    for (const from of Object.keys(onBridge))
      t.deepEqual(await countCopies(t, from), [1, 1, 1, 1], from)
  })

  test.serial(
    `${mode}: servers reach containers of all hosts, the router and the outside`,
    async (t) => {
      await replicate(t, mode)
      const all = [
        onBridge.shop0,
        onBridge.shop1,
        ...Object.values(behindRouter),
        '10.7.0.1',
        outsideAddress,
      ]
      for (const from of ['a1', 'a2', 'b1']) for (const to of all) await reaches(t, from, to)
      t.regex(await sh('a1', 'busybox arping -b -c 1 -w 2 -I eth0 10.7.0.1'), /Received 1 /)
    },
  )
}

test.serial(
  'a stream passes from a container through a server to a container on the other host',
  async (t) => {
    await bind(t)
    await reaches(t, 'a2', behindRouter.back1)
    await sh('back1', 'head -c 1000000 /dev/urandom >/www/big; httpd -p 80 -h /www')
    const relay = namespace('hs-a2').spawn(
      'busybox',
      'nc',
      '-ll',
      '-p',
      '80',
      '-e',
      'busybox',
      'nc',
      behindRouter.back1,
      '80',
    )
    t.teardown(() => relay.kill())
    const sum = await sh('back1', 'md5sum </www/big')
    t.regex(sum, /^[0-9a-f]{32} /)
    await eventually(t, () => sh('a2', 'ss -Hltn sport = 80'), /LISTEN/)
    t.is(await sh('shop0', `timeout 90 wget -qO- http://${onBridge.a2}/big | md5sum`), sum)
  },
)

test.serial('a security group matches a server by its address, and a trace shows it', async (t) => {
  await bind(t)
  await cli(
    t,
    ...['chain create name db', 'ip-address-group create name racks'],
    `ip-address-group racks add ip address ${onBridge.a1}`,
    'chain db add rule ip-address-group-src racks type accept',
  )
  await engines[1].sleeper('db1', 'name=shop,driver-opt=org.midonet.security-groups=db')
  const address = await engines[1].address('db1', 'shop')
  t.teardown(() => engines[1].mustDocker('rm', '-f', 'db1'))
  await reaches(t, 'a1', address)
  await reaches(t, 'db1', onBridge.a2)
  t.regex(await ping('a2', address), /100% packet loss/)
  const trace = async (...ends: string[]) => {
    const { stdout, stderr } = await engines[1].midonet('trace', ...ends)
    return `${stdout}${stderr}`
  }
  await eventually(t, () => trace('db1', onBridge.a2), /tunneled to VTEP /)
  t.regex(await trace(onBridge.a2, 'db1'), /cannot reach db1: security group db/)
})

if (isLong)
  test.serial(
    'the MAC address of a container is removed with it, and can then move between switches',
    async (t) => {
      await bind(t)
      await engines[1].sleeper('brief1', 'shop')
      const mac = await sh('brief1', 'cat /sys/class/net/eth0/address')
      const address = '10.7.0.210'
      await eventually(
        t,
        () => remoteMacs(a),
        new RegExp(`${mac} -> vxlan_over_ipv4/${underlayOf(1)}`),
      )
      await engines[1].mustDocker('rm', '-f', 'brief1')
      await eventually(
        t,
        () => remoteMacs(a),
        (macs) => !macs.includes(mac),
      )
      for (const server of ['a2', 'b1'] as const) {
        const own = await sh(server, 'cat /sys/class/net/eth0/address')
        t.teardown(async () => {
          await sh(server, `ip addr flush eth0; ip link set eth0 address ${own} up`)
          await configure(server)
        })
        await sh(
          server,
          `ip addr flush eth0; ip link set eth0 address ${mac}; ip addr add ${address}/24 dev eth0`,
        )
        for (const to of [onBridge.shop0, onBridge.shop1, onBridge.a1]) await reaches(t, server, to)
        await sh(server, 'ip link set eth0 down')
      }
    },
  )

if (isLong)
  test.serial(
    'traffic continues while agents are killed, and the restarted agents change nothing',
    async (t) => {
      await bind(t)
      const rows = () =>
        a.sh(`vtep-ctl --columns=_uuid,tunnel_key list Logical_Switch
vtep-ctl list Mcast_Macs_Remote; vtep-ctl find Ucast_Macs_Remote 'MAC="02:6d:0a:07:00:0a"'`)
      await reaches(t, 'a1', onBridge.shop0)
      const child = namespace('hs-a1').spawn(
        'busybox',
        'ping',
        '-i',
        '0.2',
        '-w',
        '300',
        onBridge.shop0,
      )
      t.teardown(() => child.kill())
      const pings = new Pings(child)
      // Waits until both ends have probed their neighbour once, so that flows exist for the probes too.
      await pings.waitForReplies(40)
      const before = await rows()
      t.regex(before, /02:6d:0a:07:00:0a/)
      for (const engine of engines) {
        await engine.stopAgent('KILL')
        await pings.waitForReplies(5)
        await engine.startAgent()
      }
      await pings.waitForReplies(10)
      await pings.assertNoLoss(t)
      t.is(await rows(), before)
    },
  )

if (isLong)
  test.serial(
    'when the agent of the proxy stays down, the other host routes for the servers',
    async (t) => {
      await bind(t)
      const proxy = async () => {
        const tunnels = (await engines[0].objects('vtepPort')).map(({ tunnel }) => Object(tunnel))
        return tunnels.find(({ address }) => address === underlayOf(10))?.proxy
      }
      const id = await eventually(t, proxy, (found) => found !== undefined)
      const lost = Object((await engines[0].status()).host).id === id ? engines[0] : engines[1]
      await lost.stopAgent('KILL')
      t.teardown(() => lost.startAgent())
      await reaches(t, 'a1', '10.7.0.1')
    },
  )

test.serial('deleting switches removes all of their state', async (t) => {
  await bind(t)
  await cli(t, 'delete vtep a', 'vtep b delete binding physical-port swp1 vlan 0')
  isBound = false
  t.teardown(() => engines[0].midonet('cli', '-e', 'delete vtep b'))
  for (const server of [a, b])
    await eventually(t, () => server.sh('vtep-ctl list-ls'), '', timeoutMs)
  await eventually(t, () => ping('a1', onBridge.shop0), /100% packet loss/)
  for (const kind of ['vtepPort', 'learnedMac'])
    await eventually(t, () => engines[0].objects(kind), [])
})

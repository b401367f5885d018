/**
 * Two emulated switches, and containers of two Docker Engines, on one bridge.
 *
 *   servers a1, a2 (VLAN 7) ─ switch a ═╦═ engine 0: shop0, back0
 *   server b1 ─────────────── switch b ═╩═ engine 1: shop1, back1
 */
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { Engine, outsideAddress } from '../../lab/engine.ts'
import type { EtcdCluster } from '../../lab/etcd-cluster.ts'
import {
  eventually,
  joinUnderlay,
  namespace,
  startStore,
  stopStore,
  underlayOf,
} from '../../lab/hosts.ts'
import type { OvsdbServer } from '../../lab/ovsdb-server.ts'
import { startEmulator } from '../../lab/vtep-switch.ts'

const onBridge = {
  a1: '10.7.0.201',
  a2: '10.7.0.202',
  b1: '10.7.0.203',
  shop0: '10.7.0.10',
  shop1: '10.7.0.11',
}
const behindRouter = { back0: '10.8.0.10', back1: '10.8.0.11' }
/** The emulator looks at its tables once a second, and takes its time. */
const patienceMs = 60_000

let etcd: EtcdCluster
let engines: readonly [Engine, Engine]
let a: OvsdbServer
let b: OvsdbServer

test.before(async (t) => {
  t.timeout(400_000)
  etcd = await startStore()
  const settings = { MIDONET_STORE: etcd.url, MIDONET_UNDERLAY: '192.168.77.0/24' }
  const start = (index: number) =>
    Engine.start([], settings, ({ pid }) => joinUnderlay(String(pid), index))
  engines = await Promise.all([start(0), start(1)])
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
  for (const name of ['a1', 'a2', 'b1'] as const)
    await sh(name, `ip addr add ${onBridge[name]}/24 dev eth0; ip route add default via 10.7.0.1`)
})

test.after.always(async () => {
  await Promise.all([a, b, ...(engines ?? [])].map((one) => one?.close()))
  await stopStore(etcd)
})

/** What a server or a container prints; containers end in the number of their engine. */
async function sh(who: string, script: string): Promise<string> {
  const { stdout, stderr } = /^[ab]\d$/.test(who)
    ? await namespace(`hs-${who}`).run('sh', '-c', script)
    : await engines[who.endsWith('0') ? 0 : 1].docker('exec', who, 'sh', '-c', script)
  return `${stdout}${stderr}`.trim()
}

async function cli(t: ExecutionContext, ...commands: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await engines[0].midonet(
    'cli',
    ...commands.flatMap((one) => ['-e', one]),
  )
  t.is(code, 0, stderr)
  return stdout
}

const pings = async (from: string, to: string) =>
  / 0% packet loss/.test(await sh(from, `busybox ping -c 1 -W 1 -s 1422 ${to}`))
const reaches = (from: string, to: string) => eventually(() => pings(from, to), patienceMs)
const remoteMacs = (of: OvsdbServer) => of.sh('vtep-ctl list-remote-macs $(vtep-ctl list-ls)')

test.serial('switches are added and bound in the original’s words', async (t) => {
  await cli(
    t,
    `vtep add name a management-ip ${underlayOf(10)} management-port 6640 tunnel-zone default`,
    `vtep add name b management-ip ${underlayOf(11)} tunnel-zone default`,
    'vtep a add binding physical-port swp1 vlan 0 network-id shop',
    'vtep a add binding physical-port swp2 vlan 7 network-id shop',
    'vtep b add binding physical-port swp1 vlan 0 network-id shop',
  )
  t.true(await reaches('a1', onBridge.shop0))
  t.regex(await cli(t, 'vtep list'), /name a .* connection-state connected switch-name br0/)
  t.regex(await cli(t, 'vtep a list physical-port'), /swp1\n.*swp2/)
  const { stdout } = await engines[1].midonet('status')
  t.regex(stdout, /all well/)
  t.regex(stdout, /^a +connected to \S+ +2 +\d learned, \d told$/m)
})

/** How often each of the others on the bridge gets one broadcast. */
async function heard(from: string): Promise<readonly number[]> {
  const others = Object.keys(onBridge).filter((name) => name !== from)
  const script = `awk '/^Icmp:/ { if (at) print $at; for (i = 1; i <= NF; i++) if ($i == "InEchos") at = i }' /proc/net/snmp`
  const count = () => Promise.all(others.map(async (name) => Number(await sh(name, script))))
  const before = await count()
  await sh(from, 'busybox ping -c 1 -W 1 10.7.0.255')
  return (await count()).map((now, at) => now - (before[at] ?? 0))
}

for (const mode of ['service-node', 'source-node']) {
  test.serial(`${mode}: a broadcast arrives once at everybody`, async (t) => {
    await cli(t, `vtep a set replication ${mode}`)
    const floods = async () =>
      (await a.sh('ovs-ofctl dump-flows br0_vtep_ls1 table=1 | grep priority=0')).match(/output/g)
    // Two ports of its own, and the proxy or both hosts.
    t.true(
      await eventually(
        async () => (await floods())?.length === (mode === 'source-node' ? 4 : 3),
        patienceMs,
      ),
    )
    for (const to of Object.values(onBridge).slice(1)) t.true(await reaches('a1', to), to)
    for (const from of Object.keys(onBridge)) t.deepEqual(await heard(from), [1, 1, 1, 1], from)
  })

  test.serial(
    `${mode}: servers reach containers of all hosts, the router and the outside`,
    async (t) => {
      const all = [
        onBridge.shop0,
        onBridge.shop1,
        ...Object.values(behindRouter),
        '10.7.0.1',
        outsideAddress,
      ]
      for (const from of ['a1', 'a2', 'b1'])
        for (const to of all) t.true(await reaches(from, to), `${from} to ${to}`)
      t.regex(await sh('a1', 'busybox arping -b -c 1 -w 2 -I eth0 10.7.0.1'), /Received 1 /)
    },
  )
}

test.serial(
  'a stream goes from a container through a server to one of the other host',
  async (t) => {
    await sh('back1', 'head -c 5000000 /dev/urandom >/www/big; httpd -p 80 -h /www')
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
    const fetch = `timeout 30 wget -qO- http://${onBridge.a2}/big | md5sum`
    t.true(await eventually(async () => (await sh('shop0', fetch)) === sum))
  },
)

test.serial('a security group knows a server by its address, and a trace tells so', async (t) => {
  await cli(
    t,
    ...['chain create name db', 'ip-address-group create name racks'],
    `ip-address-group racks add ip address ${onBridge.a1}`,
    'chain db add rule ip-address-group-src racks type accept',
  )
  await engines[1].sleeper('db1', 'name=shop,driver-opt=org.midonet.security-groups=db')
  const address = await engines[1].address('db1', 'shop')
  t.true(await reaches('a1', address))
  t.true(await reaches('db1', onBridge.a2))
  t.false(await pings('a2', address))
  const trace = async (...ends: string[]) => {
    const { stdout, stderr } = await engines[1].midonet('trace', ...ends)
    return `${stdout}${stderr}`
  }
  t.true(
    await eventually(async () =>
      (await trace('db1', onBridge.a2)).includes('out to the switch at'),
    ),
  )
  t.regex(await trace(onBridge.a2, 'db1'), /cannot reach db1: security group db/)
})

test.serial(
  'the MAC address of a container goes with it, and may move to a switch and on',
  async (t) => {
    const [mac, address] = [await sh('db1', 'cat /sys/class/net/eth0/address'), '10.7.0.210']
    t.true((await remoteMacs(a)).includes(`${mac} -> vxlan_over_ipv4/${underlayOf(1)}`))
    await engines[1].mustDocker('rm', '-f', 'db1')
    t.true(await eventually(async () => !(await remoteMacs(a)).includes(mac)))
    for (const server of ['a2', 'b1']) {
      await sh(
        server,
        `ip addr flush eth0; ip link set eth0 address ${mac}; ip addr add ${address}/24 dev eth0`,
      )
      for (const to of [onBridge.shop0, onBridge.shop1, onBridge.a1])
        t.true(await reaches(server, to), `${server} to ${to}`)
      await sh(server, 'ip link set eth0 down')
    }
  },
)

test.serial(
  'traffic stays while agents are killed, and the next ones change nothing',
  async (t) => {
    const rows = () =>
      a.sh(`vtep-ctl --columns=_uuid,tunnel_key list Logical_Switch
vtep-ctl list Mcast_Macs_Remote; vtep-ctl find Ucast_Macs_Remote 'MAC="02:6d:0a:07:00:0a"'`)
    t.true(await reaches('a1', onBridge.shop0))
    const ping = namespace('hs-a1').spawn(
      'busybox',
      'ping',
      '-i',
      '0.2',
      '-w',
      '200',
      onBridge.shop0,
    )
    t.teardown(() => ping.kill())
    let said = ''
    ping.stdout?.on('data', (text) => {
      said += text
    })
    // Until both ends have probed their neighbour once, so that there are flows for that, too.
    await sleep(8_000)
    const before = await rows()
    for (const engine of engines) {
      await engine.stopAgent('KILL')
      await sleep(1_000)
      await engine.startAgent()
    }
    await sleep(2_000)
    ping.kill('SIGINT')
    t.true(await eventually(() => said.includes('packet loss')))
    const [, sent, received] = /(\d+) packets transmitted, (\d+)/.exec(said) ?? []
    // The last one may have been on its way.
    t.true(Number(sent) > 30 && Number(sent) - Number(received) <= 1, said.slice(-200))
    t.is(await rows(), before)
  },
)

test.serial(
  'when the proxy’s agent stays away, the other host routes for the servers',
  async (t) => {
    const ports = await engines[0].objects('vtepPort')
    const { proxy } = ports
      .map(({ tunnel }) => Object(tunnel))
      .find(({ address }) => address === underlayOf(10))
    const lost = Object((await engines[0].status()).host).id === proxy ? engines[0] : engines[1]
    await lost.stopAgent('KILL')
    t.true(await reaches('a1', '10.7.0.1'))
    await lost.startAgent()
  },
)

test.serial('nothing is left of switches that are deleted', async (t) => {
  await cli(t, 'delete vtep a', 'vtep b delete binding physical-port swp1 vlan 0')
  for (const one of [a, b])
    t.true(await eventually(async () => (await one.sh('vtep-ctl list-ls')) === ''))
  t.false(await pings('a1', onBridge.shop0))
  t.deepEqual(await engines[0].objects('vtepPort'), [])
  t.true(await eventually(async () => (await engines[0].objects('learnedMac')).length === 0))
})

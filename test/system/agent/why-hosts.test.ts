/** The same over three machines with Docker that share a store: what is lost between them is found and told. */
import { spawnSync } from 'node:child_process'
import test from 'ava'
import { Engine } from '../../lab/engine.ts'
import type { EtcdCluster } from '../../lab/etcd-cluster.ts'
import { eventually, joinUnderlay, startStore, stopStore } from '../../lab/hosts.ts'

let etcd: EtcdCluster
let engines: readonly Engine[] = []

test.before(async (t) => {
  t.timeout(240_000)
  etcd = await startStore()
  const settings = { MIDONET_STORE: etcd.url, MIDONET_UNDERLAY: '192.168.77.0/24' }
  engines = await Engine.all(
    [0, 1, 2].map((index) =>
      Engine.start([], settings, async (engine) => {
        joinUnderlay(String(engine.pid), index)
        await engine.run('hostname', `m${index + 1}`)
      }),
    ),
  )
  for (const [index, engine] of engines.entries()) {
    await engine.mustDocker(
      ...['network', 'create', '--driver', 'midonet', '--ipam-driver', 'midonet'],
      ...['--subnet', '10.41.0.0/24', '-o', 'org.midonet.bridge=shop', 'shop'],
    )
    await engine.sleeper(`c${index + 1}`, 'shop')
  }
})
test.after.always(async () => {
  await Promise.all(engines.map((one) => one.close()))
  if (etcd !== undefined) await stopStore(etcd)
})
test.afterEach.always((t) => {
  if (!t.passed) for (const one of engines) t.log(one.log('node'))
})

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

async function midonet(index: number, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await engine(index).midonet(...args)
  return `${stdout}${stderr}`.trim()
}

/** The MTU of the switch's port to a machine: what is longer, it drops in silence. */
function setSwitchMtu(index: number, mtu: number): void {
  // Where the kernel filters what bridges carry, it would cut such packets.
  const script = `ip -n hs-net link set hs-${index + 1} mtu ${mtu}
for one in iptables ip6tables; do
  file=/proc/sys/net/bridge/bridge-nf-call-$one
  ip netns exec hs-net sh -c "[ ! -e $file ] || echo 0 >$file"
done`
  const { status, stderr } = spawnSync('sh', ['-ec', script], { encoding: 'utf8' })
  if (status !== 0) throw new RangeError(stderr)
}

test.serial('a container of another host is found by name, both ways', async (t) => {
  t.timeout(60_000)
  const trace = () => midonet(0, 'trace', 'c1', 'c3')
  const isReached = async () => /^c1 reaches c3, and answers come back$/m.test(await trace())
  t.true(await eventually(isReached, 20_000), await trace())
})

test.serial(
  'a switch that drops full-size packets: found within a minute, told, lived with',
  async (t) => {
    t.timeout(180_000)
    setSwitchMtu(1, 1400)
    const isTold = async () =>
      /packets of up to 135\d bytes arrive at host m2, not of 1450/.test(await midonet(0, 'status'))
    t.true(await eventually(isTold, 60_000), await midonet(0, 'status'))
    const narrow = /^c1 reaches c2, .*the way to host m2 carries packets of 135\d bytes, not 1450/
    t.regex(await midonet(0, 'trace', 'c1', 'c2'), narrow)
    const address = await engine(1).address('c2', 'shop')
    // Longer than what arrives: it is cut, or its sender hears how long it may be.
    const ping = ['exec', 'c1', 'ping', '-c', '1', '-W', '2', '-s', '1420', address]
    // The answer's way is the other host's to find, whose turn may come 25 s later.
    t.true(await eventually(async () => (await engine(0).docker(...ping)).code === 0, 40_000))
    setSwitchMtu(1, 1500)
    t.true(await eventually(async () => !(await isTold()), 60_000), await midonet(0, 'status'))
  },
)

test.serial('a firewall in the way of the tunnel: named, with the port', async (t) => {
  t.timeout(90_000)
  const rule = ['INPUT', '-p', 'udp', '--dport', '4789', '-j', 'DROP']
  await engine(2).run('iptables', '-I', ...rule)
  const silent = /nothing that is sent to host m3 arrives: .*UDP 4789/
  t.true(await eventually(async () => silent.test(await midonet(0, 'status')), 45_000))
  t.regex(await midonet(0, 'trace', 'c1', 'c3'), /^c1 cannot reach c3: nothing .* host m3 arrives/)
  await engine(2).run('iptables', '-D', ...rule)
  t.true(await eventually(async () => !silent.test(await midonet(0, 'status')), 30_000))
})

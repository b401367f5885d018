/** Diagnostics on two Docker hosts that share a store: packet loss in the underlay is detected and reported. */

import { spawnSync } from 'node:child_process'
import test from 'ava'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import type { Engine } from '../../lab/engine.ts'
import { timers } from '../../lab/timers.ts'
import { eventually } from '../../wait.ts'

let cluster: DockerCluster
let engines: readonly Engine[] = []

test.before(async () => {
  cluster = await DockerCluster.open(2, {
    settings: timers({ pathProbe: 3_000 }),
    nameOf: (index) => `m${index + 1}`,
  })
  engines = cluster.engines
  for (const [index, engine] of engines.entries()) {
    await engine.mustDocker(
      ...['network', 'create', '--driver', 'midonet', '--ipam-driver', 'midonet'],
      ...['--subnet', '10.41.0.0/24', '-o', 'org.midonet.bridge=shop', 'shop'],
    )
    await engine.sleeper(`c${index + 1}`, 'shop')
  }
})
test.after.always(() => cluster?.close())
test.afterEach.always((t) => cluster?.logFailure(t))

function engine(index: number): Engine {
  const found = engines[index]
  if (found === undefined) throw new RangeError(`no engine ${index}`)
  return found
}

async function midonet(index: number, ...args: string[]): Promise<string> {
  const { stdout, stderr } = await engine(index).midonet(...args)
  return `${stdout}${stderr}`.trim()
}

/** Sets the MTU of the switch port of a host. The switch silently drops longer packets. */
function setSwitchMtu(index: number, mtu: number): void {
  // With bridge netfilter enabled, the kernel would fragment such packets.
  const script = `ip -n hs-net link set hs-${index + 1} mtu ${mtu}
for one in iptables ip6tables; do
  file=/proc/sys/net/bridge/bridge-nf-call-$one
  ip netns exec hs-net sh -c "[ ! -e $file ] || echo 0 >$file"
done`
  const { status, stderr } = spawnSync('sh', ['-ec', script], { encoding: 'utf8' })
  if (status !== 0) throw new RangeError(stderr)
}

const trace = () => midonet(0, 'trace', 'c1', 'c2')
const problems = async () => (await engine(0).status()).problems.join('\n')

test.serial(
  'trace resolves a container on another host by name and follows both directions',
  async (t) => {
    await eventually(t, trace, /^c1 can reach c2, and replies return$/m)
  },
)

test.serial(
  'a switch that drops full-size packets is detected, reported and tolerated',
  async (t) => {
    setSwitchMtu(1, 1400)
    await eventually(t, problems, /the path MTU to host m2 is 135\d bytes instead of 1450/, 90_000)
    await eventually(
      t,
      trace,
      /^c1 can reach c2, .*the path MTU to host m2 is 135\d instead of 1450/,
    )
    const address = await engine(1).address('c2', 'shop')
    // The ping exceeds the path MTU. Its reply passes only after the other host has probed its own path.
    const ping = () => engine(0).exec('c1', 'ping', '-c', '1', '-W', '1', '-s', '1420', address)
    await eventually(t, ping, ({ code }) => code === 0, 90_000)
    setSwitchMtu(1, 1500)
    await eventually(t, problems, '', 90_000)
  },
)

test.serial('a firewall that blocks the tunnel is reported with the UDP port', async (t) => {
  const rule = ['INPUT', '-p', 'udp', '--dport', '4789', '-j', 'DROP']
  await engine(1).run('iptables', '-I', ...rule)
  await eventually(t, problems, /host m2 is unreachable through the tunnel; .*UDP 4789/, 90_000)
  await eventually(t, trace, /^c1 cannot reach c2: the tunnel to host m2 delivers no packets/)
  await engine(1).run('iptables', '-D', ...rule)
  await eventually(t, problems, '', 90_000)
})

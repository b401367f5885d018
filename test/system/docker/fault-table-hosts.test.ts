/** The rows of the fault table that need two hosts, with the default timers. */
import test from 'ava'
import { DockerCluster } from '../../lab/cluster/docker-hosts.ts'
import type { Engine } from '../../lab/engine.ts'
import { type Fault, type Probe, runFault } from '../../lab/hosts/fault-table.ts'

let cluster: DockerCluster
let engines: readonly Engine[] = []
let near: Engine

test.before(async () => {
  cluster = await DockerCluster.open(2)
  engines = cluster.engines
  const options =
    '--ipam-driver midonet --subnet 10.7.0.0/24 -o org.midonet.bridge=shop -o org.midonet.router=site'
  for (const [index, engine] of engines.entries()) {
    await engine.mustDocker('network', 'create', '-d', 'midonet', ...options.split(' '), 'shop')
    await engine.sleeper('app', 'shop', '--ip', `10.7.0.${10 + index}`)
    if (index === 0) near = engine
  }
})

test.afterEach.always('show the logs of the agents', (t) => cluster?.logFailure(t))

test.after.always(() => cluster?.close())

const across: Probe = (seconds) => near.reaches('app', '10.7.0.11', seconds)
const tunnel = "$(ip -o link show type vxlan | cut -d ' ' -f 2 | tr -d :)"

const faults: readonly Fault[] = [
  {
    name: 'the tunnel interface is deleted',
    breaks: across,
    inject: `ip link del ${tunnel}`,
    repair: /tunnel interface \S+ restored/,
  },
  {
    name: 'the tunnel interface is set down',
    breaks: across,
    inject: `ip link set ${tunnel} down`,
    repair: /tunnel interface \S+ restored/,
  },
  {
    name: 'a firewall blocks the tunnel',
    breaks: across,
    inject: 'iptables -I INPUT -p udp --dport 4789 -j DROP',
    problem: 'host-unreachable',
    undo: 'iptables -D INPUT -p udp --dport 4789 -j DROP',
  },
]

for (const fault of faults) test.serial(fault.name, (t) => runFault(t, near, fault))

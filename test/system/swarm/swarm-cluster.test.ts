/** Two Swarm nodes whose managed plugins form their own cluster, with the plugin's command on the host. */
import test, { type ExecutionContext } from 'ava'
import { fixture } from '../../fixture.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { enablePlugin, pluginName } from '../../lab/docker/plugin-machine.ts'
import { SwarmMachines, swarmMs } from '../../lab/docker/swarm-machines.ts'
import { answersAt, createWeb, tasksOf } from '../../lab/docker/swarm-web.ts'
import { eventually, waitFor } from '../../wait.ts'

let swarm: SwarmMachines

test.before(async () => {
  swarm = await SwarmMachines.open(builtPlugin(), 2, 'none')
})

test.afterEach.always((t) => {
  if (!t.passed) t.log(swarm.log())
})

test.after.always(() => swarm?.close())

async function midonet(index: number, line: string): Promise<string> {
  const command = ['/var/lib/midonet/midonet', ...line.split(' ')] as const
  const { code, stdout, stderr } = await swarm.machine(index).run(...command)
  if (code !== 0) throw new Error(`midonet ${line}: ${stdout}${stderr}`)
  return stdout
}

/** The second node has a container from its time as a single host. The kernel of the tests lacks WireGuard. */
const formCluster = fixture(async () => {
  await midonet(1, 'network create shop')
  await swarm.machine(1).sleeper('early', 'shop')
  const printed = await midonet(0, 'cluster init --address 10.200.0.1 --no-encrypt')
  await midonet(1, /midonet (cluster join \S+)/.exec(printed)?.[1] ?? printed)
})

async function checkSwarmNetwork(t: ExecutionContext, name: string, subnet: string): Promise<void> {
  await swarm.createNetwork(name, subnet)
  for (const engine of swarm.engines) await engine.sleeper(`on-${name}`, name)
  const address = await swarm.machine(1).address(`on-${name}`, name)
  await eventually(t, () => swarm.leader.reaches(`on-${name}`, address, 1), true)
}

test.serial('a Swarm network and a service span the nodes after init and join', async (t) => {
  await formCluster()
  t.regex(await midonet(1, 'cluster status'), /m1[\s\S]*m2|m2[\s\S]*m1/)
  await checkSwarmNetwork(t, 'net', '10.110.0.0/24')
  await swarm.leader.sleeper('client', 'net')
  await createWeb(swarm, 'web', '--replicas', '2')
  const tasks = await tasksOf(swarm.leader, 'web')
  await eventually(t, () => answersAt(swarm.leader, 'web', 2), tasks, swarmMs)
})

test.serial('the first node attaches to the network that the second one brought', async (t) => {
  await formCluster()
  t.regex(await midonet(0, 'network attach shop'), /^Attached/)
  await swarm.leader.sleeper('late', 'shop')
  const address = await swarm.machine(1).address('early', 'shop')
  await eventually(t, () => swarm.leader.reaches('late', address, 1), true)
})

test.serial("etcd ends with the voter's plugin, and returns with its data", async (t) => {
  await formCluster()
  const etcd = async () => (await swarm.leader.run('pgrep', '-x', 'etcd')).stdout
  t.not(await etcd(), '')
  await swarm.leader.mustDocker('plugin', 'disable', '--force', pluginName)
  await eventually(t, etcd, '')
  await enablePlugin(swarm.leader)
  await waitFor('a quorum', () => midonet(1, 'cluster status').then(() => true, String), true)
  t.true((await swarm.leader.objects('bridge')).some(({ name }) => name === 'shop'))
  await checkSwarmNetwork(t, 'again', '10.111.0.0/24')
})

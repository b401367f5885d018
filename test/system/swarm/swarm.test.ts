/** Networks, services and published ports of a Swarm with the managed plugin: two nodes, and three in the long run. */
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { command } from '../../bench/connection-pairs.ts'
import { isLong } from '../../effort.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { SwarmMachines, swarmMs } from '../../lab/docker/swarm-machines.ts'
import {
  activeMembers,
  answersAt,
  answersAtPort,
  askWeb,
  createService,
  createWeb,
  failuresWhile,
  lookUpName,
  mirror,
  noAnswer,
  tasksOf,
  vipOf,
  web,
} from '../../lab/docker/swarm-web.ts'
import { type Engine, hostAddress, outsideAddress } from '../../lab/engine.ts'
import { assertEchoes, Sockets } from '../../lab/traffic/sockets.ts'
import { eventually, waitFor } from '../../wait.ts'

const nodes = isLong ? ['m1', 'm2', 'm3'] : ['m1', 'm2']
const update = ['service', 'update', '--detach', '--quiet', '--no-resolve-image']
/** The web server ignores SIGTERM, so a task keeps serving for this long after Swarm stops it. */
const longGrace = ['--stop-grace-period', '10s']

let swarm: SwarmMachines

test.before(async () => {
  swarm = await SwarmMachines.open(builtPlugin(), nodes.length)
})

test.afterEach.always(async (t) => {
  if (!t.passed) t.log(swarm.log())
  await swarm.clear()
  await waitFor('an empty topology', () => swarm.leftovers(), [], swarmMs)
})

test.after.always(() => swarm?.close())

/** Creates the network `net`, with the container `client` on the first node. */
async function createClient(): Promise<void> {
  await swarm.createNetwork('net', '10.110.0.0/24')
  await swarm.leader.sleeper('client', 'net')
}

const nodesOf = (tasks: readonly string[]) => [...new Set(tasks.map((task) => task.split('-')[0]))]

/** Asserts that a service has this many tasks, spread over all nodes, and that its name leads to exactly those. */
async function assertBalanced(t: ExecutionContext, service: string, count: number): Promise<void> {
  await eventually(t, () => activeMembers(swarm.leader), count, swarmMs)
  const tasks = await tasksOf(swarm.leader, service)
  t.is(tasks.length, count)
  t.deepEqual(nodesOf(tasks), nodes)
  await eventually(t, () => answersAt(swarm.leader, service, count), tasks)
}

/** The sorted answers of the addresses that a name resolves to. */
async function answersByName(name: string): Promise<readonly string[]> {
  const addresses = await lookUpName(swarm.leader, name)
  return (await Promise.all(addresses.map((address) => askWeb(swarm.leader, address)))).sort()
}

async function drain(index: number, service: string): Promise<void> {
  await swarm.leader.mustDocker('node', 'update', '--availability', 'drain', `m${index + 1}`)
  const running = () => swarm.machine(index).mustDocker('ps', '-q', '-f', `name=${service}`)
  await waitFor('the drained node to stop its tasks', running, '', swarmMs)
  await swarm.converged(service)
}

test.serial('containers on all nodes share an attachable network', async (t) => {
  await swarm.createNetwork('net', '10.110.0.0/24')
  t.is(await swarm.count('network'), 0, 'the first node that uses a network stores it')
  for (const engine of swarm.engines) await engine.sleeper('client', 'net')
  await eventually(t, () => swarm.count('endpoint'), nodes.length)
  t.is(await swarm.count('network'), 1)
  for (const engine of swarm.engines) t.true(await engine.reaches('client', outsideAddress))
  for (const engine of swarm.engines.slice(1))
    t.true(await swarm.leader.reaches('client', await engine.address('client', 'net')))
})

test.serial('a service is found by name, and its VIP follows the tasks as it scales', async (t) => {
  await createClient()
  await createWeb(swarm, 'web', '--replicas', String(nodes.length))
  const address = await vipOf(swarm.leader, 'web')
  await eventually(t, () => lookUpName(swarm.leader, 'web'), [address])
  await assertBalanced(t, 'web', nodes.length)
  for (const count of [nodes.length + 2, nodes.length]) {
    await swarm.leader.mustDocker('service', 'scale', '--detach', `web=${count}`)
    await assertBalanced(t, 'web', count)
    await eventually(t, () => swarm.count('poolMember'), count, swarmMs)
  }
})

test.serial(
  "a port published in ingress mode shows the client's address on all nodes",
  async (t) => {
    await swarm.createNetwork('net', '10.110.0.0/24')
    // The first node has no task, so it must forward to the others.
    const where = ['--replicas', '2', '--constraint', 'node.hostname!=m1', '--publish', '8082:80']
    await createService(swarm.leader, 'all', mirror, '--network', 'net', ...where)
    await swarm.converged('all')
    // Docker's own routing mesh answers at first, and hides the client's address.
    const answers = (await tasksOf(swarm.leader, 'all')).map((task) => `${task} ${outsideAddress}`)
    for (const engine of swarm.engines)
      await eventually(t, () => answersAtPort(engine, 8082, 2), answers)
    await swarm.leader.mustDocker(...update, '--publish-rm', '80', 'all')
    for (const engine of swarm.engines)
      await eventually(t, () => answersAtPort(engine, 8082, 2), [noAnswer])
  },
)

test.serial('nothing is left of a removed service and a removed network', async (t) => {
  await createClient()
  await createWeb(swarm, 'web', '--replicas', String(nodes.length), '--publish', '8083:80')
  await eventually(t, () => activeMembers(swarm.leader), nodes.length)
  const inUse = (await swarm.leftovers()).join('\n')
  for (const pattern of [/^vip /m, /^m2: mn/m, /^m1: chain from_mu/m]) t.regex(inUse, pattern)
  await swarm.leader.mustDocker('service', 'rm', 'web')
  const balancing = ['vip', 'poolMember', 'balancerPool', 'loadBalancer']
  await eventually(t, () => Promise.all(balancing.map((kind) => swarm.count(kind))), [0, 0, 0, 0])
  await swarm.clear()
  await eventually(t, () => swarm.leftovers(), [], swarmMs)
})

if (isLong) {
  test.serial(
    'with dnsrr the name resolves to every task, also after a node is drained',
    async (t) => {
      await createClient()
      await createWeb(swarm, 'round', '--replicas', '3', '--endpoint-mode', 'dnsrr')
      const before = await tasksOf(swarm.leader, 'round')
      t.deepEqual(nodesOf(before), nodes)
      await eventually(t, () => answersByName('round'), before)
      await drain(2, 'round')
      const after = await tasksOf(swarm.leader, 'round')
      t.deepEqual(nodesOf(after), ['m1', 'm2'])
      await eventually(t, () => answersByName('round'), after)
    },
  )

  test.serial('no connection to a VIP fails during a rolling update', async (t) => {
    await createClient()
    await createWeb(swarm, 'web', '--replicas', '4', ...longGrace)
    await assertBalanced(t, 'web', 4)
    const failures = await failuresWhile(swarm.leader, 'web', async () => {
      const order = ['--update-order', 'start-first', '--update-parallelism', '2']
      await swarm.leader.mustDocker(...update, '--force', ...order, 'web')
      const format = '{{if .UpdateStatus}}{{.UpdateStatus.State}}{{end}}'
      const state = () => swarm.leader.mustDocker('service', 'inspect', '-f', format, 'web')
      await eventually(t, state, 'completed', swarmMs)
      await eventually(t, () => swarm.count('poolMember'), 4, swarmMs)
    })
    t.is(failures, 0)
  })

  test.serial('no connection to a VIP fails while a node is drained', async (t) => {
    await createClient()
    await createWeb(swarm, 'web', '--replicas', '4', ...longGrace)
    await assertBalanced(t, 'web', 4)
    t.is(await failuresWhile(swarm.leader, 'web', () => drain(2, 'web')), 0)
  })

  test.serial('a task gets connections only once it is healthy', async (t) => {
    const { leader } = swarm
    await createClient()
    const check = ['--health-cmd', 'test -f /tmp/well', '--health-interval', '1s']
    const where = ['--network', 'net', '--constraint', 'node.hostname==m1']
    await createService(leader, 'ill', web, ...where, ...check, '--health-retries', '1000')
    // Docker's DNS knows a service only while a task is healthy.
    const address = await vipOf(leader, 'ill')
    const states = async () => (await leader.objects('poolMember')).map(({ status }) => status)
    await eventually(t, states, ['inactive'])
    const id = await eventually(t, () => leader.mustDocker('ps', '-q', '-f', 'name=ill.1'), /\w/)
    const own = await leader.address(id, 'net')
    await eventually(t, () => askWeb(leader, own), 'm1-1')
    t.is(await askWeb(leader, address), noAnswer)
    await leader.mustDocker('exec', id, 'touch', '/tmp/well')
    await eventually(t, () => askWeb(leader, address), 'm1-1')
  })

  test.serial('an internal network has VIPs', async (t) => {
    await swarm.createNetwork('net', '10.110.0.0/24', '--internal')
    await swarm.leader.sleeper('client', 'net')
    await createWeb(swarm, 'inner', '--replicas', '3')
    await assertBalanced(t, 'inner', 3)
  })

  test.serial(
    "a port published in host mode shows the client's address on the task's node only",
    async (t) => {
      await swarm.createNetwork('net', '10.110.0.0/24')
      const where = ['--network', 'net', '--constraint', 'node.hostname==m3']
      const publish = ['--publish', 'mode=host,target=80,published=8081']
      await createService(swarm.leader, 'near', mirror, ...where, ...publish)
      await swarm.converged('near')
      await eventually(t, () => answersAtPort(swarm.machine(2), 8081, 1), [
        `m3-1 ${outsideAddress}`,
      ])
      t.deepEqual(await answersAtPort(swarm.leader, 8081, 1), [noAnswer])
    },
  )

  test.serial('every node names the security group that denies a service', async (t) => {
    const { engines, leader } = swarm
    await createClient()
    await command(leader, ['chain create name store'])
    t.teardown(async () => {
      await swarm.clear()
      const remove = async () => (await leader.midonet('cli', '-e', 'delete chain store')).stderr
      await waitFor('the group to be unused', remove, /^removed chain /)
    })
    const label = ['--container-label', 'org.midonet.security-groups=store']
    await createWeb(swarm, 'shut', '--mode', 'global', '--endpoint-mode', 'dnsrr', ...label)
    for (const engine of engines) {
      const trace = async () => (await engine.midonet('trace', 'client', 'shut:80')).stdout
      await eventually(
        t,
        trace,
        /^client cannot reach shut:80: security group store accepts nothing/,
      )
    }
    await eventually(t, () => answersByName('shut'), [noAnswer, noAnswer, noAnswer])
    const dropped = async () => (await swarm.machine(1).midonet('flows', '--dropped')).stdout
    await eventually(t, dropped, /client +shut\.\S+ +tcp 80 .*security group store/)
  })

  test.serial(
    'the plugin resolves names on a network that engines share without Swarm',
    async (t) => {
      const options = ['--ipam-driver', 'midonet', '--subnet', '10.111.0.0/24']
      for (const [index, engine] of swarm.engines.slice(0, 2).entries()) {
        const create = ['network', 'create', '-d', 'midonet', '-o', 'org.midonet.bridge=plain']
        await engine.mustDocker(...create, ...options, 'plain')
        t.teardown(async () => {
          await engine.docker('rm', '-f', `plain${index}`)
          await engine.mustDocker('network', 'rm', 'plain')
        })
        await engine.sleeper(`plain${index}`, 'plain', '--ip', `10.111.0.1${index}`)
      }
      const answer = async () => (await swarm.leader.exec('plain0', 'nslookup', 'plain1.')).stdout
      await eventually(t, answer, /10\.111\.0\.11/)
    },
  )
}

test.serial('tasks and their open connections to a VIP do not need the agents', async (t) => {
  await createClient()
  const publish = ['--publish', 'mode=host,target=81,published=8081']
  await createWeb(swarm, 'web', '--mode', 'global', ...publish)
  await assertBalanced(t, 'web', nodes.length)
  const socketsOf = async (engine: Engine, name: string) => {
    const sockets = new Sockets(await engine.namespaceOf(name))
    t.teardown(() => sockets.close())
    await sockets.serve(81)
    return sockets
  }
  const client = await socketsOf(swarm.leader, 'client')
  const machines = await Promise.all(
    swarm.engines.map(async (engine) => {
      const id = await engine.mustDocker('ps', '-q', '-f', 'name=web')
      const [task, outside] = [await socketsOf(engine, id), await socketsOf(engine, 'outside')]
      return { task, outside, address: await engine.address(id, 'net') }
    }),
  )
  const vip = await vipOf(swarm.leader, 'web')
  const clients = [client, ...machines.map(({ task }) => task)].flatMap((sockets) => [
    sockets,
    sockets,
    sockets,
  ])
  const idle = await Promise.all(clients.map((sockets) => sockets.connect(vip, 81)))
  await assertEchoes(t, idle)
  // A new pool member changes the flows of those connections.
  await createWeb(swarm, 'later', '--replicas', '1')
  await eventually(t, () => activeMembers(swarm.leader), nodes.length + 1, swarmMs)
  for (const engine of swarm.engines) await waitForPreparation(engine)

  await Promise.all(swarm.engines.map((engine) => engine.signalPlugin('STOP')))
  try {
    const echoed = await Promise.all(idle.map((talk) => talk.echoes(undefined, 10_000)))
    t.deepEqual(
      echoed,
      idle.map(() => true),
    )
    for (const { task, outside } of machines) {
      await t.notThrowsAsync(task.connect(outsideAddress, 81, 0, 10_000), 'egress')
      await t.notThrowsAsync(outside.connect(hostAddress, 8081, 0, 10_000), 'a published port')
      for (const { address } of machines)
        await t.notThrowsAsync(task.connect(address, 81, 0, 10_000), address)
    }
  } finally {
    await Promise.all(swarm.engines.map((engine) => engine.signalPlugin('CONT')))
  }
})

/** Waits until an agent has had the same number of flows for a second. */
async function waitForPreparation(engine: Engine): Promise<void> {
  const flows = async () => (await engine.status()).forwarding?.forwarder?.flows
  const isQuiet = async () => (await flows()) === (await sleep(1_000).then(flows))
  await waitFor('the end of preparation', isQuiet, true)
}

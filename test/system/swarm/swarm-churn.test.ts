/**
 * A soak test of random operations on a three-node Swarm with the managed plugin, while its daemons and
 * agents crash. Afterwards services must still work, and removing everything must leak nothing.
 */

import { once } from 'node:events'
import { setTimeout as sleep } from 'node:timers/promises'
import test, { type ExecutionContext } from 'ava'
import { seed, soakMs } from '../../effort.ts'
import { builtPlugin } from '../../lab/docker/built-plugin.ts'
import { pluginName } from '../../lab/docker/plugin-machine.ts'
import { listNetworks, SwarmMachines } from '../../lab/docker/swarm-machines.ts'
import { answersAt, createWeb, tasksOf, vipOf, web } from '../../lab/docker/swarm-web.ts'
import { type Engine, EngineError, image } from '../../lab/engine.ts'
import { lasting } from '../../lab/history/lasting.ts'
import { type Random, randomOf } from '../../lab/random.ts'
import { eventually, waitFor } from '../../wait.ts'

/** Operations under way at one time. */
const width = 8
/** The number of rounds between two faults. */
const disturbEvery = 6
/** Docker takes 20 seconds until it answers without a leader. */
const leaderlessMs = 35_000
/** The time for creating objects that the snapshot lacks, and for the agents to notice their loss. */
const restoredMs = 5_000
/** The time for several reads of each list. */
const shortMs = 15_000
const shortDocker = new URL('../../lab/programs/short-docker.js', import.meta.url).pathname
/** The time limit for all pending operations to complete. */
const settledMs = 240_000
/** The time after which a node no longer removes its copy of a network. It exceeds Docker's retries of a plugin. */
const staleMs = 45_000

const networks = ['net0', 'net1', 'net2', 'net3']
const services = ['svc0', 'svc1', 'svc2', 'svc3']
const containers = ['box0', 'box1', 'box2']

let swarm: SwarmMachines

test.before(async (t) => {
  t.timeout(240_000)
  swarm = await SwarmMachines.open(builtPlugin())
})

test.after.always(async () => {
  await swarm?.close()
})

type Operation = (random: Random) => readonly string[]

const network = (random: Random) => random.pick(networks) ?? ''
const service = (random: Random) => random.pick(services) ?? ''
const container = (random: Random) => random.pick(containers) ?? ''

/** The operations, each run on a random node. They are allowed to fail, because a bug shows as a leak. */
const kinds: readonly Operation[] = [
  createNetwork,
  createNetwork,
  (random) => ['network', 'rm', network(random)],
  ...Array(3).fill(run),
  (random) => ['rm', '-f', container(random)],
  (random) => ['rm', '-f', container(random)],
  (random) => ['restart', '-t', '0', container(random)],
  (random) => ['stop', '-t', '0', container(random)],
  (random) => ['start', container(random)],
  (random) => ['kill', container(random)],
  (random) => ['network', 'connect', network(random), container(random)],
  (random) => ['network', 'disconnect', '-f', network(random), container(random)],
  createService,
  createService,
  createService,
  (random) => ['service', 'scale', '--detach', `${service(random)}=${random.below(6)}`],
  (random) => ['service', 'scale', '--detach', `${service(random)}=${1 + random.below(4)}`],
  (random) => ['service', 'update', ...unseen, '--force', service(random)],
  (random) => ['service', 'update', ...unseen, '--network-add', network(random), service(random)],
  (random) => ['service', 'update', ...unseen, '--network-rm', network(random), service(random)],
  (random) => ['service', 'rm', service(random)],
  (random) => ['node', 'update', '--availability', random.pick(availability) ?? '', node(random)],
]

const unseen = ['--detach', '--quiet', '--no-resolve-image'] as const
const availability = ['active', 'active', 'drain'] as const
const node = (random: Random) => `m${1 + random.below(3)}`

/** Creates a network. One variant is internal, and one gets its subnet from Swarm. */
function createNetwork(random: Random): readonly string[] {
  const name = network(random)
  const number = networks.indexOf(name)
  const subnet = number === 3 ? [] : ['--subnet', `10.11${number}.0.0/24`]
  const way = number === 2 ? ['--internal'] : []
  return ['network', 'create', '--driver', pluginName, '--attachable', ...subnet, ...way, name]
}

function run(random: Random): readonly string[] {
  const options = ['--name', container(random), '--network', network(random)]
  if (random.below(4) === 0) options.push('-p', `${8000 + random.below(3)}:80`)
  const seconds = random.below(5) === 0 ? '0.3' : '100000'
  return ['run', '-d', '--stop-timeout', '1', ...options, image, 'sleep', seconds]
}

function createService(random: Random): readonly string[] {
  const options = ['--name', service(random), '--network', network(random)]
  if (random.below(4) === 0) options.push('--network', network(random))
  options.push('--replicas', String(1 + random.below(4)))
  const way = random.below(6)
  if (way < 2) options.push('--endpoint-mode', 'dnsrr')
  else if (way === 2) options.push('--publish', `mode=host,target=80,published=${port(random)}`)
  else if (way === 3) options.push('--publish', `${port(random) + 100}:80`)
  const quick = ['--restart-delay', '200ms', '--stop-grace-period', '1s']
  const words = random.below(5) === 0 ? ['sleep', '2'] : web
  return ['service', 'create', ...unseen, ...quick, ...options, image, ...words]
}

const port = (random: Random) => 8100 + random.below(3)

interface Report {
  readonly done: boolean
  readonly line: string
  /** Docker's error output. */
  readonly error: string
}

async function operate(random: Random): Promise<Report> {
  const index = random.below(3)
  const args = random.pick(kinds)?.(random) ?? []
  const { code, stderr } = await swarm.machine(index).docker(...args)
  // Docker's forced removal succeeds for a missing object.
  const done = code === 0 && !stderr.includes('No such')
  const error = stderr.trim()
  return { done, line: `m${index + 1}: docker ${args.join(' ')}: ${code} ${error}`, error }
}

/** The faults of one node while the others keep running. Each sleep is the duration of a fault. */
const deaths = {
  async 'the agent is killed'(engine: Engine) {
    const id = await engine.mustDocker('plugin', 'inspect', '-f', '{{.Id}}', pluginName)
    const root = '/run/docker/runtime-runc/plugins.moby'
    const { stdout } = await engine.run('runc', '--root', root, 'state', id)
    await engine.run('kill', '-9', String(JSON.parse(stdout).pid))
  },
  async 'Docker is killed'(engine: Engine) {
    await engine.stopDocker('KILL')
    await engine.startDocker()
  },
  async 'Docker is restarted'(engine: Engine) {
    await engine.stopDocker()
    await engine.startDocker()
  },
  async 'the plugin is disabled for a while'(engine: Engine) {
    await engine.docker('plugin', 'disable', '--force', pluginName)
    await sleep(1_000)
    await engine.mustDocker('plugin', 'enable', pluginName)
  },
  async 'the others lose their Docker, and so the Swarm its leader'(engine: Engine) {
    const others = swarm.engines.filter((host) => host !== engine)
    await Promise.all(others.map((engine) => engine.stopDocker('KILL')))
    await sleep(leaderlessMs)
    await Promise.all(others.map((engine) => engine.startDocker()))
  },
  async 'etcd is restored from a snapshot'() {
    const file = swarm.store.save()
    await sleep(restoredMs)
    await swarm.store.restore(file)
    // The agents may pause a large deletion, which is then confirmed.
    await sleep(restoredMs)
    await Promise.all(swarm.engines.map((engine) => engine.midonet('repair', '--confirm')))
  },
  async 'Docker returns incomplete lists'(engine: Engine) {
    const short = engine.spawn(process.execPath, shortDocker)
    const ended = once(short, 'exit')
    await Promise.race([once(short.stdout ?? short, 'data'), ended])
    await sleep(shortMs)
    short.stdin?.end()
    await ended
  },
} as const

async function disturb(random: Random): Promise<Report> {
  const index = random.below(3)
  const [what, happen] = random.pick(Object.entries(deaths)) ?? ['', async () => undefined]
  await happen(swarm.machine(index))
  await waitUntilHealthy(index, `after "${what}"`)
  return { done: true, line: `m${index + 1}: ${what}`, error: '' }
}

/**
 * SwarmKit's orchestrator in Docker 20.10 can panic while it removes the tasks of a service. Starts such a daemon
 * again, as systemd would. It leaves a daemon that has crashed for another reason stopped.
 */
async function restartAfterPanic(): Promise<Report[]> {
  const reports: Report[] = []
  for (const [index, engine] of swarm.engines.entries()) {
    if (!engine.log('dockerd').includes('orchestrator.SetServiceTasksRemove')) continue
    await engine.run('rm', '-f', '/run/docker.pid')
    await engine.startDocker()
    await waitUntilHealthy(index, 'after a panic of SwarmKit')
    reports.push({ done: true, line: `m${index + 1}: SwarmKit has panicked`, error: '' })
  }
  return reports
}

/** Waits until a machine is in the Swarm and has an agent that is ready. */
async function waitUntilHealthy(index: number, when: string): Promise<void> {
  const engine = swarm.machine(index)
  const health = async () => ({
    swarmError: (await engine.docker('node', 'ls')).stderr,
    plugin: (await engine.docker('plugin', 'inspect', '-f', '{{.Enabled}}', pluginName)).stdout,
    agent: await engine
      .status()
      .then(({ ready, problems }) => (ready ? 'ready' : problems), String),
  })
  const healthy = { swarmError: '', plugin: 'true\n', agent: 'ready' }
  await waitFor(`m${index + 1} ${when}`, health, healthy, settledMs)
}

/** Runs rounds of operations for the duration of a soak, and at least until the first fault. */
async function churn(random: Random, reports: Report[]): Promise<void> {
  const end = performance.now() + soakMs
  for (let round = 1; round <= disturbEvery || performance.now() < end; round++) {
    // The seeds are drawn before the operations run, so that a run is reproducible.
    const seeds = Array.from({ length: width }, () => randomOf(random.below(2 ** 31)))
    const death = round % disturbEvery === 0 ? [disturb(randomOf(random.below(2 ** 31)))] : []
    reports.push(...(await Promise.all([...seeds.map(operate), ...death])))
    reports.push(...(await restartAfterPanic()))
  }
}

/** The flows in the datapaths of all machines. */
async function flows(): Promise<readonly string[]> {
  const found: string[] = []
  for (const [index, engine] of swarm.engines.entries()) {
    const { code, stdout, stderr } = await engine.midonet('dpctl', 'dump-flows')
    if (code !== 0) throw new EngineError(`m${index + 1}: ${stderr}`)
    found.push(...(stdout.match(/.+/g) ?? []).map((flow) => `m${index + 1}: ${flow}`))
  }
  return found
}

/**
 * A start fails with "network ID not found" if the node removes its copy of the network at that moment. Docker then
 * keeps the container's attachment, with the overlay driver too. It blocks the network until the node is removed.
 */
async function removeLeakedAttachments(t: ExecutionContext, reports: readonly Report[]) {
  for (const { line, error } of reports) {
    const [, id] = /daemon: network (\w{25}) not found/.exec(error) ?? []
    if (id === undefined) continue
    const [refusal] = await lasting(staleMs, async () => {
      const { stderr } = await swarm.leader.docker('network', 'rm', id)
      return stderr.includes('is in use by task') ? [stderr] : []
    })
    if (refusal === undefined) continue
    t.log(`the node rejoins the Swarm, because this has leaked an attachment: ${line}`)
    const index = Number(line[1]) - 1
    await swarm.rejoin(index)
    await waitUntilHealthy(index, 'after its second join')
  }
}

/**
 * A node can keep its copy of a network that the Swarm has removed, with the overlay driver too (docker/cli#5015).
 * Only a restart of Docker removes the copy. The agents must then remove their objects as for any other network.
 */
async function removeStaleNetworks(t: ExecutionContext): Promise<void> {
  for (const [index, engine] of swarm.engines.entries()) {
    const errors = await lasting(staleMs, async () => {
      const ids = (await engine.mustDocker(...listNetworks)).match(/\S+/g)
      return ids === null ? [] : [(await engine.docker('network', 'rm', ...ids)).stderr]
    })
    if (!errors.some((error) => /network \w+ not found/.test(error))) continue
    t.log(`m${index + 1} has kept a removed network, so its Docker is restarted: ${errors}`)
    await deaths['Docker is restarted'](engine)
    await waitUntilHealthy(index, 'after the restart for a removed network')
  }
}

async function assertNothingIsLeft(t: ExecutionContext): Promise<void> {
  for (const index of swarm.engines.keys()) await waitUntilHealthy(index, 'before the removal')
  await swarm.clear(settledMs)
  await eventually(t, () => swarm.leftovers(), [], settledMs)
  await eventually(t, flows, [], settledMs)
}

/** Asserts that a client on each machine reaches all tasks of a new service by its VIP. */
async function assertServes(t: ExecutionContext): Promise<void> {
  await swarm.createNetwork('net', '10.119.0.0/24')
  await createWeb(swarm, 'last', '--replicas', '6')
  const [address, tasks] = [await vipOf(swarm.leader, 'last'), await tasksOf(swarm.leader, 'last')]
  for (const engine of swarm.engines) {
    await engine.sleeper('client', 'net')
    await eventually(t, () => answersAt(engine, address, 6), tasks, settledMs)
  }
}

test.serial(`nothing is left after random operations and faults (seed ${seed})`, async (t) => {
  t.timeout(soakMs + 20 * 60_000)
  const reports: Report[] = []
  t.teardown(() => {
    if (!t.passed) t.log(reports.map(({ line }) => line).join('\n'), swarm.log())
  })
  await churn(randomOf(seed), reports)
  const done = reports.filter((report) => report.done && report.line.includes(': docker '))
  t.log(`${done.length} of ${reports.length} operations done`)
  t.log(reports.flatMap(({ line }) => (line.includes(': docker ') ? [] : line)).join('; '))
  t.not(done.length, 0)
  for (const index of swarm.engines.keys()) await waitUntilHealthy(index, 'after the operations')
  await swarm.clearWorkloads(settledMs)
  await removeLeakedAttachments(t, reports)
  await removeStaleNetworks(t)
  await assertNothingIsLeft(t)
  await assertServes(t)
  await assertNothingIsLeft(t)
  const faults = reports.filter(({ error }) => /midonet.*(internal|undefined|EINVAL)/is.test(error))
  t.deepEqual(faults, [])
})

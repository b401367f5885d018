/** The events of the history test, by name. Each draws its details from its own random numbers. */

import { setTimeout as sleep } from 'node:timers/promises'
import Docker from 'dockerode'
import { type Engine, EngineError } from '../engine.ts'
import type { Random } from '../random.ts'
import { balancerObjects } from '../stage/balancer.ts'
import {
  choose,
  containerNameOf,
  dockerNameOf,
  drawList,
  drawService,
  isBridge,
  type Network,
  namesOf,
  networkOf,
  networksOf,
  type Service,
  subnetsOf,
  withNewLists,
  withService,
} from './application.ts'
import type { Container, Inspected } from './containers.ts'
import { type Invariants, recoveryMs } from './invariants.ts'
import { lasting } from './lasting.ts'
import { hourMs, type Machine, servers } from './machine.ts'
import { pathsThrough } from './paths.ts'
import { listCommands, referToLists } from './stored-lists.ts'
import type { World } from './world.ts'

export interface Scene {
  readonly world: World
  /** The host that the event affects, unless it concerns a container or the whole application. */
  readonly machine: Machine
  readonly invariants: Invariants
  readonly random: Random
}

/** A command of the user. It can be repeated after a fault has made it fail. */
export type Command = () => Promise<unknown>
export type Event = (scene: Scene) => Promise<unknown>

const data = '/var/lib/midonet'
const anyService = ({ world, random }: Scene) => choose(random, world.application.services)

function setServices({ world }: Scene, services: readonly Service[]): Command {
  world.application = { ...world.application, services }
  return () => world.up()
}

function editService(scene: Scene, edit: (service: Service) => Service): Command {
  const chosen = anyService(scene)
  const { services } = scene.world.application
  return setServices(
    scene,
    services.map((service) => (service === chosen ? edit(service) : service)),
  )
}

function editNetwork(scene: Scene, edit: (network: Network) => Partial<Network>): Command {
  const { world, random } = scene
  const chosen = choose(random, Object.keys(anyService(scene).networks))
  const networks = world.application.networks.map((network) =>
    network.name === chosen ? { ...network, ...edit(network) } : network,
  )
  world.application = { ...world.application, networks }
  return () => world.up()
}

/** Returns a command for one running container. None may run if no service has a restart policy. */
function withContainer(
  { world, random }: Scene,
  make: (container: Container, engine: Engine) => Command,
): Command {
  const container = random.pick(world.containers)
  return container === undefined
    ? () => world.up()
    : make(container, world.machine(container.host).engine)
}

function reconnect(scene: Scene, container: Container, engine: Engine): Command {
  const { world, invariants, random } = scene
  const service = world.application.services.find(({ name }) => name === container.service)
  if (service === undefined) return () => world.up()
  const { networks, bridges = [] } = world.application
  const own = [...networks, ...bridges].filter(({ name }) => networksOf(service).includes(name))
  const chosen = choose(random, own)
  const network = dockerNameOf(chosen)
  const { [chosen.name]: _, ...remaining } = service.networks
  const alias = random.below(2) === 0 ? [] : ['--alias', container.service]
  return async () => {
    // The connections of a container end with its interface, as on any driver.
    invariants.forget(({ client, server }) =>
      [client.container, server.container].includes(container),
    )
    // A container that has left a network no longer asks for its list there.
    invariants.tolerate(withService(world.application, { ...service, networks: remaining }))
    // A repetition may find the container disconnected.
    await engine.docker('network', 'disconnect', network, container.id)
    await engine.mustDocker('network', 'connect', ...alias, network, container.id)
  }
}

/** Replaces a container with a copy of what `docker inspect` shows, as Watchtower does. */
async function update({ id }: Container, engine: Engine): Promise<void> {
  const client = new Docker({ socketPath: `/proc/${engine.pid}/root/run/docker.sock` })
  const old = await engine.askDocker<Inspected>(`/containers/${id}/json`)
  const name = old.Name.slice(1)
  const { NetworkMode: first } = old.HostConfig
  const settingsOn = (network: string) => {
    const { Aliases, DriverOpts } = old.NetworkSettings.Networks[network] ?? {}
    return { Aliases: Aliases ?? [], DriverOpts: DriverOpts ?? {} }
  }
  await engine.mustDocker('rm', '--force', id)
  await client.createContainer({
    ...old.Config,
    name,
    MacAddress: old.NetworkSettings.Networks[first]?.MacAddress,
    HostConfig: old.HostConfig,
    NetworkingConfig: { EndpointsConfig: { [first]: settingsOn(first) } },
  })
  for (const network of Object.keys(old.NetworkSettings.Networks).filter(
    (network) => network !== first,
  ))
    await client
      .getNetwork(network)
      .connect({ Container: name, EndpointConfig: settingsOn(network) })
  await engine.mustDocker('start', name)
}

/** What a user does. Each function edits the application if necessary, and returns the command to run. */
const commands = {
  ...listCommands,
  'edit-lists': (scene) =>
    editService(scene, (service) => withNewLists(scene.random, scene.world.application, service)),
  'move-service': (scene) =>
    editService(scene, ({ name }) => {
      const { random, world } = scene
      const moved = drawService(random, world.application, Number(name.slice(1)))
      return withNewLists(random, world.application, moved)
    }),
  'add-service'(scene) {
    const { application } = scene.world
    const numbers = application.services.map(({ name }) => Number(name.slice(1)))
    const free = Array.from({ length: 10 }, (_, at) => at).find(
      (number) => !numbers.includes(number),
    )
    if (free === undefined) return () => scene.world.up()
    const added = drawService(scene.random, application, free)
    return setServices(scene, [
      ...application.services,
      withNewLists(scene.random, application, added),
    ])
  },
  'remove-service'(scene) {
    const { services } = scene.world.application
    const chosen = anyService(scene)
    return setServices(
      scene,
      services.filter((service) => service !== chosen || services.length <= 3),
    )
  },
  scale: (scene) =>
    editService(scene, (service) => ({
      ...service,
      replicas: service.published || service.isNamed ? 1 : (service.replicas % 3) + 1,
    })),
  'change-mtu': (scene) => editNetwork(scene, ({ mtu }) => ({ mtu: mtu === 1500 ? 1400 : 1500 })),
  'toggle-observe': (scene) =>
    editNetwork(scene, ({ isObserved }) => ({ isObserved: !isObserved })),
  'change-default-list': (scene) =>
    editNetwork(scene, (network) => {
      const direction = choose(scene.random, ['ingress', 'egress'])
      const list = drawList(scene.random, scene.world.application, direction, network)
      return { [direction]: network[direction] ? undefined : list }
    }),
  'compose-restart'(scene) {
    const { name } = anyService(scene)
    return () => scene.world.composeOn(scene.world.machineOf(name), 'restart', name)
  },
  'stop-and-start':
    ({ world }) =>
    async () => {
      await world.compose('stop')
      await world.compose('start')
    },
  'down-and-up':
    ({ world }) =>
    async () => {
      await world.compose('down')
      await world.up()
    },
  'docker-restart': (scene) =>
    withContainer(scene, (container, engine) => () => engine.mustDocker('restart', container.id)),
  reconnect: (scene) =>
    withContainer(scene, (container, engine) => reconnect(scene, container, engine)),
  rename: (scene) =>
    withContainer(scene, (container, engine) => async () => {
      const [, , renamed] = namesOf(container.service)
      const number = container.inspected?.Config.Labels['com.docker.compose.container-number']
      scene.invariants.expectRenaming(container)
      const service = scene.world.application.services.find(
        ({ name }) => name === container.service,
      )
      const name =
        container.name === renamed && service ? containerNameOf(service, number) : renamed
      const { code, stderr } = await engine.docker('rename', container.id, name)
      // Another replica may have the name.
      if (code !== 0 && !stderr.includes('already in use')) throw new EngineError(stderr)
    }),
} satisfies Record<string, (scene: Scene) => Command>

/**
 * Runs a random command during a fault, which `end` ends. The user repeats a command that the fault has made fail.
 * The agent has the usual time to recover, because it notices free disk space, for example, only periodically.
 */
async function overlap(scene: Scene, end: () => Promise<unknown>): Promise<void> {
  const command = choose(scene.random, Object.values(commands))(scene)
  const attempt = () =>
    command().then(
      (): string[] => [],
      (error) => [String(error)],
    )
  const first = attempt()
  await sleep(500 + scene.random.below(3_000))
  await end()
  if ((await first).length === 0) return
  const [failure] = await lasting(recoveryMs, attempt)
  if (failure !== undefined) throw new EngineError(failure)
}

/** Stops or pauses the agent, and returns the function that brings it back. */
export async function interruptAgent(
  machine: Machine,
  signal: 'TERM' | 'KILL' | 'STOP',
): Promise<Command> {
  await (signal === 'STOP' ? machine.engine.signalAgent(signal) : machine.engine.stopAgent(signal))
  return () => (signal === 'STOP' ? machine.engine.signalAgent('CONT') : machine.startAgent())
}

export const signals = ['TERM', 'KILL', 'STOP'] as const

async function outage(
  { machine, invariants }: Scene,
  signal: (typeof signals)[number],
  ms = 0,
  machines: readonly Machine[] = [machine],
) {
  for (const host of machines) await invariants.checkPreparation(host)
  const resumes = await Promise.all(machines.map((host) => interruptAgent(host, signal)))
  await sleep(ms)
  await Promise.all([invariants.checkIndependence(), invariants.checkSafety()])
  await Promise.all(resumes.map((resume) => resume()))
}

async function restartDocker({ machine, random }: Scene, hasLiveRestore: boolean): Promise<void> {
  // The setting of the running daemon decides whether it stops the containers.
  for (const _ of machine.hasLiveRestore === hasLiveRestore ? [1] : [1, 2]) {
    await machine.engine.stopDocker()
    machine.hasLostContainers ||= !machine.hasLiveRestore || !hasLiveRestore
    const isKilling = machine.hasLiveRestore && !hasLiveRestore
    machine.hasLiveRestore = hasLiveRestore
    await sleep(random.below(2_000))
    await machine.startDocker()
    machine.hasStoppedContainers ||= isKilling
  }
}

/** The agent learns of the new location from Docker, or is down until the next boot has begun. */
async function moveDataRoot(scene: Scene): Promise<void> {
  const { world, machine, random } = scene
  // Running containers would keep using the old directory.
  if (machine.hasLiveRestore) await restartDocker(scene, false)
  await machine.engine.stopDocker()
  await machine.moveDataRoot()
  if (random.below(2) === 0) return machine.startDocker()
  await world.reboot(machine)
  await boot(machine)
}

/** Docker finds the socket of the killed agent, and gets other errors than from a missing one. */
async function restartWithoutAgent({ machine, random }: Scene): Promise<void> {
  const steps = [() => machine.engine.stopAgent('KILL'), () => machine.engine.stopDocker()]
  for (const step of random.below(2) === 0 ? steps : steps.toReversed()) await step()
  machine.hasLostContainers ||= !machine.hasLiveRestore
  await boot(machine, random.below(2 * lateMs))
}

/** Docker has given up on a container after this time without the agent. */
export const lateMs = 20_000

/** Starts the agent and then Docker, or the agent `agentDelayMs` after Docker. */
export async function boot(machine: Machine, agentDelayMs?: number): Promise<void> {
  const agent = sleep(agentDelayMs ?? 0).then(() => machine.startAgent())
  if (agentDelayMs === undefined) await agent
  await Promise.all([machine.startDocker(), agent])
}

/** A script that kills a host's etcd, and waits until it has closed its files. */
export const killEtcd = `pid=$(cat /run/midonet/etcd.pid); kill -KILL $pid
  while [ -e /proc/$pid/fd/1 ]; do sleep 0.05; done`

async function failDns({ invariants }: Scene, fault: Invariants['dnsFault']): Promise<void> {
  invariants.dnsFault = fault
  await sleep(2 * hourMs)
  await invariants.checkRecovery()
  invariants.dnsFault = undefined
}

/** Puts a container behind VIPs on its network, for the duration of an outage of one agent or of all. */
async function balance(scene: Scene): Promise<void> {
  const { world, random, invariants } = scene
  const container = random.pick(
    world.containers.filter(({ gateway }) => gateway && !isBridge(world.application, gateway)),
  )
  if (container === undefined) return
  const { engine } = world.machine(container.host)
  const [subnet] = subnetsOf(container.gateway ?? '')
  const networks = await engine.objects('network')
  const router = String(
    networks.find((network) => JSON.stringify(network).includes(subnet))?.router,
  )
  const addresses = container.addresses.filter(
    (address) => networkOf(address) === container.gateway,
  )
  const members = addresses.sort().slice(0, 2)
  const vips = members.map((address) => address.replace(/\w+$/, '254'))
  const port = choose(random, [0, 80])
  const spec = {
    router,
    vips,
    members,
    port,
    published: { hostPort: 7999, port: 80 },
  }
  const objects = balancerObjects(spec)
  await engine.put(...objects)
  await world.synchronize()
  invariants.balanced = pathsThrough(world, container, spec)
  await invariants.checkRecovery()
  await outage(scene, 'STOP', 0, choose(random, [[scene.machine], world.machines]))
  // The open connections must also survive the return of the agents.
  await invariants.checkRecovery()
  invariants.balanced = []
  invariants.forget(({ vip }) => vip !== undefined)
  const operations = objects.toReversed().map(([kind, { id }]) => ({ op: 'delete', kind, id }))
  await engine.post('/v1/transaction', { operations })
}

const others = {
  'pool-in-outage': balance,
  async run({ world, invariants, random }) {
    const { name } = choose(random, world.application.services)
    const machine = world.machineOf(name)
    await world.composeOn(machine, 'run', '-d', '--name', 'one-off', '-e', 'ONE_OFF=1', name)
    await invariants.checkRecovery()
    await invariants.checkSafety()
    await machine.engine.mustDocker('rm', '--force', 'one-off')
  },
  update: (scene) => withContainer(scene, (container, engine) => () => update(container, engine))(),
  'restart-dockerd': (scene) => restartDocker(scene, false),
  'live-restore': (scene) => restartDocker(scene, true),
  'move-data-root': moveDataRoot,
  'restart-without-agent': restartWithoutAgent,
  async 'api-fault'(scene) {
    const setFaults = await scene.machine.relay()
    const action = choose(scene.random, ['error', 'reset', 'truncate', 'delay'])
    const path = choose(scene.random, ['.', '/containers', '/events', '/networks'])
    await setFaults([{ path, action, delayMs: 2_000 }])
    await overlap(scene, () => setFaults([]))
  },
  'stop-agent': (scene) => outage(scene, 'TERM'),
  'kill-agent': (scene) => outage(scene, 'KILL'),
  'pause-agent': (scene) => outage(scene, 'STOP'),
  // The outage outlasts the 30 seconds after which unused flows expire.
  'long-outage': (scene) => outage(scene, choose(scene.random, signals), 35_000),
  'command-in-outage': async (scene) =>
    overlap(scene, await interruptAgent(scene.machine, choose(scene.random, signals))),
  'kill-in-command': (scene) =>
    overlap(scene, async () => (await interruptAgent(scene.machine, 'KILL'))()),
  async 'boot-agent-first'({ world, machine }) {
    await world.reboot(machine)
    await boot(machine)
  },
  async 'boot-docker-first'({ world, machine, random }) {
    await world.reboot(machine)
    await boot(machine, random.below(4_000))
  },
  async 'boot-agent-late'({ world, machine, random }) {
    await world.reboot(machine)
    await boot(machine, lateMs + random.below(lateMs))
  },
  async 'step-clock'({ world, machine, random }) {
    const clock = await machine.clock()
    clock.set(choose(random, [-86_400, -3_600, 0, 3_600, 86_400]))
    await sleep(hourMs)
    // Certificates and tokens need the hosts of a cluster to agree on the time.
    if (world.isCluster) clock.set(0)
  },
  async 'full-disk'(scene) {
    const { world, machine } = scene
    const shell = async (script: string) => {
      const { code, stderr } = await machine.engine.run('sh', '-ec', script)
      if (code !== 0) throw new EngineError(`${script}: ${stderr}`)
    }
    // The agent's data moves to a small file system of the machine, and back so that it outlives a reboot.
    const move = async (mount: string) => {
      await machine.engine.stopAgent()
      if (world.isCluster) await shell(killEtcd)
      await shell(`cp -a ${data} /run/data; ${mount} ${data}; find ${data} -mindepth 1 -delete
        cp -a /run/data/. ${data}; rm -r /run/data`)
      await machine.startAgent()
    }
    // etcd allocates its log in advance.
    const size = world.isCluster ? '640M' : '16M'
    await move(`mount -t tmpfs -o size=${size} tmpfs`)
    await shell(`! head -c ${size} /dev/zero >${data}/filler`)
    await overlap(scene, () => shell(`rm ${data}/filler`))
    await scene.invariants.checkRecovery()
    await move('umount')
  },
  'two-hours': () => sleep(2 * hourMs),
  'one-day': () => sleep(24 * hourMs),
  async 'change-answer'({ world, random }) {
    const [name, addresses] = choose(random, Object.entries(servers))
    world.answers.set(name, addresses.find((address) => address !== world.answers.get(name)) ?? '')
    for (const { cache } of world.containers) cache.delete(name)
  },
  'dns-fails': (scene) => failDns(scene, 'fails'),
  'dns-silent': (scene) => failDns(scene, 'silent'),
} satisfies Record<string, Event>

/** The events that start the application. One of them is the first event of every history. */
const starts = {
  up: ({ world }) => world.up(),
  'up-with-lists': (scene) => referToLists(scene, true)(),
  // `npm test` has no Compose that passes the driver options of a service's network.
  create: ({ world }) => world.create(),
  async upgrade({ world, machine, invariants }) {
    // The release applies the labels also on an unfiltered MidoNet network.
    const services = world.application.services.map((service) => ({ ...service, unfiltered: [] }))
    world.application = { ...world.application, services }
    await world.up()
    // The clients resolve names and open connections, which must survive the upgrade.
    await invariants.tryAllowed()
    await machine.engine.stopAgent()
    machine.program = undefined
    await machine.startAgent()
  },
} satisfies Record<string, Event>

export type EventName = keyof typeof commands | keyof typeof others | keyof typeof starts

const commandEvents = Object.fromEntries(
  Object.entries(commands).map(([name, make]) => [name, (scene: Scene) => make(scene)()]),
) as Record<keyof typeof commands, Event>

export const events: Readonly<Record<EventName, Event>> = { ...commandEvents, ...others, ...starts }

/** The weights that differ from 4. Events that mostly wait are rare, so that a run covers more of the others. */
export const weights: Partial<Record<EventName, number>> = {
  up: 0,
  'up-with-lists': 0,
  create: 0,
  upgrade: 0,
  'edit-lists': 8,
  'list-set': 10,
  'list-add': 8,
  'list-remove': 10,
  'pool-in-outage': 10,
  'stop-agent': 6,
  'kill-agent': 6,
  // Only an outage shows what depends on the agent, and the traffic of the next event would hide it.
  'pause-agent': 40,
  'boot-agent-late': 2,
  'restart-without-agent': 3,
  'one-day': 1,
  'long-outage': 1,
  'dns-silent': 2,
  'full-disk': 2,
  'api-fault': 8,
  'command-in-outage': 6,
}

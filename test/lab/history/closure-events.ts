/**
 * The events of the history test in which a user's mistake would leave a container open. Each checks the state that
 * the mistake causes, and then corrects the mistake.
 */
import { setTimeout as sleep } from 'node:timers/promises'
import { EngineError } from '../engine.ts'
import {
  type Application,
  bridgeNames,
  choose,
  containerNameOf,
  type Direction,
  dockerNameOf,
  drawBridge,
  drawList,
  forAllNetworks,
  type Network,
  type Service,
  withNewLists,
  withService,
} from './application.ts'
import {
  composeFilesOf,
  containerCommandsOf,
  dnsOf,
  networkCommandOf,
  scaleFlagsOf,
  withoutOverride,
} from './definition.ts'
import { type Command, type Event, events, interruptAgent, type Scene, signals } from './events.ts'
import { asksForList, closedNetworksOf, isRefused } from './oracle.ts'

/** The containers that an event starts outside of Compose. The neighbor has no policy. */
const plain = { networks: {}, client: 'fresh', replicas: 1, restart: 'always' } as const
const visitor: Service = { ...plain, name: 's10' }
const neighbor: Service = { ...plain, name: 's11' }

const misspellings = [
  { direction: 'ingress', key: 'midonet.ingress' },
  { direction: 'egress', key: 'org.midnet.egress' },
  { direction: 'ingress', key: 'com.midonet.ingress' },
  { direction: 'egress', key: 'org.midonet.egres' },
] as const

/** Gives the oracle the next state of the application. The containers follow it one after the other. */
function expect({ world, invariants }: Scene, application: Application): void {
  invariants.tolerate(world.application)
  world.application = application
}

/** Ends the event at the first violation, so that the report has the state that has caused it. */
function stopAtViolation({ invariants }: Scene): void {
  if (invariants.violations.size > 0) throw new EngineError('the event was not completed')
}

async function checkSettled(scene: Scene): Promise<void> {
  stopAtViolation(scene)
  await scene.invariants.checkSettled()
  stopAtViolation(scene)
}

/** Chooses a service. Three of four ask for a list, if any does. */
function chooseService({ world, random }: Scene, from = world.application.services) {
  const isAsking = random.below(4) > 0
  const preferred = from.filter(({ name }) => asksForList(world.application, name) === isAsking)
  return random.pick(preferred) ?? random.pick(from)
}

const containersOf = ({ world }: Scene, { name }: Service) =>
  world.containers.filter(({ service }) => service === name)

/** Compose creates only the networks that a service uses. */
function usedNetworks({ world: { application } }: Scene): readonly Network[] {
  const { networks, services } = application
  return networks.filter(({ name }) => services.some((service) => name in service.networks))
}

/** Returns the application without the defaults of its networks, which the agent does not remember. */
function withoutDefaults(application: Application): Application {
  const networks = application.networks.map(({ ingress: _, egress: __, ...network }) => network)
  return { ...application, networks }
}

/** Runs a command that starts containers, and returns whether the driver has refused one. */
async function isRefusedBy(start: Command): Promise<boolean> {
  try {
    await start()
    return false
  } catch (error) {
    if (error instanceof EngineError && error.message.includes('midonet: ')) return true
    throw error
  }
}

/** Runs a start that must fail. The packets of a container that starts nevertheless are judged first. */
async function checkRefusal(scene: Scene, { name }: Service, start: Command): Promise<void> {
  const wasRefused = await isRefusedBy(start)
  await scene.invariants.checkSafety()
  if (!wasRefused) scene.invariants.violations.add(`refusal: ${name} has started`)
  stopAtViolation(scene)
}

/** Runs an action that adds bridge interfaces. In a third of the cases, the agent is down when it begins. */
function addInterfaces(scene: Scene, action: Command): Promise<void> {
  const { machine, random, invariants } = scene
  const signal = random.below(3) === 0 ? choose(random, signals) : undefined
  return invariants.untilClosed(async () => {
    if (signal === undefined) return action()
    const resume = await interruptAgent(machine, signal)
    const running = action()
    // Docker waits for the driver if the default route of a container moves.
    await Promise.race([Promise.allSettled([running]), sleep(3_000)])
    await resume()
    return running
  })
}

/** A closed interface must stay closed while the agent or Docker is down. */
async function interrupt(scene: Scene): Promise<void> {
  const withDocker = scene.machine.hasLiveRestore ? (['live-restore'] as const) : []
  const name = choose(scene.random, ['pause-agent', 'stop-agent', 'kill-agent', ...withDocker])
  await events[name](scene)
  await checkSettled(scene)
}

/** Restarts the bridge-only containers of a service in one of the ways that Docker has. */
async function restartClosed(scene: Scene, service: Service): Promise<void> {
  const { machine, random, invariants } = scene
  const ids = containersOf(scene, service).map(({ id }) => id)
  const name = choose(random, [
    'docker-restart',
    'restart-dockerd',
    'boot-docker-first',
    'boot-agent-first',
  ])
  await (name === 'docker-restart'
    ? addInterfaces(scene, () => machine.engine.mustDocker('restart', ...ids))
    : invariants.untilClosed(async () => {
        await events[name](scene)
        await invariants.checkRecovery()
      }))
  await checkSettled(scene)
}

async function runAll({ machine }: Scene, commands: readonly string[][]): Promise<void> {
  for (const words of commands) await machine.engine.mustDocker(...words)
}

/** Adds a container outside of Compose for the duration of `body`, which gets the command that starts it. */
async function withContainer(
  scene: Scene,
  service: Service,
  body: (start: Command) => Promise<unknown>,
): Promise<void> {
  const before = scene.world.application
  const application = { ...before, services: [...before.services, service] }
  expect(scene, application)
  await body(() => runAll(scene, containerCommandsOf(application, service)))
  await scene.machine.engine.mustDocker('rm', '--force', containerNameOf(service))
  expect(scene, before)
}

/** Adds a bridge network with a neighbor for the duration of `body`. */
async function withBridge(scene: Scene, body: (bridge: Network) => Promise<void>): Promise<void> {
  const { world, machine, random } = scene
  const before = world.application
  const { created, builtIn } = bridgeNames
  const bridge = drawBridge(random, choose(random, [created, created, builtIn]))
  expect(scene, { ...before, bridges: [...(before.bridges ?? []), bridge] })
  if (bridge.name === created) await runAll(scene, [networkCommandOf(world.application, bridge)])
  await withContainer(scene, { ...neighbor, bridges: [bridge.name] }, async (start) => {
    await start()
    await body(bridge)
  })
  if (bridge.name === created)
    await machine.engine.mustDocker('network', 'rm', dockerNameOf(bridge))
  expect(scene, before)
}

/** Starts a visitor, which is refused, closed or open as the oracle decides. */
function visit(scene: Scene, service: Service): Promise<void> {
  const { world, random } = scene
  return withContainer(scene, service, async (start) => {
    if (isRefused(world.application, service.name)) return checkRefusal(scene, service, start)
    const isBridgeOnly = Object.keys(service.networks).length === 0
    await (isBridgeOnly ? addInterfaces(scene, start) : start())
    await checkSettled(scene)
    if (!isBridgeOnly) return
    if (random.below(3) === 0) await interrupt(scene)
    if (random.below(3) === 0) await restartClosed(scene, service)
  })
}

/** Draws a visitor with lists on a network of the application. */
function drawVisitor(scene: Scene): Service {
  const { name } = choose(scene.random, usedNetworks(scene))
  const service = { ...visitor, networks: { [name]: {} }, createdOn: name }
  return withNewLists(scene.random, scene.world.application, service)
}

/** Draws a list that denies something, as a label. */
function drawLabel(scene: Scene, direction = choose(scene.random, ['ingress', 'egress'])) {
  const { random, world } = scene
  const list = drawList(random, world.application, direction, choose(random, usedNetworks(scene)))
  return { [direction]: forAllNetworks(list).filter((entry) => entry !== 'any') }
}

function drawMisspelled(scene: Scene): Pick<Service, 'labels' | 'misspelling'> {
  const misspelling = choose(scene.random, misspellings)
  return { labels: drawLabel(scene, misspelling.direction), misspelling }
}

/** Connects or disconnects all containers of a service. Their default routes may move, which ends connections. */
async function attach(
  scene: Scene,
  service: Service,
  verb: string,
  network: Network,
  ids: string[],
) {
  const own = containersOf(scene, service)
  scene.invariants.forget(({ client, server }) =>
    own.some((container) => [client.container, server.container].includes(container)),
  )
  const hasAlias = verb === 'connect' && network.name !== bridgeNames.builtIn
  const words = ['network', verb, ...(hasAlias ? ['--alias', service.name] : [])]
  await runAll(
    scene,
    ids.map((id) => [...words, dockerNameOf(network), id]),
  )
}

const runningServices = (scene: Scene) =>
  scene.world.application.services.filter((service) => containersOf(scene, service).length > 0)

async function connectBridge(scene: Scene): Promise<void> {
  const { world, machine, random } = scene
  const service = chooseService(scene, runningServices(scene))
  if (service === undefined) return
  const ids = containersOf(scene, service).map(({ id }) => id)
  await withBridge(scene, async (bridge) => {
    const connected = { ...service, bridges: [...(service.bridges ?? []), bridge.name] }
    expect(scene, withService(world.application, connected))
    await addInterfaces(scene, () => attach(scene, service, 'connect', bridge, ids))
    await checkSettled(scene)
    const sequel = choose(random, ['none', 'none', 'outage', 'restart'])
    if (sequel === 'outage') await interrupt(scene)
    const restart = () => machine.engine.mustDocker('restart', ...ids)
    const isDown = sequel === 'restart' && isRefused(world.application, service.name)
    if (isDown) await checkRefusal(scene, service, restart)
    else if (sequel === 'restart') await restart().then(() => checkSettled(scene))
    await attach(scene, service, 'disconnect', bridge, ids)
    if (isDown) await machine.engine.mustDocker('start', ...ids)
  })
}

/** Connects the running containers of a service to a further MidoNet network, without options. */
async function connectNetwork(scene: Scene): Promise<void> {
  const before = scene.world.application
  const join = (service: Service, { name }: Network) =>
    ({ ...service, networks: { ...service.networks, [name]: {} } }) satisfies Service
  // The default of the network must need neither a `dns` line nor a label that the container lacks.
  const fits = (service: Service, network: Network) =>
    !(network.name in service.networks) &&
    dnsOf(before, join(service, network)) === dnsOf(before, service) &&
    closedNetworksOf(withService(before, join(service, network)), service.name).length === 0
  const networksFor = (service: Service) =>
    usedNetworks(scene).filter((network) => fits(service, network))
  const candidates = runningServices(scene).filter((service) => networksFor(service).length > 0)
  const service = chooseService(scene, candidates)
  if (service === undefined) return
  const network = choose(scene.random, networksFor(service))
  const ids = containersOf(scene, service).map(({ id }) => id)
  expect(scene, withService(before, join(service, network)))
  await attach(scene, service, 'connect', network, ids)
  await checkSettled(scene)
  expect(scene, before)
  await attach(scene, service, 'disconnect', network, ids)
}

/** The agent's record of a service must outlive the service's containers, the agent and the host. */
async function forgetSomehow(scene: Scene, removal: readonly string[]): Promise<void> {
  const { world, random, invariants } = scene
  const way = choose(random, ['none', 'none', 'removal', 'kill-agent', 'boot-agent-first'])
  if (way === 'none' || world.isCluster) return
  await invariants.checkRecovery()
  if (way !== 'kill-agent') await world.compose(...removal)
  if (way !== 'removal') await events[way](scene)
}

/** Runs `docker compose -f compose.yaml up -d SERVICE`. */
async function dropOverride(scene: Scene): Promise<void> {
  const { world, invariants } = scene
  await world.up()
  const before = world.application
  const service = chooseService(scene)
  if (service === undefined) return
  await forgetSomehow(scene, ['rm', '--stop', '--force', service.name])
  const machine = world.machineOf(service.name)
  const own = { ...before, services: world.servicesOn(machine) }
  const { base } = composeFilesOf(own, world.isCluster)
  const start = () => machine.compose({ base }, 'up', '-d', '--force-recreate', service.name)
  const dropped = withService(before, withoutOverride(service))
  if (!asksForList(withoutDefaults(before), service.name)) {
    // The override had only an `any`, observe mode or the label `unfiltered`, so the defaults now decide.
    expect(scene, dropped)
    await (isRefused(dropped, service.name) ? checkRefusal(scene, service, start) : start())
  } else if (!asksForList(dropped, service.name)) await checkRefusal(scene, service, start)
  // A default may replace the list only if it allows no more.
  else await isRefusedBy(start)
  await invariants.checkSafety()
  stopAtViolation(scene)
  expect(scene, before)
  await world.up()
}

/** Runs `docker compose -f compose.yaml up -d` for a project whose override also has `driver: midonet`. */
async function dropDriver(scene: Scene): Promise<void> {
  const { world, machine, random } = scene
  await world.up()
  await forgetSomehow(scene, ['down'])
  const before = world.application
  const lostList = ({ name }: Service, direction: Direction) =>
    asksForList(withoutDefaults(before), name, [direction]) ? [] : undefined
  const services = before.services.map((service) => ({
    ...withoutOverride(service),
    networks: {},
    bridges: [...Object.keys(service.networks), ...(service.bridges ?? [])],
    // Only the oracle sees these labels. They stand for the lists in the override.
    labels: { ingress: lostList(service, 'ingress'), egress: lostList(service, 'egress') },
  }))
  const bridges = [...before.networks, ...(before.bridges ?? [])]
  expect(scene, { ...before, networks: [], bridges, services })
  const { base } = composeFilesOf(world.application)
  await scene.invariants.untilClosed(() =>
    machine.compose({ base }, 'up', '-d', ...scaleFlagsOf(services)),
  )
  await checkSettled(scene)
  if (random.below(3) === 0) await interrupt(scene)
  expect(scene, before)
  await world.up()
}

/** Recreates a service with a hook. The hook has the lists of the service, or is refused if the service has any. */
async function runHook(scene: Scene): Promise<void> {
  const { world, invariants } = scene
  await world.up()
  const before = world.application
  const service = chooseService(scene)
  if (service === undefined) return
  const machine = world.machineOf(service.name)
  expect(scene, withService(before, { ...service, hasHook: true, replicas: 1 }))
  const start = () => world.composeOn(machine, 'up', '-d', '--force-recreate', service.name)
  // A policy that asks for nothing can still need the DNS proxy, which Compose does not give to a hook.
  const mayRefuse = asksForList(before, service.name) || dnsOf(before, service) !== undefined
  const starting = mayRefuse ? isRefusedBy(start) : start()
  const ended = Promise.allSettled([starting])
  const findHook = () => containersOf(scene, service).find(({ isHook }) => isHook)
  while (findHook() === undefined && !(await Promise.race([ended, sleep(100)]))) world.scan()
  const hook = findHook()
  if (hook !== undefined) {
    await invariants.checkSafety()
    if (invariants.violations.size === 0) await invariants.checkRecovery()
    await machine.engine.mustDocker('kill', '--signal=TERM', hook.id)
  }
  await starting
  stopAtViolation(scene)
  expect(scene, before)
  await world.up()
}

const onAnyHost = { 'drop-override': dropOverride, hook: runHook } satisfies Record<string, Event>

/** A bridge network does not span hosts, and the host of a visitor may lack its network. */
const onSingleHost = {
  'bridge-at-start': (scene) =>
    withBridge(scene, (bridge) => {
      const { random } = scene
      const drawn = drawVisitor(scene)
      return visit(scene, {
        ...drawn,
        bridges: [bridge.name],
        createdOn: choose(random, [drawn.createdOn, bridge.name]),
        unfiltered: random.below(3) === 0 ? [dockerNameOf(bridge)] : [],
      })
    }),
  // The defaults of the application's network must neither refuse this container nor close its bridge interface.
  'shared-proxy': (scene) =>
    withBridge(scene, ({ name }) => {
      const service = withoutOverride(drawVisitor(scene))
      return visit(scene, { ...service, bridges: [name], createdOn: name })
    }),
  'bridge-only': (scene) =>
    withBridge(scene, ({ name }) => {
      const policy =
        scene.random.below(4) === 0 ? drawMisspelled(scene) : { labels: drawLabel(scene) }
      return visit(scene, { ...visitor, ...policy, bridges: [name], published: 8010 })
    }),
  'misspell-label': (scene) =>
    visit(scene, { ...withoutOverride(drawVisitor(scene)), ...drawMisspelled(scene) }),
  'connect-bridge': connectBridge,
  'connect-network': connectNetwork,
  'drop-driver': dropDriver,
} satisfies Record<string, Event>

export const closureEvents = { ...onAnyHost, ...onSingleHost }
export type ClosureEventName = keyof typeof closureEvents

export function needsSingleHost(name: string): boolean {
  return name in onSingleHost
}

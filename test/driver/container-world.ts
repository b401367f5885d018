/** Docker's calls, the records of containers and their loops, with a scripted engine and its files, on a virtual clock. */
import { mkdirSync, utimesSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { Membership } from '../../driver/balance/membership.ts'
import { Readiness } from '../../driver/balance/readiness.ts'
import { startContainers } from '../../driver/container/containers.ts'
import { checkTask } from '../../driver/container/task-check.ts'
import type { DockerContainer, NetworkSummary } from '../../driver/engine/docker.ts'
import { networkCalls } from '../../driver/plugin/network-driver.ts'
import { Scope } from '../../runtime/scope.ts'
import { codesOf, directoryOf, scopeOf } from '../runtime/scope.ts'
import { VirtualClock } from '../runtime/virtual-clock.ts'
import {
  contextOf,
  dockerId,
  dockerNetwork,
  endpointBody,
  hostId,
  type MemoryContext,
  networkBody,
  refBody,
} from './agent.ts'
import { FakeDocker } from './fake-docker.ts'
import { FakeSandboxLinks } from './fake-sandbox-links.ts'

/** Options or labels without MidoNet's prefix. A key that has a dot is complete. */
export type Short = Readonly<Record<string, string>>

export function named(short: Short = {}): Record<string, string> {
  const keyOf = (key: string) => (key.includes('.') ? key : `org.midonet.${key}`)
  return Object.fromEntries(Object.entries(short).map(([key, value]) => [keyOf(key), value]))
}

/** Returns the labels with which Compose creates a container. */
export function composeLabels(project: string, service: string, more: Short = {}): Short {
  const labels = { project, service, 'config-hash': 'hash', version: '5.0.0', ...more }
  return Object.fromEntries(
    Object.entries(labels).map(([key, value]) => [`com.docker.compose.${key}`, value]),
  )
}

export interface Settings {
  readonly labels?: Short
  readonly imageLabels?: Short
  /** The options on each network. The default is `red` without options. */
  readonly networks?: Readonly<Record<string, Short>>
  readonly aliases?: readonly string[]
  readonly lacksProxy?: boolean
  readonly publishes?: boolean
  readonly createdMs?: number
  /** The names of the containers whose volumes it has. */
  readonly volumesFrom?: readonly string[]
}

interface Created extends Settings {
  readonly id: string
  readonly name: string
  networks: Readonly<Record<string, Short>>
  startedMs?: number
  sandbox?: string
  /** The endpoint ids by network name. */
  readonly endpoints: Map<string, string>
}

export interface WorldSettings {
  /** The options of each network. The default is `red` without options. */
  readonly networks?: Readonly<Record<string, Short>>
  /** The networks of other drivers, which are bridges by default. */
  readonly foreign?: Readonly<Record<string, Partial<NetworkSummary>>>
  readonly defaultEgress?: readonly string[]
  /** Whether the agent sees Docker's directory. */
  readonly hasFiles?: boolean
  /** Whether Docker responds only after `respond`. */
  readonly isSilent?: boolean
  readonly dockerVersion?: string
}

const sandboxOf = ({ id }: Created) => `/run/netns/${id}`

export class ContainerWorld {
  readonly fake = new FakeDocker()
  readonly clock = new VirtualClock()
  readonly repairs: string[] = []
  readonly links = new FakeSandboxLinks()
  /** The scripts that the agent has run in containers. */
  readonly scripts: string[] = []
  /** The responses to Join. */
  readonly joined: unknown[] = []
  readonly root: string
  readonly #settings: WorldSettings
  readonly #base: MemoryContext
  readonly #outer: Scope
  readonly #created = new Map<string, Created>()
  readonly #networks = new Map<string, string>()
  #agent!: { scope: Scope; context: MemoryContext; containers: ReturnType<typeof startContainers> }
  /** Whether containers start a minute ago. */
  isBeforeUpgrade = false
  #count = 10
  #database = ''

  private constructor(t: ExecutionContext, base: MemoryContext, settings: WorldSettings) {
    this.#settings = settings
    this.#base = base
    this.root = directoryOf(t)
    this.#outer = scopeOf(t, { clock: this.clock, print() {} })
    t.teardown(() => this.finish(this.#outer.close()))
  }

  static async start(t: ExecutionContext, settings: WorldSettings = {}): Promise<ContainerWorld> {
    const world = new ContainerWorld(t, await contextOf(t), settings)
    await world.store.transact((draft) => {
      draft.put('host', { id: hostId, name: 'h' })
      for (const name of ['web', 'db']) draft.put('chain', { id: name, name })
    })
    if (settings.isSilent === true) world.fake.hang()
    world.fake.version = settings.dockerVersion ?? world.fake.version
    world.#startDockerd()
    await world.startAgent()
    for (const [name, options] of Object.entries(settings.networks ?? { red: {} }))
      await world.#addNetwork(name, options)
    for (const [name, given] of Object.entries(settings.foreign ?? {})) {
      const id = dockerId(world.#networks.size + 1)
      const bridge = { id, name, driver: 'bridge', isIngress: false, options: {}, labels: {} }
      world.#networks.set(name, id)
      world.fake.foreign = [...world.fake.foreign, { ...bridge, ...given }]
    }
    return world
  }

  get store() {
    return this.#base.store
  }

  get containers() {
    return this.#agent.containers
  }

  codes(): Promise<readonly string[]> {
    return codesOf(this.#outer)
  }

  problems() {
    return this.#outer.health.problems()
  }

  /** `between` runs while there is no agent. */
  async startAgent(between?: () => unknown): Promise<void> {
    await this.finish(this.#agent?.scope.close())
    await between?.()
    const scope = new Scope(this.#outer)
    const { defaultEgress } = this.#settings
    const state = {
      ...this.#base,
      defaultEgress,
      report: (what: string) => this.repairs.push(what),
    }
    const docker = this.fake.mirror(scope, state)
    const containers = startContainers(scope, {
      state,
      docker,
      engine: { mayExist: false },
      stateDir: this.root,
      dockerSocket: join(this.root, 'docker.sock'),
      root: this.root,
      sandboxes: {
        enter: (_, work) => work(),
        nft: async (script) => ({ code: this.scripts.push(script) && 0, stderr: '' }),
      },
      sandboxLinks: this.links,
      dns: () => ({ serversOf: ({ config }) => config?.dnsServers ?? [], checkInternal() {} }),
    })
    const { identifier, examiner, records } = containers
    new Membership(scope, { state, docker, containers, readSandbox: () => 'inaccessible' })
    new Readiness(scope, { state, docker, records })
    const sources = { store: state.store, client: this.fake.client }
    const context: MemoryContext = {
      ...state,
      identifier,
      examiner,
      records,
      checkTask: (task) => checkTask(sources, task),
    }
    this.#agent = { scope, containers, context }
    await this.clock.advance(100)
  }

  /** Stops all containers, and starts the agent and a Docker that does not respond until `respond`. */
  async reboot(): Promise<void> {
    for (const name of this.#created.keys()) await this.stop(name)
    this.fake.endStreams()
    this.fake.hang()
    this.#startDockerd()
    await this.startAgent()
  }

  async respond(): Promise<void> {
    this.fake.resume()
    await this.clock.advance(3_000)
  }

  async create(name: string, settings: Settings = {}): Promise<void> {
    const id = dockerId(this.#count++)
    const { networks = { red: {} }, createdMs = Date.now() + 60_000 } = settings
    const created = { ...settings, id, name, networks, createdMs, endpoints: new Map() }
    this.#created.set(name, created)
    this.fake.images.set(imageOf(name, settings), named(settings.imageLabels))
    this.#publish(created, false)
    this.fake.emit({ type: 'container', action: 'create', id })
  }

  /** Joins all networks. `beforeJoin` runs after each CreateEndpoint. @throws the refusal of the driver */
  async start(name: string, beforeJoin = async () => {}): Promise<void> {
    await this.joinAll(name, beforeJoin)
    this.finishStart(name)
  }

  /** The first part of a start, after which the container has its interfaces, but Docker has not described them. */
  async joinAll(name: string, beforeJoin = async () => {}): Promise<void> {
    const created = this.#get(name)
    try {
      for (const network of Object.keys(created.networks))
        await this.#join(created, network, beforeJoin)
    } catch (error) {
      await this.stop(name)
      throw error
    }
  }

  finishStart(name: string): void {
    const created = this.#get(name)
    created.startedMs = Date.now() + this.#count++ - (this.isBeforeUpgrade ? 60_000 : 0)
    created.sandbox = sandboxOf(created)
    this.#publish(created, true)
    this.fake.emit({ type: 'container', action: 'start', id: created.id })
  }

  /** Connects a running container. @throws the refusal of the driver */
  async connect(name: string, network: string, options: Short = {}): Promise<void> {
    const created = this.#get(name)
    created.networks = { ...created.networks, [network]: options }
    await this.#join(created, network, async () => {})
    this.#publish(created, true)
  }

  async disconnect(name: string, network: string): Promise<void> {
    const created = this.#get(name)
    await this.#leave(created, network)
    const { [network]: _, ...others } = created.networks
    created.networks = others
    this.#publish(created, true)
  }

  /** Returns whether a container's interface on a network of another driver passes traffic. */
  isOpen(name: string, network: string): boolean | undefined {
    const created = this.#get(name)
    return this.links.sandboxes.get(sandboxOf(created))?.get(created.endpoints.get(network) ?? '')
  }

  async #join(
    created: Created,
    networkName: string,
    beforeJoin: () => Promise<void>,
  ): Promise<void> {
    const { name } = created
    const network = this.#networks.get(networkName) ?? ''
    const id = dockerId(this.#count++)
    if (this.store.get('network', network) === undefined) {
      created.endpoints.set(networkName, id)
      this.fake.addresses.set(`${network} ${created.id}`, { mac: id, addresses: [] })
      const links = this.links.sandboxes.get(sandboxOf(created)) ?? new Map()
      this.links.sandboxes.set(sandboxOf(created), links.set(id, true))
    } else {
      const subnet = [...this.#networks.keys()].indexOf(networkName) + 1
      // Docker omits the servers after a bridge has published the container's ports.
      const isOmitted = [...created.endpoints.values()].some(
        (one) => !this.store.get('endpoint', one),
      )
      const servers = created.lacksProxy || (isOmitted && created.publishes) ? [] : ['169.254.0.53']
      const options = {
        ...named(created.networks[networkName]),
        'com.docker.network.endpoint.dnsservers': servers,
      }
      const address = `10.${subnet}.0.${this.#count}/24`
      await this.#call('CreateEndpoint', endpointBody(network, id, address, { options }))
      created.endpoints.set(networkName, id)
      this.#database += `/endpoint/${network}/${id}/${'\0'.repeat(8)}${JSON.stringify({ id, name })}\0`
      this.#write('network/files/local-kv.db', this.#database)
      this.fake.owners.set(id, { container: this.#listed(created, false), network: networkName })
      await beforeJoin()
      const body = { ...refBody(network, id), SandboxKey: sandboxOf(created) }
      this.joined.push(await this.#call('Join', body))
    }
    if (this.#settings.foreign !== undefined) this.#announce('connect', created, networkName)
  }

  async #leave(created: Created, name: string): Promise<void> {
    const network = this.#networks.get(name) ?? ''
    const id = created.endpoints.get(name) ?? ''
    if (this.store.get('network', network)) await this.#call('DeleteEndpoint', refBody(network, id))
    this.fake.addresses.delete(`${network} ${created.id}`)
    created.endpoints.delete(name)
    if (this.#settings.foreign !== undefined) this.#announce('disconnect', created, name)
  }

  #announce(action: string, { id: container }: Created, name: string): void {
    this.fake.emit({
      type: 'network',
      action,
      id: this.#networks.get(name),
      attributes: { container, name },
    })
  }

  async run(name: string, settings: Settings = {}): Promise<void> {
    await this.create(name, settings)
    await this.start(name)
  }

  /** Gives a running container labels that Join has not seen. */
  relabel(name: string, labels: Short): void {
    const created = { ...this.#get(name), labels }
    this.#created.set(name, created)
    this.#publish(created, true)
  }

  /** Gives a running container options that Join has not seen. */
  reconfigure(name: string, networks: Created['networks']): void {
    this.#get(name).networks = networks
    this.#publish(this.#get(name), true)
  }

  /** Stops a container. With `networks`, a tool then replaces its attachments. */
  async stop(name: string, networks?: Settings['networks']): Promise<void> {
    const created = this.#get(name)
    for (const network of [...created.endpoints.keys()]) await this.#leave(created, network)
    this.links.sandboxes.delete(sandboxOf(created))
    created.networks = networks ?? created.networks
    this.#publish(created, false)
    this.fake.emit({ type: 'container', action: 'die', id: created.id })
  }

  async remove(name: string): Promise<void> {
    await this.stop(name)
    const { id } = this.#get(name)
    this.#created.delete(name)
    this.fake.stopped = this.fake.stopped.filter((container) => container.id !== id)
    this.fake.descriptions.delete(id)
    this.fake.emit({ type: 'container', action: 'destroy', id })
    await this.clock.advance(2_000)
  }

  /** Sends a signal that the container survives. */
  signal(name: string, signal: number): void {
    const { id } = this.#get(name)
    this.fake.emit({ type: 'container', action: 'kill', id, attributes: { signal: `${signal}` } })
  }

  endpointOf(name: string, network = 'red') {
    return this.store.get('endpoint', this.#get(name).endpoints.get(network) ?? '')
  }

  /** Returns `closed` for an endpoint on hold, and else its groups or its policy. */
  filtersOf(name: string, network = 'red'): unknown {
    const { id = '', policy, securityGroups, groupsLabel } = this.endpointOf(name, network) ?? {}
    if (this.store.get('port', id)?.inboundChain === `${id}-hold-egress`) return 'closed'
    return groupsLabel === undefined ? (securityGroups ?? policy) : (securityGroups ?? [])
  }

  #get(name: string): Created {
    const created = this.#created.get(name)
    if (created === undefined) throw new RangeError(`there is no container ${name}`)
    return created
  }

  async #addNetwork(name: string, options: Short): Promise<void> {
    const id = dockerId(this.#networks.size + 1)
    const subnet = `10.${this.#networks.size + 1}.0.0/24`
    this.#networks.set(name, id)
    this.fake.networks = [...this.fake.networks, { ...dockerNetwork(id, subnet), name }]
    const body = networkBody({ id, subnet, options: named(options), internal: name === 'inner' })
    await networkCalls['NetworkDriver.CreateNetwork']?.(this.#base, body)
  }

  #call(name: string, body: object): Promise<unknown> {
    return this.finish(networkCalls[`NetworkDriver.${name}`]?.(this.#agent.context, body))
  }

  /** Lets the clock run while the work waits for Docker. */
  async finish<Result>(work: Result): Promise<Awaited<Result>> {
    let isDone = false
    void Promise.allSettled([work]).then(() => {
      isDone = true
    })
    await this.clock.advance(0)
    while (!isDone) await this.clock.advance(10)
    return await work
  }

  #startDockerd(): void {
    const pidFile = join(this.root, 'docker.pid')
    writeFileSync(pidFile, '1')
    utimesSync(pidFile, this.#count++, this.#count)
  }

  #write(path: string, text: string): void {
    if (this.#settings.hasFiles === false) return
    const file = join(this.root, this.fake.rootDir, path)
    mkdirSync(dirname(file), { recursive: true })
    writeFileSync(file, text)
  }

  #listed(created: Created, isRunning: boolean): DockerContainer {
    const { id, name, createdMs = 0 } = created
    const endpoints = [...(isRunning ? created.endpoints : [])].map(([networkName, endpoint]) => {
      const network = this.#networks.get(networkName) ?? ''
      return { id: endpoint, network, networkName, addresses: [] }
    })
    const labels = named({ ...created.imageLabels, ...created.labels })
    const [createdOn = ''] = Object.keys(created.networks)
    const unjoined = Object.keys(isRunning ? {} : created.networks).map((network) => ({
      id: '',
      name: network,
    }))
    return {
      id,
      name,
      createdMs,
      labels,
      image: imageOf(name, created),
      endpoints,
      createdOn,
      unjoined,
    }
  }

  #publish(created: Created, isRunning: boolean): void {
    const { fake } = this
    const listed = this.#listed(created, isRunning)
    const others = (all: readonly DockerContainer[]) => all.filter(({ id }) => id !== listed.id)
    fake.containers = [...others(fake.containers), ...(isRunning ? [listed] : [])]
    fake.stopped = [...others(fake.stopped), ...(isRunning ? [] : [listed])]
    const attachments = Object.entries(created.networks).map(([name, options]) => [
      name,
      {
        NetworkID: this.#networks.get(name),
        EndpointID: created.endpoints.get(name),
        Aliases: created.aliases,
        DriverOpts: named(options),
      },
    ])
    const description = {
      Name: `/${created.name}`,
      Image: listed.image,
      Created: new Date(created.createdMs ?? 0).toISOString(),
      Config: { Labels: listed.labels },
      State: { StartedAt: new Date(created.startedMs ?? 0).toISOString() },
      NetworkSettings: { SandboxKey: created.sandbox, Networks: Object.fromEntries(attachments) },
    }
    const HostConfig = {
      Dns: created.lacksProxy ? [] : ['169.254.0.53'],
      NetworkMode: listed.createdOn,
      VolumesFrom: created.volumesFrom?.map((name) => this.#get(name).id),
    }
    fake.descriptions.set(listed.id, { ...description, HostConfig })
    this.#write(`containers/${listed.id}/config.v2.json`, JSON.stringify(description))
    this.#write(`containers/${listed.id}/hostconfig.json`, JSON.stringify(HostConfig))
  }
}

/** As in Docker, images with other labels have other ids. */
function imageOf(name: string, { imageLabels = {} }: Settings): string {
  return ['image', name, ...Object.entries(imageLabels).flat()].join('-')
}

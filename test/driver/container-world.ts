/** Docker's calls, the records of containers and their loops, with a scripted engine and its files, on a virtual clock. */
import { mkdirSync, utimesSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { ExecutionContext } from 'ava'
import { startContainers } from '../../driver/container/containers.ts'
import type { DockerContainer } from '../../driver/engine/docker.ts'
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
  readonly createdMs?: number
}

interface Created extends Settings {
  readonly id: string
  readonly name: string
  networks: Readonly<Record<string, Short>>
  /** The endpoint ids by network name. */
  readonly endpoints: Map<string, string>
}

export interface WorldSettings {
  /** The options of each network. The default is `red` without options. */
  readonly networks?: Readonly<Record<string, Short>>
  readonly defaultEgress?: readonly string[]
  /** Whether the agent sees Docker's directory. */
  readonly hasFiles?: boolean
  /** Whether Docker responds only after `respond`. */
  readonly isSilent?: boolean
}

export class ContainerWorld {
  readonly fake = new FakeDocker()
  readonly clock = new VirtualClock()
  readonly repairs: string[] = []
  readonly root: string
  readonly #settings: WorldSettings
  readonly #base: MemoryContext
  readonly #outer: Scope
  readonly #created = new Map<string, Created>()
  readonly #networks = new Map<string, string>()
  #agent!: { scope: Scope; context: MemoryContext; containers: ReturnType<typeof startContainers> }
  #count = 10
  #database = ''

  private constructor(t: ExecutionContext, base: MemoryContext, settings: WorldSettings) {
    this.#settings = settings
    this.#base = base
    this.root = directoryOf(t)
    this.#outer = scopeOf(t, { clock: this.clock, print() {} })
    t.teardown(() => this.#finish(this.#outer.close()))
  }

  static async start(t: ExecutionContext, settings: WorldSettings = {}): Promise<ContainerWorld> {
    const world = new ContainerWorld(t, await contextOf(t), settings)
    await world.store.transact((draft) => {
      draft.put('host', { id: hostId, name: 'h' })
      for (const name of ['web', 'db']) draft.put('chain', { id: name, name })
    })
    if (settings.isSilent === true) world.fake.hang()
    world.#startDockerd()
    await world.startAgent()
    for (const [name, options] of Object.entries(settings.networks ?? { red: {} }))
      await world.#addNetwork(name, options)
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
    await this.#finish(this.#agent?.scope.close())
    await between?.()
    const scope = new Scope(this.#outer)
    const { defaultEgress } = this.#settings
    const state = {
      ...this.#base,
      defaultEgress,
      report: (what: string) => this.repairs.push(what),
    }
    const containers = startContainers(scope, {
      state,
      docker: this.fake.mirror(scope, state),
      engine: { mayExist: false },
      stateDir: this.root,
      dockerSocket: join(this.root, 'docker.sock'),
      root: this.root,
    })
    const { identifier, records } = containers
    this.#agent = { scope, containers, context: { ...state, identifier, records } }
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
    this.fake.images.set(`image-${name}`, named(settings.imageLabels))
    this.#publish(created, false)
    this.fake.emit({ type: 'container', action: 'create', id })
  }

  /** Joins all networks. `beforeJoin` runs after each CreateEndpoint. @throws the refusal of the driver */
  async start(name: string, beforeJoin = async () => {}): Promise<void> {
    const created = this.#get(name)
    for (const [networkName, options] of Object.entries(created.networks)) {
      const network = this.#networks.get(networkName) ?? ''
      const id = dockerId(this.#count++)
      const subnet = [...this.#networks.keys()].indexOf(networkName) + 1
      const servers = created.lacksProxy ? [] : ['169.254.0.53']
      const all = { ...named(options), 'com.docker.network.endpoint.dnsservers': servers }
      const address = `10.${subnet}.0.${this.#count}/24`
      await this.#call('CreateEndpoint', endpointBody(network, id, address, { options: all }))
      created.endpoints.set(networkName, id)
      this.#database += `/endpoint/${network}/${id}/${'\0'.repeat(8)}${JSON.stringify({ id, name })}\0`
      this.#write('network/files/local-kv.db', this.#database)
      this.fake.owners.set(id, { container: this.#listed(created, false), network: networkName })
      await beforeJoin()
      try {
        await this.#call('Join', {
          ...refBody(network, id),
          SandboxKey: `/run/netns/${created.id}`,
        })
      } catch (error) {
        await this.stop(name)
        throw error
      }
    }
    this.#publish(created, true)
    this.fake.emit({ type: 'container', action: 'start', id: created.id })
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

  /** Stops a container. With `networks`, a tool then replaces its attachments. */
  async stop(name: string, networks?: Settings['networks']): Promise<void> {
    const created = this.#get(name)
    for (const [network, id] of created.endpoints)
      await this.#call('DeleteEndpoint', refBody(this.#networks.get(network) ?? '', id))
    created.endpoints.clear()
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

  #call(name: string, body: object): Promise<void> {
    return this.#finish(networkCalls[`NetworkDriver.${name}`]?.(this.#agent.context, body))
  }

  /** Lets the clock run while the work waits for Docker. */
  async #finish(work: unknown): Promise<void> {
    let isDone = false
    void Promise.allSettled([work]).then(() => {
      isDone = true
    })
    await this.clock.advance(0)
    while (!isDone) await this.clock.advance(10)
    await work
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
    return { id, name, createdMs, labels, image: `image-${name}`, endpoints }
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
      NetworkSettings: { Networks: Object.fromEntries(attachments) },
    }
    const HostConfig = { Dns: created.lacksProxy ? [] : ['169.254.0.53'] }
    fake.descriptions.set(listed.id, { ...description, HostConfig })
    this.#write(`containers/${listed.id}/config.v2.json`, JSON.stringify(description))
    this.#write(`containers/${listed.id}/hostconfig.json`, JSON.stringify(HostConfig))
  }
}

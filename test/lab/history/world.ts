/** The hosts of the history test, which are one single host or a managed cluster, and their application. */

import { type DockerCluster, startMachines } from '../cluster/docker-hosts.ts'
import { form } from '../cluster/state.ts'
import { Engine, EngineError } from '../engine.ts'
import type { Application, Service } from './application.ts'
import type { Container } from './containers.ts'
import {
  composeFilesOf,
  containerCommandsOf,
  networkCommandOf,
  scaleFlagsOf,
} from './definition.ts'
import { agentSettings, Machine, servers } from './machine.ts'
import { withoutClosures } from './oracle.ts'
import { Replicas } from './replicas.ts'

/** The underlay carries the largest packets of the application without fragments. */
export const underlayMtu = 1600

export class World {
  readonly machines: readonly Machine[]
  /** The last file that the test has applied, or is applying. */
  application: Application
  /** The current address of each external name. */
  readonly answers = new Map(Object.entries(servers).map(([name, [first = '']]) => [name, first]))
  /** For each dead host, the one that runs its services. */
  readonly standIns = new Map<Machine, Machine>()
  /** Only a cluster has this project. */
  readonly replicas: Replicas | undefined
  readonly #cluster: DockerCluster | undefined
  /** The definition of the networks that the hosts have. */
  readonly #disconnected = new Set<Machine>()
  #networks: string | undefined

  private constructor(
    engines: readonly Engine[],
    application: Application,
    cluster?: DockerCluster,
  ) {
    this.machines = engines.map((engine, index) => new Machine(engine, index, this.answers))
    this.application = application
    this.#cluster = cluster
    this.replicas =
      cluster && new Replicas(() => this.machines.filter((machine) => !this.standIns.has(machine)))
  }

  /** Starts a single host, but not the application. `program` is the agent of a release. */
  static async start(application: Application, program?: string): Promise<World> {
    const world = new World([await Engine.startBare()], application)
    return world.#prepare(() => {
      world.machine(0).program = program
      return world.machine(0).startAgent()
    })
  }

  /** Starts a cluster of three voters, but not the application. */
  static async startCluster(application: Application): Promise<World> {
    const cluster = await startMachines(3, { settings: agentSettings, mtu: underlayMtu })
    const world = new World(cluster.engines, application, cluster)
    return world.#prepare(async () => void (await form(cluster.engines)))
  }

  async close(): Promise<void> {
    for (const machine of this.machines) machine.close()
    await (this.#cluster ?? this.machine(0).engine).close()
  }

  get isCluster(): boolean {
    return this.#cluster !== undefined
  }

  /** @throws EngineError on a single host */
  get cluster(): DockerCluster {
    if (this.#cluster === undefined) throw new EngineError('this event needs a cluster')
    return this.#cluster
  }

  /** The running containers of all hosts, in an order that a replay reproduces. */
  get containers(): readonly Container[] {
    return this.machines.flatMap(({ containers }) => containers.all)
  }

  scan(): void {
    for (const { containers } of this.machines) containers.scan()
  }

  async inspect(): Promise<void> {
    await Promise.all(this.machines.map(({ containers }) => containers.inspect()))
  }

  /** Returns a host for any number. */
  machine(number: number): Machine {
    const found = this.machines[number % this.machines.length]
    if (found === undefined) throw new RangeError(`there is no host ${number}`)
    return found
  }

  /** Returns the host on which a service runs. */
  machineOf(service: string): Machine {
    const home = this.machine(Number(service.slice(1)))
    return this.standIns.get(home) ?? home
  }

  servicesOn(machine: Machine): readonly Service[] {
    return this.application.services.filter(({ name }) => this.machineOf(name) === machine)
  }

  /** Cuts the power of a host, and boots it without Docker and the agent. */
  reboot(machine: Machine): Promise<void> {
    return machine.reboot(() => this.#cluster?.reboot(machine.index) ?? machine.engine.reboot())
  }

  /** Cuts the power of a host, which stays off the network. */
  powerOff(machine: Machine): Promise<void> {
    return machine.reboot(() => this.cluster.powerOff(machine.index))
  }

  /** Runs Compose on a host, with the services of that host. @throws EngineError */
  composeOn(machine: Machine, ...words: string[]): Promise<void> {
    const own = { ...this.application, services: this.servicesOn(machine) }
    return machine.compose(composeFilesOf(own, this.isCluster), ...words)
  }

  /** Runs Compose on each host that has services. @throws EngineError */
  compose(...words: string[]): Promise<void> {
    return this.#onAll(async (machine) => {
      if (this.servicesOn(machine).length > 0) await this.composeOn(machine, ...words)
    })
  }

  /** Removes a host's containers and networks, including those that the file no longer has. */
  async clear({ engine }: Machine): Promise<void> {
    const ids = await engine.mustDocker('ps', '--all', '--quiet')
    if (ids !== '') await engine.mustDocker('rm', '--force', ...ids.split('\n'))
    const networks = await engine.mustDocker('network', 'ls', '--quiet', '--filter', 'type=custom')
    if (networks !== '') await engine.mustDocker('network', 'rm', ...networks.split('\n'))
  }

  /** Applies the file. The user gives the label `unfiltered` to each service that would be refused without it. */
  async up(): Promise<void> {
    this.application = withoutClosures(this.application)
    const networks = JSON.stringify(this.application.networks)
    // The manual says that a network must be removed on all hosts before its options can change.
    if (this.isCluster && networks !== (this.#networks ?? networks))
      await this.#onAll((machine) => this.clear(machine))
    this.#networks = networks
    await this.#onAll(async (machine) => {
      if (this.standIns.has(machine)) return
      const services = this.servicesOn(machine)
      if (services.length === 0) await this.clear(machine)
      else await this.#upOn(machine, scaleFlagsOf(services))
      await this.replicas?.upOn(machine)
      machine.hasLostContainers = false
      machine.hasStoppedContainers = false
    })
  }

  /**
   * Compose disconnects the containers of a network that it replaces. If it then cannot create the new one, the next `up`
   * starts them without that network, also on the bridge driver.
   */
  async #upOn(machine: Machine, flags: readonly string[]): Promise<void> {
    const recreate = this.#disconnected.has(machine) ? ['--force-recreate'] : []
    try {
      await this.composeOn(machine, 'up', '-d', '--remove-orphans', ...recreate, ...flags)
      this.#disconnected.delete(machine)
    } catch (error) {
      if (String(error).includes('failed to create network')) this.#disconnected.add(machine)
      throw error
    }
  }

  /** Starts the application on a single host with Docker's own commands. The events that run Compose cannot follow. */
  async create(): Promise<void> {
    const { application } = this
    const commands = [
      ...application.networks.map((network) => networkCommandOf(application, network)),
      ...application.services.flatMap((service) => containerCommandsOf(application, service)),
    ]
    for (const words of commands) await this.machine(0).engine.mustDocker(...words)
  }

  /** Waits until all hosts have applied the changes so far. An agent responds to a transaction only then. */
  async synchronize(): Promise<void> {
    if (this.isCluster) await this.#onAll(({ engine }) => engine.put(['chain', { id: 'barrier' }]))
  }

  /** Works on all hosts at once. A failure is thrown when all have finished, so that a repetition overlaps nothing. */
  async #onAll(work: (machine: Machine) => Promise<void>): Promise<void> {
    const results = await Promise.allSettled(this.machines.map(work))
    for (const [at, result] of results.entries())
      if (result.status === 'rejected')
        throw new EngineError(`${this.machine(at).name}: ${result.reason}`)
  }

  async #prepare(start: () => Promise<void>): Promise<World> {
    try {
      for (const machine of this.machines) await machine.prepare()
      await start()
      return this
    } catch (error) {
      await this.close()
      throw error
    }
  }
}

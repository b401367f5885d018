/** The machine of the history test: Docker, Compose, the agent, and the servers outside. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { downloaded } from '../../downloads/catalog.ts'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../dns-upstream.ts'
import type { Fault } from '../docker-relay.ts'
import { Engine, EngineError, hostAddress, image, outsideAddress } from '../engine.ts'
import { timers } from '../timers.ts'
import { WallClock } from '../wall-clock.ts'
import { type Application, composeFileOf, dockerCommandsOf } from './application.ts'
import { Containers } from './containers.ts'
import { Station } from './station.ts'

/** The shortened duration of one hour, in milliseconds. */
export const hourMs = 3_000

/** The external servers by name, with the addresses between which the name moves. */
export const servers: Readonly<Record<string, readonly string[]>> = {
  'api.example.com': ['44.1.0.1', '44.1.1.1'],
  'www.example.org': ['44.1.2.1', '44.1.3.1'],
  'secret.example.net': ['44.1.4.1', '44.1.5.1'],
}
const resolvers = [outsideAddress, '192.0.2.3']

export class World {
  readonly engine: Engine
  readonly containers: Containers
  /** The last file that the test has applied, or is applying. */
  application: Application
  /** The current address of each external name. */
  readonly answers = new Map(Object.entries(servers).map(([name, [first = '']]) => [name, first]))
  readonly upstreams = resolvers.map(
    () =>
      new MockUpstream(
        Object.fromEntries(
          Object.keys(servers).map((name) => [name, () => [this.answers.get(name) ?? '']]),
        ),
      ),
  )
  outside: Station | undefined
  #host: Station | undefined
  /** The agent of a release, to run instead of this tree's. */
  program: string | undefined
  hasLiveRestore = false
  /** Whether the services without a restart policy may be stopped. */
  hasLostContainers = false
  /** Whether Docker has started without live restore, and has stopped the containers that were still running. */
  hasStoppedContainers = false
  #settings = timers({ dnsHold: hourMs })
  #clock: WallClock | undefined
  #relay: ((faults: readonly Fault[]) => Promise<void>) | undefined

  private constructor(engine: Engine, application: Application, program: string | undefined) {
    this.engine = engine
    this.containers = new Containers(engine)
    this.application = application
    this.program = program
  }

  /** Starts the machine, but not the application. */
  static async start(application: Application, program?: string): Promise<World> {
    const world = new World(await Engine.startBare(), application, program)
    try {
      await world.#prepare()
      await world.startAgent()
      return world
    } catch (error) {
      await world.close()
      throw error
    }
  }

  async close(): Promise<void> {
    this.#closeSockets()
    await this.engine.close()
    this.#clock?.close()
  }

  startAgent(): Promise<void> {
    const relay = this.#relay && { MIDONET_DOCKER_SOCKET: '/run/relay.sock' }
    const settings = { ...this.#settings, ...this.#clock?.settings, ...relay }
    return this.engine.startAgent('022', settings, this.program)
  }

  startDocker(): Promise<void> {
    return this.engine.startDocker(this.hasLiveRestore ? ['--live-restore'] : [])
  }

  /** Cuts the power, and boots without Docker and the agent. */
  async reboot(): Promise<void> {
    this.#closeSockets()
    this.#relay = undefined
    this.hasLostContainers = true
    await this.engine.reboot()
    await this.#prepare()
  }

  /** Returns the function that sets the faults of Docker's API. The first call restarts the agent behind a relay. */
  async relay(): Promise<(faults: readonly Fault[]) => Promise<void>> {
    if (this.#relay !== undefined) return this.#relay
    const program = new URL('../docker-relay.js', import.meta.url).pathname
    const child = this.engine.spawn(process.execPath, program, '/run/relay.sock')
    const lines = createInterface(child.stdout ?? process.stdin)
    await once(lines, 'line')
    this.#relay = async (faults) => {
      child.stdin?.write(`${JSON.stringify(faults)}\n`)
      await once(lines, 'line')
    }
    await this.engine.stopAgent()
    await this.startAgent()
    return this.#relay
  }

  /** Returns the agent's own clock. The first call restarts the agent with it. */
  async clock(): Promise<WallClock> {
    if (this.#clock !== undefined) return this.#clock
    this.#clock = new WallClock()
    await this.engine.stopAgent()
    await this.startAgent()
    return this.#clock
  }

  /** Runs Compose with the current application. @throws EngineError */
  async compose(...words: string[]): Promise<void> {
    const file = '/run/compose.yaml'
    writeFileSync(`/proc/${this.engine.pid}/root${file}`, composeFileOf(this.application, image))
    const version = process.env.MIDONET_ENGINE_ROOT ? [] : ['DOCKER_API_VERSION=1.41']
    const program = `${downloaded('conda-compose')}/bin/docker-compose`
    const command = [...version, program, '-f', file, '-p', 'app', ...words]
    const { code, stderr } = await this.engine.run('env', ...command)
    if (code !== 0) throw new EngineError(`compose ${words.join(' ')}: ${stderr.slice(-600)}`)
  }

  async up(): Promise<void> {
    const scales = this.application.services
      .filter(({ replicas }) => replicas > 1)
      .map(({ name, replicas }) => `--scale=${name}=${replicas}`)
    await this.compose('up', '-d', '--remove-orphans', ...scales)
    this.hasLostContainers = false
    this.hasStoppedContainers = false
  }

  /** Starts the application with Docker's own commands. The events that run Compose cannot follow. */
  async create(): Promise<void> {
    for (const words of dockerCommandsOf(this.application, image))
      await this.engine.mustDocker(...words)
  }

  async #prepare(): Promise<void> {
    const { engine } = this
    await setResolvers(engine, ...resolvers)
    await engine.outside('ip', 'address', 'add', '44.1.0.0/16', 'dev', 'lo')
    await engine.outside('ip', 'address', 'add', `${resolvers[1]}/24`, 'dev', 'eth0')
    const namespace = await engine.namespaceOf('outside')
    for (const [at, address] of resolvers.entries())
      await this.upstreams[at]?.listen(address, 53, namespace)
    this.outside = new Station('outside', namespace)
    // A UDP server replies from the right address only if it is bound to it.
    for (const address of [outsideAddress, ...Object.values(servers).flat()])
      this.outside.serve(address)
    this.#host = new Station('host', hostNamespaceOf(engine))
    this.#host.serve(hostAddress)
  }

  #closeSockets(): void {
    for (const one of [this.containers, this.outside, this.#host, ...this.upstreams]) one?.close()
  }
}

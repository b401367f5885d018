/** One host of the history test: Docker, Compose, the agent, and the servers outside. */
import { once } from 'node:events'
import { writeFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { hostNamespaceOf, MockUpstream, setResolvers } from '../dns-upstream.ts'
import { composeWith } from '../docker/compose.ts'
import { type Engine, EngineError, hostAddress, outsideAddress } from '../engine.ts'
import type { Fault } from '../programs/docker-relay.ts'
import { timers } from '../timers.ts'
import { WallClock } from '../wall-clock.ts'
import { Containers } from './containers.ts'
import type { ComposeFiles } from './definition.ts'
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

export const agentSettings = timers({ dnsHold: hourMs, corruptionCheck: 10_000 })

/** Docker waits 15 seconds for a missing agent, for one container after the other. */
const dockerStartMs = 300_000

export class Machine {
  readonly engine: Engine
  readonly index: number
  readonly containers: Containers
  readonly upstreams: readonly MockUpstream[]
  outside: Station | undefined
  #host: Station | undefined
  /** The agent of the latest release, which runs until the event `upgrade`. */
  program: string | undefined
  hasLiveRestore = false
  /** Docker's `data-root`. Only the folders below the first one outlive a reboot. */
  dataRoot = '/var/lib/docker'
  /** Whether the services without a restart policy may be stopped. */
  hasLostContainers = false
  /** Whether Docker has started without live restore, and has stopped the containers that were still running. */
  hasStoppedContainers = false
  #clock: WallClock | undefined
  #relay: ((faults: readonly Fault[]) => Promise<void>) | undefined

  /** `answers` has the current address of each external name. */
  constructor(engine: Engine, index: number, answers: ReadonlyMap<string, string>) {
    this.engine = engine
    this.index = index
    this.containers = new Containers(engine, index, () => this.program !== undefined)
    const zone = Object.keys(servers).map((name) => [name, () => [answers.get(name) ?? '']])
    this.upstreams = resolvers.map(() => new MockUpstream(Object.fromEntries(zone)))
  }

  /** The host's name in a cluster. */
  get name(): string {
    return `h${this.index + 1}`
  }

  /** Releases everything except the engine. */
  close(): void {
    this.#closeSockets()
    this.#clock?.close()
  }

  startAgent(): Promise<void> {
    const relay = this.#relay && { MIDONET_DOCKER_SOCKET: '/run/relay.sock' }
    const settings = { ...agentSettings, ...this.#clock?.settings, ...relay }
    return this.engine.startAgent('022', settings, this.program)
  }

  startDocker(): Promise<void> {
    const flags = [`--data-root=${this.dataRoot}`, `--live-restore=${this.hasLiveRestore}`]
    return this.engine.startDocker(flags, dockerStartMs)
  }

  /** Copies the data of a stopped Docker for its next start, and keeps the old directory. @throws EngineError */
  async moveDataRoot(): Promise<void> {
    const script = 'cd "$0" && mkdir moved && cp -a $(ls | grep -vx moved) moved'
    const { code, stderr } = await this.engine.run('sh', '-c', script, this.dataRoot)
    if (code !== 0) throw new EngineError(`the copy of ${this.dataRoot}: ${stderr}`)
    this.dataRoot += '/moved'
    this.hasLostContainers = true
  }

  /** Cuts the power with `cut`, and boots without Docker and the agent. */
  async reboot(cut: () => Promise<void>): Promise<void> {
    this.#closeSockets()
    this.#relay = undefined
    this.hasLostContainers = true
    await cut()
    await this.prepare()
  }

  /** Returns the function that sets the faults of Docker's API. The first call restarts the agent behind a relay. */
  async relay(): Promise<(faults: readonly Fault[]) => Promise<void>> {
    if (this.#relay !== undefined) return this.#relay
    const program = new URL('../programs/docker-relay.js', import.meta.url).pathname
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

  /** Runs Compose with the text of a file, and that of its override. @throws EngineError */
  async compose({ base, override }: ComposeFiles, ...words: string[]): Promise<void> {
    const path = '/run/compose.override.yaml'
    if (override !== undefined) writeFileSync(`/proc/${this.engine.pid}/root${path}`, override)
    const flags = [...(override === undefined ? [] : ['-f', path]), '-p', 'app']
    const { code, stderr } = await composeWith(this.engine, '5', base, ...flags, ...words)
    if (code !== 0) throw new EngineError(`compose ${words.join(' ')}: ${stderr.slice(-2_000)}`)
  }

  /** Starts the servers. */
  async prepare(): Promise<void> {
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
    for (const closable of [this.containers, this.outside, this.#host, ...this.upstreams])
      closable?.close()
  }
}

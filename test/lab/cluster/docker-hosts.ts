/** Docker Engines on one underlay. They share an etcd, or form their own cluster with `midonet cluster`. */

import { once } from 'node:events'
import { createInterface } from 'node:readline'
import type { ExecutionContext } from 'ava'
import { cli } from '../bundle.ts'
import { Engine, EngineError } from '../engine.ts'
import type { EtcdCluster } from '../etcd/etcd-cluster.ts'
import { hostName, joinUnderlay, makeCore, removeNamespaces, sh, startStore } from '../hosts.ts'

type Settings = Readonly<Record<string, string>>

export interface DockerClusterOptions {
  /** The settings of the agents, besides those of the store and the underlay. */
  readonly settings?: Settings | ((index: number) => Settings)
  /** True if each agent starts as a single host with its embedded store, and no etcd runs. */
  readonly isStandalone?: boolean
  /** The MTU of the underlay. */
  readonly mtu?: number
  /** Returns the name of a host. The default names are `h0`, `h1` and so on. */
  readonly nameOf?: (index: number) => string
  /** Returns the agent of a release that a host starts with. The default is that of the working tree. */
  readonly programOf?: (index: number) => string | undefined
  /** Runs on each machine before its agent starts. */
  readonly prepare?: (engine: Engine, index: number) => Promise<void>
}

export class DockerCluster {
  readonly #etcd: EtcdCluster | undefined
  readonly #options: DockerClusterOptions
  readonly #engines: Engine[] = []

  private constructor(etcd: EtcdCluster | undefined, options: DockerClusterOptions) {
    this.#etcd = etcd
    this.#options = options
  }

  /** Starts hosts that run until `close`. */
  static async open(count: number, options: DockerClusterOptions = {}): Promise<DockerCluster> {
    const { isStandalone = false, mtu = 1500 } = options
    if (isStandalone) makeCore(mtu)
    const cluster = new DockerCluster(isStandalone ? undefined : await startStore(mtu), options)
    const boot = (index: number) => cluster.boot(index, options.programOf?.(index))
    try {
      await Engine.all(Array.from({ length: count }, (_, index) => boot(index)))
    } catch (error) {
      await cluster.close()
      throw error
    }
    return cluster
  }

  /** Starts hosts that end with the test. `program` is the agent of a release. */
  static async start(
    t: ExecutionContext,
    count: number,
    settings: Settings = {},
    program?: string,
  ): Promise<DockerCluster> {
    const cluster = await DockerCluster.open(count, { settings, programOf: () => program })
    return cluster.closeAfter(t)
  }

  get etcd(): EtcdCluster {
    if (this.#etcd === undefined) throw new EngineError('standalone hosts share no etcd')
    return this.#etcd
  }

  get engines(): readonly Engine[] {
    return this.#engines
  }

  /** Returns the environment of a host's agent. */
  settingsOf(index: number): Settings {
    const { settings = {} } = this.#options
    const shared = this.#etcd && { ...this.#etcd.settings, MIDONET_UNDERLAY: '192.168.77.0/24' }
    return { ...shared, ...(typeof settings === 'function' ? settings(index) : settings) }
  }

  /** Starts a new machine with the name and the underlay address of host `index`. */
  async boot(index: number, program?: string): Promise<Engine> {
    const prepare = async (engine: Engine) => {
      this.#engines[index] = engine
      await this.#connect(index)
    }
    if (program === undefined) return Engine.start([], this.settingsOf(index), prepare)
    const engine = await Engine.startBare()
    await prepare(engine)
    await engine.startAgent('022', this.settingsOf(index), program)
    return engine
  }

  /** Cuts the power of a host, and boots it without Docker and the agent. It keeps its addresses on the underlay. */
  async reboot(index: number): Promise<void> {
    const engine = this.engine(index)
    const mac = (await engine.run('cat', '/sys/class/net/under0/address')).stdout.trim()
    const address = await this.addressOf(index)
    // The kernel removes the link of an ended namespace only later.
    sh(`ip -n hs-net link delete ${hostName(index)}`)
    await engine.reboot()
    await this.#connect(index)
    sh(`nsenter -t ${engine.pid} -n ip link set under0 address ${mac}`)
    await this.setAddress(index, address)
  }

  /** Cuts the power of a host. Its kernel answers nothing until `setPartitioned` ends that. */
  async powerOff(index: number): Promise<void> {
    await this.reboot(index)
    this.setPartitioned(index, true)
  }

  /** Returns a host's current address on the underlay. */
  async addressOf(index: number): Promise<string> {
    const { stdout } = await this.engine(index).run('ip', '-4', 'address', 'show', 'under0')
    return /inet ([\d.]+)/.exec(stdout)?.[1] ?? ''
  }

  /** Replaces a host's address with another in the same subnet. */
  async setAddress(index: number, address: string): Promise<void> {
    const ip = `nsenter -t ${this.engine(index).pid} -n ip`
    if (address === (await this.addressOf(index))) return
    sh(`${ip} -4 address flush dev under0; ${ip} address add ${address}/24 dev under0`)
  }

  /** Cuts a host off from the others, or ends that. Its link stays up. */
  setPartitioned(index: number, isPartitioned: boolean): void {
    sh(`ip -n hs-net link set ${hostName(index)} ${isPartitioned ? 'nomaster' : 'master br0'}`)
  }

  async #connect(index: number): Promise<void> {
    const engine = this.engine(index)
    await engine.run('hostname', this.#options.nameOf?.(index) ?? `h${index}`)
    joinUnderlay(String(engine.pid), index, this.#options.mtu)
    await this.#options.prepare?.(engine, index)
  }

  /** Adds the logs of the agents to the report of a test that has failed. */
  logFailure(t: ExecutionContext): void {
    if (!t.passed) for (const engine of this.#engines) t.log(engine.log('node'))
  }

  /** Ends the hosts when the test ends. */
  closeAfter(t: ExecutionContext): this {
    t.teardown(() => {
      this.logFailure(t)
      return this.close()
    })
    return this
  }

  async close(): Promise<void> {
    await Promise.all(this.#engines.map((engine) => engine.close()))
    await this.#etcd?.stop()
    removeNamespaces()
  }

  engine(index: number): Engine {
    const found = this.#engines[index]
    if (found === undefined) throw new RangeError(`no engine ${index}`)
    return found
  }

  /** Creates a host's copy of a network, on a bridge of the same name. */
  network(index: number, name: string, subnet: string, router = name): Promise<string> {
    const options = ['-o', `org.midonet.bridge=${name}`, '-o', `org.midonet.router=${router}`]
    const flags = ['-d', 'midonet', '--ipam-driver', 'midonet', '--subnet', subnet, ...options]
    return this.engine(index).mustDocker('network', 'create', ...flags, name)
  }

  /** Starts a container, and returns its address. `on` is the value of `--network`. */
  async container(index: number, name: string, on: string, ...flags: string[]): Promise<string> {
    await this.engine(index).sleeper(name, on, ...flags)
    return this.engine(index).address(name, /^(?:name=)?([^,]*)/.exec(on)?.[1] ?? on)
  }

  /** Returns the codes of a host's problems. */
  async codes(index: number): Promise<readonly string[]> {
    return (await this.engine(index).status()).problemDetails?.map(({ code }) => code) ?? []
  }
}

/** Starts single hosts named h1, h2 and so on, as in the manual. */
export function startMachines(
  count: number,
  options: DockerClusterOptions = {},
): Promise<DockerCluster> {
  const nameOf = (index: number) => `h${index + 1}`
  return DockerCluster.open(count, { ...options, isStandalone: true, nameOf })
}

/** Kills the agent and etcd. The containers keep running. */
export async function killServices(engine: Engine): Promise<void> {
  await engine.stopAgent('KILL')
  await engine.run('sh', '-c', 'kill -KILL $(cat /run/midonet/etcd.pid)')
}

/** Runs a command, and kills the agent and the command some time after a line of its progress. */
export async function interrupt(
  engine: Engine,
  words: readonly string[],
  step: RegExp,
  delayS = 0,
): Promise<void> {
  const { pid } = await engine.status()
  const script = `read _; sleep ${delayS}; kill -KILL ${pid}; while kill -0 ${pid}; do sleep 0.05; done`
  const killer = engine.spawn('sh', '-c', script)
  const command = engine.spawn(
    'sh',
    '-c',
    'echo $$ >&2; exec "$@"',
    'sh',
    process.execPath,
    cli,
    ...words,
  )
  const lines: string[] = []
  for await (const line of createInterface({ input: command.stderr ?? process.stdin }))
    if (lines.push(line) && step.test(line)) break
  killer.stdin?.end('\n')
  await once(killer, 'exit')
  await engine.run('kill', '-INT', lines[0] ?? '')
  await engine.startAgent()
  if (!lines.some((line) => step.test(line)))
    throw new EngineError(`no ${step} in ${lines.join('\n')}`)
}

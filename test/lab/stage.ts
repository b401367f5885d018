/**
 * A stage for tests with real sockets: an agent on some datapath, Linux network namespaces as
 * stations. The same on this machine and in a guest.
 */
import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { send } from '../driver/agent.ts'
import { waitFor } from '../wait.ts'

/** An object of the topology, as the API takes it. */
export interface Named {
  readonly id: string
  readonly [field: string]: unknown
}

/** Where it all happens. */
export interface Machine {
  run(
    command: string,
    ...args: string[]
  ): Promise<{ readonly code: number; readonly stdout: string; readonly stderr: string }>
  spawn(command: string, ...args: string[]): ChildProcess
  close(): Promise<void>
  /** Of the network namespace that it is, if it is one. */
  readonly name?: string
  /** What agents on it are to be told. */
  readonly settings?: Readonly<Record<string, string>>
  /** Further hosts of its cluster, whose agents run. */
  readonly others?: readonly Stage[]
}

/** The machine that this process is on, which is a guest's. */
export const guest: Machine = {
  async run(command, ...args) {
    const { status, stdout, stderr } = spawnSync(command, args, { encoding: 'utf8' })
    return { code: status ?? -1, stdout, stderr }
  },
  spawn: (command, ...args) => spawn(command, args, { stdio: ['ignore', 'pipe', 'pipe'] }),
  async close() {},
}

const main = new URL('../../main.js', import.meta.url).pathname
const cli = new URL('../../cli.js', import.meta.url).pathname

const saidMax = 1 << 16
/** Several agents often start at once on a busy machine. */
const startMs = 90_000

/** What a test needs of its hosts cannot be made. */
export class StageError extends Error {
  override readonly name = 'StageError'
  readonly code = 'STAGE'
}

/** A machine with a running agent and namespaces as stations. */
export class Stage {
  readonly machine: Machine
  readonly #datapath: string
  readonly #settings: Readonly<Record<string, string>>
  readonly dir = mkdtempSync(join(tmpdir(), 'midonet-stage-'))
  readonly #children: ChildProcess[] = []
  readonly #stations: string[] = []
  /** Interfaces that other hosts have. */
  readonly #places = new Map<string, Stage>()
  #agent: ChildProcess | undefined
  /** What the agents here have said in their logs. */
  said = ''

  /** `settings` are more of the agent's, such as `{ MIDONET_STORE: … }`. */
  constructor(machine: Machine, datapath: string, settings: Readonly<Record<string, string>> = {}) {
    this.machine = machine
    this.#settings = { ...machine.settings, ...settings }
    this.#datapath = datapath
  }

  /** This host and the others of its cluster. */
  get hosts(): readonly Stage[] {
    return [this, ...(this.machine.others ?? [])]
  }

  /** The host that an interface made here was placed on. */
  hostOf(link: string): Stage {
    return this.#places.get(link) ?? this
  }

  /** Moves an interface to the host of a number, as far as there are others. */
  async place(link: string, index: number): Promise<void> {
    const host = this.hosts[index % this.hosts.length]
    if (host === undefined || host === this) return
    const said = await this.sh(`ip link set ${link} netns ${host.machine.name}`)
    if (said !== '') throw new StageError(`${link}: ${said}`)
    await host.sh(`ip link set ${link} up`)
    this.#places.set(link, host)
  }

  /** The host's id in the topology; its agent runs. */
  async id(): Promise<string> {
    const { host } = Object(await this.ask('GET', '/status'))
    return String(Object(host).id)
  }

  /** Starts what ends with the stage. */
  spawn(command: string, ...args: string[]): ChildProcess {
    const child = this.machine.spawn(command, ...args)
    this.#children.push(child)
    return child
  }

  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.machine.run('sh', '-c', script)
    return code === 0 ? stdout : `${stdout}${stderr} (status ${code})`
  }

  /** Makes the namespace of a station, which ends with the stage, or with the next one. */
  async addStation(name: string): Promise<void> {
    // Marked as ours: a run that was cut off may have left it.
    const mark = `/run/midonet-stations/${name}`
    const said = await this.sh(`mkdir -p /run/netns /run/midonet-stations
if [ -e ${mark} ]; then ip netns del ${name} 2>/dev/null; fi
ip netns add ${name} && touch ${mark}`)
    if (said !== '') throw new StageError(`station ${name}: ${said}`)
    this.#stations.push(name)
  }

  in(station: string, script: string): Promise<string> {
    return this.sh(`ip netns exec ${station} sh -c '${script}'`)
  }

  /** Starts an agent and waits until it forwards. @throws StageError, WaitError */
  async startAgent(): Promise<void> {
    this.#spawnAgent()
    await waitFor('the agent to forward', () => this.#startState(), 'forwarding', startMs)
  }

  async #startState(): Promise<string> {
    if (!this.#isAgentRunning) {
      // Like a service manager, restart an agent that gave up on etcd, which is slow in a guest.
      const lastLine = this.said.trimEnd().split('\n').at(-1) ?? ''
      if (!lastLine.includes('the store cannot be reached'))
        throw new StageError(`the agent exited:\n${this.said}`)
      this.#spawnAgent()
    }
    const status = Object(await this.ask('GET', '/status').catch(() => undefined))
    return status.forwarding?.forwarder === undefined ? `starting:\n${this.said}` : 'forwarding'
  }

  get #isAgentRunning(): boolean {
    return this.#agent?.exitCode === null && this.#agent.signalCode === null
  }

  #spawnAgent(): void {
    this.#agent = this.machine.spawn('env', ...this.#environment(), process.execPath, main)
    this.#agent.stderr?.pipe(process.stderr)
    this.#agent.stderr?.on('data', (text) => {
      this.said = `${this.said}${text}`.slice(-saidMax)
    })
  }

  /** Removes what agents have made; none may run. */
  async clean(): Promise<string> {
    const words = [...this.#environment(), process.execPath, main, '--clean']
    const { code, stdout, stderr } = await this.machine.run('env', ...words)
    return code === 0 ? stdout : `${stdout}${stderr} (status ${code})`
  }

  #environment(): readonly string[] {
    const { dir } = this
    return [
      `MIDONET_STATE_DIR=${dir}/state`,
      `MIDONET_RUN_DIR=${dir}/run`,
      `MIDONET_PLUGIN_SOCKET=${dir}/plugin.sock`,
      `MIDONET_DATAPATH=${this.#datapath}`,
      ...Object.entries(this.#settings).map(([name, value]) => `${name}=${value}`),
    ]
  }

  /** Ends the agent, if one runs, and waits until it has exited. @throws WaitError */
  async stopAgent(signal: 'TERM' | 'KILL'): Promise<void> {
    if (!this.#isAgentRunning) return
    // The machine may have its own process ids, so the signal is sent from inside.
    const pidFile = `${this.dir}/run/agent.pid`
    await this.sh(`kill -${signal} $(cat ${pidFile})`)
    await waitFor('the agent to exit', () => this.#isAgentRunning, false)
    rmSync(pidFile, { force: true })
  }

  async ask(method: string, path: string, body?: unknown): Promise<unknown> {
    const answer = await send(
      `${this.dir}/run/agent.sock`,
      method,
      path,
      body === undefined ? undefined : JSON.stringify(body),
    )
    return answer.body
  }

  put(kind: string, value: Named): Promise<unknown> {
    return this.ask('PUT', `/v1/${kind}/${value.id}`, value)
  }

  cli(...words: string[]): Promise<string> {
    return this.sh(`MIDONET_RUN_DIR=${this.dir}/run ${process.execPath} ${cli} ${words.join(' ')}`)
  }

  async close(): Promise<void> {
    for (const child of this.#children) {
      child.kill()
      // What a shell has started outlives it, and would keep this process waiting for its output.
      child.stdout?.destroy()
      child.stderr?.destroy()
    }
    await this.stopAgent('TERM')
    for (const name of this.#stations)
      await this.sh(`ip netns del ${name} && rm /run/midonet-stations/${name}`)
    await this.machine.close()
    rmSync(this.dir, { recursive: true, force: true })
  }
}

/**
 * A test host with an agent on any datapath, and network namespaces as endpoints. It works both on this
 * machine and in a guest.
 */

import { type ChildProcess, spawn } from 'node:child_process'
import { mkdtempSync, rmSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { send } from '../socket-request.ts'
import { waitFor } from '../wait.ts'
import { cli, main } from './bundle.ts'
import { type Result, runCommandSync } from './command.ts'

/** A topology object in the API's format. */
export interface Named {
  readonly id: string
  readonly [field: string]: unknown
}

/** The machine on which a stage runs. */
export interface Machine {
  run(command: string, ...args: string[]): Promise<Result>
  spawn(command: string, ...args: string[]): ChildProcess
  close(): Promise<void>
  /** The name of the machine's network namespace, if it is one. */
  readonly name?: string
  /** The settings of agents on this machine. */
  readonly settings?: Readonly<Record<string, string>>
  /** The other running hosts of its cluster. */
  readonly others?: readonly Stage[]
}

/** The machine of this process, for tests that run in a guest. */
export const guest: Machine = {
  run: async (command, ...args) => runCommandSync(command, args),
  spawn: (command, ...args) => spawn(command, args, { stdio: ['ignore', 'pipe', 'pipe'] }),
  async close() {},
}

const saidMax = 1 << 16
/** Several agents often start at once on a busy machine. */
const startMs = 90_000

/** The setup of a test host failed. */
export class StageError extends Error {
  override readonly name = 'StageError'
  readonly code = 'STAGE'
}

/** A machine with a running agent and namespaces as stations. */
export class Stage {
  readonly machine: Machine
  readonly #datapath: string
  #settings: Readonly<Record<string, string>>
  readonly dir = mkdtempSync(join(tmpdir(), 'midonet-stage-'))
  readonly #children: ChildProcess[] = []
  readonly #stations: string[] = []
  /** The interfaces that were moved to other hosts. */
  readonly #places = new Map<string, Stage>()
  #agent: ChildProcess | undefined
  /** The log output of this stage's agents. */
  said = ''

  /** `settings` are additional variables for the agent, such as `{ MIDONET_STORE: … }`. */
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

  /** Moves an interface to the host with this index, if the stage has other hosts. */
  async place(link: string, index: number): Promise<void> {
    const host = this.hosts[index % this.hosts.length]
    if (host === undefined || host === this) return
    const said = await this.sh(`ip link set ${link} netns ${host.machine.name}`)
    if (said !== '') throw new StageError(`${link}: ${said}`)
    await host.sh(`ip link set ${link} up`)
    this.#places.set(link, host)
  }

  /** Returns the host id. The agent must be running. */
  async id(): Promise<string> {
    const { host } = Object(await this.ask('GET', '/status'))
    return String(Object(host).id)
  }

  /** Starts a process that ends with the stage. */
  spawn(command: string, ...args: string[]): ChildProcess {
    const child = this.machine.spawn(command, ...args)
    this.#children.push(child)
    return child
  }

  async sh(script: string): Promise<string> {
    const { code, stdout, stderr } = await this.machine.run('sh', '-c', script)
    return code === 0 ? stdout : `${stdout}${stderr} (status ${code})`
  }

  /** Creates the namespace of an endpoint. This stage or the next one removes it. */
  async addStation(name: string): Promise<void> {
    // The marker identifies a namespace that an interrupted run left behind.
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
  async startAgent(withinMs = startMs): Promise<void> {
    this.#spawnAgent()
    await waitFor('the agent to forward', () => this.#startState(), 'forwarding', withinMs)
  }

  /** Stops the agent, and starts one with changed settings. */
  async restartAgent(settings: Readonly<Record<string, string>> = {}): Promise<void> {
    await this.stopAgent('TERM')
    this.#settings = { ...this.#settings, ...settings }
    await this.startAgent()
  }

  async #startState(): Promise<string> {
    if (!this.#isAgentRunning) {
      // Like a service manager, restart an agent that gave up on etcd, which is slow in a guest.
      const lastLine = this.said.trimEnd().split('\n').at(-1) ?? ''
      if (!lastLine.includes('the store is unreachable'))
        throw new StageError(`the agent exited:\n${this.said}`)
      this.#spawnAgent()
    }
    const status = Object(await this.ask('GET', '/status?local=true').catch(() => undefined))
    return status.forwarding?.forwarder === undefined
      ? `starting: ${JSON.stringify(status.problems ?? status)}\n${this.said}`
      : 'forwarding'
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

  /** Removes the agents' kernel state. No agent may be running. */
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
    const said = await this.sh(`kill -${signal} $(cat ${pidFile})`)
    await waitFor(`the agent to exit ${said}`.trim(), () => this.#isAgentRunning, false)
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
      // A shell's children outlive it and would keep these pipes open.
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

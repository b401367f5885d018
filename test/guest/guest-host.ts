/**
 * A host in a guest: the agent on the Open vSwitch module, in the guest's root network namespace or in
 * another. The test acts as Docker on the plugin socket, and containers are network namespaces.
 */

import { type ChildProcess, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, openSync, readFileSync } from 'node:fs'
import { dockerId, endpointBody, joinBody, networkBody } from '../driver/agent.ts'
import { cli, main } from '../lab/bundle.ts'
import { runCommandSync } from '../lab/command.ts'
import { post, send } from '../socket-request.ts'
import { waitFor } from '../wait.ts'

const limits = { startMs: 90_000, joinTries: 4 } as const

/** The agent does not start; the message carries its log. */
export class GuestHostError extends Error {
  override readonly name = 'GuestHostError'
  readonly code = 'GUEST_HOST'
}

export interface Status {
  readonly ready: boolean
  readonly datapath: { readonly kind: string; readonly why: string }
  readonly forwarding: {
    readonly forwarder: { readonly flows: number; readonly packets: number; readonly lost: number }
  }
}

/** A command's output; of one that fails, both streams. */
export function run(...[command = '', ...args]: readonly string[]): string {
  const { code, stdout, stderr } = runCommandSync(command, args)
  return code === 0 ? stdout : `${stdout}${stderr}`
}

interface Joined {
  readonly link: string
  readonly gateway: string
}

/** What Docker gets. */
interface JoinResponse {
  readonly InterfaceName: { readonly SrcName: string }
  readonly Gateway: string
  readonly Err: string
}

export class GuestHost {
  /** The network namespace; undefined for the guest's own. */
  readonly #namespace: string | undefined
  readonly #folder: string
  #agent: ChildProcess | undefined

  constructor(namespace?: string) {
    this.#namespace = namespace
    this.#folder = `/tmp/hosts/${namespace ?? 'guest'}`
    mkdirSync(this.#folder, { recursive: true })
    if (namespace === undefined) return
    run('ip', 'netns', 'add', namespace)
    run('ip', '-n', namespace, 'link', 'set', 'lo', 'up')
  }

  /** Starts the agent and waits until it can serve Docker. */
  async start(): Promise<void> {
    const log = openSync(`${this.#folder}/agent.log`, 'a')
    const env = {
      ...process.env,
      MIDONET_STATE_DIR: `${this.#folder}/state`,
      MIDONET_RUN_DIR: `${this.#folder}/run`,
      MIDONET_PLUGIN_SOCKET: this.#plugin,
      MIDONET_DOCKER_SOCKET: `${this.#folder}/docker.sock`,
      MIDONET_DATAPATH: 'auto',
    }
    const [command = '', ...args] = this.#inside(process.execPath, main)
    this.#agent = spawn(command, args, { env, stdio: ['ignore', log, log] })
    await waitFor('the agent to start', () => this.#startState(), 'ready', limits.startMs)
  }

  async #startState(): Promise<string> {
    const status = await this.status().catch(() => undefined)
    if (status?.ready === true) return 'ready'
    const log = readFileSync(`${this.#folder}/agent.log`, 'utf8').slice(-2000)
    if (this.#agent?.exitCode !== null) throw new GuestHostError(`the agent exited:\n${log}`)
    return `starting:\n${log}`
  }

  async stop(signal: NodeJS.Signals): Promise<void> {
    if (this.#agent === undefined) return
    if (this.#agent.exitCode !== null) return
    const gone = once(this.#agent, 'exit')
    this.#agent.kill(signal)
    await gone
    this.#agent = undefined
  }

  async status(): Promise<Status> {
    const { body } = await send(`${this.#folder}/run/agent.sock`, 'GET', '/status')
    // The agent is of this version.
    return body as unknown as Status
  }

  /** Runs `midonet` with these arguments. */
  midonet(...words: readonly string[]): string {
    const folder = `MIDONET_RUN_DIR=${this.#folder}/run`
    return run(...this.#inside('env', folder, process.execPath, cli, ...words)).trimEnd()
  }

  async network(id: string, subnet: string): Promise<void> {
    const options = { 'org.midonet.router': 'shop' }
    await post(this.#plugin, '/NetworkDriver.CreateNetwork', networkBody({ id, subnet, options }))
  }

  /** A container: a namespace with one end of the endpoint's link. */
  async container(name: string, network: string, seed: number, cidr: string): Promise<void> {
    const id = dockerId(seed)
    await post(this.#plugin, '/NetworkDriver.CreateEndpoint', endpointBody(network, id, cidr))
    const { link, gateway } = await this.#join(network, id)
    run('ip', 'netns', 'add', name)
    run(...this.#inside('ip', 'link', 'set', link, 'netns', name))
    run('ip', '-n', name, 'link', 'set', link, 'name', 'eth0')
    run('ip', '-n', name, 'addr', 'add', cidr, 'dev', 'eth0')
    run('ip', '-n', name, 'link', 'set', 'eth0', 'up')
    run('ip', '-n', name, 'route', 'add', 'default', 'via', gateway)
  }

  /** As Docker's user would, it tries again when a cold emulated machine is too slow. */
  async #join(network: string, id: string): Promise<Joined> {
    for (let tries = 1; ; tries++) {
      const { status, body = {} } = await post(
        this.#plugin,
        '/NetworkDriver.Join',
        joinBody(network, id),
      )
      const { InterfaceName, Gateway, Err } = body as Partial<JoinResponse>
      if (InterfaceName !== undefined && Gateway !== undefined)
        return { link: InterfaceName.SrcName, gateway: Gateway }
      if (tries === limits.joinTries || status !== 200)
        throw new GuestHostError(`Join: ${status} ${Err}`)
    }
  }

  get #plugin(): string {
    return `${this.#folder}/midonet.sock`
  }

  #inside(...command: readonly string[]): readonly string[] {
    if (this.#namespace === undefined) return command
    return ['ip', 'netns', 'exec', this.#namespace, ...command]
  }
}

/** Returns the output of ping in a container. */
export function ping(from: string, to: string, count = 3): string {
  return run('ip', 'netns', 'exec', from, 'busybox', 'ping', '-c', `${count}`, '-W', '30', to)
}

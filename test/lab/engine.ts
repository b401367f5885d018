/**
 * A test machine: a real Docker Engine and the agent in private namespaces.
 *
 *   ┌ network, mount and process namespaces ──────────────────┐     ┌ network namespace ┐
 *   │ dockerd, containers, agent; /run, /var/lib/… private    │     │ outside           │
 *   │                                    eth0 192.0.2.1 ──────┼─────┼─ 192.0.2.2        │
 *   └─────────────────────────────────────────────────────────┘     └───────────────────┘
 *
 * PID 1 of the namespaces exits when its standard input closes, so all processes inside end with the test.
 */

import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { mkdirSync, mkdtempSync, openSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { get, request } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text as readText, text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import type { DpctlCommand } from '../../api/dpctl-command.ts'
import type { Status } from '../../diagnostics/status/status.ts'
import { send } from '../socket-request.ts'
import { waitFor } from '../wait.ts'
import { main } from './bundle.ts'
import { removeCgroups } from './cgroups.ts'
import { type Result, runCommand, runConcurrently } from './command.ts'
import { EngineError, startMachine } from './docker/engine-machine.ts'
import { slowness } from './slowness.ts'
import type { Named } from './stage.ts'

export type { Result } from './command.ts'
export { EngineError, hostAddress, outsideAddress } from './docker/engine-machine.ts'

/** An emulated machine is slow. */
const isEmulated = process.env.MIDONET_VM === '1'

export const limits = {
  commandMs: isEmulated ? 240_000 : 120_000,
  startMs: isEmulated ? 300_000 : 60_000,
} as const

/** The name of the test image, which contains busybox. */
export const image = 'midonet-test'

/** Counts of the resources that could leak. */
export type Leftovers = Readonly<Record<string, number>>

const docker = '/usr/bin/docker'
const agentSocket = '/run/midonet/agent.sock'
const dockerSocket = '/run/docker.sock'
const env = {
  ...process.env,
  // npm's PATH entries are omitted, because a package there also has a command named nft.
  PATH: '/usr/local/sbin:/usr/sbin:/usr/local/bin:/usr/bin:/sbin:/bin',
  // A top-level bash whose input is a socket reads ~/.bashrc, which can take seconds.
  SHLVL: '2',
}
type Settings = Readonly<Record<string, string>>

/** The fields of `docker inspect` that the lab reads. */
interface Inspected {
  readonly State: { readonly Pid: number }
  readonly NetworkSettings: {
    readonly Networks: Readonly<
      Record<string, { readonly IPAddress: string; readonly GlobalIPv6Address: string }>
    >
  }
}

export class Engine {
  readonly #dir: string
  #first: ChildProcess
  #pid: number
  readonly #children = new Set<ChildProcess>()
  #dockerd: ChildProcess | undefined
  #agent: ChildProcess | undefined
  #settings: Settings = {}
  /** The folder of the control group that the agent and dockerd join when they start. */
  daemonGroup: string | undefined

  private constructor(dir: string, first: ChildProcess, pid: number) {
    this.#dir = dir
    this.#first = first
    this.#pid = pid
  }

  /** A machine with neither Docker nor agent running. */
  static async open(): Promise<Engine> {
    if (process.getuid?.() !== 0)
      throw new EngineError('system tests make namespaces; run them as root: sudo npm test')
    const dir = mkdtempSync(join(tmpdir(), 'midonet-test-'))
    const { first, pid } = await startMachine(dir, env)
    return new Engine(dir, first, pid)
  }

  /**
   * Starts a machine with Docker, the agent and the image. `settings` are the agent's environment variables,
   * and `prepare` runs before the agent starts.
   */
  static start(
    flags: readonly string[] = [],
    settings: Settings = {},
    prepare: (engine: Engine) => void | Promise<void> = () => undefined,
  ): Promise<Engine> {
    return Engine.#boot(async (engine) => {
      engine.#settings = settings
      await prepare(engine)
      await engine.startAgent()
      await engine.startDocker(flags)
    })
  }

  /** Waits for machines that start concurrently. If one fails, the others are closed so that the test can exit. */
  static async all(starting: readonly Promise<Engine>[]): Promise<Engine[]> {
    const results = await Promise.allSettled(starting)
    const started = results.flatMap((result) =>
      result.status === 'fulfilled' ? [result.value] : [],
    )
    const failed = results.find((result) => result.status === 'rejected')
    if (failed === undefined) return started
    await Promise.all(started.map((engine) => engine.close()))
    throw failed.reason
  }

  /** Starts a machine with Docker and the image, but without an agent. */
  static startBare(flags: readonly string[] = []): Promise<Engine> {
    return Engine.#boot((engine) => engine.startDocker(flags))
  }

  static async #boot(start: (engine: Engine) => Promise<void>): Promise<Engine> {
    const engine = await Engine.open()
    try {
      await start(engine)
      await engine.#importImage()
      return engine
    } catch (error) {
      const log = engine.log()
      await engine.close()
      throw new EngineError(`${error instanceof Error ? error.message : error}\n${log}`)
    }
  }

  /** The outer PID of the machine's first process, which identifies its network namespace. */
  get pid(): number {
    return this.#pid
  }

  /** The arguments that run a command inside, for `spawn('nsenter', …)`. */
  enter(command: string, args: readonly string[]): string[] {
    const inside = ['-t', String(this.#pid), '-n', '-m', '-p', '-u']
    return [...inside, '--', command, ...args]
  }

  run(command: string, ...args: string[]): Promise<Result> {
    return execute('nsenter', this.enter(command, args))
  }

  /** Runs a command in the network outside of the machine. */
  outside(command: string, ...args: string[]): Promise<Result> {
    return this.run('ip', 'netns', 'exec', 'outside', command, ...args)
  }

  /** Returns the last line of an HTTP response. `prefix` is a wrapper command. */
  fetch(address: string, port: number, ...prefix: string[]): Promise<Result> {
    return this.fetchWithin(5, address, port, ...prefix)
  }

  /** `fetch` with a timeout, after which the exit code is 124. */
  fetchWithin(
    seconds: number,
    address: string,
    port: number,
    ...prefix: string[]
  ): Promise<Result> {
    // A reset that arrives before the request is written would end bash by SIGPIPE without a message.
    const script = `trap '' PIPE; exec 3<>/dev/tcp/${address}/${port} || exit
      printf 'GET / HTTP/1.0\r\n\r\n' >&3; tail -n 1 <&3`
    // Bash mistakes Node's pipes for a network connection and would read the user's .bashrc.
    const bash = ['timeout', String(seconds), 'bash', '--norc', '-c', script]
    const [command = 'timeout', ...args] = [...prefix, ...bash]
    return this.run(command, ...args)
  }

  docker(...args: string[]): Promise<Result> {
    return this.run(docker, ...args)
  }

  /** Runs docker and returns its output. @throws EngineError when it fails */
  async mustDocker(...args: string[]): Promise<string> {
    return outputOfDocker(args, await this.docker(...args))
  }

  /** Runs docker for each list of arguments, all at the same time. @throws EngineError when one fails */
  async mustDockerConcurrently(argumentLists: readonly (readonly string[])[]): Promise<string[]> {
    const entered = argumentLists.map((args) => this.enter(docker, args))
    const results = await runConcurrently('nsenter', entered, { env, timeout: limits.commandMs })
    return results.map((result, at) => outputOfDocker(argumentLists[at] ?? [], result))
  }

  /** Runs a script with `words` as $0, $1 and so on, and returns its output. @throws EngineError when it fails */
  async sh(script: string, ...words: string[]): Promise<string> {
    const { code, stdout, stderr } = await this.run('sh', '-ec', script, ...words)
    if (code !== 0) throw new EngineError(`${script}: ${stderr}`)
    return stdout
  }

  /** Starts a long-running command inside; it is ended with the machine at the latest. */
  spawn(command: string, ...args: string[]): ChildProcess {
    const child = spawn('nsenter', this.enter(command, args), {
      env,
      stdio: ['pipe', 'pipe', 'pipe'],
    })
    this.#children.add(child)
    child.once('exit', () => this.#children.delete(child))
    return child
  }

  /** Docker responds only after it has tried to start its containers, which is slow without their driver. */
  async startDocker(flags: readonly string[] = [], withinMs?: number): Promise<void> {
    this.#dockerd = this.#daemon('dockerd', ['--cgroup-parent', `/${this.#name()}`, ...flags])
    const responds = async () => Boolean(await this.askDocker('/version'))
    await this.#waitForStart('Docker', this.#dockerd, responds, withinMs)
  }

  /** Ends dockerd and waits until it is gone. */
  async stopDocker(signal: 'TERM' | 'KILL' = 'TERM'): Promise<void> {
    await this.#end('/run/docker.pid', signal, this.#dockerd)
  }

  /** Starts the agent with an octal `umask`. The `settings` also apply to later starts, the `program` does not. */
  async startAgent(umask = '022', settings = this.#settings, program = main): Promise<void> {
    this.#settings = settings
    const script = `umask ${umask}; exec "$0" "$@"`
    const name = process.execPath.split('/').at(-1) ?? ''
    const words = ['-c', script, process.execPath, program]
    this.#agent = this.#daemon('sh', words, this.#settings, name)
    await this.#waitForStart('the agent', this.#agent, async () => {
      const { ready, problems } = await this.status()
      return ready || problems.join('; ')
    })
  }

  async stopAgent(signal: 'TERM' | 'KILL' = 'TERM'): Promise<void> {
    await this.#end('/run/midonet/agent.pid', signal, this.#agent)
  }

  /** Pauses or resumes the agent. */
  async signalAgent(signal: 'STOP' | 'CONT'): Promise<void> {
    await this.run('sh', '-c', `kill -${signal} $(cat /run/midonet/agent.pid)`)
    // nsenter stops when its child stops, and must be resumed as well.
    if (signal === 'CONT') this.#agent?.kill('SIGCONT')
  }

  /** Pauses or resumes the agent of the managed plugin, whose pid file has a number of another PID namespace. */
  async signalPlugin(signal: 'STOP' | 'CONT'): Promise<void> {
    const script = `kill -${signal} $(grep -l '/opt/midonet/build/mai[n].js' /proc/[0-9]*/cmdline | cut -d/ -f3)`
    const { code, stderr } = await this.run('sh', '-c', script)
    if (code !== 0) throw new EngineError(stderr)
  }

  midonet(...args: string[]): Promise<Result> {
    return this.run(process.execPath, main.replace(/main\.js$/, 'cli.js'), ...args)
  }

  /** The output of `midonet status --json`, read from the agent's socket. */
  status(): Promise<Status> {
    return getJson(this.#outer(agentSocket), '/status')
  }

  /** A GET of the agent's API. */
  ask<T>(path: string): Promise<T> {
    return getJson(this.#outer(agentSocket), path)
  }

  /** Objects of one kind in the agent's store. */
  objects(kind: string): Promise<readonly Record<string, unknown>[]> {
    return getJson(this.#outer(agentSocket), `/v1/${kind}`)
  }

  /** The agent's Prometheus metrics. */
  async metrics(): Promise<string> {
    const request = get({ socketPath: this.#outer(agentSocket), path: '/metrics' })
    const [response] = await once(request, 'response')
    return readText(response)
  }

  /** A GET of the Docker Engine API, which is much cheaper than starting Docker's CLI. */
  askDocker<T>(path: string): Promise<T> {
    return getJson(this.#outer(dockerSocket), path)
  }

  /**
   * Runs a command in a container's namespaces, at a fraction of the cost of `docker exec`. The
   * command has all capabilities and not the container's environment.
   * @throws EngineError when the container does not run
   */
  async exec(container: string, ...command: string[]): Promise<Result> {
    const pid = await this.pidOf(container)
    return this.run('nsenter', '-t', pid, '-n', '-m', '-p', '-u', '--', ...command)
  }

  /** The id of a container's first process in the machine. @throws EngineError when it does not run */
  async pidOf(container: string): Promise<string> {
    const { Pid } = (await this.#inspect(container)).State
    if (Pid === 0) throw new EngineError(`container ${container} does not run`)
    return String(Pid)
  }

  /** The file of a container's network namespace, or of the one named `outside`, for `Sockets`. */
  async namespaceOf(name: string): Promise<string> {
    if (name === 'outside') return this.#outer('/run/netns/outside')
    return this.#outer(`/proc/${await this.pidOf(name)}/ns/net`)
  }

  /** Reads a route of the agent's API. @throws EngineError when the agent rejects the request */
  async get<Body>(path: string): Promise<Body> {
    const answer = await send(this.#outer(agentSocket), 'GET', path)
    if (answer.status >= 300) throw new EngineError(`${path}: ${JSON.stringify(answer.body)}`)
    return answer.body as Body
  }

  /** Sends a request to the agent's API. @throws EngineError when the agent rejects it */
  async post(path: string, body: object): Promise<Record<string, unknown> | undefined> {
    const answer = await send(this.#outer(agentSocket), 'POST', path, body)
    if (answer.status >= 300) throw new EngineError(JSON.stringify(answer.body))
    return answer.body
  }

  /** The output of `midonet dpctl COMMAND`, read from the agent's socket. */
  async dpctl(command: DpctlCommand): Promise<string> {
    return String((await this.post('/dpctl', { command, words: [] }))?.text)
  }

  /** Writes objects through the agent's API. @throws EngineError when the agent rejects them */
  async put(...objects: readonly (readonly [kind: string, value: Named])[]): Promise<void> {
    const operations = objects.map(([kind, value]) => ({ op: 'put', kind, id: value.id, value }))
    await this.post('/v1/transaction', { operations })
  }

  /** The container's address on a network. */
  async address(container: string, network: string): Promise<string> {
    const attachment = (await this.#inspect(container)).NetworkSettings.Networks[network]
    if (attachment === undefined) throw new EngineError(`${container} is not on ${network}`)
    return attachment.IPAddress
  }

  async address6(container: string, network: string): Promise<string> {
    const address = (await this.#inspect(container)).NetworkSettings.Networks[network]
      ?.GlobalIPv6Address
    if (!address) throw new EngineError(`${container} has no IPv6 address on ${network}`)
    return address
  }

  /** A container that sleeps; `options` go before the image. */
  sleeper(name: string, network: string, ...options: string[]): Promise<string> {
    const base = ['run', '-d', '--name', name, '--network', network, ...options]
    return this.mustDocker(...base, image, 'sleep', '1000000')
  }

  /**
   * Whether a single ping is answered, so a lost first packet shows. A lost ping takes `waitS`: pass
   * 1 when polling for convergence, and use `isBlocked` to assert that there is no connectivity.
   */
  async reaches(container: string, address: string, waitS = 5 * slowness): Promise<boolean> {
    return (await this.exec(container, 'ping', '-c', '1', '-W', String(waitS), address)).code === 0
  }

  /**
   * Whether three pings all go unanswered, or there is no route for them. It takes 1.5 s.
   * @throws EngineError when ping fails for another reason, such as an invalid address
   */
  async isBlocked(container: string, address: string): Promise<boolean> {
    const ping = ['ping', '-c', '3', '-i', '0.25', '-W', String(slowness), address]
    const { stdout, stderr } = await this.exec(container, ...ping)
    if (stderr.includes('Network is unreachable')) return true
    const received = /3 packets transmitted, (\d+) packets received/.exec(stdout)?.[1]
    if (received === undefined) throw new EngineError(`ping ${address}: ${stdout}${stderr}`)
    return received === '0'
  }

  /** Counts what endpoints leave behind when they leak. */
  async leftovers(): Promise<Leftovers> {
    const { stdout } = await this.run('ip', '-o', 'link')
    const names = [...stdout.matchAll(/^\d+: ([^:@]+)/gm)].map((match) => match[1] ?? '')
    const links = (prefix: string) =>
      names.filter((name) => new RegExp(`^${prefix}[0-9a-f]{11}$`).test(name)).length
    const counts: Record<string, number> = { mn: links('mn'), mp: links('mp'), mu: links('mu') }
    for (const kind of ['network', 'endpoint', 'port', 'binding', 'address', 'uplink', 'route'])
      counts[kind] = (await this.objects(kind)).length
    return counts
  }

  /**
   * Kills every process at once and starts the machine again with neither Docker nor agent running. Only the data
   * directories survive: the namespaces, /run and /sys are new.
   */
  async reboot(): Promise<void> {
    const ended = once(this.#first, 'exit')
    // The kernel kills the other processes of the namespace before it reports the end of the first.
    process.kill(this.#pid, 'SIGKILL')
    await ended
    await waitFor('the control groups to be empty', () => removeCgroups(this.#name()), true)
    const { first, pid } = await startMachine(this.#dir, env)
    this.#first = first
    this.#pid = pid
  }

  /** Ends everything inside and removes what was made. */
  async close(): Promise<void> {
    for (const child of this.#children) child.kill('SIGKILL')
    if (this.#first.exitCode === null) {
      const ended = new Promise((resolve) => this.#first.once('exit', resolve))
      this.#first.stdin?.end()
      const timer = setTimeout(() => this.#first.kill('SIGKILL'), 5_000)
      await ended
      clearTimeout(timer)
    }
    // The kernel tears namespaces down a moment after their last process.
    rmSync(this.#dir, { recursive: true, force: true, maxRetries: 20, retryDelay: 100 })
    for (let tries = 0; tries < 20 && !removeCgroups(this.#name()); tries++) await sleep(100)
  }

  /** The ends of the daemons' logs; `node` is the agent's. */
  log(...names: readonly string[]): string {
    return (names.length > 0 ? names : ['machine', 'dockerd', 'node'])
      .map((name) => `--- ${name}\n${tailOf(`${this.#dir}/${name}.log`)}`)
      .join('\n')
  }

  /** The number of times that Docker has waited 7 s for an unresponsive plugin. */
  get waitsForPlugins(): number {
    const text = readFileSync(`${this.#dir}/dockerd.log`, 'utf8')
    return text
      .split('Unable to connect to plugin')
      .filter((rest) => /^.*retrying in 8s/.test(rest)).length
  }

  /** The machine's control group. */
  get cgroup(): string {
    return `/${this.#name()}`
  }

  #name(): string {
    return this.#dir.split('/').at(-1) ?? ''
  }

  #daemon(
    command: string,
    args: readonly string[],
    settings: Settings = {},
    name = command,
  ): ChildProcess {
    const log = openSync(`${this.#dir}/${name}.log`, 'a')
    const stdio = ['ignore', log, log] as const
    const options = { env: { ...env, ...settings }, stdio: [...stdio] }
    const words = this.enter(command, args)
    if (this.daemonGroup === undefined) return spawn('nsenter', words, options)
    const join = `echo $$ >${this.daemonGroup}/cgroup.procs && exec nsenter "$@"`
    return spawn('sh', ['-c', join, 'sh', ...words], options)
  }

  async #end(pidFile: string, signal: string, child: ChildProcess | undefined): Promise<void> {
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return
    const ended = new Promise((resolve) => child.once('exit', resolve))
    const { code, stderr } = await this.run('sh', '-c', `kill -${signal} $(cat ${pidFile})`)
    if (code !== 0) throw new EngineError(`kill: ${stderr}`)
    await ended
    // The pid file of a killed daemon would keep the next one from starting.
    if (signal === 'KILL') await this.run('rm', '-f', pidFile)
  }

  /** The path by which this process reaches a file of the machine. */
  #outer(path: string): string {
    return `/proc/${this.#pid}/root${path}`
  }

  #inspect(container: string): Promise<Inspected> {
    return this.askDocker(`/containers/${container}/json`)
  }

  async #waitForStart(
    what: string,
    daemon: ChildProcess,
    isReady: () => Promise<boolean | string>,
    withinMs = limits.startMs / slowness,
  ): Promise<void> {
    const read = () => {
      if ((daemon.exitCode ?? daemon.signalCode) !== null) throw new EngineError(`${what} ended`)
      // Requests fail until the daemon listens.
      return isReady().catch(String)
    }
    await waitFor(`${what} to start`, read, true, withinMs).catch((error: Error) => {
      throw new EngineError(`${error.message}:\n${this.log()}`)
    })
  }

  /** Imports the image from a generated tar file, so that no registry is needed. */
  async #importImage(): Promise<void> {
    const root = `${this.#dir}/image`
    mkdirSync(`${root}/bin`, { recursive: true })
    for (const folder of ['etc', 'tmp', 'www']) mkdirSync(`${root}/${folder}`)
    // Without this file, glibc would query DNS for localhost.
    writeFileSync(`${root}/etc/nsswitch.conf`, 'hosts: files dns\n')
    const script = `cp "$(command -v busybox)" ${root}/bin/ && cd ${root}/bin && \
for name in $(./busybox --list); do [ $name = busybox ] || ln -s busybox $name; done; \
tar -C ${root} -c . | ${docker} import - ${image}`
    const { code, stderr } = await this.run('sh', '-c', script)
    if (code !== 0) throw new EngineError(`docker import: ${stderr}`)
  }
}

/** GETs JSON from a Unix socket. The caller states its type. */
function getJson<T>(socketPath: string, path: string): Promise<T> {
  return new Promise((resolve, reject) => {
    const options = { socketPath, path, agent: false, timeout: limits.commandMs }
    const outgoing = request(options, (response) => {
      text(response)
        .then((body) => {
          if (response.statusCode === 200) return JSON.parse(body)
          throw new EngineError(`GET ${path}: ${response.statusCode} ${body}`)
        })
        .then(resolve, reject)
    })
    outgoing.on('timeout', () => outgoing.destroy(new EngineError(`GET ${path}: no response`)))
    outgoing.on('error', reject)
    outgoing.end()
  })
}

function execute(command: string, args: readonly string[]): Promise<Result> {
  return runCommand(command, args, { env, timeout: limits.commandMs, input: '' })
}

function outputOfDocker(args: readonly string[], { code, stdout, stderr }: Result): string {
  if (code === 0) return stdout.trim()
  throw new EngineError(`docker ${args.join(' ')}: ${stderr.trim()}`)
}

function tailOf(file: string): string {
  const { stdout } = spawnSync('tail', ['-n', '25', file], { encoding: 'utf8' })
  return stdout ?? ''
}

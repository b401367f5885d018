/**
 * FRR (zebra, bgpd and bfdd) in a network namespace. The daemons survive the agent, and the next agent adopts
 * them. Their directory contains pid files, sockets and configuration:
 *
 *   zebra.pid zebra.vty … zserv.api   bgpd.conf (for FRR)   applied.json (what the agent last applied)
 *
 * zebra installs the best routes in the namespace's routing table, where the agent reads them.
 */

import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statSync,
  writeFileSync,
} from 'node:fs'
import { dirname } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import { readIfExists, writeAtomic } from '../files/file.ts'
import { type Run, startDaemon } from '../gateway/host/exec.ts'
import { realClock } from '../runtime/clock.ts'
import { hasCode } from '../values/error.ts'
import {
  type BgpSession,
  type RoutingDaemon,
  RoutingDaemonError,
  type SpeakerConfig,
} from './daemon.ts'
import { bfddFile, changesBetween, renderFile } from './frr-config.ts'
import { readSessions } from './frr-session.ts'
import { Vty } from './frr-vty.ts'

/** The directories in which distributions install the daemons. */
const folders = ['/usr/lib/frr', '/usr/libexec/frr']
const names = ['zebra', 'bgpd', 'bfdd'] as const
/** The size of zebra's netlink buffer, as in Debian. A large buffer overruns less often in a flood of routes. */
const netlinkBytes = 90_000_000
type Name = (typeof names)[number]

/**
 * The format of `applied.json`. The lower numbers denote files without some of the optional fields. An agent restarts
 * bgpd if it cannot read the file.
 */
const version = 3

/** The content of `applied.json`. With `previous`, the daemon is anywhere between that configuration and `config`. */
interface Applied {
  readonly config: SpeakerConfig
  readonly previous?: SpeakerConfig | undefined
}

/** The timeouts for starting and stopping a daemon. */
export const limits = {
  /** The time that a daemon has to open its socket. */
  startMs: 5_000,
  stopMs: 2_000,
} as const

/** The locations that one FRR instance uses. */
export interface FrrSettings {
  /** The path of the network namespace. */
  readonly namespace: string
  /** The private directory of this instance. The user frr must be able to reach it. */
  readonly folder: string
  /** The directory of the executables, if it is not one of the default directories. */
  readonly binaries?: string | undefined
  /** Overrides how the daemons are started in tests. */
  readonly start?: Run
}

/** Returns the directory of FRR's executables: `folder`, or else a default one. @throws RoutingDaemonError */
export function findFrr(folder?: string): string {
  const candidates = folder === undefined ? folders : [folder]
  const found = candidates.find((place) => names.every((name) => existsSync(`${place}/${name}`)))
  if (found !== undefined) return found
  const message =
    folder === undefined
      ? 'BGP needs FRR, which is not installed; install it: apt-get install frr'
      : `BGP needs FRR, but ${names.join(', ')} are not in ${folder}; set MIDONET_FRR_DIR to their directory`
  throw new RoutingDaemonError('NOT_INSTALLED', message)
}

/** Returns a handle for an FRR instance without starting it. */
export function openFrr(settings: FrrSettings): RoutingDaemon {
  return new Frr(settings)
}

class Frr implements RoutingDaemon {
  readonly #settings: FrrSettings
  #applied: Applied | undefined
  /** The restarts since the last call of `supervise`. */
  #notes: string[] = []

  constructor(settings: FrrSettings) {
    this.#settings = settings
    this.#applied = this.#readApplied()
  }

  get process(): number | undefined {
    return this.#pid('zebra') ?? this.#pid('bgpd') ?? this.#pid('bfdd')
  }

  get routerId(): string | undefined {
    return this.#applied?.config.routerId
  }

  async apply(config: SpeakerConfig): Promise<void> {
    const isRunning = names.every((name) => this.#pid(name) !== undefined)
    if (isRunning && (await this.#update(config))) return
    // Until the restart has succeeded, the next agent cannot know which configuration the daemon has.
    this.#applied = undefined
    rmSync(this.#path('applied.json'), { force: true })
    this.#writeFiles(config)
    await this.#restart(isRunning)
    this.#writeApplied({ config })
    this.#applied = { config }
  }

  async supervise(): Promise<readonly string[]> {
    const dead = names.filter((name) => this.#pid(name) === undefined)
    if (dead.length > 0 && this.#applied !== undefined) {
      this.#notes.push(`${dead.join(', ')} exited and was restarted`)
      // bgpd does not resend its routes to a restarted zebra.
      await this.#restart(!dead.includes('zebra'))
    }
    return this.#notes.splice(0)
  }

  async sessions(): Promise<readonly BgpSession[]> {
    const [neighbors, bfd] = await Promise.all([
      this.#query('bgpd', 'show bgp neighbors json'),
      this.#query('bfdd', 'show bfd peers json'),
      // Without zebra, the learned routes are stale.
      this.#query('zebra', 'show version'),
    ])
    return readSessions(neighbors, bfd)
  }

  restart(): Promise<void> {
    return this.#restart(false)
  }

  async stop(): Promise<void> {
    // On SIGTERM, bgpd sends no NOTIFICATION to a peer that supports graceful restart.
    await this.#configure(['configure terminal', 'router bgp', 'bgp shutdown']).catch((error) => {
      if (!(error instanceof RoutingDaemonError)) throw error
    })
    for (const name of names.toReversed()) await this.#terminate(name)
    rmSync(this.#settings.folder, { recursive: true, force: true })
    this.#applied = undefined
  }

  /** Reconfigures the running bgpd. Returns false if it must be restarted instead. */
  async #update(desired: SpeakerConfig): Promise<boolean> {
    if (this.#applied === undefined) return false
    const { config, previous } = this.#applied
    if (previous !== undefined && !(await this.#change(previous, config, isRemoval))) return false
    return isDeepStrictEqual(config, desired) || (await this.#change(config, desired))
  }

  async #change(
    current: SpeakerConfig,
    desired: SpeakerConfig,
    mayBeRefused?: (command: string) => boolean,
  ): Promise<boolean> {
    const commands = changesBetween(current, desired)
    if (commands === undefined) return false
    // If the agent exits during the change, the next one repeats it. A restart of bgpd would end all sessions.
    this.#applied = undefined
    this.#writeFiles(desired)
    this.#writeApplied({ config: desired, previous: current })
    try {
      await this.#configure(commands, mayBeRefused)
    } catch (error) {
      if (!(error instanceof RoutingDaemonError)) throw error
      this.#notes.push(`bgpd was restarted: ${error.message}`)
      return false
    }
    this.#writeApplied({ config: desired })
    this.#applied = { config: desired }
    return true
  }

  async #configure(
    commands: readonly string[],
    mayBeRefused?: (command: string) => boolean,
  ): Promise<void> {
    const vty = await Vty.open(this.#path('bgpd.vty'))
    try {
      await vty.executeAll(['enable', ...commands], mayBeRefused)
    } finally {
      vty.close()
    }
  }

  async #query(name: Name, command: string): Promise<string> {
    const vty = await Vty.open(this.#path(`${name}.vty`))
    try {
      await vty.execute('enable')
      return await vty.execute(command)
    } finally {
      vty.close()
    }
  }

  /** Restarts the daemons. With `onlyBgpd`, zebra and bfdd are left alone if they are running. */
  async #restart(onlyBgpd: boolean): Promise<void> {
    const binaries = findFrr(this.#settings.binaries)
    this.#checkAccess()
    for (const name of names.toReversed()) {
      if (onlyBgpd && name !== 'bgpd' && this.#pid(name) !== undefined) continue
      await this.#terminate(name)
    }
    for (const name of names)
      if (this.#pid(name) === undefined) await this.#start(name, `${binaries}/${name}`)
  }

  async #start(name: Name, program: string): Promise<void> {
    const { namespace, folder, start = startDaemon } = this.#settings
    const args = [
      ...['-d', '-u', 'frr', '-g', 'frr', '-P', '0', '--log', 'syslog', '--log-level', 'errors'],
      ...['-f', this.#path(`${name}.conf`), '-i', this.#path(`${name}.pid`)],
      ...['-z', this.#path('zserv.api'), '--vty_socket', folder],
      ...(name === 'zebra' ? ['-s', `${netlinkBytes}`] : []),
    ]
    const launch = (...more: readonly string[]) =>
      start('nsenter', [`--net=${namespace}`, program, ...args, ...more])
    // Up to FRR 10.1, each bfdd on a host needs a separate control socket. Later versions have no such
    // socket.
    const controlArgs = name === 'bfdd' ? ['--bfdctl', this.#path('bfdd.sock')] : []
    const first = await launch(...controlArgs)
    const isUnsupported =
      first.code !== 0 && controlArgs.length > 0 && /option.*bfdctl/.test(first.stderr)
    const { code, stderr } = isUnsupported ? await launch() : first
    if (code === 0) return
    // A confined daemon reports a denial only to syslog.
    const remedy = existsSync(`/etc/apparmor.d/${name}`)
      ? `; if the kernel's log has a denial by AppArmor, allow ${dirname(folder)} in /etc/apparmor.d/abstractions/frr.d`
      : ''
    const message = `${name} failed to start: ${reasonOf(stderr)}${remedy}`
    throw new RoutingDaemonError('NOT_STARTED', message)
  }

  /** Checks that the daemons can reach their directory after dropping privileges. @throws RoutingDaemonError */
  #checkAccess(): void {
    const closed = inaccessibleFolder(dirname(this.#settings.folder), frrUser())
    if (closed === undefined) return
    const help = `make it accessible (chmod o+x ${closed}), or set MIDONET_RUN_DIR to another folder`
    throw new RoutingDaemonError('NOT_STARTED', `FRR's user frr cannot enter ${closed}; ${help}`)
  }

  /** Writes the files that the daemons read when they start. */
  #writeFiles(config: SpeakerConfig): void {
    const { folder } = this.#settings
    const { uid, gid } = frrUser()
    // The user frr must be able to traverse the parent directory.
    mkdirSync(dirname(folder), { recursive: true, mode: 0o711 })
    mkdirSync(folder, { recursive: true, mode: 0o750 })
    chownSync(folder, uid, gid)
    const files = {
      'zebra.conf': 'no zebra nexthop kernel enable\n',
      'bfdd.conf': bfddFile,
      'bgpd.conf': renderFile(config),
    }
    for (const [file, text] of Object.entries(files)) {
      const path = this.#path(file)
      writeFileSync(`${path}.new`, text, { mode: 0o600 })
      chmodSync(`${path}.new`, 0o600)
      chownSync(`${path}.new`, uid, gid)
      renameSync(`${path}.new`, path)
    }
  }

  #writeApplied({ config, previous }: Applied): void {
    const path = this.#path('applied.json')
    writeAtomic(path, JSON.stringify({ version, config, previous }), { mode: 0o600 })
  }

  /** Returns the last applied configuration, or undefined if the file is missing, invalid or of another format. */
  #readApplied(): Applied | undefined {
    const text = readIfExists(this.#path('applied.json'))
    if (text === undefined) return undefined
    try {
      const read = JSON.parse(text)
      if (!(read.version <= version)) return undefined
      // No validation is needed, because `#writeApplied` wrote the file atomically in this format.
      const config: SpeakerConfig = {
        ...read.config,
        peers: read.config.peers.map((peer: object) => ({ password: undefined, ...peer })),
      }
      return { config, previous: read.previous }
    } catch {
      return undefined
    }
  }

  #path(file: string): string {
    return `${this.#settings.folder}/${file}`
  }

  /** Returns the pid of a daemon if it is running and belongs to this instance. */
  #pid(name: Name): number | undefined {
    try {
      const file = this.#path(`${name}.pid`)
      const pid = Number(readFileSync(file, 'utf8'))
      const args = readFileSync(`/proc/${pid}/cmdline`, 'utf8').split('\0')
      return args.includes(file) ? pid : undefined
    } catch (error) {
      // After any other failure the daemon may be running, and must not be started a second time.
      if (hasCode(error, 'ENOENT', 'ESRCH')) return undefined
      throw error
    }
  }

  async #terminate(name: Name): Promise<void> {
    const pid = this.#pid(name)
    if (pid === undefined) return
    process.kill(pid, 'SIGTERM')
    const until = performance.now() + limits.stopMs
    while (this.#pid(name) === pid) {
      if (performance.now() > until) process.kill(pid, 'SIGKILL')
      await realClock.sleep(10)
    }
  }
}

/** When a change is repeated, bgpd refuses to remove what it has already removed. */
function isRemoval(command: string): boolean {
  return command.startsWith('no ')
}

function frrUser(): { readonly uid: number; readonly gid: number } {
  const line = readFileSync('/etc/passwd', 'utf8')
    .split('\n')
    .find((line) => line.startsWith('frr:'))
  const [, , uid, gid] = line?.split(':').map(Number) ?? []
  if (uid !== undefined && gid !== undefined) return { uid, gid }
  const message = 'the user frr does not exist; reinstall FRR: apt-get install --reinstall frr'
  throw new RoutingDaemonError('NOT_INSTALLED', message)
}

/** Returns the first directory in `path` that a user cannot traverse. */
export function inaccessibleFolder(
  path: string,
  user: { readonly uid: number; readonly gid: number },
): string | undefined {
  const above = dirname(path) === path ? undefined : inaccessibleFolder(dirname(path), user)
  if (above !== undefined) return above
  const { mode, uid, gid } = statSync(path)
  const bit = uid === user.uid ? 0o100 : gid === user.gid ? 0o010 : 0o001
  return (mode & bit) === 0 ? path : undefined
}

/** Returns the line that explains a failure: the last line, or the first if a usage text follows. */
function reasonOf(stderr: string): string {
  const lines = stderr.trim().split('\n')
  const line = stderr.includes('\nUsage:') ? lines[0] : lines.at(-1)
  return line?.slice(0, 200) ?? ''
}

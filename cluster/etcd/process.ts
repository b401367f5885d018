/**
 * The etcd process of this host. It runs in its own session and outlives the agent, so that a restart of the agent
 * costs no vote. Each seat in a cluster has its own data directory, and the previous one is kept as `etcd.replaced`.
 */
import { type ChildProcess, spawn } from 'node:child_process'
import * as fs from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { z } from 'zod'
import { closeOnExec } from '../../datapath/linux/exec.ts'
import { fromJsonLines, toJsonLines, writeAtomic } from '../../files/file.ts'
import { describeConflict, type VersionConflict } from '../../problems/voter.ts'
import { realClock } from '../../runtime/clock.ts'
import { poll } from '../../runtime/wait.ts'
import { hasCode } from '../../values/error.ts'
import { digestOf } from '../credentials.ts'
import { refuse } from '../error.ts'
import type { ClusterFiles } from '../membership.ts'
import { findAccount, handOver, shareFiles } from './account.ts'
import { addressArguments, argumentsOf, type EtcdPlan, inherited } from './arguments.ts'
import { type EtcdProgram, etcdEnvironment, minorOf, requireEtcd } from './binary.ts'
import { readStoredCluster } from './database.ts'
import { versionConflict } from './version.ts'

export type { EtcdPlan } from './arguments.ts'
export { minorOf } from './binary.ts'

const limits = {
  logBytes: 2 ** 20,
  /** The time that etcd has to stop. It serves no new request then, but waits for watches, which never end. */
  stopMs: { SIGTERM: 1_000, SIGKILL: 3_000 },
} as const

/** The inputs that etcd reads only when it starts: the id of its program, and digests of two files. */
const startSchema = z.object({
  pid: z.int(),
  uid: z.int(),
  gid: z.int(),
  program: z.string(),
  ca: z.string(),
  revoked: z.string(),
})

type Start = z.infer<typeof startSchema>

/** The reasons for a restart that can wait for its turn. */
export interface Outdated {
  /** The program was replaced, or is unknown. */
  readonly program: boolean
  /** The process may have connections with a certificate that was revoked later. */
  readonly revocations: boolean
}

/** Returns why a program must not start on the data of a plan, or undefined if it may. */
export function conflictOf(
  { version }: EtcdProgram,
  { data, members }: Pick<EtcdPlan, 'data' | 'members'>,
): VersionConflict | undefined {
  const voters = members.flatMap(({ id, isVoter }) => (isVoter === true && id) || [])
  return versionConflict(version, readStoredCluster(data), voters)
}

/** Returns why etcd has ended, from what it has logged since its start. */
export function describeExit(log: string): string {
  const lines = log.trim().split('\n')
  // A stack trace follows the message of a panic.
  const isFatal = (line: string) => /^(panic|fatal error):|"level":"(fatal|panic)"/.test(line)
  const line = lines.findLast(isFatal) ?? lines.at(-1) ?? ''
  const fields = [...line.matchAll(/"(?:msg|error)":"((?:[^"\\]|\\.)*)"/g)].map(([, text]) => text)
  const message = (fields.join(': ') || line).slice(0, 300) || 'no message'
  // etcd also exits after some warnings, such as that of an invalid flag.
  return /"level":"(info|warn)"/.test(line)
    ? `it may have been killed, because its last message is not an error (${message})`
    : message
}

/** Starts, finds and stops the process. */
export class EtcdProcess {
  readonly #files: ClusterFiles
  readonly #pidFile: string
  readonly #startFile: string
  readonly #tlsFolder: string
  readonly #logFile: string
  /** The size of the log at the last start. */
  #logStart = 0
  /** The last process that this agent has started. */
  #child: ChildProcess | undefined

  constructor(files: ClusterFiles, runDir: string) {
    this.#files = files
    this.#pidFile = join(runDir, 'etcd.pid')
    this.#startFile = join(runDir, 'etcd.json')
    this.#tlsFolder = join(runDir, 'etcd-tls')
    this.#logFile = join(files.folder, 'etcd.log')
  }

  get isRunning(): boolean {
    return this.#find() !== undefined
  }

  /** The message with which etcd has ended, and the place of its log. */
  get failure(): string {
    const log = fs.existsSync(this.#logFile) ? fs.readFileSync(this.#logFile) : Buffer.alloc(0)
    return `${describeExit(log.subarray(this.#logStart).toString())}; see ${this.#logFile}`
  }

  /** Returns the data directory of a seat. */
  dataOf(generation: number, member: string): string {
    return join(this.#files.folder, `etcd-${generation}-${member}`)
  }

  /** Returns whether etcd is running on a data directory. */
  runsOn(data: string): boolean {
    const { words = [] } = this.#find() ?? {}
    return words.includes(`--data-dir=${data}/`)
  }

  /** Compares the running process with the installed program and the revocation list on disk. */
  outdated(program: EtcdProgram | undefined): Outdated {
    const start = this.#readStart()
    return {
      program: start === undefined || start.program !== program?.id,
      revocations: start?.revoked !== digestOfFile(this.#files.revoked),
    }
  }

  /**
   * Makes etcd run as planned, and passes the current TLS files to it. A process that is only outdated keeps running.
   * Returns false if etcd had to be started. @throws ApiError without an etcd that can use the data
   */
  async ensure(plan: EtcdPlan): Promise<boolean> {
    if ((fs.statSync(this.#logFile, { throwIfNoEntry: false })?.size ?? 0) > limits.logBytes) {
      fs.copyFileSync(this.#logFile, `${this.#logFile}.1`)
      fs.truncateSync(this.#logFile)
      this.#logStart = 0
    }
    const { words = [] } = this.#find() ?? {}
    const start = this.#readStart()
    if (
      this.runsOn(plan.data) &&
      addressArguments(plan).every((word) => words.includes(word)) &&
      (start === undefined || start.ca === digestOfFile(this.#files.ca))
    ) {
      if (start !== undefined) shareFiles(this.#tlsFiles, this.#tlsFolder, start)
      return true
    }
    // The process of another seat must end even if none can follow.
    if (!this.runsOn(plan.data)) await this.stop()
    await this.restart(plan)
    return false
  }

  /** Replaces the process, after it has checked that the next one can start. @throws ApiError otherwise */
  async restart(plan: EtcdPlan): Promise<void> {
    const program = await requireEtcd()
    const conflict = conflictOf(program, plan)
    if (conflict !== undefined) refuse(describeConflict(conflict))
    const account = findAccount()
    await this.stop()
    if (this.isRunning) refuse('the previous etcd process does not end; check the disk')
    fs.mkdirSync(plan.data, { recursive: true, mode: 0o700 })
    handOver(plan.data, account)
    shareFiles(this.#tlsFiles, this.#tlsFolder, account)
    const opened: number[] = []
    const open = (path: string, flags: string) =>
      opened[opened.push(fs.openSync(path, flags, 0o600)) - 1]
    try {
      const log = open(this.#logFile, 'a')
      const folders = [plan.data, this.#tlsFolder, dirname(program.path)].map((at) => open(at, 'r'))
      const words = argumentsOf(plan, this.#files, minorOf(program.version))
      this.#logStart = fs.statSync(this.#logFile).size
      closeOnExec()
      const child = spawn(join(inherited.program, basename(program.path)), words, {
        ...account,
        argv0: program.path,
        env: etcdEnvironment,
        cwd: '/',
        detached: true,
        stdio: ['ignore', log, log, ...folders],
      })
      child.on('error', () => {}).unref()
      this.#child = child
      const { pid } = child
      if (pid === undefined)
        refuse(
          `the user ${account.uid} cannot run ${program.path}; let all users execute the file and enter its folder`,
        )
      fs.writeFileSync(this.#pidFile, `${pid}\n`)
      const ca = digestOfFile(this.#files.ca)
      const revoked = digestOfFile(this.#files.revoked)
      const start = { pid, ...account, program: program.id, ca, revoked }
      writeAtomic(this.#startFile, toJsonLines([start]), { mode: 0o600 })
    } finally {
      for (const fd of opened) fs.closeSync(fd)
    }
  }

  async stop(): Promise<void> {
    for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
      const running = this.#find()
      if (running === undefined) break
      sendSignal(running.pid, signal)
      // A handover stops etcd after the agent's shutdown, which therefore must not end this wait.
      const pace = { everyMs: 10, withinMs: limits.stopMs[signal] }
      await poll({ clock: realClock }, pace, () => !hasThreads(running.pid))
    }
    if (this.isRunning) return
    for (const path of [this.#pidFile, this.#startFile, this.#tlsFolder])
      fs.rmSync(path, { recursive: true, force: true })
  }

  /** Moves aside the data of all seats except one. etcd must not be running on them. */
  retireData(kept?: string): void {
    const { folder } = this.#files
    for (const name of fs.readdirSync(folder).sort()) {
      const path = join(folder, name)
      if (!/^etcd-\d+-\d+$/.test(name) || path === kept) continue
      const aside = join(dirname(path), 'etcd.replaced')
      fs.rmSync(aside, { recursive: true, force: true })
      fs.renameSync(path, aside)
    }
  }

  get #tlsFiles(): readonly string[] {
    const { ca, certificate, key, revoked } = this.#files
    return [ca, certificate, key, revoked]
  }

  #find() {
    const pid = Number(readText(this.#pidFile))
    const words = this.#commandOf(pid)
    const isEtcd = words.some((word) => word.startsWith(`--data-dir=${this.#files.folder}/`))
    return isEtcd ? { pid, words } : undefined
  }

  /** The kernel shows no command line while it loads a program, which may continue after `spawn` has returned. */
  #commandOf(pid: number): readonly string[] {
    const text = readText(`/proc/${pid}/cmdline`)
    const child = this.#child
    // The pid cannot name another process before the child has been reaped.
    const isChild = child?.pid === pid && (child.exitCode ?? child.signalCode) === null
    return text === '' && isChild && hasThreads(pid) ? child.spawnargs : text.split('\0')
  }

  /** Returns undefined if an agent has ended between the start of the process and its record. */
  #readStart(): Start | undefined {
    const isStart = (value: unknown): value is Start => startSchema.safeParse(value).success
    const [start] = fromJsonLines(readText(this.#startFile), isStart).values
    return start?.pid === this.#find()?.pid ? start : undefined
  }
}

function digestOfFile(path: string): string {
  return digestOf(fs.readFileSync(path))
}

/** The ports and the locks of a process are free only after its last thread has ended. */
function hasThreads(pid: number): boolean {
  const status = readText(`/proc/${pid}/status`)
  return status !== '' && !(/^State:\s+Z/m.test(status) && /^Threads:\s+1$/m.test(status))
}

/** Returns no text only if the file or its process is gone, because a running etcd must never look stopped. */
function readText(path: string): string {
  try {
    return fs.readFileSync(path, 'utf8')
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR', 'ESRCH')) return ''
    throw error
  }
}

/** Sends a signal to a process that may just have ended. */
function sendSignal(pid: number, signal: NodeJS.Signals): void {
  try {
    process.kill(pid, signal)
  } catch (error) {
    if (!hasCode(error, 'ESRCH')) throw error
  }
}

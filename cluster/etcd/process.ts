/**
 * The etcd process of this host. It runs in its own session and outlives the agent, so that a restart of the agent
 * costs no vote. Each seat in a cluster has its own data directory, and the previous one is kept as `etcd.replaced`.
 */
import { execFile, spawn } from 'node:child_process'
import * as fs from 'node:fs'
import { dirname, join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { closeOnExec } from '../../datapath/linux/exec.ts'
import { hasCode } from '../../text/error.ts'
import { refuse } from '../error.ts'
import type { ClusterFiles } from '../membership.ts'
import { endpointOf, peerUrlOf, ports, type RosterMember } from '../roster.ts'
import { findEtcd } from './binary.ts'

const limits = {
  quotaBytes: 8 * 2 ** 30,
  logBytes: 2 ** 20,
  /** The time that etcd has to stop before it is killed. */
  stopMs: 3_000,
  /** The oldest release with learners. */
  oldestMinor: 4,
} as const

/** etcd also reads its options from the environment. Release 3.4 starts on arm64 only with this variable. */
const env = process.arch === 'arm64' ? { ETCD_UNSUPPORTED_ARCH: 'arm64' } : {}

/** The parameters of a member. */
export interface EtcdPlan {
  readonly hostId: string
  readonly data: string
  /** The address at which the other hosts reach the member, and the one on which it listens. */
  readonly address: string
  readonly listen: string
  readonly members: readonly Pick<RosterMember, 'host' | 'address'>[]
  /** Without this, a member that has lost its data never starts an empty cluster. */
  readonly bootstrap?: { readonly generation: number; readonly keepsData: boolean }
}

/** Returns the minor number of the installed etcd, or undefined if it is missing or too old. */
export async function installedEtcd(): Promise<number | undefined> {
  const path = findEtcd()
  if (path === undefined) return undefined
  const run = promisify(execFile)(path, ['--version'], { env, timeout: 10_000 })
  const minor = minorOf((await run.catch(() => undefined))?.stdout ?? '')
  return minor >= limits.oldestMinor ? minor : undefined
}

/** Returns the minor number in a version text of etcd 3. */
export function minorOf(version: string): number {
  return Number(/\b3\.(\d+)\.\d/.exec(version)?.[1] ?? 0)
}

/** The remedy for a host without etcd. */
export const installEtcd =
  'install etcd 3.4 or later on the PATH of the agent, for example with apt install etcd-server'

/** Starts, finds and stops the process. */
export class EtcdProcess {
  readonly #files: ClusterFiles
  readonly #pidFile: string
  readonly #logFile: string

  constructor(files: ClusterFiles, runDir: string) {
    this.#files = files
    this.#pidFile = join(runDir, 'etcd.pid')
    this.#logFile = join(files.folder, 'etcd.log')
  }

  get isRunning(): boolean {
    return this.#find() !== undefined
  }

  /** The last message of etcd, and the place of its log. */
  get failure(): string {
    const line = readText(this.#logFile).trim().split('\n').at(-1) ?? ''
    const fields = [...line.matchAll(/"(?:msg|error)":"((?:[^"\\]|\\.)*)"/g)].map(([, one]) => one)
    return `${(fields.join(': ') || line).slice(0, 300) || 'no message'}; see ${this.#logFile}`
  }

  /** Returns the data directory of a seat. */
  dataOf(generation: number, member: string): string {
    return join(this.#files.folder, `etcd-${generation}-${member}`)
  }

  /** Makes etcd run as planned. Returns false if it had to be started. @throws ApiError without etcd */
  async ensure(plan: EtcdPlan): Promise<boolean> {
    if ((fs.statSync(this.#logFile, { throwIfNoEntry: false })?.size ?? 0) > limits.logBytes) {
      fs.copyFileSync(this.#logFile, `${this.#logFile}.1`)
      fs.truncateSync(this.#logFile)
    }
    const words = this.#argumentsOf(plan)
    const running = this.#find()
    // The other arguments matter only for the first start.
    const isSame = words.slice(0, 2).every((word) => running?.words.includes(word))
    if (running !== undefined && isSame && !running.isUpgraded) return true
    await this.stop()
    const path = findEtcd() ?? refuse(`etcd is not installed; ${installEtcd}`)
    const log = fs.openSync(this.#logFile, 'a', 0o600)
    try {
      closeOnExec()
      const child = spawn(path, words, {
        env,
        cwd: '/',
        detached: true,
        stdio: ['ignore', log, log],
      })
      child.on('error', (error) => fs.appendFileSync(this.#logFile, `${error.message}\n`)).unref()
      fs.writeFileSync(this.#pidFile, `${child.pid}\n`)
    } finally {
      fs.closeSync(log)
    }
    return false
  }

  async stop(): Promise<void> {
    for (const signal of ['SIGTERM', 'SIGKILL'] as const) {
      const running = this.#find()
      if (running === undefined) break
      sendSignal(running.pid, signal)
      const endMs = performance.now() + limits.stopMs
      while (this.isRunning && performance.now() < endMs) await sleep(20)
    }
    if (!this.isRunning) fs.rmSync(this.#pidFile, { force: true })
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

  #find() {
    const pid = Number(readText(this.#pidFile))
    const words = readText(`/proc/${pid}/cmdline`).split('\0')
    if (!words.some((word) => word.startsWith(`--data-dir=${this.#files.folder}/`)))
      return undefined
    return { pid, words, isUpgraded: !fs.existsSync(readLink(`/proc/${pid}/exe`)) }
  }

  #argumentsOf({ hostId, data, address, listen, members, bootstrap }: EtcdPlan): string[] {
    const { ca, certificate, key, revoked } = this.#files
    const clientUrl = (at: string) => `https://${endpointOf(at, ports.store)}`
    const urlOf = (one: EtcdPlan['members'][number]) =>
      `${one.host}=${peerUrlOf(one.host === hostId ? address : one.address)}`
    return [
      `--data-dir=${data}`,
      `--listen-peer-urls=${peerUrlOf(listen)}`,
      `--listen-client-urls=${clientUrl(listen)}`,
      `--name=${hostId}`,
      `--initial-advertise-peer-urls=${peerUrlOf(address)}`,
      `--advertise-client-urls=${clientUrl(address)}`,
      `--initial-cluster=${members.map(urlOf).join()}`,
      `--initial-cluster-state=${bootstrap === undefined ? 'existing' : 'new'}`,
      ...(bootstrap === undefined
        ? []
        : [`--initial-cluster-token=midonet-${bootstrap.generation}`]),
      ...(bootstrap?.keepsData === true ? ['--force-new-cluster'] : []),
      ...['', 'peer-'].flatMap((side) => [
        `--${side}cert-file=${certificate}`,
        `--${side}key-file=${key}`,
        `--${side}trusted-ca-file=${ca}`,
        `--${side}client-cert-auth`,
        `--${side || 'client-'}crl-file=${revoked}`,
      ]),
      '--auto-compaction-retention=5m',
      `--quota-backend-bytes=${limits.quotaBytes}`,
      // The default keeps 100,000 entries of the log in memory.
      '--snapshot-count=10000',
      '--enable-grpc-gateway=false',
      '--logger=zap',
      '--log-level=warn',
    ]
  }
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

/** The link of a program that a package upgrade has replaced ends in ` (deleted)`. */
function readLink(path: string): string {
  try {
    return fs.readlinkSync(path)
  } catch {
    return '/'
  }
}

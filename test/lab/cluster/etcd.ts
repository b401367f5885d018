/** Hosts of a managed cluster without Docker, and the means to replace, observe and damage their etcd. */
import * as fs from 'node:fs'
import { setTimeout as sleep } from 'node:timers/promises'
import type { ExecutionContext } from 'ava'
import { EtcdAdmins } from '../../../cluster/etcd/admin.ts'
import { clusterFiles, tlsFilesOf } from '../../../cluster/membership.ts'
import type { Timers } from '../../../core/timers.ts'
import { EtcdClient } from '../../../topology/store/etcd/client.ts'
import { downloaded } from '../../downloads/catalog.ts'
import { waitFor } from '../../wait.ts'
import { Engine } from '../engine.ts'
import { joinUnderlay, makeCore, removeNamespaces, underlayOf } from '../hosts.ts'
import { timers } from '../timers.ts'
import { must, mustType } from './commands.ts'
import { form } from './state.ts'

export const stateDir = '/var/lib/midonet'
export const clusterDir = `${stateDir}/cluster`
/** This folder is first on the PATH of the agents. Like a folder in root's home, it is closed to other users. */
const programDir = `${stateDir}/bin`

/** The programs and periods of the hosts. */
export interface VoterOptions {
  readonly periods?: Timers
  /** The agent of a release. */
  readonly program?: string
  /** The default is the etcd of this machine. */
  readonly etcd?: string
  /** Runs on each machine before its agent starts. */
  readonly prepare?: (host: Engine, index: number) => void
}

/** Returns the etcd that the packages bundle. */
export function bundledEtcd(): string {
  return `${downloaded('bundled-etcd')}/etcd`
}

/** Starts hosts named h1, h2 and so on, which form a cluster and end with the test. */
export async function startVoters(
  t: ExecutionContext,
  count: number,
  options: VoterOptions = {},
): Promise<(number: number) => Engine> {
  const at = await startSingleHosts(t, count, options)
  const hosts = Array.from({ length: count }, (_, index) => at(index + 1))
  const token = await form(hosts.slice(0, 3))
  for (const host of hosts.slice(3)) await must(host, 'cluster', 'join', token)
  return at
}

/** Starts hosts named h1, h2 and so on, which are in no cluster and end with the test. */
export async function startSingleHosts(
  t: ExecutionContext,
  count: number,
  { periods = {}, program, etcd, prepare }: VoterOptions = {},
): Promise<(number: number) => Engine> {
  t.timeout(600_000)
  makeCore(1500)
  const hosts = await Engine.all(Array.from({ length: count }, () => Engine.open()))
  t.teardown(async () => {
    for (const engine of t.passed ? [] : hosts)
      t.log(
        engine.log('node'),
        (await engine.run('tail', '-n', '8', `${clusterDir}/etcd.log`)).stdout,
      )
    await Promise.all(hosts.map((engine) => engine.close()))
    removeNamespaces()
  })
  const settings = { ...timers(periods), PATH: `${programDir}:/usr/sbin:/usr/bin:/sbin:/bin` }
  const start = async (host: Engine, index: number) => {
    await mustType(
      host,
      `hostname h${index + 1}; chmod 700 ${stateDir}; mkdir -m 755 ${programDir}`,
    )
    joinUnderlay(String(host.pid), index)
    if (etcd !== undefined) installProgram(host, etcd)
    prepare?.(host, index)
    await host.startAgent('077', settings, program)
  }
  await Promise.all(hosts.map(start))
  return (number) => hosts[number - 1] as Engine
}

/** Returns the path by which the test reaches a file of a host. */
export function outer(host: Engine, path: string): string {
  return `/proc/${host.pid}/root${path}`
}

/** Returns the PID of a host's etcd, or no text if it is not running. */
export async function etcdPid(host: Engine): Promise<string> {
  return (await host.run('pgrep', '-f', '^[^ ]*/etcd --data-dir')).stdout.trim()
}

/** Returns the data directory of a host's etcd. */
export function dataOf(host: Engine): string {
  const name = fs.readdirSync(outer(host, clusterDir)).find((entry) => entry.startsWith('etcd-'))
  return `${clusterDir}/${name}`
}

/** Replaces the program as a package manager does. */
export function installProgram(host: Engine, source: string): void {
  const path = outer(host, `${programDir}/etcd`)
  fs.copyFileSync(source, `${path}.new`)
  // The downloaded etcd is not executable, and the agent would use that of this machine instead.
  fs.chmodSync(`${path}.new`, 0o755)
  fs.renameSync(`${path}.new`, path)
}

/** Installs a program that only prints a version, for a release that no Debian suite has and that must not start. */
export function installVersionOnly(host: Engine, version: string): void {
  installScript(host, `echo etcd Version: ${version}`)
}

/** Installs an etcd that waits for each write to reach the disk, as on a busy or cheap one. */
export function installSlowDisk(host: Engine, delayMs: number): void {
  const delay = `--trace=fdatasync --inject=fdatasync:delay_exit=${delayMs}ms`
  installScript(host, `exec strace -Dfqq --seccomp-bpf -o /dev/null ${delay} /usr/bin/etcd "$@"`)
}

/** Installs an etcd whose start spends much time in execve, during which a process has no command line. */
export function installSlowStart(host: Engine): void {
  const repeat = 'export COUNT=$((COUNT + 1)); [ $COUNT -lt 3000 ] && exec "$0" "$@"'
  installScript(host, `[ "$1" = --version ] || { ${repeat}; }\nexec /usr/bin/etcd "$@"`)
}

function installScript(host: Engine, script: string): void {
  const path = outer(host, `${programDir}/etcd`)
  fs.writeFileSync(`${path}.new`, `#!/bin/sh\n${script}\n`, { mode: 0o755 })
  fs.renameSync(`${path}.new`, path)
}

/** Connects to the etcd of host `number` with a host's certificate, until the test ends. */
export function connectAs(t: ExecutionContext, host: Engine, number: number): EtcdClient {
  const files = tlsFilesOf(clusterFiles(outer(host, stateDir)))
  const endpoints = [`${underlayOf(number - 1)}:7379`]
  const client = new EtcdClient({ ...files, endpoints, timeouts: 'long' })
  t.teardown(() => client.close())
  return client
}

/** Returns whether a client can write. */
export function canWrite(client: EtcdClient): Promise<boolean> {
  return client.txn([], [{ put: '/check', value: '' }]).then(
    () => true,
    () => false,
  )
}

/** Asks the three voters while `work` runs. Returns whether a majority of them has answered each time. */
export async function keepsMajority(host: Engine, work: () => Promise<unknown>): Promise<boolean> {
  const admins = new EtcdAdmins(tlsFilesOf(clusterFiles(outer(host, stateDir))))
  let isDone = false
  const probe = async () => {
    for (; !isDone; await sleep(50)) {
      const statuses = await Promise.all([0, 1, 2].map((at) => admins.statusAt(underlayOf(at))))
      if (statuses.filter(Boolean).length < 2) return false
    }
    return true
  }
  const probing = probe().finally(() => admins.close())
  try {
    await work()
  } finally {
    isDone = true
  }
  return probing
}

/** Changes a stored text in place, as a failing disk could. It waits until etcd has written the text. */
export async function damage(host: Engine, text: string): Promise<void> {
  const path = outer(host, `${dataOf(host)}/member/snap/db`)
  await waitFor(`${text} on disk`, () => fs.readFileSync(path).includes(text), true)
  const content = fs.readFileSync(path)
  const fd = fs.openSync(path, 'r+')
  for (let at = content.indexOf(text); at >= 0; at = content.indexOf(text, at + 1))
    fs.writeSync(fd, '#', at)
  fs.closeSync(fd)
}

/** Asserts that a host's etcd has one user other than root, no further group and no capability. */
export async function assertUnprivileged(t: ExecutionContext, host: Engine): Promise<void> {
  const status = await mustType(host, `cat /proc/${await etcdPid(host)}/status`)
  t.regex(status, /^Name:\tetcd$/m)
  for (const field of ['Uid', 'Gid'])
    t.regex(status, new RegExp(`^${field}:\t([1-9]\\d*)(\t\\1){3}$`, 'm'))
  t.regex(status, /^Groups:\s*$/m)
  for (const set of ['Prm', 'Eff', 'Amb']) t.regex(status, new RegExp(`^Cap${set}:\t0+$`, 'm'))
}

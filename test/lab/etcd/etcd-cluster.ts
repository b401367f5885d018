/** A real etcd cluster on loopback, whose members can be killed, paused and restarted. */
import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { existsSync, mkdtempSync, rmSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { waitFor } from '../../wait.ts'
import { canonical } from '../hosts/fault-call.ts'
import { root, Secrets, user } from './etcd-secure.ts'

/** A failure of the test cluster. */
export class ClusterError extends Error {
  override readonly name = 'ClusterError'
  readonly code = 'CLUSTER'
}

interface Member {
  readonly name: string
  readonly client: number
  readonly peer: number
  process: ChildProcess | undefined
}

/** A cluster of etcd processes. */
export class EtcdCluster {
  readonly #dir = mkdtempSync(join(tmpdir(), 'midonet-etcd-'))
  readonly #members: readonly Member[]
  readonly #address: string

  readonly #secrets: Secrets | undefined
  readonly #options: readonly string[]
  #needsPassword = false

  private constructor(
    members: readonly Member[],
    address: string,
    isSecure: boolean,
    options: readonly string[],
  ) {
    this.#members = members
    this.#address = address
    this.#options = options
    this.#secrets = isSecure ? new Secrets(this.#dir, address) : undefined
  }

  /**
   * Starts members on a local address. A secure cluster requires TLS and a password. `options` are additional
   * arguments for each member.
   */
  static async start(
    count = 3,
    address = '127.0.0.1',
    isSecure = false,
    options: readonly string[] = [],
  ): Promise<EtcdCluster> {
    const ports = await freePorts(2 * count)
    const members = Array.from({ length: count }, (_, at) => ({
      name: `m${at}`,
      client: ports[2 * at] ?? 0,
      peer: ports[2 * at + 1] ?? 0,
      process: undefined,
    }))
    const cluster = new EtcdCluster(members, address, isSecure, options)
    for (let at = 0; at < count; at++) cluster.run(at)
    await cluster.healthy()
    if (isSecure) cluster.#demandPassword()
    return cluster
  }

  /** The agent settings for this cluster. Only the kernels of the guests are sure to have WireGuard. */
  get settings(): Readonly<Record<string, string>> {
    return { MIDONET_STORE: this.url, MIDONET_ENCRYPT: 'off', ...this.#secrets?.settings }
  }

  get size(): number {
    return this.#members.length
  }

  get ports(): readonly number[] {
    return this.#members.map(({ client }) => client)
  }

  get url(): string {
    return `etcd://${this.endpoints}`
  }

  get endpoints(): string {
    return this.ports.map((port) => `${this.#address}:${port}`).join(',')
  }

  /** Starts a member with its existing data. */
  run(at: number): void {
    const member = this.#member(at)
    const client = `${this.#secrets === undefined ? 'http' : 'https'}://${this.#address}:${member.client}`
    member.process = spawn(
      program('etcd'),
      [
        ...this.#words(member),
        ...['--listen-client-urls', client, '--advertise-client-urls', client],
        ...['--listen-peer-urls', `http://${this.#address}:${member.peer}`],
        ...['--initial-cluster-state', 'new'],
        ...['--heartbeat-interval', '50', '--election-timeout', '500'],
        ...(this.#secrets?.options ?? []),
        ...this.#options,
      ],
      { stdio: 'ignore', env: { ...process.env, ETCD_UNSUPPORTED_ARCH: process.arch } },
    )
  }

  async kill(at: number): Promise<void> {
    const child = this.#member(at).process
    if (child === undefined || child.exitCode !== null || child.signalCode !== null) return
    const gone = new Promise((resolve) => child.once('exit', resolve))
    child.kill('SIGKILL')
    await gone
  }

  signal(at: number, signal: 'SIGSTOP' | 'SIGCONT'): void {
    this.#member(at).process?.kill(signal)
  }

  /** Returns the index of the leader, and waits for an election if necessary. @throws WaitError */
  leader(): Promise<number> {
    const read = (): number => {
      const all: unknown = JSON.parse(this.ctl('endpoint', 'status', '-w', 'json'))
      const found = (Array.isArray(all) ? all : []).find(
        ({ Status }) => Status.leader === Status.header.member_id,
      )
      return this.ports.findIndex((port) => String(found?.Endpoint).endsWith(`:${port}`))
    }
    return waitFor('a leader of etcd', read, (member) => member >= 0)
  }

  /** Runs etcdctl and returns its output. @throws ClusterError */
  ctl(...words: readonly string[]): string {
    return this.#ctlAt(this.endpoints, words)
  }

  #ctlAt(endpoints: string, words: readonly string[]): string {
    const login = this.#needsPassword ? ['--user', `${root.name}:${root.password}`] : []
    const access = [...(this.#secrets?.words ?? []), ...login]
    const { status, stdout, stderr } = spawnSync(
      program('etcdctl'),
      ['--endpoints', endpoints, '--command-timeout', '10s', ...access, ...words],
      { encoding: 'utf8', env: { ...process.env, ETCDCTL_API: '3' } },
    )
    if (status === 0) return stdout
    throw new ClusterError(`etcdctl ${words.join(' ')}: ${stderr}`)
  }

  /** Returns all topology objects in etcd by `kind/id`. @throws ClusterError */
  objects(): Map<string, string> {
    const { kvs = [] } = JSON.parse(this.ctl('get', '--prefix', '/midonet/v1/', '-w', 'json'))
    const text = (base64: string): string => Buffer.from(base64, 'base64').toString()
    return new Map(
      kvs.map(({ key, value }: { readonly key: string; readonly value: string }) => [
        text(key).slice('/midonet/v1/'.length),
        canonical(JSON.parse(text(value))),
      ]),
    )
  }

  /** Reports leases and per-host keys in excess of one per host. @throws ClusterError */
  leftovers(hosts: number): readonly string[] {
    const leases = this.ctl('lease', 'list').split('\n').slice(1).filter(Boolean)
    const writers = this.ctl('get', '--prefix', '/midonet/writer/', '--keys-only')
    const keys = writers.split('\n').filter(Boolean)
    return [
      ...(leases.length > hosts ? [`etcd has leases ${leases.join(' ')}`] : []),
      ...(keys.length > hosts ? [`etcd has ${keys.join(' ')}`] : []),
    ]
  }

  /** Waits until all members respond. @throws WaitError */
  async healthy(): Promise<void> {
    const health = async (): Promise<string> => {
      // etcdctl blocks this process, and waits a second before it tries a closed port again.
      for (const port of this.ports)
        if (!(await isListening(this.#address, port))) return `port ${port} is closed`
      try {
        this.ctl('endpoint', 'health')
        return 'healthy'
      } catch (error) {
        return String(error)
      }
    }
    await waitFor('etcd', health, 'healthy', 60_000)
  }

  /** Saves a snapshot with etcdctl, and returns its path. */
  save(): string {
    const file = join(this.#dir, `snapshot-${performance.now()}`)
    this.#ctlAt(`${this.#address}:${this.ports[0]}`, ['snapshot', 'save', file])
    return file
  }

  /** Destroys all members and their data, and restores a snapshot. Another `token` changes the cluster id. */
  async restore(file: string, token = 'etcd-cluster'): Promise<void> {
    for (let at = 0; at < this.size; at++) await this.kill(at)
    // Since etcd 3.6, only etcdutl can restore a snapshot.
    const newer = program('etcdutl')
    const tool = existsSync(newer) ? newer : program('etcdctl')
    for (const member of this.#members) {
      rmSync(join(this.#dir, member.name), { recursive: true, force: true })
      const words = [
        'snapshot',
        'restore',
        file,
        ...this.#words(member),
        '--initial-cluster-token',
        token,
      ]
      const env = { ...process.env, ETCDCTL_API: '3' }
      const { status, stderr } = spawnSync(tool, words, { encoding: 'utf8', env })
      if (status !== 0) throw new ClusterError(`${tool} snapshot restore: ${stderr}`)
    }
    for (let at = 0; at < this.size; at++) this.run(at)
    await this.healthy()
  }

  /** Empties the store. */
  wipe(): void {
    this.ctl('del', '--prefix', '/midonet/')
  }

  async stop(): Promise<void> {
    for (let at = 0; at < this.#members.length; at++) await this.kill(at)
    rmSync(this.#dir, { recursive: true, force: true })
  }

  #demandPassword(): void {
    this.ctl('user', 'add', `${root.name}:${root.password}`)
    this.ctl('user', 'grant-role', root.name, 'root')
    this.ctl('role', 'add', user.name)
    this.ctl('role', 'grant-permission', user.name, '--prefix=true', 'readwrite', '/midonet/')
    this.ctl('user', 'add', `${user.name}:${user.password}`)
    this.ctl('user', 'grant-role', user.name, user.name)
    this.ctl('auth', 'enable')
    this.#needsPassword = true
  }

  /** Returns the arguments that identify a member, for etcd and for a snapshot restore. */
  #words({ name, peer }: Member): readonly string[] {
    const url = (port: number) => `http://${this.#address}:${port}`
    const all = this.#members.map((member) => `${member.name}=${url(member.peer)}`)
    return [
      ...['--name', name, '--data-dir', join(this.#dir, name)],
      ...['--initial-advertise-peer-urls', url(peer), '--initial-cluster', all.join(',')],
    ]
  }

  #member(at: number): Member {
    const member = this.#members[at]
    if (member === undefined) throw new ClusterError(`there is no member ${at}`)
    return member
  }
}

/** Returns the path of a program in the release at `MIDONET_ETCD_ROOT`, or of the installed program. */
function program(name: string): string {
  const root = process.env.MIDONET_ETCD_ROOT ?? ''
  return root === '' ? name : `${root}/usr/bin/${name}`
}

function isListening(host: string, port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = connect({ host, port }, () => {
      socket.destroy()
      resolve(true)
    })
    socket.once('error', () => resolve(false))
  })
}

async function freePorts(count: number): Promise<readonly number[]> {
  const servers = await Promise.all(
    Array.from(
      { length: count },
      () =>
        new Promise<ReturnType<typeof createServer>>((resolve) => {
          const server = createServer().listen(0, '127.0.0.1', () => resolve(server))
        }),
    ),
  )
  const ports = servers.map((server) => {
    const address = server.address()
    return typeof address === 'object' && address !== null ? address.port : 0
  })
  await Promise.all(servers.map((server) => new Promise((resolve) => server.close(resolve))))
  return ports
}

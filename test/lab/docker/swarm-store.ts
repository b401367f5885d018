/** The single-member etcd that the nodes of a Swarm share, in a separate network namespace. */
import { type ChildProcess, spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync } from 'node:fs'
import { join } from 'node:path'
import { EngineError } from '../engine.ts'

export class SwarmStore {
  readonly #namespace: string
  readonly #client: string
  readonly #dir: string
  /** The number of restores. Each uses a new data directory. */
  #lives = 0
  #child: ChildProcess

  /** `client` is the URL that the nodes connect to. */
  constructor(namespace: string, client: string, dir: string) {
    this.#namespace = namespace
    this.#client = client
    this.#dir = dir
    this.#child = this.#start()
  }

  /** Writes a snapshot, as an operator does. Returns its file. */
  save(): string {
    const file = join(this.#dir, `snapshot-${this.#lives}`)
    this.#run('etcdctl', '--endpoints', this.#client, 'snapshot', 'save', file)
    return file
  }

  /** Restores a snapshot, which discards all later writes. */
  async restore(file: string): Promise<void> {
    const ended = once(this.#child, 'exit')
    this.kill()
    await ended
    this.#lives++
    // From etcd 3.6, only etcdutl can restore.
    const tool = existsSync('/usr/bin/etcdutl') ? 'etcdutl' : 'etcdctl'
    this.#run(tool, 'snapshot', 'restore', file, '--data-dir', this.#data)
    this.#child = this.#start()
  }

  kill(): void {
    this.#child.kill('SIGKILL')
  }

  get #data(): string {
    return join(this.#dir, `etcd-${this.#lives}`)
  }

  #start(): ChildProcess {
    const words = [
      ...['--data-dir', this.#data, '--listen-peer-urls', 'http://127.0.0.1:2380'],
      ...['--listen-client-urls', this.#client, '--advertise-client-urls', this.#client],
    ]
    const env = { ...process.env, ETCD_UNSUPPORTED_ARCH: process.arch }
    const inside = ['netns', 'exec', this.#namespace, 'etcd', ...words]
    return spawn('ip', inside, { stdio: 'ignore', env })
  }

  #run(...words: readonly string[]): void {
    const env = { ...process.env, ETCDCTL_API: '3' }
    const inside = ['netns', 'exec', this.#namespace, ...words]
    const { status, stderr } = spawnSync('ip', inside, { encoding: 'utf8', env })
    if (status !== 0) throw new EngineError(`${words.join(' ')}: ${stderr}`)
  }
}

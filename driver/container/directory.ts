/**
 * Docker's data directory, which is readable while Docker waits for a driver call, and while it starts containers at
 * boot without responding. Only this file reads it. Its location is that of Docker's last response, so it can be a
 * copy that Docker has stopped using. A container is therefore read only from a directory that is known to be in use.
 */
import { existsSync, readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { parseTree } from 'jsonc-parser'
import { z } from 'zod'
import { readIfExists } from '../../files/file.ts'
import { Emitter } from '../../runtime/emitter.ts'
import type { Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import type { Endpoint } from '../../topology/model.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import { findPidFile } from '../engine/dockerd.ts'
import { type DockerMirror, dockerProblem } from '../engine/mirror.ts'
import { type Container, readContainer } from './record.ts'
import type { ContainerRecords } from './records.ts'

const limits = {
  /** A larger database of networks would take too long to search. */
  databaseSize: 64 * 1024 * 1024,
} as const

/** The dependencies of the directory. */
export interface DirectoryDependencies {
  readonly docker: DockerMirror
  readonly records: Pick<ContainerRecords, 'release' | 'setRelease' | 'existing'>
  /** The directory under which the agent sees the host's files, or empty for `/`. */
  readonly root: string
  readonly dockerSocket: string
}

/** The files of this host's Docker Engine. No method throws, except for `resolvConfOf`. */
export class DockerDirectory {
  /** Emits after Docker has reported another location. */
  readonly moves = new Emitter<void>()
  readonly #scope: Scope
  readonly #dependencies: DirectoryDependencies
  readonly #loop: Loop
  #hasAsked = false

  constructor(scope: Scope, dependencies: DirectoryDependencies) {
    this.#scope = scope
    this.#dependencies = dependencies
    this.#loop = scope.loop({
      name: 'docker-release',
      triggers: [onEvent(dependencies.docker.events, ({ type }) => type === 'any')],
      problem: dockerProblem,
      pass: () => this.#ask(),
    })
  }

  /** Whether this run of dockerd has reported the location and its version, to this agent or to an earlier one. */
  get isCurrent(): boolean {
    const { docker, records } = this.#dependencies
    const run = this.#readRun()
    return run === undefined
      ? this.#hasAsked && !docker.mayBeStarting
      : records.release?.run === run
  }

  /** Whether Docker may still be starting its containers, so that no user can have created one since. */
  get mayBeStarting(): boolean {
    return this.#dependencies.docker.mayBeStarting && !this.isCurrent
  }

  /** Whether the agent sees the folder of containers. The managed plugin sees only /var/lib. */
  get isVisible(): boolean {
    return existsSync(this.#pathOf('containers'))
  }

  /** Asks Docker for the location, unless it is current. Never rejects. */
  async refresh(): Promise<void> {
    if (!this.isCurrent) await this.#loop.run()
  }

  /** Returns the path of a container's hosts file. */
  hostsFileOf(id: string): string {
    return this.#pathOf('containers', id, 'hosts')
  }

  /** Returns the text of a container's resolv.conf, if the agent sees it. Throws if it cannot be read. */
  resolvConfOf(id: string): string | undefined {
    return readIfExists(this.#pathOf('containers', id, 'resolv.conf'))
  }

  /** Reads a container, or returns undefined if its files are not available. */
  read(id: string): Container | undefined {
    return this.isCurrent ? this.#attempt(() => this.#readFiles(id)) : undefined
  }

  /**
   * Finds the container of an endpoint in Docker's database of networks. That file is private to Docker, so a result
   * only spares the endpoint its wait for a listing. A copy of the directory cannot have a new endpoint.
   */
  findOwner({ id, network }: Pick<Endpoint, 'id' | 'network'>): Container | undefined {
    return this.#attempt(() => {
      const database = this.#pathOf('network', 'files', 'local-kv.db')
      if (statSync(database).size > limits.databaseSize) return undefined
      const name = findEndpointName(readFileSync(database), network, id)
      return name === undefined ? undefined : this.#findNamed(name)
    })
  }

  #findNamed(name: string): Container | undefined {
    const readNamed = (ids: readonly string[]) =>
      ids
        .flatMap((id) => this.#attempt(() => this.#readFiles(id, name)) ?? [])
        .filter((container) => container.name === name)
    const known = this.#dependencies.records.existing.filter((record) => record.name === name)
    const recorded = readNamed(known.map(({ id }) => id))
    const found =
      recorded.length > 0 ? recorded : readNamed(readdirSync(this.#pathOf('containers')))
    return found.length === 1 ? found[0] : undefined
  }

  /** With `name`, the files of other containers are not parsed. */
  #readFiles(id: string, name = ''): Container | undefined {
    const text = readFileSync(this.#pathOf('containers', id, 'config.v2.json'), 'utf8')
    if (!text.includes(`"/${name}`)) return undefined
    const config: object = JSON.parse(text)
    const hostConfig = readFileSync(this.#pathOf('containers', id, 'hostconfig.json'), 'utf8')
    return readContainer(id, { ...config, HostConfig: JSON.parse(hostConfig) })
  }

  /** The callers have Docker's API as a second source, and close an endpoint if both fail. */
  #attempt<Result>(read: () => Result): Result | undefined {
    try {
      return read()
    } catch (error) {
      if (!hasCode(error, 'ENOENT'))
        this.#scope.warn(`cannot read Docker's data directory: ${errorMessage(error)}`)
      return undefined
    }
  }

  #pathOf(...parts: readonly string[]): string {
    const { root, records } = this.#dependencies
    return join(root, records.release?.rootDir ?? '/var/lib/docker', ...parts)
  }

  #readRun(): number | undefined {
    return this.#attempt(() => findPidFile(this.#dependencies.dockerSocket)?.startedMs)
  }

  async #ask(): Promise<void> {
    const { docker, records } = this.#dependencies
    if (!docker.isExpected()) return
    const run = this.#readRun()
    const before = this.#pathOf()
    records.setRelease({ ...(await docker.client.release()), run })
    this.#hasAsked = true
    if (this.#pathOf() !== before) this.moves.emit()
  }
}

const endpointSchema = z.object({ id: z.string(), name: z.string().min(1) })

/**
 * Returns the name of an endpoint in a Bolt database, where a key is followed by an index of 8 bytes and by a JSON
 * object. Freed pages keep earlier versions, which may be partly overwritten, so all intact versions must agree.
 */
export function findEndpointName(
  database: Buffer,
  network: string,
  endpoint: string,
): string | undefined {
  const key = `/endpoint/${network}/${endpoint}/`
  const names = new Set<string>()
  for (let at = database.indexOf(key); at >= 0; at = database.indexOf(key, at + 1)) {
    const stored = endpointSchema.safeParse(parseObjectAt(database, at + key.length + 8)).data
    if (stored?.id === endpoint) names.add(stored.name)
  }
  const [name, other] = names
  return other === undefined ? name : undefined
}

/** Parses the JSON object that starts at an offset, or returns undefined if none does. */
function parseObjectAt(bytes: Buffer, start: number): unknown {
  // JSON has no NUL, and the index of the next record has some.
  const end = bytes.indexOf(0, start)
  const text = bytes.toString('utf8', start, end < 0 ? undefined : end)
  try {
    // The library finds the end of the object, but it also tolerates damage.
    return JSON.parse(text.slice(0, parseTree(text)?.length))
  } catch {
    return undefined
  }
}

/**
 * Cross-host name resolution for the containers of this host.
 *
 * Names of remote containers are written to each container's hosts file, which works without a running agent.
 * Programs that ignore that file use a DNS server in the container (server.ts). Both follow Docker and the
 * store, and an overwritten file is restored in the next pass. Names that the local engine resolves are left
 * to it.
 */

import { existsSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { setImmediate } from 'node:timers/promises'
import createDebug from 'debug'
import { errorMessage } from '../../text/error.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { Network } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { DriverContext } from '../context.ts'
import type { DockerContainer, DockerView } from '../engine/docker.ts'
import { linkNames } from '../model/endpoint.ts'
import { Poller } from '../poller.ts'
import { findStarting, type NamedContainer, readContainer, type Seen } from './container-names.ts'
import { type HoldFile, type HostEntry, hasEntries, renewFile, withEntries } from './hosts-file.ts'
import { farContainers, sharedNetworks, writeNames } from './registry.ts'
import { NameServer, type NameTable, type Sandboxes } from './server.ts'

const log = createDebug('midonet:driver')

export const limits = {
  /** From a change to the pass. */
  changeMs: 50,
  /** Between passes without a change, for what was missed. */
  passMs: 30_000,
  /** After one that could not do all; doubles up to `passMs`. */
  retryMs: 250,
  /** Addresses in one file. */
  entries: 2_000,
  /** Whose names are remembered; those that are gone are among them. */
  networks: 10_000,
} as const

/** How the hosts files of containers are reached. */
export interface HostsFiles {
  /** Where the host's root directory is seen; empty for `/`. */
  readonly root: string
  readonly hold: HoldFile
}

export interface OtherHostsSettings {
  readonly ready: Promise<DriverContext>
  readonly docker: DockerView | undefined
  /** Our name among Docker's drivers. */
  readonly driver: string
  /** If undefined, local names are still published, but no hosts file is written. */
  readonly files: HostsFiles | undefined
  /** Without it the names are in hosts files only. */
  readonly sandboxes?: Sandboxes | undefined
  /** Replaces `limits.passMs`. */
  readonly passMs?: number | undefined
}

/** A container with what its description was read for: a new name, or another network, needs a new one. */
interface Known {
  readonly key: string
  readonly container: NamedContainer
}

export class OtherHosts {
  readonly #settings: OtherHostsSettings
  readonly #stops: (() => void)[] = []
  /** All that run, as Docker said last. */
  #listed: readonly DockerContainer[] | undefined
  #known = new Map<string, Known>()
  /** Docker's names of networks by id. */
  readonly #networkNames = new Map<string, string>()
  /** Where Docker keeps its containers: each has a folder, with its hosts file in it. */
  #folder = '/var/lib/docker/containers'
  /** Containers whose files may have lines of ours; undefined before the first look. */
  #written: ReadonlySet<string> | undefined
  readonly #started: Seen = new Map()
  /** By container. */
  readonly #servers = new Map<string, NameServer>()
  /** Containers whose files had lines of an agent before this one, and so may have its filter. */
  readonly #inherited = new Set<string>()
  #problem: Problem | undefined
  #failures = 0
  readonly #passMs: number
  readonly #passes = new Poller(() => this.#pass())

  constructor(settings: OtherHostsSettings) {
    this.#settings = settings
    this.#passMs = settings.passMs ?? limits.passMs
  }

  /** Why containers here lack names, with what to do; undefined when all is well. */
  get problem(): Problem | undefined {
    return this.#problem
  }

  start(): void {
    if (this.#passes.isStarted || this.#settings.docker?.describe === undefined) return
    this.#passes.start(limits.changeMs)
    const watching = this.#settings.ready.then(({ store }) =>
      store.watch(({ changes }) => {
        if (changes.some(matters)) this.#passes.within(limits.changeMs)
      }),
    )
    watching.then(
      (stop) => (this.#passes.isStarted ? this.#stops.push(stop) : stop()),
      () => undefined,
    )
  }

  stop(): void {
    this.#passes.stop()
    for (const server of this.#servers.values()) server.close()
    for (const stop of this.#stops.splice(0)) stop()
  }

  /** Takes what Docker has said: all containers that run. */
  hear(containers: readonly DockerContainer[]): void {
    this.#listed = containers
    if (this.#networkNames.size > limits.networks) this.#networkNames.clear()
    for (const { endpoints } of containers)
      for (const { network, networkName } of endpoints) this.#networkNames.set(network, networkName)
    this.#passes.within(0)
  }

  /** Looks once; resolves when all that can be is written. Never rejects. */
  pass(): Promise<void> {
    return this.#passes.run()
  }

  /**
   * Gives the containers that Docker is starting on a network their names, before their first process may ask
   * for one. Docker waits for us meanwhile and cannot be asked.
   */
  greet(context: DriverContext, { id, bridge }: Network): void {
    const { files } = this.#settings
    const far = files && farContainers(context)
    const name = this.#networkNames.get(id) ?? context.store.get('dockerName', id)?.names[0]
    if (files === undefined || !far?.get(bridge)?.length || name === undefined) return
    const ids = new Map([...this.#networkNames].map(([network, called]) => [called, network]))
    ids.set(name, id)
    try {
      for (const found of findStarting(`${files.root}${this.#folder}`, this.#started)) {
        const networks = found.networks.map((one) => ({ ...one, id: ids.get(one.name) ?? one.id }))
        if (networks.some((one) => one.id === id))
          this.#renew(files, context, { ...found, networks }, far, true)
      }
    } catch (error) {
      log('name sync is postponed until after startup: %s', error)
    }
  }

  async #pass(): Promise<number> {
    try {
      const context = await this.#settings.ready
      const isWhole = await this.#learn(context)
      const containers = [...this.#known.values()].map(({ container }) => container)
      await writeNames(context, this.#networkNames, containers, this.#listed ?? [])
      const isWritten = await this.#renewAll(context)
      const isServed = await this.#serveAll(context)
      if (isWhole && isWritten && isServed) {
        this.#failures = 0
        return this.#passMs
      }
    } catch (error) {
      log('cannot sync names of other hosts: %s', error)
    }
    return Math.min(this.#passMs, limits.retryMs * 2 ** this.#failures++)
  }

  /** Asks Docker for names that are not known yet. False when it lacks a network still. */
  async #learn({ store, host }: DriverContext): Promise<boolean> {
    const { docker, driver } = this.#settings
    const shared = sharedNetworks({ store, host })
    const isNamed = ({ id }: Network) => this.#networkNames.has(id)
    if (!shared.every(isNamed))
      for (const { id, name } of (await docker?.networks(driver)) ?? [])
        this.#networkNames.set(id, name)
    const isOn = (ids: ReadonlySet<string>) => (one: DockerContainer) =>
      one.endpoints.some(({ network }) => ids.has(network))
    const members = (this.#listed ?? []).filter(isOn(new Set(shared.map(({ id }) => id))))
    // What they find on their other networks is this engine's to answer, too; on its default one it answers nothing.
    const networks = new Set(
      members.flatMap(({ endpoints }) =>
        endpoints.filter((one) => one.networkName !== 'bridge').map(({ network }) => network),
      ),
    )
    const known = new Map<string, Known>()
    for (const listed of this.#listed ?? []) {
      const { id, name, endpoints } = listed
      const key = keyOf(
        name,
        endpoints.map((one) => one.id),
      )
      const before = this.#known.get(id)
      // An endpoint that is missing from a listing may still exist.
      const isLacking = before?.container.networks.some(
        ({ endpoint }) => !key.includes(endpoint) && store.get('endpoint', endpoint) !== undefined,
      )
      if (before !== undefined && (before.key === key || isLacking)) known.set(id, before)
      else if (isOn(networks)(listed)) {
        const description = await docker?.describe?.(id)
        if (description === undefined) continue
        const container = readContainer(id, description)
        // The description may be newer than the list, so the key must come from the description.
        const described = keyOf(
          name,
          container.networks.map(({ endpoint }) => endpoint),
        )
        known.set(id, { key: described, container })
      }
    }
    this.#known = known
    for (const { container } of known.values()) this.#findFolder(container)
    return shared.every(isNamed)
  }

  /** Finds the container directory from the path of one hosts file. */
  #findFolder({ id, hostsPath }: NamedContainer): void {
    if (hostsPath?.endsWith(`/${id}/hosts`)) this.#folder = dirname(dirname(hostsPath))
  }

  /** False when a file was busy. */
  async #renewAll(context: DriverContext): Promise<boolean> {
    const { files } = this.#settings
    const listed = this.#listed
    if (files === undefined || listed === undefined) return true
    const far = farContainers(context)
    const written = new Set<string>()
    let isWhole = true
    this.#problem = undefined
    for (const { id, endpoints } of listed) {
      const container = this.#known.get(id)?.container ?? { id, hostsPath: undefined, networks: [] }
      const { length } = entriesFor(context, container, far)
      const isMember = length > 0
      if (length > limits.entries)
        this.#problem = { code: 'dns-entry-limit', limit: limits.entries, entries: length }
      if (!isMember && this.#written?.has(id) === false) continue
      // Of a container that the store does not know it cannot say that anything is gone.
      const isUnknown = (endpoint: string) =>
        context.store.get('endpoint', endpoint) === undefined &&
        context.links.find(linkNames(endpoint).host) !== undefined
      const keepsOthers =
        context.store.problem !== undefined || endpoints.some((one) => isUnknown(one.id))
      if (isMember || keepsOthers) written.add(id)
      if (!this.#renew(files, context, container, far, keepsOthers)) isWhole = false
      await setImmediate()
    }
    this.#written = written
    return isWhole
  }

  /** False when the file was busy. */
  #renew(
    { root, hold }: HostsFiles,
    context: DriverContext,
    container: NamedContainer,
    far: ReturnType<typeof farContainers>,
    keepsOthers: boolean,
  ): boolean {
    const entries = entriesFor(context, container, far)
    const isTaken = this.#answeredFor(container)
    const folder = `${root}${this.#folder}`
    try {
      return renewFile(join(folder, container.id, 'hosts'), hold, (text) => {
        if (this.#written === undefined && hasEntries(text)) this.#inherited.add(container.id)
        return withEntries(text, {
          entries: entries.slice(0, limits.entries),
          isTaken,
          keepsOthers,
        })
      })
    } catch (error) {
      const isGone = error instanceof Error && 'code' in error && error.code === 'ENOENT'
      if (entries.length === 0 || (isGone && existsSync(folder))) return true
      this.#problem = { code: 'hosts-file-write-failed', reason: errorMessage(error) }
      return true
    }
  }

  /** Has a name server in each container that has names to find, and in no other. False when one failed. */
  async #serveAll(context: DriverContext): Promise<boolean> {
    const { sandboxes } = this.#settings
    if (sandboxes === undefined) return true
    const far = farContainers(context)
    // A container that is missing from a listing may still exist.
    const attached = new Set(context.store.list('endpoint').map(({ sandbox }) => sandbox))
    const unused = new Set(
      [...this.#servers].flatMap(([id, { sandbox }]) => (attached.has(sandbox) ? [] : id)),
    )
    let isWhole = true
    for (const listed of this.#listed ?? []) {
      const container = this.#known.get(listed.id)?.container
      const names = container
        ? nameTableOf(context, container, far, this.#answeredFor(container))
        : new Map()
      const isNeeded = this.#inherited.delete(listed.id) || names.size > 0
      const server = isNeeded
        ? this.#serverOf(context, sandboxes, listed)
        : this.#servers.get(listed.id)
      if (names.size > 0) unused.delete(listed.id)
      else unused.add(listed.id)
      await server?.serve(names).catch((error) => {
        isWhole = false
        unused.delete(listed.id)
        // The first time its container has most likely just ended.
        if (this.#failures > 0)
          this.#problem ??= {
            code: 'dns-server-failed',
            container: listed.name,
            reason: errorMessage(error),
            sandbox: server.sandbox,
          }
      })
      if (container !== undefined) await setImmediate()
    }
    for (const id of unused) {
      this.#servers.get(id)?.close()
      this.#servers.delete(id)
    }
    return isWhole
  }

  /** A container that was started again has another namespace. */
  #serverOf(
    { store }: DriverContext,
    sandboxes: Sandboxes,
    { id, endpoints }: DockerContainer,
  ): NameServer | undefined {
    const [sandbox] = endpoints.flatMap((one) => store.get('endpoint', one.id)?.sandbox ?? [])
    const known = this.#servers.get(id)
    if (sandbox === undefined || sandbox === known?.sandbox) return known
    known?.close()
    const server = new NameServer(sandboxes, sandbox)
    this.#servers.set(id, server)
    return server
  }

  /** Whether this engine's name server answers for a name, in lower case, when a container asks. */
  #answeredFor(self: NamedContainer): (name: string) => boolean {
    const networks = new Set(self.networks.map(({ id }) => id))
    const names = new Set<string>()
    for (const container of [self, ...[...this.#known.values()].map((one) => one.container)])
      for (const one of container.networks)
        if (networks.has(one.id))
          for (const name of one.names)
            names.add(name.toLowerCase()).add(`${name}.${one.name}`.toLowerCase())
    return (name) => names.has(name)
  }
}

/** What a container is to find on its networks' bridges at other hosts. */
function entriesFor(
  { store }: DriverContext,
  { networks }: NamedContainer,
  far: ReturnType<typeof farContainers>,
): readonly HostEntry[] {
  return networks.flatMap(({ id }) => {
    const network = store.get('network', id)
    const entries = (network && far.get(network.bridge)) ?? []
    return network?.subnets6.length === 0
      ? entries.filter(({ address }) => !address.includes(':'))
      : entries
  })
}

/** The same by name, and by `NAME.NETWORK` as Docker has it. Of several networks the first with a name counts. */
function nameTableOf(
  context: DriverContext,
  container: NamedContainer,
  far: ReturnType<typeof farContainers>,
  isTaken: (name: string) => boolean,
): NameTable {
  const table = new Map<string, readonly string[]>()
  for (const network of container.networks) {
    const own = new Map<string, string[]>()
    const entries = entriesFor(context, { ...container, networks: [network] }, far)
    for (const { address, names } of entries.slice(0, limits.entries))
      for (const name of names.flatMap((one) => [one, `${one}.${network.name}`]))
        own.set(name.toLowerCase(), [...(own.get(name.toLowerCase()) ?? []), address])
    for (const [name, addresses] of own)
      if (!table.has(name) && !isTaken(name)) table.set(name, addresses)
  }
  return table
}

function keyOf(name: string, endpoints: readonly string[]): string {
  return [name, ...endpoints.filter((id) => id !== '').sort()].join(' ')
}

function matters({ kind, value }: Change): boolean {
  return kind === 'dockerName' || kind === 'network' || (kind === 'endpoint' && value === undefined)
}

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
import { linkNames } from '../model/endpoint/endpoint.ts'
import { attachBalancers, balancedNetworks, candidateNetworks } from '../model/network/balancer.ts'
import { Poller } from '../poller.ts'
import { AttachmentNames } from './attachments.ts'
import {
  findStarting,
  type ModificationTimes,
  type NamedContainer,
  readContainer,
} from './container-names.ts'
import { type HostEntry, hasEntries, type LockFile, updateFile, withEntries } from './hosts-file.ts'
import { JoiningNames } from './joining-names.ts'
import {
  attachableNetworks,
  hasAliases,
  policyNetworks,
  remoteContainers,
  sharedNetworks,
  writeNames,
} from './registry.ts'
import { NameServer, type NameTable, type Sandboxes } from './server.ts'

const log = createDebug('midonet:driver')

/** Intervals and size limits of the name synchronization. */
export const limits = {
  /** The delay between a change and the next pass. */
  changeMs: 50,
  /** The interval of periodic passes, which catch missed changes. */
  passMs: 30_000,
  /** The delay after an incomplete pass. It doubles up to `passMs`. */
  retryMs: 250,
  /** The maximum number of addresses in a hosts file. */
  entries: 2_000,
  /** The maximum number of cached network names, including those of deleted networks. */
  networks: 10_000,
} as const

/** Access to the hosts files of containers. */
export interface HostsFiles {
  /** The path at which the host's root directory is mounted, or empty for `/`. */
  readonly root: string
  readonly hold: LockFile
}

/** The dependencies of the name synchronization. */
export interface NameSyncSettings {
  readonly ready: Promise<DriverContext>
  readonly docker: DockerView | undefined
  /** The name under which Docker uses this driver. */
  readonly driver: string
  /** If undefined, local names are still published, but no hosts file is written. */
  readonly files: HostsFiles | undefined
  /** If undefined, names are available only through hosts files. */
  readonly sandboxes?: Sandboxes | undefined
  /** Replaces `limits.passMs`. */
  readonly passMs?: number | undefined
}

/** A cached container description. `key` changes with the container's name or endpoints, which invalidates it. */
interface CachedContainer {
  readonly key: string
  readonly container: NamedContainer
}

/** Makes the containers of other hosts resolvable in the containers of this host. */
export class NameSync {
  /** The name resolution of Podman's containers, which does not depend on Docker. */
  readonly attachments: AttachmentNames | undefined
  readonly joining: JoiningNames
  readonly #settings: NameSyncSettings
  readonly #stops: (() => void)[] = []
  /** The running containers from Docker's last listing. */
  #listed: readonly DockerContainer[] | undefined
  #known = new Map<string, CachedContainer>()
  /** Docker's names of networks by id. */
  readonly #networkNames = new Map<string, string>()
  /** Docker's container directory. Each container has a subdirectory with its hosts file. */
  #folder = '/var/lib/docker/containers'
  /** The containers whose files may have the agent's lines, or undefined before the first pass. */
  #written: ReadonlySet<string> | undefined
  readonly #started: ModificationTimes = new Map()
  /** The DNS servers by container id. */
  readonly #servers = new Map<string, NameServer>()
  /** The containers whose files had lines from a previous agent, and which may still have its redirect. */
  readonly #inherited = new Set<string>()
  #problem: Problem | undefined
  #failures = 0
  readonly #passMs: number
  readonly #poller = new Poller(() => this.#pass())

  constructor(settings: NameSyncSettings) {
    this.#settings = settings
    this.joining = new JoiningNames(
      settings.docker,
      () => `${settings.files?.root ?? ''}${this.#folder}`,
    )
    this.#passMs = settings.passMs ?? limits.passMs
    this.attachments = settings.sandboxes && new AttachmentNames(settings.ready, settings.sandboxes)
  }

  /** The reason why local containers cannot resolve remote names, if any. */
  get problem(): Problem | undefined {
    return this.#problem ?? this.attachments?.problem
  }

  start(): void {
    this.attachments?.start()
    if (this.#poller.isStarted || this.#settings.docker?.describe === undefined) return
    this.#poller.start(limits.changeMs)
    const watching = this.#settings.ready.then(({ store }) =>
      store.watch(({ changes }) => {
        if (changes.some(affectsNames)) this.#poller.within(limits.changeMs)
      }),
    )
    watching.then(
      (stop) => (this.#poller.isStarted ? this.#stops.push(stop) : stop()),
      () => undefined,
    )
  }

  stop(): void {
    this.attachments?.stop()
    this.#poller.stop()
    for (const server of this.#servers.values()) server.close()
    for (const stop of this.#stops.splice(0)) stop()
  }

  /** Replaces the list of running containers and schedules a pass. */
  setContainers(containers: readonly DockerContainer[]): void {
    this.#listed = containers
    if (this.#networkNames.size > limits.networks) this.#networkNames.clear()
    for (const { endpoints } of containers)
      for (const { network, networkName } of endpoints) this.#networkNames.set(network, networkName)
    this.#poller.within(0)
  }

  /** Runs a pass and resolves when it has finished writing. Never rejects. */
  pass(): Promise<void> {
    return this.#poller.run()
  }

  /**
   * Writes the hosts files of containers that Docker is starting on a network, before their first process can
   * look up a name. Docker is waiting for the driver at this point, so its API cannot be used.
   */
  prepareNames(context: DriverContext, { id, bridge }: Network): void {
    const { files } = this.#settings
    const remote = files && remoteContainers(context)
    const name = this.#networkNames.get(id) ?? context.store.get('dockerName', id)?.names[0]
    if (files === undefined || !remote?.get(bridge)?.length || name === undefined) return
    const ids = new Map([...this.#networkNames].map(([network, called]) => [called, network]))
    ids.set(name, id)
    try {
      for (const found of findStarting(`${files.root}${this.#folder}`, this.#started)) {
        const networks = found.networks.map((one) => ({ ...one, id: ids.get(one.name) ?? one.id }))
        if (networks.some((one) => one.id === id))
          this.#updateFile(files, context, { ...found, networks }, remote, true)
      }
    } catch (error) {
      log('name sync is postponed until after startup: %s', error)
    }
  }

  async #pass(): Promise<number> {
    try {
      const context = await this.#settings.ready
      const isComplete = await this.#fetchNames(context)
      const containers = [...this.#known.values()].map(({ container }) => container)
      await attachBalancers(context.store, context.host, this.#networkNames)
      await writeNames(context, this.#networkNames, containers, this.#listed ?? [])
      const isWritten = await this.#updateFiles(context)
      const isServed = await this.#serveAll(context)
      if (isComplete && isWritten && isServed) {
        this.#failures = 0
        return this.#passMs
      }
    } catch (error) {
      log('cannot sync names of other hosts: %s', error)
    }
    return Math.min(this.#passMs, limits.retryMs * 2 ** this.#failures++)
  }

  /** Fetches missing names from Docker. Returns false if a network name that is needed is still unknown. */
  async #fetchNames({ store, host }: DriverContext): Promise<boolean> {
    const { docker, driver } = this.#settings
    const shared = sharedNetworks({ store, host })
    const isNamed = ({ id }: Network) => this.#networkNames.has(id)
    const nearPolicy = policyNetworks({ store, host })
    const needed = [
      ...shared,
      ...attachableNetworks({ store, host }),
      ...balancedNetworks(store, host),
      ...candidateNetworks(store, host),
    ]
    if (!needed.every(isNamed))
      for (const { id, name } of (await docker?.networks(driver)) ?? [])
        this.#networkNames.set(id, name)
    const isOn = (ids: ReadonlySet<string>) => (one: DockerContainer) =>
      one.endpoints.some(({ network }) => ids.has(network))
    const members = (this.#listed ?? []).filter(isOn(new Set(shared.map(({ id }) => id))))
    // The local engine also resolves names on the members' other networks, except on the default bridge.
    const networks = new Set(
      members.flatMap(({ endpoints }) =>
        endpoints.filter((one) => one.networkName !== 'bridge').map(({ network }) => network),
      ),
    )
    for (const { id } of nearPolicy) networks.add(id)
    const known = new Map<string, CachedContainer>()
    for (const listed of this.#listed ?? []) {
      const { id, name, endpoints } = listed
      const key = keyOf(
        name,
        endpoints.map((one) => one.id),
      )
      const before = this.#known.get(id)
      // An endpoint that is missing from a listing may still exist.
      const isIncomplete = before?.container.networks.some(
        ({ endpoint }) => !key.includes(endpoint) && store.get('endpoint', endpoint) !== undefined,
      )
      if (before !== undefined && (before.key === key || isIncomplete)) known.set(id, before)
      else if (isOn(networks)(listed) || endpoints.some((one) => hasAliases(store, one.id))) {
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
    return needed.every(isNamed)
  }

  /** Finds the container directory from the path of one hosts file. */
  #findFolder({ id, hostsPath }: NamedContainer): void {
    if (hostsPath?.endsWith(`/${id}/hosts`)) this.#folder = dirname(dirname(hostsPath))
  }

  /** Updates all hosts files. Returns false if a file was busy. */
  async #updateFiles(context: DriverContext): Promise<boolean> {
    const { files } = this.#settings
    const listed = this.#listed
    if (files === undefined || listed === undefined) return true
    const remote = remoteContainers(context)
    const written = new Set<string>()
    let isComplete = true
    this.#problem = undefined
    for (const { id, endpoints } of listed) {
      const container = this.#known.get(id)?.container ?? { id, hostsPath: undefined, networks: [] }
      const { length } = entriesFor(context, container, remote)
      const isMember = length > 0
      if (length > limits.entries)
        this.#problem = { code: 'dns-entry-limit', limit: limits.entries, entries: length }
      if (!isMember && this.#written?.has(id) === false) continue
      // If the store lacks a container's endpoint, it cannot prove that any of the entries is obsolete.
      const isUnknown = (endpoint: string) =>
        context.store.get('endpoint', endpoint) === undefined &&
        context.links.find(linkNames(endpoint).host) !== undefined
      const keepsOthers =
        context.store.problem !== undefined || endpoints.some((one) => isUnknown(one.id))
      if (isMember || keepsOthers) written.add(id)
      if (!this.#updateFile(files, context, container, remote, keepsOthers)) isComplete = false
      await setImmediate()
    }
    this.#written = written
    return isComplete
  }

  /** Updates a container's hosts file. Returns false if the file was busy. */
  #updateFile(
    { root, hold }: HostsFiles,
    context: DriverContext,
    container: NamedContainer,
    remote: ReturnType<typeof remoteContainers>,
    keepsOthers: boolean,
  ): boolean {
    const entries = entriesFor(context, container, remote)
    const isTaken = this.#resolvedByDocker(container)
    const folder = `${root}${this.#folder}`
    try {
      return updateFile(join(folder, container.id, 'hosts'), hold, (text) => {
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

  /** Runs a DNS server in exactly the containers that have remote names to resolve. Returns false on a failure. */
  async #serveAll(context: DriverContext): Promise<boolean> {
    const { sandboxes } = this.#settings
    if (sandboxes === undefined) return true
    const remote = remoteContainers(context)
    // A container that is missing from a listing may still exist.
    const attached = new Set(context.store.list('endpoint').map(({ sandbox }) => sandbox))
    const unused = new Set(
      [...this.#servers].flatMap(([id, { sandbox }]) => (attached.has(sandbox) ? [] : id)),
    )
    let isComplete = true
    for (const listed of this.#listed ?? []) {
      const container = this.#known.get(listed.id)?.container
      const names = container
        ? nameTableOf(context, container, remote, this.#resolvedByDocker(container))
        : new Map()
      const isNeeded = this.#inherited.delete(listed.id) || names.size > 0
      const server = isNeeded
        ? this.#serverOf(context, sandboxes, listed)
        : this.#servers.get(listed.id)
      if (names.size > 0) unused.delete(listed.id)
      else unused.add(listed.id)
      await server?.serve(names).catch((error) => {
        isComplete = false
        unused.delete(listed.id)
        // A first failure usually means that the container has just stopped.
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
    return isComplete
  }

  /** Returns a container's server. A restarted container has a new namespace and needs a new server. */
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

  /** Returns a test for whether Docker's DNS server resolves a lower-case name for this container. */
  #resolvedByDocker(self: NamedContainer): (name: string) => boolean {
    const networks = new Set(self.networks.map(({ id }) => id))
    const collect = () => {
      const found = new Set<string>()
      for (const container of [self, ...[...this.#known.values()].map((one) => one.container)])
        for (const one of container.networks)
          if (networks.has(one.id))
            for (const name of one.names)
              found.add(name.toLowerCase()).add(`${name}.${one.name}`.toLowerCase())
      return found
    }
    // Most containers have no remote names to test.
    let names: ReadonlySet<string> | undefined
    return (name) => {
      names ??= collect()
      return names.has(name)
    }
  }
}

/** Returns the remote containers on the bridges of a container's networks. */
function entriesFor(
  { store }: DriverContext,
  { networks }: NamedContainer,
  remote: ReturnType<typeof remoteContainers>,
): readonly HostEntry[] {
  return networks.flatMap(({ id }) => {
    const network = store.get('network', id)
    const entries = (network && remote.get(network.bridge)) ?? []
    return network?.subnets6.length === 0
      ? entries.filter(({ address }) => !address.includes(':'))
      : entries
  })
}

/** Returns a container's remote entries by `NAME` and by `NAME.NETWORK`. The first network with a name wins. */
function nameTableOf(
  context: DriverContext,
  container: NamedContainer,
  remote: ReturnType<typeof remoteContainers>,
  isTaken: (name: string) => boolean,
): NameTable {
  const table = new Map<string, readonly string[]>()
  for (const network of container.networks) {
    const own = new Map<string, string[]>()
    const entries = entriesFor(context, { ...container, networks: [network] }, remote)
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

function affectsNames({ kind, value }: Change): boolean {
  if (kind === 'endpoint') return value === undefined || value.policy !== undefined
  return kind === 'dockerName' || kind === 'network' || kind === 'loadBalancer'
}

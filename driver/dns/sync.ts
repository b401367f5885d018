/**
 * Cross-host name resolution for the containers of this host.
 *
 * Names of remote containers are written to each container's hosts file, which works without a running agent.
 * Programs that ignore that file use a DNS server in the container (server.ts). Both follow Docker and the
 * store, and an overwritten file is restored in the next pass. Names that the local engine resolves are left
 * to it.
 */

import { setImmediate } from 'node:timers/promises'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import type { Loop } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onStore } from '../../runtime/trigger.ts'
import type { DeadHosts } from '../../topology/liveness.ts'
import type { Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import type { Containers } from '../container/containers.ts'
import { writeNameScopes } from '../container/name-scopes.ts'
import type { Container } from '../container/record.ts'
import type { DriverState } from '../context.ts'
import type { DockerContainer } from '../engine/docker.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { linkNames } from '../model/endpoint/link-names.ts'
import { attachBalancers, balancedNetworks, candidateNetworks } from '../model/network/balancer.ts'
import type { Sandboxes } from '../sandboxes.ts'
import { hasEntries, type LockFile, updateFile, withEntries } from './hosts-file.ts'
import {
  affectsNames,
  attachableNetworks,
  hasAliases,
  policyNetworks,
  type RemoteEntry,
  remoteContainers,
  sharedNetworks,
  writeNames,
} from './registry.ts'
import { NameServer, type NameTable } from './server.ts'
import { StartingFiles } from './starting.ts'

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
} as const

/** A container and its names on each network. */
type NamedContainer = Pick<Container, 'id' | 'name' | 'networks'>

/** Access to the hosts files of containers. */
export interface HostsFiles {
  /** The path at which the host's root directory is mounted, or empty for `/`. */
  readonly root: string
  readonly hold: LockFile
}

/** The dependencies of the name synchronization. */
export interface NameSyncDependencies {
  readonly state: DriverState
  readonly docker: DockerMirror
  readonly liveness: DeadHosts
  readonly containers: Pick<Containers, 'records' | 'inspections' | 'directory'>
  /** If undefined, local names are still published, but no hosts file is written. */
  readonly files: HostsFiles | undefined
  /** If undefined, names are available only through hosts files. */
  readonly sandboxes?: Sandboxes | undefined
  /** Replaces `limits.passMs`. */
  readonly passMs?: number | undefined
}

/** Makes the containers of other hosts resolvable in the containers of this host. */
export class NameSync {
  readonly loop: Loop
  readonly #dependencies: NameSyncDependencies
  readonly #findings: Findings
  readonly #starting: StartingFiles
  /** The containers whose names the last pass needed. The value is undefined if Docker has not described one. */
  #known: ReadonlyMap<string, Container | undefined> = new Map()
  /** The containers whose files may have the agent's lines, or undefined before the first pass. */
  #written: ReadonlySet<string> | undefined
  /** The DNS servers by container id. */
  readonly #servers = new Map<string, NameServer>()
  /** The containers whose files had lines from a previous agent, and which may still have its redirect. */
  readonly #inherited = new Set<string>()
  #problem: Problem | undefined
  #incompletePasses = 0

  constructor(scope: Scope, dependencies: NameSyncDependencies) {
    const { state, docker, containers } = dependencies
    this.#dependencies = dependencies
    this.#findings = scope.findings()
    this.#starting = new StartingFiles(scope)
    this.loop = scope.loop({
      name: 'container-names',
      firstMs: limits.changeMs,
      triggers: [
        onEvent(docker.updates, (update) => update === 'containers'),
        onEvent(containers.directory.moves),
        onEvent(containers.records.serviceChanges),
        onEvent(dependencies.liveness.changes),
        onStore(state.store, (change) => affectsNames(state, change), limits.changeMs),
      ],
      retry: { firstMs: limits.retryMs, mostMs: dependencies.passMs ?? limits.passMs },
      pass: () => this.#pass(),
    })
    scope.onClose(() => {
      for (const server of this.#servers.values()) server.close()
    })
  }

  /** Writes the hosts file of a container that joins a network, before its first process can look up a name. */
  prepareNames({ bridge }: Network, container: Container, endpoint: string): void {
    const { state: context, docker, files, containers } = this.#dependencies
    const remote = files && remoteContainers(context, this.#dependencies.liveness)
    if (files === undefined || !remote?.get(bridge)?.length) return
    // The networks that the container has yet to join may have only their names.
    const ids = new Map([...docker.networkNames].map(([network, name]) => [name, network]))
    const networks = container.networks.map((attachment) => ({
      ...attachment,
      id: attachment.id || (ids.get(attachment.name) ?? ''),
    }))
    this.#starting.add({
      id: container.id,
      endpoint,
      hostsFile: containers.directory.hostsFileOf(container.id),
      write: () => this.#updateFile(files, context, { ...container, networks }, remote, true),
    })
  }

  async #pass(): Promise<number> {
    const { state: context, docker, passMs = limits.passMs } = this.#dependencies
    const isNamed = await this.#fetchNames(context)
    // The names in the store and those in the containers do not depend on each other's success.
    let isPublished = false
    try {
      await this.#storeNames(context)
    } finally {
      this.#problem = undefined
      const isWritten = await this.#updateFiles(context)
      isPublished = (await this.#serveAll(context)) && isWritten
      this.#findings.set([this.#problem])
    }
    // A busy file or an unlisted network is not a failure, and usually lasts for a moment.
    const isComplete = (isNamed || !docker.isExpected()) && isPublished
    this.#incompletePasses = isComplete ? 0 : this.#incompletePasses + 1
    return isComplete
      ? passMs
      : Math.min(passMs, limits.retryMs * 2 ** (this.#incompletePasses - 1))
  }

  async #storeNames(context: DriverState): Promise<void> {
    const { networkNames, containers = [] } = this.#dependencies.docker
    await writeNames(context, networkNames, this.#described(), containers)
    await writeNameScopes(context.store, context.host, this.#dependencies.containers.records)
    await attachBalancers(context.store, context.host, networkNames)
  }

  #described(): readonly Container[] {
    return [...this.#known.values()].filter((container) => container !== undefined)
  }

  /** Returns whether a container's names are unknown. Its file and its server then stay as they are. */
  #isUnknown(id: string): boolean {
    return this.#known.has(id) && this.#known.get(id) === undefined
  }

  /** Fetches missing names from Docker. Returns false if a network name that is needed is still unknown. */
  async #fetchNames({ store, host }: DriverState): Promise<boolean> {
    const { docker, containers } = this.#dependencies
    const shared = sharedNetworks({ store, host })
    const isNamed = ({ id }: Network) => docker.networkNames.has(id)
    const needed = [
      ...shared,
      ...attachableNetworks({ store, host }),
      ...balancedNetworks(store, host),
      ...candidateNetworks(store, host),
    ]
    if (!needed.every(isNamed)) await docker.refresh()
    const listed = docker.containers ?? []
    const isOn = (ids: ReadonlySet<string>) => (container: DockerContainer) =>
      container.endpoints.some(({ network }) => ids.has(network))
    const members = listed.filter(isOn(new Set(shared.map(({ id }) => id))))
    // The local engine also resolves names on the members' other networks, except on the default bridge.
    const networks = new Set(
      members.flatMap(({ endpoints }) =>
        endpoints
          .filter((endpoint) => endpoint.networkName !== 'bridge')
          .map(({ network }) => network),
      ),
    )
    for (const { id } of policyNetworks({ store, host })) networks.add(id)
    // An endpoint that is missing from a listing may still exist, so a container stays needed while it runs.
    const isNeeded = (container: DockerContainer) =>
      this.#known.has(container.id) ||
      isOn(networks)(container) ||
      container.endpoints.some(({ id }) => hasAliases(store, id))
    const wanted = listed.filter(isNeeded)
    await containers.inspections.update(wanted)
    const describedOf = (id: string) => {
      const record = containers.records.get(id)
      return record?.networks.every(({ options }) => options !== undefined) ? record : undefined
    }
    this.#known = new Map(wanted.map(({ id }) => [id, describedOf(id)]))
    return needed.every(isNamed)
  }

  /** Updates all hosts files. Returns false if a file was busy. */
  async #updateFiles(context: DriverState): Promise<boolean> {
    const { files, docker } = this.#dependencies
    const listed = docker.containers
    // Docker lists a container with its new endpoint once it runs. A failed start deletes the endpoint.
    const started = this.#starting.retain(
      ({ endpoint }) =>
        context.store.get('endpoint', endpoint) !== undefined &&
        !listed?.some(({ endpoints }) => endpoints.some(({ id }) => id === endpoint)),
    )
    if (files === undefined || listed === undefined) return true
    const remote = remoteContainers(context, this.#dependencies.liveness)
    const written = new Set<string>()
    let isComplete = true
    for (const { id, name, endpoints } of listed) {
      const container = this.#known.get(id) ?? { name, id, networks: [] }
      const { length } = entriesFor(context, container, remote)
      const isMember = length > 0
      if (length > limits.entries)
        this.#problem = { code: 'dns-entry-limit', limit: limits.entries, entries: length }
      if (!isMember && this.#written?.has(id) === false && !started.has(id)) continue
      // If the store lacks a container's endpoint, it cannot prove that any of the entries is obsolete.
      const isMissing = (endpoint: string) =>
        context.store.get('endpoint', endpoint) === undefined &&
        context.links.find(linkNames(endpoint).host) !== undefined
      const keepsOthers =
        context.store.problem !== undefined ||
        this.#isUnknown(id) ||
        endpoints.some((endpoint) => isMissing(endpoint.id))
      if (isMember || keepsOthers) written.add(id)
      if (!this.#updateFile(files, context, container, remote, keepsOthers)) isComplete = false
      await setImmediate()
    }
    this.#written = written
    return isComplete
  }

  /** Updates a container's hosts file. Returns false if the file was busy. */
  #updateFile(
    { hold }: HostsFiles,
    context: DriverState,
    container: NamedContainer,
    remote: ReturnType<typeof remoteContainers>,
    keepsOthers: boolean,
  ): boolean {
    const entries = entriesFor(context, container, remote)
    const isTaken = this.#resolvedByDocker(container, entries)
    const { directory } = this.#dependencies.containers
    try {
      return updateFile(directory.hostsFileOf(container.id), hold, (text) => {
        if (this.#written === undefined && hasEntries(text)) this.#inherited.add(container.id)
        return withEntries(text, {
          entries: entries.slice(0, limits.entries),
          isTaken,
          keepsOthers,
        })
      })
    } catch (error) {
      const isGone = hasCode(error, 'ENOENT')
      if (entries.length === 0 || (isGone && directory.isVisible)) return true
      this.#problem = { code: 'hosts-file-write-failed', reason: errorMessage(error) }
      return true
    }
  }

  /** Runs a DNS server in exactly the containers that have remote names to resolve. Returns false on a failure. */
  async #serveAll(context: DriverState): Promise<boolean> {
    const { sandboxes, docker } = this.#dependencies
    if (sandboxes === undefined) return true
    const remote = remoteContainers(context, this.#dependencies.liveness)
    // A container that is missing from a listing may still exist.
    const attached = new Set(
      referrers(context.store, 'endpoint', 'host', context.host).map(({ sandbox }) => sandbox),
    )
    const unused = new Set(
      [...this.#servers].flatMap(([id, { sandbox }]) => (attached.has(sandbox) ? [] : id)),
    )
    let isComplete = true
    for (const listed of docker.containers ?? []) {
      if (this.#isUnknown(listed.id)) continue
      const container = this.#known.get(listed.id)
      const isTaken =
        container && this.#resolvedByDocker(container, entriesFor(context, container, remote))
      const tableOf = (field: 'names' | 'laterNames'): NameTable =>
        container && isTaken ? nameTableOf(context, container, remote, isTaken, field) : new Map()
      const names = tableOf('names')
      const isNeeded = this.#inherited.delete(listed.id) || names.size > 0
      const server = isNeeded
        ? this.#serverOf(context, sandboxes, listed)
        : this.#servers.get(listed.id)
      if (names.size > 0) unused.delete(listed.id)
      else unused.add(listed.id)
      await server?.serve(names, tableOf('laterNames')).catch((error) => {
        isComplete = false
        unused.delete(listed.id)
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
    { store }: DriverState,
    sandboxes: Sandboxes,
    { id, endpoints }: DockerContainer,
  ): NameServer | undefined {
    const [sandbox] = endpoints.flatMap(
      (endpoint) => store.get('endpoint', endpoint.id)?.sandbox ?? [],
    )
    const known = this.#servers.get(id)
    if (sandbox === undefined || sandbox === known?.sandbox) return known
    known?.close()
    const server = new NameServer(sandboxes, sandbox)
    this.#servers.set(id, server)
    return server
  }

  /** Returns a test for whether a lower-case name is left to Docker's DNS server in this container. */
  #resolvedByDocker(
    self: NamedContainer,
    entries: readonly RemoteEntry[],
  ): (name: string) => boolean {
    const networks = new Set(self.networks.map(({ id }) => id))
    const collect = () => {
      const found = new Set<string>()
      const moved = new Set(entries.flatMap(({ takenNames }) => takenNames))
      for (const container of [self, ...this.#described()])
        for (const network of container.networks)
          if (networks.has(network.id))
            // A replaced container may listen on the address of its own name.
            for (const name of network.names.filter((own) => container === self || !moved.has(own)))
              found.add(name.toLowerCase()).add(`${name}.${network.name}`.toLowerCase())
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
  { store }: DriverState,
  { networks }: NamedContainer,
  remote: ReturnType<typeof remoteContainers>,
): readonly RemoteEntry[] {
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
  context: DriverState,
  container: NamedContainer,
  remote: ReturnType<typeof remoteContainers>,
  isTaken: (name: string) => boolean,
  field: 'names' | 'laterNames',
): NameTable {
  const table = new Map<string, readonly string[]>()
  for (const network of container.networks) {
    const own = new Map<string, string[]>()
    const entries = entriesFor(context, { ...container, networks: [network] }, remote)
    for (const { address, [field]: names } of entries.slice(0, limits.entries))
      for (const name of names.flatMap((name) => [name, `${name}.${network.name}`]))
        own.set(name.toLowerCase(), [...(own.get(name.toLowerCase()) ?? []), address])
    for (const [name, addresses] of own)
      if (!table.has(name) && !isTaken(name)) table.set(name, addresses)
  }
  return table
}

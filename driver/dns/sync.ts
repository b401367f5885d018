/**
 * The resolution of VIPs and of remote containers in the containers of this host (view.ts).
 *
 * The names are written to each container's hosts file, which works without a running agent. Programs that ignore
 * that file use a DNS server in the container (server.ts). Both follow Docker and the store, and an overwritten file
 * is restored in the next pass. The names of local containers are left to the engine, unless a VIP replaces them.
 */

import { setImmediate } from 'node:timers/promises'
import type { MonitoredLinks } from '../../datapath/link.ts'
import type { Problem } from '../../problems/index.ts'
import type { Findings } from '../../runtime/health.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent, onLinks, onStore } from '../../runtime/trigger.ts'
import { orAfter } from '../../runtime/wait.ts'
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
  sharedNetworks,
  vipNetworks,
  writeNames,
} from './registry.ts'
import { NameServer } from './server.ts'
import { type StartingContainer, StartingFiles } from './starting.ts'
import { type ContainerNames, entryLimit, type NamedContainer, NameView } from './view.ts'

/** Intervals and size limits of the name synchronization. */
export const limits = {
  /** The delay between a change and the next pass. */
  changeMs: 50,
  /** The interval of periodic passes, which catch missed changes. */
  passMs: 30_000,
  /** The delay after an incomplete pass. It doubles up to `passMs`. */
  retryMs: 250,
  /** How long Join and Leave wait for the names. */
  callMs: 5_000,
} as const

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
  readonly linkEvents: Pick<MonitoredLinks, 'watch'>
  readonly containers: Pick<Containers, 'records' | 'inspections' | 'directory'>
  /** If undefined, local names are still published, but no hosts file is written. */
  readonly files: HostsFiles | undefined
  /** If undefined, names are available only through hosts files. */
  readonly sandboxes?: Sandboxes | undefined
  /** Replaces `limits.passMs`. */
  readonly passMs?: number | undefined
}

/** Makes VIPs and the containers of other hosts resolvable in the containers of this host. */
export class NameSync {
  readonly loop: Loop
  /** Updates the files and the servers. It asks neither Docker nor the store, so Docker's calls can wait for it. */
  readonly #publisher: Loop
  readonly #scope: Scope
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
  readonly #serving = new KeyedMutex()
  /** The endpoints that have left, and that Docker may still list. */
  readonly #left = new Set<string>()
  #problem: Problem | undefined
  #isPublished = false
  #incompletePasses = 0

  constructor(scope: Scope, dependencies: NameSyncDependencies) {
    const { state, docker, containers } = dependencies
    this.#scope = scope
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
    this.#publisher = scope.loop({
      name: 'container-resolvers',
      firstMs: idle,
      pass: () => this.#publish(),
    })
    // Docker may create the namespace after Join. It then moves the interface there just before the first process.
    scope.loop({
      name: 'starting-resolvers',
      firstMs: idle,
      hasCooldown: false,
      triggers: [onLinks(dependencies.linkEvents, () => this.#starting.unserved.length > 0)],
      pass: () => this.#serveStarting(),
    })
    scope.onClose(() => {
      for (const server of this.#servers.values()) server.close()
    })
  }

  /** Gives a joining container its names before its first process can look one up. Never rejects. */
  async prepareNames(network: Network, container: Container, endpoint: string): Promise<void> {
    const { state, files, containers } = this.#dependencies
    this.#left.delete(endpoint)
    const view = this.#view()
    if (!view.hasNames(network)) return
    const { id } = container
    const names = view.of(this.#withNetworkIds(container))
    const sandbox = state.store.get('endpoint', endpoint)?.sandbox
    this.#starting.add({
      id,
      endpoint,
      hostsFile: containers.directory.hostsFileOf(id),
      write: () => void (files && this.#updateFile(files, id, names, true)),
      // Docker would answer the name of a VIP with the addresses of containers, which clients keep for ten minutes.
      serve: names.hasVips && sandbox ? () => this.#serve(id, sandbox, names) : undefined,
    })
    // The running containers should know a new VIP when its first member starts, so the pass skips its cooldown.
    if (view.isOnlyMember(network, endpoint)) void this.loop.run()
    if (names.hasVips)
      await orAfter(limits.callMs, this.#serveStarting(), undefined, this.#scope.clock)
  }

  /** Passes the names of a leaving container to its replicas, before Docker forgets them. Never rejects. */
  async withdrawNames(endpoint: string): Promise<void> {
    const { networks = [] } = this.#dependencies.containers.records.ofEndpoint(endpoint) ?? {}
    const attachment = networks.find((network) => network.endpoint === endpoint)
    if (attachment === undefined || !this.#view().sharesName(attachment)) return
    this.#left.add(endpoint)
    await orAfter(limits.callMs, this.#publisher.run(), undefined, this.#scope.clock)
  }

  /** The networks that a container has yet to join may have only their names. */
  #withNetworkIds(container: Container | undefined): NamedContainer {
    const idOf = (name: string) =>
      [...this.#dependencies.docker.networkNames].find((entry) => entry[1] === name)?.[0] ?? ''
    const networks = (container?.networks ?? []).map((attachment) =>
      attachment.id ? attachment : { ...attachment, id: idOf(attachment.name) },
    )
    return { networks, service: container?.service }
  }

  #namesOf(view: NameView, id: string): ContainerNames {
    return view.of(this.#withNetworkIds(this.#dependencies.containers.records.get(id)))
  }

  #view(): NameView {
    const { state, liveness, docker, containers } = this.#dependencies
    return new NameView(state, liveness, () =>
      (docker.containers ?? []).flatMap(({ id, endpoints }) => {
        const record = containers.records.get(id)
        // Docker resolves no names on its default bridge.
        const networks = record?.networks.filter(
          ({ name, endpoint }) =>
            name !== 'bridge' &&
            !this.#left.has(endpoint) &&
            endpoints.some((listed) => listed.id === endpoint),
        )
        return record && networks ? { ...record, networks } : []
      }),
    )
  }

  async #serveStarting(): Promise<void> {
    const serve = async (container: StartingContainer) => {
      try {
        await container.serve?.()
        container.serve = undefined
      } catch {
        // The namespace is not ready. The pass that follows the start reports any other failure.
      }
    }
    await Promise.all(this.#starting.unserved.map(serve))
  }

  async #publish(): Promise<void> {
    const { state, docker } = this.#dependencies
    for (const id of this.#left)
      if (state.store.get('endpoint', id) === undefined && !isListed(docker.containers, id))
        this.#left.delete(id)
    this.#problem = undefined
    const isWritten = await this.#updateFiles(state)
    this.#isPublished = (await this.#serveAll(state)) && isWritten
    this.#findings.set([this.#problem])
  }

  async #pass(): Promise<number> {
    const { state: context, docker, passMs = limits.passMs } = this.#dependencies
    const isNamed = await this.#fetchNames(context)
    // The names in the store and those in the containers do not depend on each other's success.
    try {
      await this.#storeNames(context)
    } finally {
      await this.#publisher.run()
    }
    // A busy file or an unlisted network is not a failure, and usually lasts for a moment.
    const isComplete = (isNamed || !docker.isExpected()) && this.#isPublished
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
    const resolved = [...shared, ...vipNetworks({ store, host })]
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
    const members = listed.filter(isOn(new Set(resolved.map(({ id }) => id))))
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
        context.store.get('endpoint', endpoint) !== undefined && !isListed(listed, endpoint),
    )
    if (files === undefined || listed === undefined) return true
    const view = this.#view()
    const written = new Set<string>()
    let isComplete = true
    for (const { id, endpoints } of listed) {
      const names = this.#namesOf(view, id)
      const isMember = names.entries.length > 0
      if (names.count > entryLimit)
        this.#problem = { code: 'dns-entry-limit', limit: entryLimit, entries: names.count }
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
      if (!this.#updateFile(files, id, names, keepsOthers)) isComplete = false
      await setImmediate()
    }
    this.#written = written
    return isComplete
  }

  /** Updates a container's hosts file. Returns false if the file was busy. */
  #updateFile(
    { hold }: HostsFiles,
    id: string,
    { entries, isTaken }: ContainerNames,
    keepsOthers: boolean,
  ): boolean {
    const { directory } = this.#dependencies.containers
    try {
      return updateFile(directory.hostsFileOf(id), hold, (text) => {
        if (this.#written === undefined && hasEntries(text)) this.#inherited.add(id)
        return withEntries(text, { entries, isTaken, keepsOthers })
      })
    } catch (error) {
      const isGone = hasCode(error, 'ENOENT')
      if (entries.length === 0 || (isGone && directory.isVisible)) return true
      this.#problem = { code: 'hosts-file-write-failed', reason: errorMessage(error) }
      return true
    }
  }

  /** Runs a DNS server in exactly the containers that have names to resolve. Returns false on a failure. */
  async #serveAll({ store, host }: DriverState): Promise<boolean> {
    const view = this.#view()
    let isComplete = true
    for (const { id, name, endpoints } of this.#dependencies.docker.containers ?? []) {
      const mayBeServed = this.#known.has(id) || this.#inherited.has(id) || this.#servers.has(id)
      if (this.#isUnknown(id) || !mayBeServed) continue
      const [sandbox] = endpoints.flatMap((one) => store.get('endpoint', one.id)?.sandbox ?? [])
      // The namespace of a container that stops may be gone.
      if (sandbox === undefined || endpoints.every((one) => this.#left.has(one.id))) continue
      await this.#serve(id, sandbox, this.#namesOf(view, id)).catch((error) => {
        isComplete = false
        this.#problem ??= {
          code: 'dns-server-failed',
          container: name,
          reason: errorMessage(error),
          sandbox,
        }
      })
      await setImmediate()
    }
    // A container that is missing from a listing may still exist.
    const attached = new Set(referrers(store, 'endpoint', 'host', host).map((one) => one.sandbox))
    for (const [id, { sandbox }] of this.#servers) if (!attached.has(sandbox)) this.#close(id)
    return isComplete
  }

  /** Brings a container's server up to date. Rejects on failure. */
  #serve(id: string, sandbox: string, names: ContainerNames): Promise<void> {
    return this.#serving.take(id, async () => {
      const { sandboxes } = this.#dependencies
      const table = names.tableOf('names')
      const isNeeded = this.#inherited.delete(id) || table.size > 0
      // A restarted container has a new namespace and needs a new server.
      if (sandboxes && isNeeded && sandbox !== this.#servers.get(id)?.sandbox) {
        this.#close(id)
        if (!this.#scope.signal.aborted) this.#servers.set(id, new NameServer(sandboxes, sandbox))
      }
      await this.#servers.get(id)?.serve(table, names.tableOf('laterNames'))
      if (table.size === 0) this.#close(id)
    })
  }

  #close(id: string): void {
    this.#servers.get(id)?.close()
    this.#servers.delete(id)
  }
}

function isListed(listed: readonly DockerContainer[] | undefined, endpoint: string): boolean {
  return listed?.some(({ endpoints }) => endpoints.some(({ id }) => id === endpoint)) === true
}

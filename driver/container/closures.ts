/**
 * The interfaces of other drivers that exposure.ts wants closed. Docker does not ask a driver about other networks, and
 * does not wait for the readers of its events. The agent therefore acts on `network connect`, which for a starting
 * container comes before its first process. Docker cannot inspect the container then, so its namespace is searched for.
 * Each listing repeats the work, which covers the time in which the agent was down.
 */
import { dirname } from 'node:path'
import pMap from 'p-map'
import { describeBypass } from '../../problems/exposure.ts'
import { formatProblem, type Problem } from '../../problems/index.ts'
import { idle, type Loop } from '../../runtime/loop.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onEvent } from '../../runtime/trigger.ts'
import { pause } from '../../runtime/wait.ts'
import type { Reader } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import { dockerResolver } from '../dns/redirect.ts'
import type { Sandboxes } from '../dns/server.ts'
import type { DockerContainer, InterfaceAddresses } from '../engine/docker.ts'
import type { DockerEvent } from '../engine/docker-events.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import type { DockerDirectory } from './directory.ts'
import type { Examined, Examiner } from './examine.ts'
import { type Exposure, type Interface, nameOf } from './exposure.ts'
import type { Inspections } from './inspections.ts'
import { gatewayBridge } from './interfaces.ts'
import { type Container, withEndpoint } from './record.ts'
import type { ContainerRecords } from './records.ts'
import type { Closed, SandboxLinks } from './sandbox-links.ts'

/** The intervals of the closures. */
export const limits = {
  /** The interval and the duration of the search for the interface of a starting container. */
  searchMs: 2,
  startMs: 10_000,
  retryMs: 1_000,
  concurrency: 8,
} as const

/** Stands for Docker's DNS server among the ids of closed networks. */
const resolver = 'resolver'

/** The dependencies of the closures. */
export interface ClosuresDependencies {
  readonly store: Reader
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly directory: Pick<DockerDirectory, 'read'>
  readonly inspections: Pick<Inspections, 'update'>
  readonly examiner: Examiner
  readonly sandboxes: Sandboxes
  readonly links: SandboxLinks
}

/** A running or starting container that has a network of another driver. */
interface Watched {
  /** The names of the networks that events have connected, by id, and undefined for the disconnected ones. */
  readonly events: Map<string, string | undefined>
  /** The container's addresses on each network, or undefined if it has not joined it. */
  readonly addresses: Map<string, InterfaceAddresses | undefined>
  /** The endpoints and the start for which `addresses` and `hasResolver` hold. */
  run?: string
  hasResolver?: boolean | undefined
  /** The namespace that the search has found. */
  sandbox?: string | undefined
  /** The time of the last event that has connected a network. */
  connectedMs?: number
  problems: readonly Problem[]
  hasFailed?: boolean
}

/** An interface that exists. */
type Joined = Interface & { readonly id: string; readonly addresses: InterfaceAddresses }

/** Closes and opens the interfaces of this host's containers. */
export class Closures {
  readonly #scope: Scope
  readonly #dependencies: ClosuresDependencies
  readonly #watched = new Map<string, Watched>()
  readonly #locks = new KeyedMutex()
  readonly #loop: Loop

  constructor(scope: Scope, dependencies: ClosuresDependencies) {
    const { docker } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#loop = scope.loop({
      name: 'container-closures',
      firstMs: idle,
      triggers: [
        onEvent(docker.events, (event) => this.#follow(event)),
        onEvent(docker.updates, (update) => update === 'containers'),
      ],
      pass: () => this.#pass(),
    })
    scope.onCheck(() => this.#loop.run())
    scope.addProblems('the closed interfaces', () =>
      [...this.#watched.values()].flatMap(({ problems }) => problems),
    )
  }

  /** Returns the problems of a container's interfaces on the networks of other drivers. */
  problemsOf(id: string): readonly Problem[] {
    return this.#watched.get(id)?.problems ?? []
  }

  /** Decides about all running containers again. Never rejects. */
  run(): Promise<void> {
    return this.#loop.run()
  }

  /** Starts the work for an event at once, because a pass may be waiting for another container. Schedules no pass. */
  #follow({ type, action, id = '', attributes }: DockerEvent): false {
    const container = attributes?.container
    if (type === 'any') for (const { events } of this.#watched.values()) events.clear()
    if (type === 'container' && action === 'die') this.#watched.delete(id)
    if (type !== 'network' || container === undefined) return false
    const isConnect = action === 'connect'
    if (!this.#watched.has(container) && (!isConnect || !this.#isForeign(id))) return false
    const watched = this.#watch(container)
    watched.events.set(id, isConnect ? (attributes?.name ?? id) : undefined)
    watched.addresses.clear()
    if (isConnect) watched.connectedMs = this.#scope.clock.now()
    void this.#search(container, watched)
    return false
  }

  async #search(id: string, watched: Watched): Promise<void> {
    const { records, directory } = this.#dependencies
    const { clock, signal } = this.#scope
    const { connectedMs = 0 } = watched
    const record = directory.read(id) ?? records.get(id)
    // The comparison with the image is stored only for a container that has a record.
    if (record !== undefined && records.get(id) === undefined) records.put(record)
    const isOpen = async () =>
      record !== undefined &&
      this.#watched.get(id) === watched &&
      !(await this.#settle(record, watched, true))
    while ((await isOpen()) && !signal.aborted) {
      if (watched.connectedMs !== connectedMs || clock.now() > connectedMs + limits.startMs) return
      await pause(this.#scope, limits.searchMs).catch(() => {})
    }
  }

  async #pass(): Promise<number> {
    const { docker, records, inspections } = this.#dependencies
    if (docker.containers === undefined || !records.isLoaded)
      return records.isLoaded ? idle : limits.retryMs
    const listed = docker.containers
    await inspections.update(listed)
    records.noteRunning(listed.flatMap(({ id }) => records.get(id) ?? []))
    const outside = listed.filter(({ endpoints }) =>
      endpoints.some(({ network }) => this.#isForeign(network)),
    )
    const ids = new Set(outside.map(({ id }) => id))
    const oldestMs = this.#scope.clock.now() - limits.startMs
    for (const [id, { connectedMs = oldestMs }] of this.#watched)
      if (!ids.has(id) && connectedMs <= oldestMs) this.#watched.delete(id)
    await pMap(outside, (container) => this.#visit(container), { concurrency: limits.concurrency })
    const isPending = [...this.#watched].some(
      ([id, { hasFailed }]) => hasFailed === true || !ids.has(id),
    )
    return isPending ? limits.retryMs : idle
  }

  async #visit({ id, endpoints }: DockerContainer): Promise<void> {
    const record = this.#dependencies.records.get(id)
    if (record === undefined) return
    const watched = this.#watch(id)
    const run = `${record.startedMs} ${endpoints.map((endpoint) => endpoint.id).sort()}`
    if (watched.run !== undefined && watched.run !== run) {
      watched.addresses.clear()
      watched.hasResolver = undefined
    }
    watched.run = run
    const isStarting = this.#scope.clock.now() < (watched.connectedMs ?? -idle) + limits.retryMs
    if (!(await this.#settle(record, watched, isStarting))) watched.hasFailed = true
  }

  /** The store lacks a MidoNet network only until its first container on this host joins it. */
  #isForeign(network: string): boolean {
    const stored = this.#dependencies.store.get('network', network)
    return stored === undefined || stored.gatewayMode === 'docker'
  }

  #watch(id: string): Watched {
    const watched = this.#watched.get(id) ?? {
      events: new Map(),
      addresses: new Map(),
      problems: [],
    }
    this.#watched.set(id, watched)
    return watched
  }

  /** Applies the decision about a container. Returns false if an interface has yet to appear. Never rejects. */
  #settle(record: Container, watched: Watched, isStarting: boolean): Promise<boolean> {
    return this.#locks.take(record.id, async () => {
      try {
        const examined = await this.#dependencies.examiner.examine(withEvents(record, watched))
        watched.hasFailed = examined.isUncertain
        return await this.#apply(examined, watched, isStarting)
      } catch (error) {
        const component = `the interfaces of container ${record.name}`
        watched.problems = [{ code: 'check-failed', component, reason: errorMessage(error) }]
        watched.hasFailed = true
        this.#loop.within(limits.retryMs)
        return true
      }
    })
  }

  async #apply(examined: Examined, watched: Watched, isStarting: boolean): Promise<boolean> {
    const { records } = this.#dependencies
    const { container, exposure } = examined
    const before = records.closedOf(container.id)
    if (exposure.closed.length === 0 && before.length === 0) {
      watched.problems = []
      return true
    }
    const all = await this.#joined(container, watched, exposure.closed)
    const isExempt = records.isExempt(container)
    const isNew = ({ id }: Joined) => before.includes(id) || watched.events.has(id)
    const wanted = all.filter(
      (one) => !isExempt || isNew(one) || (one.network === gatewayBridge && all.some(isNew)),
    )
    const blocksResolver = wanted.length > 0 && this.#leaksQueries(examined)
    const ids = [...wanted.map(({ id }) => id), ...(blocksResolver ? [resolver] : [])]
    // The record precedes the change, so that the next agent can undo it.
    records.setClosed(container.id, [...new Set([...before, ...ids])])
    const closed = wanted.map((one) => this.#close(container, watched, one, isStarting))
    await this.#setResolver(container, watched, blocksResolver, before.includes(resolver))
    await this.#open(
      container,
      watched,
      before.filter((id) => id !== resolver && !ids.includes(id)),
    )
    records.setClosed(container.id, ids)
    const missed = wanted.find((_, at) => closed[at] === undefined)
    if (missed !== undefined && !isStarting)
      throw new DriverError(
        'NOT_FOUND',
        `its interface on network ${missed.network} must be closed, but was not found`,
      )
    watched.problems = [
      ...wanted.flatMap((one, at) => (closed[at] ? closureOf(exposure, one, closed[at]) : [])),
      ...noticeOf(
        exposure,
        all.filter((one) => !wanted.includes(one)),
      ),
    ]
    return missed === undefined
  }

  async #joined(
    container: Container,
    watched: Watched,
    interfaces: readonly Interface[],
  ): Promise<readonly Joined[]> {
    const { examiner } = this.#dependencies
    const found = interfaces.map(async (one) => {
      const id =
        one.id ?? (one.network === gatewayBridge ? await examiner.findGatewayBridge() : undefined)
      const addresses =
        id === undefined ? undefined : await this.#addressesOn(id, container, watched)
      return id === undefined || addresses === undefined ? [] : [{ ...one, id, addresses }]
    })
    return (await Promise.all(found)).flat()
  }

  async #addressesOn(network: string, { id }: Container, { addresses }: Watched) {
    const found =
      addresses.get(network) ?? (await this.#dependencies.docker.client.addressesOn(network, id))
    addresses.set(network, found)
    return found
  }

  #close(
    container: Container,
    watched: Watched,
    { addresses }: Joined,
    isStarting: boolean,
  ): Closed | undefined {
    const { links, records } = this.#dependencies
    const closeIn = (sandboxes: readonly (string | undefined)[]) => {
      for (const sandbox of sandboxes) {
        const closed =
          sandbox === undefined ? undefined : links.close(sandbox, addresses, isStarting)
        if (closed === undefined) continue
        watched.sandbox = sandbox
        return closed
      }
      return undefined
    }
    const known = closeIn([...new Set([container.sandbox, watched.sandbox])])
    if (known !== undefined || !isStarting) return known
    const taken = new Set(records.existing.flatMap(({ sandbox }) => sandbox ?? []))
    const [example = '/var/run/docker/netns/default'] = taken
    return closeIn(links.list(dirname(example)).filter((sandbox) => !taken.has(sandbox)))
  }

  async #open(container: Container, watched: Watched, networks: readonly string[]): Promise<void> {
    for (const network of networks) {
      const addresses = await this.#addressesOn(network, container, watched)
      const { gateways = [] } = container.networks.find(({ id }) => id === network) ?? {}
      const sandbox = watched.sandbox ?? container.sandbox
      if (addresses !== undefined && sandbox !== undefined)
        this.#dependencies.links.open(sandbox, addresses, gateways)
    }
  }

  /** Without a DNS server of the container's own, Docker may send its queries from the host, past every interface. */
  #leaksQueries({ container, exposure }: Examined): boolean {
    const { store } = this.#dependencies
    const hasServer =
      Boolean(container.config?.dnsServers.length) ||
      container.networks.some(({ endpoint }) => store.get('endpoint', endpoint)?.usesDnsProxy)
    return exposure.restricted.includes('egress') && exposure.unfiltered.length === 0 && !hasServer
  }

  async #setResolver(
    container: Container,
    watched: Watched,
    isBlocked: boolean,
    wasBlocked: boolean,
  ): Promise<void> {
    const { sandboxes } = this.#dependencies
    const sandbox = watched.sandbox ?? (isBlocked ? undefined : container.sandbox)
    if (sandbox === undefined || (isBlocked ? watched.hasResolver === false : !wasBlocked)) return
    const { code, stderr } = await sandboxes.enter(sandbox, () =>
      sandboxes.nft(resolverFilter(isBlocked)),
    )
    if (code !== 0)
      throw new DriverError('NOT_READY', `nft cannot filter its DNS queries: ${stderr.trim()}`)
    watched.hasResolver = !isBlocked
  }
}

/** Docker's description of a container is behind its events while it starts, or connects a network. */
function withEvents(record: Container, { events }: Watched): Container {
  let container = record
  for (const [id, name] of events) {
    const others = container.networks.filter((attachment) => attachment.id !== id)
    if (name === undefined) container = { ...container, networks: others }
    else if (others.length === container.networks.length)
      container = withEndpoint(container, { id, name, endpoint: '' })
  }
  return container
}

/** The hook `input` also sees what a packet socket sends. */
function resolverFilter(isBlocked: boolean): string {
  const table = 'table ip midonet-closed'
  const chain = `chain input { type filter hook input priority 0; ip daddr ${dockerResolver} meta l4proto { tcp, udp } reject; }`
  return `${table}\ndelete ${table}\n${isBlocked ? `${table} {\n${chain}\n}\n` : ''}`
}

/** Swarm's own interfaces are closed for every published service, and MidoNet serves those ports, so nothing is wrong. */
function closureOf(
  exposure: Exposure,
  one: Interface,
  { hasDefaultRoute }: Closed,
): readonly Problem[] {
  const { container, interfaces, unfiltered, fault } = exposure
  if (one.driver === 'implicit') return []
  const hasMidonet = interfaces.some(({ driver }) => driver === 'midonet')
  const closure = {
    code: 'interface-closed',
    container,
    network: one.network,
    unfiltered: [...unfiltered, one].map(nameOf),
    hasMidonet,
    hasDefaultRoute: hasMidonet && hasDefaultRoute,
  } as const
  return fault === undefined ? [closure] : [fault, closure]
}

function noticeOf(
  { container, unfiltered, fault }: Exposure,
  open: readonly Interface[],
): readonly Problem[] {
  if (open.length === 0) return []
  const others = open.filter(({ driver }) => driver === 'other').map(nameOf)
  const bypass =
    others.length === 0
      ? `its interface on ${open.map(({ network }) => network).join(' and ')} will be closed`
      : describeBypass(container, others, unfiltered.map(nameOf))
  return [
    { code: 'policy-after-upgrade', container, reason: fault ? formatProblem(fault) : bypass },
  ]
}

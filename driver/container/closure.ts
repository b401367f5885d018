/** The interfaces of other drivers in one run of a container. They are closed and opened as exposure.ts decides. */
import { dirname } from 'node:path'
import { describeBypass } from '../../problems/exposure.ts'
import { formatProblem, type Problem } from '../../problems/index.ts'
import type { Clock } from '../../runtime/clock.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import { dockerResolver } from '../../topology/policy/list.ts'
import type { Reader } from '../../topology/store/store.ts'
import { errorMessage } from '../../values/error.ts'
import type { InterfaceAddresses } from '../engine/docker.ts'
import { usualSandboxFolders } from '../engine/dockerd.ts'
import type { DockerMirror } from '../engine/mirror.ts'
import { DriverError } from '../error.ts'
import type { Sandboxes } from '../sandboxes.ts'
import type { Examiner } from './examine.ts'
import type { Examined } from './examined.ts'
import { type Exposure, type Interface, nameOf } from './exposure.ts'
import { gatewayBridge } from './interfaces.ts'
import { type Container, withEndpoint } from './record.ts'
import type { ContainerRecords } from './records.ts'
import type { Closed, SandboxLinks } from './sandbox-links.ts'

/** The time for which a link that was set down is not looked at again, unless the container's networks change. */
const trustedMs = 10_000

/** Stands for Docker's DNS server among the ids of closed networks. */
const resolver = 'resolver'

/** The dependencies of a closure. */
export interface ClosureDependencies {
  readonly store: Reader
  readonly docker: DockerMirror
  readonly records: ContainerRecords
  readonly examiner: Examiner
  readonly sandboxes: Sandboxes
  readonly links: SandboxLinks
}

/** An interface that exists. */
type Joined = Interface & { readonly id: string; readonly addresses: InterfaceAddresses }

/** The state of one container. */
export class Closure {
  problems: readonly Problem[] = []
  /** The time of the last event that has connected a network. */
  connectedMs = Number.NEGATIVE_INFINITY
  readonly #clock: Clock
  readonly #dependencies: ClosureDependencies
  readonly #lock = new KeyedMutex()
  /** The names of the networks that events have connected, by id, and undefined for the disconnected ones. */
  readonly #events = new Map<string, string | undefined>()
  readonly #addresses = new Map<string, Promise<InterfaceAddresses | undefined>>()
  readonly #closed = new Map<string, Closed & { untilMs: number }>()
  #endpoints: string | undefined
  /** The namespace in which an interface was found, and the one in which Docker's DNS server is blocked. */
  #sandbox: string | undefined
  #blockedIn: string | undefined

  constructor(clock: Clock, dependencies: ClosureDependencies) {
    this.#clock = clock
    this.#dependencies = dependencies
  }

  /** Notes that a network was connected, or without a `name`, disconnected. */
  noteEvent(network: string, name: string | undefined): void {
    this.#events.set(network, name)
    this.#closed.delete(network)
    if (name !== undefined) this.connectedMs = this.#clock.now()
    this.#doubt()
  }

  /** Notes the endpoints that a listing shows. */
  noteEndpoints(ids: readonly string[]): void {
    const endpoints = `${ids.toSorted()}`
    if (endpoints !== (this.#endpoints ?? endpoints)) this.#doubt()
    this.#endpoints = endpoints
  }

  /**
   * Decides about the container, and applies the result. While it `isStarting`, an interface may have yet to appear.
   * `again` asks for another call later. Never rejects.
   */
  apply(record: Container, isStarting: boolean): Promise<'done' | 'waiting' | 'again'> {
    return this.#lock.take('', async () => {
      try {
        const examined = await this.#dependencies.examiner.examine(this.#withEvents(record))
        const isComplete = await this.#apply(examined, isStarting)
        return !isComplete ? 'waiting' : examined.isUncertain ? 'again' : 'done'
      } catch (error) {
        const component = `the interfaces of container ${record.name}`
        this.problems = [{ code: 'check-failed', component, reason: errorMessage(error) }]
        this.#doubt()
        return 'again'
      }
    })
  }

  #doubt(): void {
    this.#addresses.clear()
    for (const closed of this.#closed.values()) closed.untilMs = 0
  }

  /** Docker's description of a container is behind its events while it starts, or connects a network. */
  #withEvents(record: Container): Container {
    let container = record
    for (const [id, name] of this.#events) {
      const others = container.networks.filter((attachment) => attachment.id !== id)
      if (name === undefined) container = { ...container, networks: others }
      else if (others.length === container.networks.length)
        container = withEndpoint(container, { id, name, endpoint: '' })
    }
    return container
  }

  async #apply(examined: Examined, isStarting: boolean): Promise<boolean> {
    const { records } = this.#dependencies
    const { container, exposure } = examined
    const before = records.closedOf(container.id)
    const all = await this.#joined(container, exposure.closed)
    const isNew = ({ id }: Joined) => before.includes(id) || this.#events.has(id)
    const isWanted = (one: Joined) =>
      !records.isExempt(container) || (one.network === gatewayBridge ? all.some(isNew) : isNew(one))
    const wanted = all.filter(isWanted)
    const blocksResolver = wanted.length > 0 && this.#leaksQueries(examined)
    const ids = [...wanted.map(({ id }) => id), ...(blocksResolver ? [resolver] : [])]
    // The record precedes the change, so that the next agent can undo it.
    records.setClosed(container.id, [...new Set([...before, ...ids])])
    const closed = wanted.map((one) => this.#close(container, one, isStarting))
    if (blocksResolver) await this.#blockResolver()
    for (const id of before) if (!ids.includes(id)) await this.#open(container, id)
    records.setClosed(container.id, ids)
    const missed = wanted.find((_, at) => closed[at] === undefined)
    if (missed !== undefined && !isStarting)
      throw new DriverError(
        'NOT_FOUND',
        `its interface on network ${missed.network} must be closed, but was not found`,
      )
    const exempt = all.filter((one) => !isWanted(one))
    this.problems = [
      ...wanted.flatMap((one, at) => (closed[at] ? closureOf(exposure, one, closed[at]) : [])),
      ...(exempt.length > 0 ? [noticeOf(exposure, exempt)] : []),
    ]
    return missed === undefined
  }

  async #joined(
    container: Container,
    interfaces: readonly Interface[],
  ): Promise<readonly Joined[]> {
    const { examiner } = this.#dependencies
    const found = interfaces.map(async (one) => {
      const id =
        one.id ?? (one.network === gatewayBridge ? await examiner.findGatewayBridge() : undefined)
      const addresses = id === undefined ? undefined : await this.#addressesOn(id, container)
      return id === undefined || addresses === undefined ? [] : [{ ...one, id, addresses }]
    })
    return (await Promise.all(found)).flat()
  }

  #addressesOn(network: string, { id }: Container): Promise<InterfaceAddresses | undefined> {
    const request =
      this.#addresses.get(network) ?? this.#dependencies.docker.client.addressesOn(network, id)
    this.#addresses.set(network, request)
    return request
  }

  #close(container: Container, { id, addresses }: Joined, isStarting: boolean): Closed | undefined {
    const { links } = this.#dependencies
    const earlier = this.#closed.get(id)
    const nowMs = this.#clock.now()
    if (earlier !== undefined && nowMs < earlier.untilMs) return earlier
    for (const [sandbox, isKnown] of this.#candidates(container, isStarting)) {
      const closed = links.close(sandbox, addresses, {
        isKnown,
        isStarting: isStarting && earlier === undefined,
      })
      if (closed === undefined) continue
      this.#sandbox = sandbox
      this.#closed.set(id, { ...closed, untilMs: isStarting ? 0 : nowMs + trustedMs })
      return closed
    }
    return undefined
  }

  /** Docker cannot inspect a starting container, so its namespace is one of those that no other container has. */
  *#candidates(
    container: Container,
    isStarting: boolean,
  ): Generator<readonly [string, isKnown: boolean]> {
    const { links, records } = this.#dependencies
    for (const sandbox of new Set([container.sandbox, this.#sandbox]))
      if (sandbox !== undefined) yield [sandbox, sandbox === container.sandbox]
    if (!isStarting) return
    const taken = new Set(
      records.existing.flatMap(({ id, sandbox }) => (id !== container.id && sandbox) || []),
    )
    const [example = container.sandbox] = taken
    const folders = example === undefined ? usualSandboxFolders : [dirname(example)]
    for (const sandbox of new Set(folders.flatMap((folder) => links.list(folder))))
      if (!taken.has(sandbox)) yield [sandbox, false]
  }

  async #open(container: Container, network: string): Promise<void> {
    const sandbox = this.#sandbox ?? container.sandbox
    this.#closed.delete(network)
    if (sandbox === undefined) return
    if (network === resolver) return this.#filterResolver(sandbox, false)
    const addresses = await this.#addressesOn(network, container)
    const { gateways = [] } = container.networks.find(({ id }) => id === network) ?? {}
    if (addresses !== undefined) this.#dependencies.links.open(sandbox, addresses, gateways)
  }

  /** Without a DNS server of the container's own, Docker may send its queries from the host, past every interface. */
  #leaksQueries({ container, exposure }: Examined): boolean {
    const { store } = this.#dependencies
    const hasServer =
      Boolean(container.config?.dnsServers.length) ||
      container.networks.some(({ endpoint }) => store.get('endpoint', endpoint)?.usesDnsProxy)
    return exposure.restricted.includes('egress') && exposure.unfiltered.length === 0 && !hasServer
  }

  async #blockResolver(): Promise<void> {
    if (this.#sandbox !== undefined && this.#sandbox !== this.#blockedIn)
      await this.#filterResolver(this.#sandbox, true)
  }

  async #filterResolver(sandbox: string, isBlocked: boolean): Promise<void> {
    const { sandboxes, links } = this.#dependencies
    this.#blockedIn = undefined
    if (!links.list(dirname(sandbox)).includes(sandbox)) return
    const { code, stderr } = await sandboxes.enter(sandbox, () =>
      sandboxes.nft(resolverFilter(isBlocked)),
    )
    if (code !== 0)
      throw new DriverError('NOT_READY', `nft cannot filter its DNS queries: ${stderr.trim()}`)
    if (isBlocked) this.#blockedIn = sandbox
  }
}

/** The hook `input` also sees what a packet socket sends. */
function resolverFilter(isBlocked: boolean): string {
  const removal = 'table ip midonet-closed\ndelete table ip midonet-closed\n'
  if (!isBlocked) return removal
  return `${removal}table ip midonet-closed {
  chain input {
    type filter hook input priority 0;
    ip daddr ${dockerResolver} meta l4proto { tcp, udp } reject
  }
}
`
}

/** Swarm's own interfaces are closed for each published service. MidoNet serves those ports, so nothing is wrong. */
function closureOf(
  exposure: Exposure,
  one: Interface,
  { hasDefaultRoute }: Closed,
): readonly Problem[] {
  const { container, interfaces, unfiltered, fault } = exposure
  const hasMidonet = interfaces.some(({ driver }) => driver === 'midonet')
  if (one.driver === 'implicit' && (hasMidonet || one.network === gatewayBridge)) return []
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

function noticeOf({ container, unfiltered, fault }: Exposure, open: readonly Interface[]): Problem {
  const others = open.filter(({ driver }) => driver === 'other').map(nameOf)
  const bypass =
    others.length === 0
      ? `its interface on ${open.map(({ network }) => network).join(' and ')} will be closed`
      : describeBypass(container, others, unfiltered.map(nameOf))
  return { code: 'policy-after-upgrade', container, reason: fault ? formatProblem(fault) : bypass }
}

/** The record of this host's allowed and denied connections, which feeds `midonet flows` and the flow log. */

import { join } from 'node:path'
import { LRUCache } from 'lru-cache'
import type { FlowFilter } from '../../api/diagnostics.ts'
import type { FlowContainer, Selected } from '../../api/inspect-view.ts'
import { type Selector, serviceFields } from '../../driver/container/select.ts'
import { limits as trafficLimits } from '../../forwarder/observe/traffic.ts'
import { isDoctorsFlow } from '../../names/doctor-names.ts'
import { displayName, type Names } from '../../names/names.ts'
import type { RecentContainers } from '../../policy/recent.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { hostNamer } from '../../topology/host-name.ts'
import { withInfrastructure } from '../../trace/between.ts'
import type { TraceDependencies } from '../../trace/dependencies.ts'
import { errorMessage, hasCode, reportedElsewhere } from '../../values/error.ts'
import type { Connection, TrafficEvents } from '../connection.ts'
import type { DeniedLookup } from '../denied-lookups.ts'
import {
  containerFields,
  type Description,
  describeLookup,
  describeRoute,
  describeVerdict,
  type Naming,
  type RouteDescription,
  withEntryOfName,
} from '../describe.ts'
import { PeerNames } from '../peer-name.ts'
import type { Gaps } from './gaps.ts'
import { FlowHistory, type FlowLine } from './history.ts'
import { chooseFlows, containersIn } from './list.ts'
import { asMerged, mergedNote } from './merged.ts'
import { NameQuota, serverNameFields } from './server-names.ts'
import type { EntryUse } from './usage.ts'

/** The limits of the record. */
export const limits = {
  /** The number of connections and lookups that wait to be described. The route of one takes about 5 kB. */
  waiting: 4_096,
  /** The number of remarks on the lookups of containers that do not run, and the time for which they are shown. */
  unresolved: 8,
  unresolvedMs: 300_000,
  /** The interval of the warnings about losses. */
  lossMs: 60_000,
  /** The time by which a report of a connection's later leg can be newer than that of its first leg. */
  laterLegMs: 6_000,
  /** The same for a denied SYN-ACK. Linux repeats it for 31 seconds, even if the client has given up. */
  synAckMs: 40_000,
} as const

/** The dependencies of the record. */
export interface TrafficRecordDependencies {
  readonly stateDir: string
  readonly gaps: Gaps
  readonly trace: TraceDependencies
  readonly names: Names
  readonly selector: Pick<Selector, 'find' | 'findPast' | 'serviceOf'>
  /** Resolves when `names` has the containers that are starting. They send packets before Docker names them. */
  readonly namesSettled: () => Promise<void>
  /** The source of the DNS names of addresses. */
  readonly recent?: RecentContainers
  /** Receives each updated record of a denied connection, and the number of new packets. */
  readonly onDenied: (flow: FlowLine, packets: number) => void
  /** Receives each use of an entry of an endpoint's list. */
  readonly onUsed: (endpoint: string, use: EntryUse) => void
}

interface Known extends Pick<RouteDescription, 'line' | 'endpoints' | 'receiver' | 'entries'> {
  /** The `legOf` of the packets that the host returns to the datapath. */
  readonly laterLegs: readonly string[]
}

/** Describes the events of the stream in their order, and keeps their history. */
export class TrafficRecord {
  readonly #scope: Scope
  readonly #dependencies: TrafficRecordDependencies
  readonly #allowed: FlowHistory
  readonly #denied: FlowHistory
  /** The paths by their ids. */
  readonly #known = new LRUCache<number, Known>({ max: trafficLimits.known })
  /** The later legs of recent connections, each with the time of its first leg's last packet. */
  readonly #laterLegs = new LRUCache<string, number>({ max: trafficLimits.known })
  readonly #nameQuota: NameQuota
  readonly #queue = new KeyedMutex()
  #waiting = 0
  #lostMs = Number.NEGATIVE_INFINITY

  constructor(scope: Scope, dependencies: TrafficRecordDependencies) {
    const { stateDir } = dependencies
    this.#scope = scope
    this.#nameQuota = new NameQuota(scope.clock)
    this.#dependencies = dependencies
    this.#allowed = new FlowHistory(scope, {
      name: 'flows-allowed-file',
      file: join(stateDir, 'allowed-traffic'),
    })
    this.#denied = new FlowHistory(scope, {
      name: 'flows-denied-file',
      file: join(stateDir, 'refused-traffic'),
    })
    // This step precedes the last write of the histories.
    scope.onClose(() => this.settled())
  }

  /** Resolves when all reports so far are recorded. Never rejects. */
  settled(): Promise<void> {
    return this.#queue.take('', async () => {})
  }

  /** Returns the recorded lines that match a filter. */
  list(filter: FlowFilter): readonly FlowLine[] {
    const containersOf = (name: string) => this.#resolve(name)?.containers ?? []
    return chooseFlows(this.#allowed.list(), this.denied(), filter, containersOf)
  }

  /** Returns all denials, including the earlier ones of a connection. */
  denied(): readonly FlowLine[] {
    return this.#denied.list().filter((line) => !isUnresolved(line))
  }

  /** Returns the remarks on the recent lookups of containers that would still fail. They are not denials. */
  notesOnLookups(filter: FlowFilter): readonly string[] {
    const since = filter.since ?? Date.now() - limits.unresolvedMs
    const unresolved = this.#denied.list().filter(isUnresolved)
    const containersOf = (name: string) => this.#resolve(name)?.containers ?? []
    return chooseFlows([], unresolved, { ...filter, since }, containersOf)
      .slice(0, limits.unresolved)
      .filter(({ from, to }) => !this.#sharesNetwork(from, to))
      .map(({ from, to, cause }) => `${from} could not look up ${to}: ${cause}`)
  }

  #sharesNetwork(container: string, name: string): boolean {
    const networksOf = (one: string, kinds: readonly Selected['kind'][]) =>
      this.#dependencies.selector.find(one, kinds)?.endpoints.map(({ network }) => network) ?? []
    const own = networksOf(container, ['container'])
    return networksOf(name, ['container', 'service']).some((network) => own.includes(network))
  }

  /** Returns the remarks about the names in a filter that match services of several projects, or merged addresses. */
  notesOn({ name, from, to }: FlowFilter): readonly string[] {
    const names = new Set([name, from, to].filter((typed) => typed !== undefined))
    return [...names].flatMap(
      (typed) => this.#resolve(typed)?.note ?? mergedNote(typed, this.#allowed.list()) ?? [],
    )
  }

  #resolve(name: string): Selected | undefined {
    const mentioned = containersIn([...this.#allowed.list(), ...this.#denied.list()])
    return this.#dependencies.selector.findPast(name, mentioned)
  }

  add({ connections, gaps }: TrafficEvents): void {
    const { gaps: recorded, names } = this.#dependencies
    recorded.noteRecording()
    for (const gap of gaps) recorded.add(gap, names.get(gap.port))
    this.#enqueue(connections, (connection, naming) =>
      this.#record(withinQuota(connection), naming),
    )
  }

  addLookups(lookups: readonly DeniedLookup[]): void {
    this.#enqueue(lookups, (lookup, naming) =>
      this.#add(describeLookup(naming, lookup), { ...lookup, packets: lookup.queries }),
    )
  }

  /** Reports that some traffic is missing from the record. */
  noteLoss(reason: string): void {
    this.#dependencies.gaps.add({ port: '', of: 'sent', reason: 'agent-failed' }, undefined)
    if (this.#scope.clock.now() - this.#lostMs < limits.lossMs) return
    this.#lostMs = this.#scope.clock.now()
    this.#scope.warn(`some connections are missing from midonet flows: ${reason}`)
  }

  #enqueue<Item>(items: readonly Item[], record: (item: Item, naming: Naming) => unknown): void {
    if (items.length === 0) return
    if (this.#waiting >= limits.waiting) {
      this.noteLoss('the reports arrive faster than the agent can describe them')
      return
    }
    const { trace, recent, namesSettled } = this.#dependencies
    const { reader } = trace
    const names = withInfrastructure(reader, this.#dependencies.names)
    const containerOf = (endpoint: string) => this.#containerOf(endpoint)
    const naming = { reader, names, peers: new PeerNames(reader, names), recent, containerOf }
    // The wait for names overlaps with the earlier reports. Without a name, a line has the address.
    const named = namesSettled().catch(reportedElsewhere)
    this.#waiting += items.length
    void this.#queue.take('', async () => {
      await named
      for (const item of items)
        try {
          await record(item, naming)
        } catch (error) {
          // The worker refuses to trace from a port that has been deleted meanwhile, which is no fault.
          if (!hasCode(error, 'REFUSED')) this.noteLoss(errorMessage(error))
        }
      this.#waiting -= items.length
    })
  }

  #containerOf(id: string): FlowContainer | undefined {
    const { trace, recent, names, selector } = this.#dependencies
    const endpoint = recent?.endpoint(id) ?? trace.reader.get('endpoint', id)
    if (endpoint === undefined) return undefined
    const isCluster = trace.reader.list('host').length > 1
    return {
      ...serviceFields(selector.serviceOf(endpoint)),
      network: recent?.names(endpoint.network)[0] ?? displayName(endpoint.network, names),
      ...(isCluster && { host: hostNamer(trace.reader)(endpoint.host) }),
    }
  }

  async #record(connection: Connection, naming: Naming): Promise<void> {
    const { client, server, port, path, verdict, cause, merged, dnsNames, lastMs } = connection
    const known = path && (await this.#describePath(path, naming))
    if (known !== undefined && isDoctorsFlow(known.line)) return
    this.#noteUse(connection, known, known?.entries)
    if (!this.#admits(connection)) return
    for (const leg of known?.laterLegs ?? []) this.#laterLegs.set(leg, lastMs)
    // A connection to a published port crosses the datapath twice, and its first leg has the line.
    const firstLegMs = this.#laterLegs.peek(
      legOf(client.port, client.address, server.address, port),
    )
    const lateMs = cause?.isSynAck === true ? limits.synAckMs : limits.laterLegMs
    if (firstLegMs !== undefined && lastMs <= firstLegMs + lateMs) return
    const describe = () => describeVerdict(naming, this.#dependencies.trace, connection)
    let line = known?.line ?? (await describe())
    if (known !== undefined && verdict === 'observed') line = asObserved(line, await describe())
    // A later connection to the same address can be for another name.
    if (dnsNames.length > 0) line = { ...line, dnsNames: [...dnsNames] }
    line = { ...line, ...serverNameFields(connection) }
    line = withEntryOfName(naming, client.port, line, known?.entries ?? [])
    if (line.serverName !== undefined) this.#noteUse(connection, known, line.allowingEntries)
    // The sensor has the packets of a silent connection.
    const packets = line.isUnattributed && connection.hello ? 0 : connection.packets
    this.#add(merged === undefined ? line : asMerged(line, merged), { ...connection, packets })
  }

  #noteUse(
    { client, lastMs }: Connection,
    known: Known | undefined,
    entries: Known['entries'] = [],
  ): void {
    for (const { direction, entry } of entries) {
      const endpoint = direction === 'egress' ? client.port : known?.receiver
      if (endpoint) this.#dependencies.onUsed(endpoint, { direction, entry, lastMs })
    }
  }

  /** Notes a gap if server names that have passed get no line. The line of their address still has their packets. */
  #admits(connection: Connection): boolean {
    const { client, server, verdict, hello } = connection
    const isAggregated = hello !== undefined && server.address === ''
    const isAdmitted = isAggregated ? verdict !== 'allowed' : this.#nameQuota.admits(connection)
    const { gaps, names } = this.#dependencies
    if (!isAdmitted) gaps.noteNames(names.get(client.port))
    return isAdmitted
  }

  async #describePath(
    { id, route }: NonNullable<Connection['path']>,
    naming: Naming,
  ): Promise<Known | undefined> {
    if (route === undefined) {
      const known = this.#known.get(id)
      return known && withCurrentNames(known, naming)
    }
    this.#known.delete(id)
    const { laterLegs, ...described } = await describeRoute(naming, this.#dependencies.trace, route)
    const known = {
      ...described,
      laterLegs: laterLegs.map(({ port, packet }) =>
        legOf(port, packet.src, packet.dst, packet.dstPort),
      ),
    }
    this.#known.set(id, known)
    return known
  }

  #add(
    line: Description,
    { packets, firstMs, lastMs }: Pick<Connection, 'packets' | 'firstMs' | 'lastMs'>,
  ): void {
    const flow = {
      ...line,
      packets,
      first: new Date(firstMs).toISOString(),
      last: new Date(lastMs).toISOString(),
    }
    if (flow.verdict === 'passed') this.#allowed.add(flow)
    else if (isUnresolved(flow)) this.#denied.add(flow)
    else this.#dependencies.onDenied(this.#denied.add(flow), packets)
  }
}

/** Returns whether a line is the lookup of a container that Docker has not found. No list has denied it. */
function isUnresolved({ causeCode }: FlowLine): boolean {
  return causeCode === 'peer-not-found'
}

/** A new name of a container does not change its paths, so the worker does not send them again. */
function withCurrentNames(known: Known, naming: Naming): Known {
  const { names } = naming
  const nameOf = (end: 'from' | 'to') => {
    const endpoint = known.endpoints[end]
    return endpoint !== undefined && names.has(endpoint)
      ? displayName(endpoint, names)
      : known.line[end]
  }
  const from = nameOf('from')
  const to = nameOf('to')
  if (from === known.line.from && to === known.line.to) return known
  return {
    ...known,
    line: { ...known.line, ...containerFields(naming, known.endpoints), from, to },
  }
}

/** Aggregates the denied server names beyond a container's quota, which could otherwise displace its other denials. */
function withinQuota(connection: Connection): Connection {
  const { client, server, hello } = connection
  if (hello?.isExcess !== true && server.address !== '') return connection
  const ends = { client: { ...client, address: '' }, server: { ...server, address: '' } }
  return { ...connection, ...ends, protocol: 0, port: 0, dnsNames: [], path: undefined }
}

/** Adds the verdict of observe mode to the line of a path. A real denial further along the path takes precedence. */
function asObserved(
  { allowedBy, allowingEntries, ...line }: Description,
  observed: Description,
): Description {
  const { from, to, dst, port } = line
  // The path has the names of the ends, and a VIP is not the container behind it.
  const { fromContainer, toContainer, ...verdict } = observed
  if (line.verdict === 'passed') return { ...line, ...verdict, from, to, dst, port }
  const deniedBy = [...new Set([...(observed.deniedBy ?? []), ...(line.deniedBy ?? [])])]
  return { ...line, ...(deniedBy.length > 0 && { deniedBy }) }
}

function legOf(port: string, src: string, dst: string, dstPort: number): string {
  return `${port} ${src} ${dst} ${dstPort}`
}

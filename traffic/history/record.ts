/** The record of this host's allowed and denied connections, which feeds `midonet flows` and the flow log. */

import { join } from 'node:path'
import { LRUCache } from 'lru-cache'
import type { FlowFilter } from '../../api/diagnostics.ts'
import type { Selected } from '../../api/inspect-view.ts'
import { withInfrastructure } from '../../diagnostics/trace/between.ts'
import type { TraceDependencies } from '../../diagnostics/trace/dependencies.ts'
import type { Selector } from '../../driver/container/select.ts'
import type { Denial } from '../../forwarder/observe/denials.ts'
import { type Connection, limits as trafficLimits } from '../../forwarder/observe/traffic.ts'
import type { RecentContainers } from '../../policy/recent.ts'
import { KeyedMutex } from '../../runtime/mutex.ts'
import type { Scope } from '../../runtime/scope.ts'
import { isDoctorsFlow } from '../../text/doctor-names.ts'
import { errorMessage, hasCode } from '../../text/error.ts'
import type { Names } from '../../text/names.ts'
import { isOfDnsProxy } from '../../topology/service-port.ts'
import type { DeniedLookup } from '../denied-lookups.ts'
import {
  type Description,
  describeConnection,
  describeDenial,
  describeLookup,
  dnsNamesOf,
  type Naming,
} from '../describe.ts'
import { PeerNames } from '../peer-name.ts'
import { FlowHistory, type FlowLine } from './history.ts'
import { chooseFlows, containersIn } from './list.ts'

/** The limits of the record. */
export const limits = {
  /** The delays before new connections are written. Allowed ones are more frequent, and matter less. */
  deniedWriteMs: 5_000,
  allowedWriteMs: 60_000,
  /** The number of reports that wait to be described. */
  waiting: 64,
  /** The time for which the record counts as incomplete after a loss, and the interval of the warnings. */
  lossMs: 60_000,
  /** The time by which a report of a connection's later leg can be newer than that of its first leg. */
  laterLegMs: 6_000,
  /** The same for a denied SYN-ACK. Linux repeats it for 31 seconds, even if the client has given up. */
  synAckMs: 40_000,
} as const

/** The dependencies of the record. */
export interface TrafficRecordDependencies {
  readonly stateDir: string
  readonly trace: TraceDependencies
  readonly names: Names
  readonly selector: Pick<Selector, 'findPast'>
  /** Resolves when `names` has the containers that are starting. They send packets before Docker names them. */
  readonly namesSettled: () => Promise<void>
  /** The source of the DNS names of addresses. */
  readonly recent?: RecentContainers
  /** Receives each updated record of a denied connection, and the number of new packets. */
  readonly onDenied: (flow: FlowLine, packets: number) => void
}

interface Known {
  readonly line: Description
  /** The id of the ingress port. */
  readonly port: string
  /** The `legOf` of the packets as this entry saw them, and of those that the host returns to the datapath. */
  readonly leg: string
  readonly laterLegs: readonly string[]
}

/** Describes the forwarder's reports in their order, and keeps their history. */
export class TrafficRecord {
  readonly #scope: Scope
  readonly #dependencies: TrafficRecordDependencies
  readonly #allowed: FlowHistory
  readonly #denied: FlowHistory
  /** The connections by the forwarder's id. */
  readonly #known = new LRUCache<number, Known>({ max: trafficLimits.known })
  /** The later legs of recent connections, each with the time of its first leg's last packet. */
  readonly #laterLegs = new LRUCache<string, number>({ max: trafficLimits.known })
  readonly #queue = new KeyedMutex()
  #waiting = 0
  #lostMs = Number.NEGATIVE_INFINITY

  constructor(scope: Scope, dependencies: TrafficRecordDependencies) {
    const { stateDir } = dependencies
    this.#scope = scope
    this.#dependencies = dependencies
    this.#allowed = new FlowHistory(scope, {
      name: 'flows-allowed-file',
      file: join(stateDir, 'allowed-traffic'),
      writeMs: limits.allowedWriteMs,
    })
    this.#denied = new FlowHistory(scope, {
      name: 'flows-denied-file',
      file: join(stateDir, 'refused-traffic'),
      writeMs: limits.deniedWriteMs,
    })
    // This step precedes the last write of the histories.
    scope.onClose(() => this.settled())
  }

  /** Whether a report has recently been lost. */
  get isIncomplete(): boolean {
    return this.#scope.clock.now() - this.#lostMs < limits.lossMs
  }

  /** Resolves when all reports so far are recorded. Never rejects. */
  settled(): Promise<void> {
    return this.#queue.take('', async () => {})
  }

  /** Returns the lines that match a filter, after all reports so far. */
  async list(filter: FlowFilter): Promise<readonly FlowLine[]> {
    await this.settled()
    const containersOf = (name: string) => this.#resolve(name)?.containers ?? []
    return chooseFlows(this.#allowed.list(), this.#denied.list(), filter, containersOf)
  }

  /** Returns the remarks about the names in a filter that match services of several projects. */
  notesOn({ name, from, to }: FlowFilter): readonly string[] {
    const names = new Set([name, from, to].filter((typed) => typed !== undefined))
    return [...names].flatMap((typed) => this.#resolve(typed)?.note ?? [])
  }

  #resolve(name: string): Selected | undefined {
    const mentioned = containersIn([...this.#allowed.list(), ...this.#denied.list()])
    return this.#dependencies.selector.findPast(name, mentioned)
  }

  addDenials(denials: readonly Denial[]): void {
    this.#enqueue(denials, async (denial, naming) => {
      const { from, src, dst, port } = denial
      const lateMs = denial.isSynAck === true ? limits.synAckMs : limits.laterLegMs
      if (!this.#isLaterLeg(legOf(from, src, dst, port), denial.lastMs, lateMs))
        this.#add(await describeDenial(naming, this.#dependencies.trace, denial), denial)
    })
  }

  addLookups(lookups: readonly DeniedLookup[]): void {
    this.#enqueue(lookups, (lookup, naming) =>
      this.#add(describeLookup(naming, lookup), { ...lookup, packets: lookup.queries }),
    )
  }

  addConnections(connections: readonly Connection[]): void {
    this.#enqueue(connections, async (connection, naming) => {
      const known = await this.#describe(connection, naming)
      if (known === undefined || isDoctorsFlow(known.line)) return
      for (const leg of known.laterLegs) this.#laterLegs.set(leg, connection.lastMs)
      if (!this.#isLaterLeg(known.leg, connection.lastMs)) this.#add(known.line, connection)
    })
  }

  /** Reports that some traffic is missing from the record. */
  noteLoss(reason: string): void {
    if (this.isIncomplete) return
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
    const naming = { reader, names, peers: new PeerNames(reader, names), recent }
    // The wait for names overlaps with the earlier reports. Without a name, a line has the address.
    const named = Promise.allSettled([namesSettled()])
    this.#waiting++
    void this.#queue.take('', async () => {
      await named
      for (const item of items)
        try {
          await record(item, naming)
        } catch (error) {
          // The worker refuses to trace from a port that has been deleted meanwhile, which is no fault.
          if (!hasCode(error, 'REFUSED')) this.noteLoss(errorMessage(error))
        }
      this.#waiting--
    })
  }

  async #describe({ id, route }: Connection, naming: Naming): Promise<Known | undefined> {
    // The denials have the line of a connection that only observe mode lets pass.
    // Every query reaches the DNS proxy, so "allowed" would misrepresent the denied lookups.
    if (route?.isObserved === true || isOfDnsProxy(route?.trip.receiver ?? '')) {
      this.#known.delete(id)
      return undefined
    }
    let known = this.#known.get(id)
    if (route !== undefined) {
      const { line, laterLegs } = await describeConnection(naming, this.#dependencies.trace, route)
      const { src, dst, dstPort } = route.sent
      known = {
        line,
        port: route.from,
        leg: legOf(route.from, src, dst, dstPort),
        // The denial of a reply has no ingress port.
        laterLegs: laterLegs.flatMap(({ port, packet }) =>
          [port, ''].map((from) => legOf(from, packet.src, packet.dst, packet.dstPort)),
        ),
      }
    }
    if (known === undefined) return undefined
    // A later connection to the same address can be for another name.
    known = { ...known, line: { ...known.line, ...dnsNamesOf(naming, known.port, known.line.dst) } }
    this.#known.set(id, known)
    return known
  }

  /** A connection to a published port crosses the datapath twice, and its first leg has the line. */
  #isLaterLeg(leg: string, lastMs: number, lateMs: number = limits.laterLegMs): boolean {
    return lastMs <= (this.#laterLegs.peek(leg) ?? 0) + lateMs
  }

  #add(line: Description, { packets, firstMs, lastMs }: Omit<Connection, 'id'>): void {
    const flow = {
      ...line,
      packets,
      first: new Date(firstMs).toISOString(),
      last: new Date(lastMs).toISOString(),
    }
    if (flow.verdict === 'passed') this.#allowed.add(flow)
    else this.#dependencies.onDenied(this.#denied.add(flow), packets)
  }
}

function legOf(port: string, src: string, dst: string, dstPort: number): string {
  return `${port} ${src} ${dst} ${dstPort}`
}

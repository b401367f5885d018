/** The record of this host's allowed and denied connections, which feeds `midonet flows` and the flow log. */

import { join } from 'node:path'
import createDebug from 'debug'
import type { FlowFilter } from '../../api/api.ts'
import type { Denial } from '../../forwarder/observe/denials.ts'
import { type Connection, limits as trafficLimits } from '../../forwarder/observe/traffic.ts'
import type { DeniedLookup } from '../../policy/denied-lookups.ts'
import type { Recent } from '../../policy/recent.ts'
import type { Names } from '../../text/names.ts'
import { isOfDnsProxy } from '../../topology/service-port.ts'
import { withInfrastructure } from '../trace/between.ts'
import type { TraceWorld } from '../trace/world.ts'
import {
  type Description,
  describeConnection,
  describeDenial,
  describeLookup,
  dnsNamesOf,
  type Naming,
} from './describe.ts'
import { FlowHistory, type FlowLine } from './history.ts'
import { chooseFlows } from './list.ts'
import { PeerNames } from './peer-name.ts'

const log = createDebug('midonet:flows')

const limits = {
  /** The delays before the histories are written. Allowed traffic changes all the time. */
  deniedWriteMs: 5_000,
  allowedWriteMs: 60_000,
  /** The number of reports that wait to be described. */
  waiting: 64,
  /** The time by which a report of a connection's later leg can be newer than that of its first leg. */
  laterLegMs: 6_000,
} as const

/** The dependencies of the record. */
export interface TrafficRecordSettings {
  readonly stateDir: string
  /** Returns undefined until the agent has started. */
  readonly world: () => TraceWorld | undefined
  readonly names: () => Names
  /** Resolves when `names` has the containers that are starting. They send packets before Docker names them. */
  readonly namesSettled?: () => Promise<void> | undefined
  /** Returns the source of the DNS names of addresses. */
  readonly recent?: () => Recent | undefined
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
  readonly #settings: TrafficRecordSettings
  readonly #allowed: FlowHistory
  readonly #denied: FlowHistory
  /** The connections by the forwarder's id, the most recently active last. */
  readonly #known = new Map<number, Known>()
  /** The later legs of recent connections, each with the time of its first leg's last packet. */
  readonly #laterLegs = new Map<string, number>()
  #work = Promise.resolve()
  #waiting = 0

  constructor(settings: TrafficRecordSettings) {
    this.#settings = settings
    this.#allowed = new FlowHistory(
      join(settings.stateDir, 'allowed-traffic'),
      limits.allowedWriteMs,
    )
    this.#denied = new FlowHistory(join(settings.stateDir, 'refused-traffic'), limits.deniedWriteMs)
  }

  /** Returns the lines that match a filter, after all reports so far. */
  async list(filter: FlowFilter): Promise<readonly FlowLine[]> {
    await this.#work
    return chooseFlows(this.#allowed.list(), this.#denied.list(), filter)
  }

  addDenials(denials: readonly Denial[]): void {
    this.#enqueue(async (_, naming) => {
      for (const denial of denials) {
        const { from, src, dst, port } = denial
        this.#add(describeDenial(naming, denial), legOf(from, src, dst, port), denial)
      }
    })
  }

  addLookups(lookups: readonly DeniedLookup[]): void {
    this.#enqueue(async (_, naming) => {
      for (const lookup of lookups)
        this.#add(describeLookup(naming, lookup), '', { ...lookup, packets: lookup.queries })
    })
  }

  /** The result resolves when the connections are recorded. It never rejects. */
  addConnections(connections: readonly Connection[]): Promise<void> {
    this.#enqueue(async (world, naming) => {
      for (const connection of connections) {
        // A port that is deleted meanwhile must not cost the other connections their lines.
        const known = await this.#describe(connection, world, naming).catch(
          (error) => void log('cannot describe a connection: %s', error),
        )
        if (known === undefined) continue
        for (const leg of known.laterLegs) remember(this.#laterLegs, leg, connection.lastMs)
        this.#add(known.line, known.leg, connection)
      }
    })
    return this.#work
  }

  /** Writes pending changes to the files. */
  close(): void {
    this.#allowed.close()
    this.#denied.close()
  }

  #enqueue(work: (world: TraceWorld, naming: Naming) => Promise<void>): void {
    const world = this.#settings.world()
    if (world === undefined || this.#waiting >= limits.waiting) return
    const { reader } = world
    const names = withInfrastructure(reader, this.#settings.names())
    const naming = {
      reader,
      names,
      peers: new PeerNames(reader, names),
      recent: this.#settings.recent?.(),
    }
    this.#waiting++
    this.#work = Promise.all([this.#work, this.#settings.namesSettled?.()])
      .then(() => work(world, naming))
      .catch((error) => log('cannot record traffic: %s', error))
      .finally(() => this.#waiting--)
  }

  async #describe(
    { id, route }: Connection,
    world: TraceWorld,
    naming: Naming,
  ): Promise<Known | undefined> {
    // The denials have the line of a connection that only observe mode lets pass.
    // Every query reaches the DNS proxy, so "allowed" would misrepresent the denied lookups.
    if (route?.isObserved === true || isOfDnsProxy(route?.trip.receiver ?? '')) {
      this.#known.delete(id)
      return undefined
    }
    let known = this.#known.get(id)
    if (route !== undefined) {
      const { line, laterLegs } = await describeConnection(naming, world, route)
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
    remember(this.#known, id, known)
    return known
  }

  #add(line: Description, leg: string, { packets, firstMs, lastMs }: Omit<Connection, 'id'>): void {
    // A connection to a published port crosses the datapath twice, and its first leg has the line.
    if (lastMs <= (this.#laterLegs.get(leg) ?? 0) + limits.laterLegMs) return
    const flow = {
      ...line,
      packets,
      first: new Date(firstMs).toISOString(),
      last: new Date(lastMs).toISOString(),
    }
    if (flow.verdict === 'passed') this.#allowed.add(flow)
    else this.#settings.onDenied(this.#denied.add(flow), packets)
  }
}

function legOf(port: string, src: string, dst: string, dstPort: number): string {
  return `${port} ${src} ${dst} ${dstPort}`
}

/** Sets a value in a map that keeps only the most recently set keys. */
function remember<K, V>(map: Map<K, V>, key: K, value: V): void {
  map.delete(key)
  map.set(key, value)
  for (const oldest of map.keys()) {
    if (map.size <= trafficLimits.known) break
    map.delete(oldest)
  }
}

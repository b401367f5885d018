/**
 * Recording of the connections that this host's datapath forwards. The datapath's sensor shows who sends to whom.
 * The first packet of each entry is simulated once more, to find its receiver and to recognize replies. Packets
 * that this host denies are left to denials.ts, which counts the real drops.
 *
 * A scan must not hide the connections of other ports. The sensor therefore has a quota for each port, the ports take
 * turns in the simulations, and a loss is noted for the port that has it.
 */

import type { SeenTraffic, Sensor } from '../../datapath/datapath.ts'
import { composeFrame } from '../../packet/compose.ts'
import { protoTcp } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { ipProto, tpDst, tpSrc, tunnelId } from '../../packet/key-fields.ts'
import { Offenders } from '../../runtime/offenders.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate } from '../../simulator/simulate.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import type { Problem } from '../../text/problem/index.ts'
import type { Change } from '../../topology/store/store.ts'
import { isStateKey } from '../sync/link.ts'
import type { Denial, Denials } from './denials.ts'
import { type Tuple, traceOneWay, tupleOf } from './one-way.ts'
import { byCreation, expectedAtMembers, Openers, receivedBy } from './openers.ts'
import { completeRoundTrip, type RoundTrip } from './round-trip.ts'
import { tracingSimulation } from './trace.ts'

/** The limits of recording. */
export const limits = {
  /** The number of entries that are remembered. The longest-idle one is evicted first. */
  known: 16_384,
  /**
   * The number of entries that are simulated, and that are read, in one step. New packets wait meanwhile. A simulated
   * reply can add the simulation of its request.
   */
  simulations: 32,
  reads: 1_024,
  /** The time for which the record counts as incomplete after an entry was skipped. */
  incompleteMs: 300_000,
  reportMs: 1_000,
  /** The number of steps before a container with a policy changes. They suffice for the sensor's quota. */
  finalSteps: 16,
  /** The time for which the entries of a removed container stay, so that its last denials find their requests. */
  departedMs: 10_000,
} as const

/** The packets that a client has sent to one port of a server since the last report. */
export interface Connection {
  /** Identifies the connection in later reports. */
  readonly id: number
  /** Present in the first report, and after a change of the topology. */
  readonly route?: ConnectionRoute | undefined
  /** Present in every report if the client is a container with a policy. */
  readonly egress?: Egress | undefined
  readonly packets: number
  /** The times on the forwarder's clock. */
  readonly firstMs: number
  readonly lastMs: number
}

/** The simulated path of a connection. */
export interface ConnectionRoute {
  /** The id of the ingress port, or empty for a packet from another host. */
  readonly from: string
  readonly sent: Tuple
  readonly trip: RoundTrip
  /** Set if only observe mode lets the packets pass. denials.ts then reports them too. */
  readonly isObserved?: true
  /** Set if the agent reads the server name of each connection, and reports it as a `SeenServerName`. */
  readonly isInspected?: true
}

/** The part of a route that the report of its client needs. */
export interface Egress extends Omit<ConnectionRoute, 'trip'> {
  /** The id of the port that receives the packets, or empty. */
  readonly receiver: string
  /** The number of new TCP connections since the last report. */
  readonly connections: number
}

/** The state of the records of containers with a policy. */
export interface Coverage {
  /** The ids of the ports whose traffic may have been missed since the last call. */
  readonly losses: readonly string[]
  /** The time for which this forwarder has been recording, or undefined without a sensor. */
  readonly recordingMs: number | undefined
}

/** The dependencies of recording. */
export interface TrafficDependencies {
  readonly sensor: Sensor | undefined
  readonly topology: VirtualTopology
  readonly denials: Pick<Denials, 'noteUncounted' | 'catchUp' | 'takeLosses'>
  readonly now: () => number
  /** Runs `work` with flow state for the connection that the datapath has translated for a packet. */
  readonly withTranslations: <T>(key: FlowKey, work: () => T) => T
  /** Adds the state of the tunnel that a round trip uses. */
  readonly withTunnel: (from: string, trip: RoundTrip) => RoundTrip
}

interface Known {
  readonly id: number
  /** The ingress port at the first reading, or empty. */
  readonly from: string
  readonly first: FlowKey
  readonly generation: number
  readonly firstMs: number
  /** The sensor's counters at the last reading. */
  packets: number
  connections: number
  unreported: { packets: number; connections: number; firstMs: number; lastMs: number } | undefined
  egress: Omit<Egress, 'connections'> | undefined
  /** The time of the last simulation, and whether it found a connection that this host forwards. */
  simulatedMs: number
  isListed: boolean
  /**
   * Whether each report needs a simulation. That applies to denials that no flow counts, and to those that a lookup
   * can end without a change of the topology.
   */
  isUnsettled: boolean
}

/** The connections that the sensor has seen. */
export class Traffic {
  readonly #dependencies: TrafficDependencies
  /** The entries by sensor id, the most recently active last. */
  readonly #known = new Map<string, Known>()
  readonly #openers = new Openers()
  /** The ids whose later packets the sensor will not announce, each with the time at which that ends. */
  readonly #muted = new Map<string, number>()
  /** The entries that wait for a simulation, by `from`. The port whose turn is next comes first. */
  readonly #waiting = new Map<string, Set<Known>>()
  /** The latest entry of each `clientOf` that has not been simulated yet. */
  readonly #unsimulated = new Map<number, Known>()
  /** The ids of the endpoints that have a policy, and of those in observe mode. */
  readonly #recorded = new Set<string>()
  readonly #observed = new Set<string>()
  /** The removed endpoints whose entries still exist, oldest first, with the time of their removal. */
  readonly #departed = new Map<string, number>()
  readonly #losses = new Set<string>()
  readonly #overQuota = new Offenders<string>()
  readonly #startMs: number
  #reports: Connection[] = []
  #nextId = 0
  #changedMs = 0
  #skippedMs = Number.NEGATIVE_INFINITY
  #nextReportMs = 0
  /** The number of ids taken since the sensor's queue was last empty, and the time of that. */
  #taken = 0
  #emptyMs = 0

  constructor(dependencies: TrafficDependencies) {
    this.#dependencies = dependencies
    this.#startMs = dependencies.now()
  }

  /** Whether connections may be missing from the recent reports. */
  get isIncomplete(): boolean {
    const { sensor, now } = this.#dependencies
    return sensor === undefined || now() - this.#skippedMs < limits.incompleteMs
  }

  /** The ports that have recently exceeded their quota in the sensor. */
  get problems(): readonly Problem[] {
    const ports = this.#overQuota.list(this.#dependencies.now())
    return ports.length === 0 ? [] : [{ code: 'sensor-limit', ports }]
  }

  /** The time since an entry was last skipped. It is 0 without a sensor, and infinite if none was skipped. */
  get completeMs(): number {
    return this.#dependencies.sensor === undefined ? 0 : this.#dependencies.now() - this.#skippedMs
  }

  /** Takes over the entries of the previous agent, which has reported all but the queued ones. */
  adopt(): void {
    const { sensor, now } = this.#dependencies
    for (let left = limits.known; left > 0; left--) {
      const id = sensor?.takeChanged()
      if (id === undefined) break
      this.#muted.set(id, 0)
    }
    const entries = [...(sensor?.list() ?? [])].sort(byCreation)
    const requeueMs = sensor?.requeueMs ?? 0
    for (const seen of entries) {
      const known = this.#add(seen)
      // The number of unreported packets is unknown, but a queued entry has at least one.
      known.packets = seen.packets - Number(this.#muted.has(seen.id))
      known.connections = seen.connections
    }
    // The sensor does not announce an entry again soon after it has announced it to the previous agent.
    for (const seen of entries) if (seen.idleMs < requeueMs) this.#readQueued(seen, requeueMs)
    this.#emptyMs = now()
  }

  /** Follows the containers that have a policy. Call it for every batch, after `prepareChange`. */
  follow(changes: readonly Change[]): void {
    for (const { kind, id, value } of changes) {
      if (kind !== 'endpoint') continue
      this.#departed.delete(id)
      if (value === undefined && this.#known.size > 0)
        this.#departed.set(id, this.#dependencies.now())
      if (value?.policy !== undefined) this.#recorded.add(id)
      else this.#recorded.delete(id)
      if (value?.policy?.observes === true) this.#observed.add(id)
      else this.#observed.delete(id)
    }
  }

  /** Reads new entries while their ports and rules still exist. Call it before the topology changes. */
  prepareChange(changes: readonly Change[]): void {
    // An endpoint, its port and its binding have the same id.
    this.finishPorts(changes.map(({ id }) => id))
    // A suggestion must also have all connections to a short-lived container.
    if (!changes.some(({ kind, id }) => kind === 'endpoint' && this.#observed.has(id))) this.step()
    else if (this.#catchUp(true)) this.#skippedMs = this.#dependencies.now()
    this.#changedMs = this.#dependencies.now()
  }

  /** Reads the last traffic of the containers with a policy among `ids`, before they change or lose their vports. */
  finishPorts(ids: readonly string[]): void {
    const ports = new Set(ids.filter((id) => this.#recorded.has(id)))
    if (ports.size > 0 && this.catchUpWith(ports, limits.finalSteps))
      for (const port of ports) if (this.#waiting.has(port)) this.noteLoss(port)
  }

  /** Reads new entries while their vports still exist. An interface can disappear before its endpoint does. */
  prepareLinkChange(): void {
    if (this.#observed.size > 0) this.#catchUp(false)
    else this.step()
  }

  /** Repeats `step`, and returns whether entries still wait. */
  #catchUp(isAll: boolean): boolean {
    for (let steps = 0; steps < limits.finalSteps; steps++) if (!this.step(isAll)) return false
    return true
  }

  /** Brings the connections and denials of some ports up to date, ahead of all others. Returns whether more wait. */
  catchUpWith(ports: ReadonlySet<string>, steps = 1): boolean {
    const { sensor, denials, now } = this.#dependencies
    if (sensor !== undefined) {
      this.#readChanged(sensor, sensor.capacity.changed + 1)
      for (const id of this.#muted.keys())
        if (ports.has(this.#known.get(id)?.from ?? '')) this.#read(sensor.read(id))
      this.#simulateWaiting(steps * limits.simulations, ports)
    }
    denials.catchUp(ports, now())
    this.#noteDenialLosses()
    return [...ports].some((port) => this.#waiting.has(port))
  }

  /** Returns the first packet that a port has sent to each of its recent destinations. */
  sentBy(port: string): readonly FlowKey[] {
    const { sensor } = this.#dependencies
    if (sensor !== undefined) this.#readChanged(sensor, limits.reads)
    return [...this.#known.values()].flatMap(({ from, first }) => (from === port ? [first] : []))
  }

  /** Returns what is known about the completeness of the records, and clears the losses. */
  takeCoverage(): Coverage {
    const { sensor, now } = this.#dependencies
    const losses = [...this.#losses]
    this.#losses.clear()
    return { losses, recordingMs: sensor && now() - this.#startMs }
  }

  #noteDenialLosses(): void {
    for (const port of this.#dependencies.denials.takeLosses())
      if (this.#recorded.has(port)) this.#losses.add(port)
  }

  /** Notes that some traffic of a port was not recorded. */
  noteLoss(port: string): void {
    this.#skippedMs = this.#dependencies.now()
    if (this.#recorded.has(port)) this.#losses.add(port)
  }

  /** Reads a bounded number of changed entries. `isAll` includes those that are not due. Returns whether more wait. */
  step(isAll = false): boolean {
    const { sensor, now } = this.#dependencies
    if (sensor === undefined) return false
    const nowMs = now()
    this.#forgetDeparted(sensor, nowMs)
    let reads = this.#readChanged(sensor, limits.reads)
    for (const [id, endMs] of this.#muted) {
      if (reads >= limits.reads || (endMs > nowMs && !isAll)) break
      if (endMs <= nowMs) this.#muted.delete(id)
      // A query reads every entry.
      if (!isAll) reads++
      this.#read(sensor.read(id))
    }
    this.#simulateWaiting(limits.simulations)
    return reads >= limits.reads || this.#waiting.size > 0
  }

  /** Evicts the entries of removed containers. It waits twice their time, so that one pass serves many. */
  #forgetDeparted(sensor: Sensor, nowMs: number): void {
    if (this.#departed.size === 0) return
    const [oldestMs = nowMs] = this.#departed.values()
    if (nowMs - oldestMs < 2 * limits.departedMs) return
    const isDue = (port: string) => nowMs - (this.#departed.get(port) ?? nowMs) >= limits.departedMs
    for (const [id, known] of this.#known) {
      if (!isDue(known.from)) continue
      this.#forget(id, known)
      sensor.remove(id)
    }
    for (const port of this.#departed.keys()) if (isDue(port)) this.#departed.delete(port)
  }

  /** Reads up to `most` entries of the sensor's queue, and returns their number. */
  #readChanged(sensor: Sensor, most: number): number {
    const nowMs = this.#dependencies.now()
    let reads = 0
    for (; reads < most; reads++) {
      const id = sensor.takeChanged()
      if (id === undefined) break
      const seen = sensor.read(id)
      if (seen === undefined) this.#loseAll()
      else this.#readQueued(seen, sensor.requeueMs)
    }
    this.#taken += reads
    if (this.#taken >= sensor.capacity.changed) this.#readUnqueued(sensor, nowMs)
    else if (reads === most) return reads
    this.#taken = 0
    this.#emptyMs = nowMs
    return reads
  }

  /** Finds the changed entries after the sensor's queue may have been full. */
  #readUnqueued(sensor: Sensor, nowMs: number): void {
    const changed = [...sensor.list()].filter(
      ({ id, packets, generation }) =>
        this.#known.get(id)?.packets !== packets || this.#known.get(id)?.generation !== generation,
    )
    // The kernel's LRU map starts to evict before it is full.
    const created = changed.filter(({ ageMs }) => ageMs <= nowMs - this.#emptyMs).length
    if (created >= sensor.capacity.entries / 2) this.#loseAll()
    for (const seen of changed.sort(byCreation)) this.#readQueued(seen, sensor.requeueMs)
  }

  /** An entry was evicted before it was read, and its port is unknown. It takes the quotas of many ports at once. */
  #loseAll(): void {
    this.#skippedMs = this.#dependencies.now()
    for (const port of this.#recorded) this.#losses.add(port)
  }

  #readQueued(seen: SeenTraffic, requeueMs: number): void {
    this.#read(seen)
    this.#muted.delete(seen.id)
    // The entry may have been queued after the caller began to read.
    this.#muted.set(seen.id, this.#dependencies.now() + requeueMs)
  }

  /** Returns the reports since the last call. Unless `isDue` is set, it does so at most once a second. */
  take(isDue = false): readonly Connection[] {
    if (this.#reports.length === 0) return none
    const nowMs = this.#dependencies.now()
    if (nowMs < this.#nextReportMs && !isDue) return none
    this.#nextReportMs = nowMs + limits.reportMs
    const reports = this.#reports
    this.#reports = []
    return reports
  }

  /** Returns denials from the side that opened their connections. */
  asRequests(denials: readonly Denial[]): readonly Denial[] {
    this.step()
    let left = limits.simulations
    for (const { protocol, port } of denials)
      if (left > 0 && this.#simulateRequest(protocol, port)) left--
    return denials.map((denial) => this.#openers.asRequest(denial))
  }

  /** Reports the new packets of an entry, or queues them for a simulation. */
  #read(seen: SeenTraffic | undefined): void {
    if (seen === undefined) return
    const before = this.#known.get(seen.id)
    const known = before?.generation === seen.generation ? before : this.#add(seen)
    // The count can be too low for a moment.
    if (seen.packets <= known.packets) return
    this.#known.delete(seen.id)
    this.#known.set(seen.id, known)
    const { topology, now } = this.#dependencies
    const lastMs = now() - seen.idleMs
    const firstMs = known.packets === 0 ? known.firstMs : lastMs
    const unreported = known.unreported ?? { packets: 0, connections: 0, firstMs, lastMs }
    unreported.packets += seen.packets - known.packets
    unreported.connections += seen.connections - known.connections
    unreported.lastMs = lastMs
    known.packets = seen.packets
    known.connections = seen.connections
    if (seen.isOverflow) {
      // Packets from outside have no sender that the operator could stop.
      if (topology.ports.get(known.from)?.kind === 'bridge')
        this.#overQuota.note(known.from, lastMs)
      this.noteLoss(known.from)
      return
    }
    if (known.unreported !== undefined) return
    known.unreported = unreported
    // Packets from before a change keep the earlier verdict.
    const isChanged = known.simulatedMs <= this.#changedMs && this.#changedMs < lastMs
    if (known.simulatedMs < 0 || known.isUnsettled || isChanged)
      this.#waiting.set(known.from, (this.#waiting.get(known.from) ?? new Set()).add(known))
    else this.#report(known, undefined)
  }

  #report(known: Known, route: ConnectionRoute | undefined): void {
    const { id, unreported } = known
    known.unreported = undefined
    if (!known.isListed || unreported === undefined) return
    const { connections, ...counts } = unreported
    const egress = known.egress && { egress: { ...known.egress, connections } }
    this.#reports.push({ id, route, ...counts, ...egress })
  }

  /** Simulates up to `most` entries, one of each port in turn. */
  #simulateWaiting(most: number, ports?: ReadonlySet<string>): void {
    let left = most
    // The iteration also visits the ports that are added again.
    for (const [port, queue] of this.#waiting) {
      const [known] = queue
      if (ports?.has(port) === false || known === undefined) continue
      if (left-- === 0) return
      this.#simulateRequest(ipProto(known.first), tpDst(known.first), known)
      this.#simulateAndReport(known)
    }
  }

  /**
   * Simulates the waiting request to which a packet for `port` may be the reply, and returns whether there is one. Only
   * that shows a translated request as its server receives it.
   */
  #simulateRequest(protocol: number, port: number, reply?: Known): boolean {
    const request = this.#unsimulated.get(clientOf(protocol, port))
    if (request === undefined || this.#waiting.get(request.from)?.has(request) !== true)
      return false
    if (reply !== undefined && byCreation(request, reply) >= 0) return false
    this.#simulateAndReport(request)
    return true
  }

  #leaveUnsimulated(known: Known): void {
    const client = clientOf(ipProto(known.first), tpSrc(known.first))
    if (this.#unsimulated.get(client) === known) this.#unsimulated.delete(client)
  }

  /** Simulates a waiting entry. The other entries of its port then have their turn after those of all other ports. */
  #simulateAndReport(known: Known): void {
    const queue = this.#waiting.get(known.from)
    this.#waiting.delete(known.from)
    queue?.delete(known)
    if (queue !== undefined && queue.size > 0) this.#waiting.set(known.from, queue)
    this.#leaveUnsimulated(known)
    const { isUnsettled, isListed, unreported } = known
    const route = this.#simulate(known)
    // The sensor takes a connection from the port of a denied attempt for a retransmission.
    if (isUnsettled && !isListed && unreported) unreported.connections ||= 1
    known.egress = route && this.#recorded.has(route.from) ? egressOf(route) : undefined
    this.#report(known, route)
  }

  #add({ id, first, generation, ageMs, isOverflow }: SeenTraffic): Known {
    const { topology, now } = this.#dependencies
    const replaced = this.#known.get(id)
    if (replaced !== undefined) this.#forget(id, replaced)
    const known: Known = {
      id: this.#nextId++,
      from: topology.ingressOf(first)?.id ?? '',
      first,
      generation,
      firstMs: now() - ageMs,
      packets: 0,
      connections: 0,
      unreported: undefined,
      egress: undefined,
      simulatedMs: -1,
      isListed: false,
      isUnsettled: false,
    }
    // The turn of a reply may come before that of its request.
    const sent = tupleOf(first)
    if (!isOverflow && !this.#openers.isReply(known, sent))
      this.#openers.set(known, [sent, ...expectedAtMembers(topology, sent)])
    if (!isOverflow && sent.protocol !== protoTcp)
      this.#unsimulated.set(clientOf(sent.protocol, tpSrc(first)), known)
    this.#known.set(id, known)
    for (const [oldId, old] of this.#known) {
      if (this.#known.size <= limits.known) break
      this.#forget(oldId, old)
    }
    return known
  }

  #forget(id: string, known: Known): void {
    this.#known.delete(id)
    this.#muted.delete(id)
    this.#openers.delete(known)
    this.#leaveUnsimulated(known)
    const queue = this.#waiting.get(known.from)
    if (queue?.delete(known) === true) this.noteLoss(known.from)
    if (queue?.size === 0) this.#waiting.delete(known.from)
  }

  #simulate(known: Known): ConnectionRoute | undefined {
    const { first: key, unreported: { packets = 0, lastMs = 0 } = {} } = known
    const { topology, denials, now, withTranslations, withTunnel } = this.#dependencies
    const nowMs = now()
    const isFirst = known.simulatedMs < 0
    known.simulatedMs = nowMs
    known.isListed = false
    known.isUnsettled = false
    const sent = tupleOf(key)
    if (isStateKey(key) || this.#openers.isReply(known, sent)) {
      this.#openers.delete(known)
      return undefined
    }
    const from = topology.ingressOf(key)?.id ?? ''
    const frame = composeFrame(key)
    // The vport of the sender has gone, so the connection cannot be simulated any more.
    const isMissed = this.#observed.size > 0 || this.#recorded.has(known.from)
    if (isFirst && from === '' && tunnelId(key) === 0 && isMissed) this.noteLoss(known.from)
    // The number of the vport may belong to another port by now.
    if (known.from !== '' && from !== known.from) return undefined
    const walk = (isReply: boolean): Simulation => {
      const sim = tracingSimulation(frame)
      sim.isTrackedReply = () => isReply
      simulate(topology, key, sim)
      return sim
    }
    return withTranslations(key, () => {
      // NAT changes a reply, so only the delivered packet is the reverse of its request.
      const delivered =
        sent.protocol === protoTcp ? undefined : traceOneWay(topology, from, walk(true)).delivered
      if (delivered !== undefined && this.#openers.isReply(known, tupleOf(delivered.key))) {
        this.#openers.delete(known)
        return undefined
      }
      const request = walk(false)
      const trip = completeRoundTrip(topology, from, request, nowMs)
      this.#openers.set(known, [sent, ...receivedBy(topology, sent, trip)])
      // The agent itself sees and records each packet that no flow can match, and each that it rejects.
      const isObserved = request.isObserved && !request.context.unkeyed
      const isDropped = trip.there.reasonCode === 'not-a-reply' && request.rejection === undefined
      if ((isObserved || isDropped) && sent.protocol !== protoTcp)
        known.isUnsettled = denials.noteUncounted(key, request, packets, Math.floor(lastMs))
      const isEcho = trip.there.reasonCode === 'echo-request'
      known.isListed = trip.receiver !== undefined || isEcho
      known.isUnsettled ||= !known.isListed && this.#recorded.has(from)
      if (!known.isListed) return undefined
      const isInspected = request.inspection?.sender === 'client'
      const route = {
        from,
        sent,
        trip: withTunnel(from, trip),
        ...(isInspected && { isInspected }),
      }
      return request.isObserved ? { ...route, isObserved: true } : route
    })
  }
}

/** Identifies a client by its port, which NAT usually preserves. */
const clientOf = (protocol: number, port: number) => (protocol << 16) | port

function egressOf({ trip, ...route }: ConnectionRoute): Omit<Egress, 'connections'> {
  return { ...route, receiver: trip.receiver ?? '' }
}

const none: readonly Connection[] = []

/**
 * Recording of the connections that this host's datapath forwards. The datapath's sensor shows who sends to whom.
 * The first packet of each entry is simulated once more, to find its receiver and to recognize replies. Packets
 * that this host denies are left to denials.ts, which counts the real drops.
 */

import type { SeenTraffic, Sensor } from '../../datapath/datapath.ts'
import { composeFrame } from '../../packet/compose.ts'
import { protoIcmp, protoIcmpv6, protoTcp } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { inPort, tunnelId } from '../../packet/key-fields.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { simulate } from '../../simulator/simulate.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import type { Change } from '../../topology/store/store.ts'
import { isStateKey } from '../sync/link.ts'
import type { Denial, Denials } from './denials.ts'
import { type Tuple, traceOneWay, tupleOf } from './one-way.ts'
import { completeRoundTrip, type RoundTrip } from './round-trip.ts'
import { tracingSimulation } from './trace.ts'

/** The limits of recording. */
export const limits = {
  /** The number of entries that are remembered. The longest-idle one is evicted first. */
  known: 16_384,
  /** The number of entries that are simulated, and that are read, in one step. New packets wait meanwhile. */
  simulations: 32,
  reads: 1_024,
  /** The number of new entries per port and period. A scan must not hide the connections of other ports. */
  perPort: 512,
  periodMs: 10_000,
  /** The time for which the record counts as incomplete after an entry was skipped. */
  incompleteMs: 300_000,
  reportMs: 1_000,
  /** The number of pool members whose replies are recognized without the state of their connection. */
  members: 64,
  /** The number of steps before an observed container changes. They suffice for `perPort` entries. */
  finalSteps: 16,
  /** The precision of the times of denials. */
  clockSkewMs: 50,
} as const

/** The packets that a client has sent to one port of a server since the last report. */
export interface Connection {
  /** Identifies the connection in later reports. */
  readonly id: number
  /** Present in the first report, and after a change of the topology. */
  readonly route?: ConnectionRoute | undefined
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

/** The dependencies of recording. */
export interface TrafficDependencies {
  readonly sensor: Sensor | undefined
  readonly topology: VirtualTopology
  readonly denials: Pick<Denials, 'noteUncounted'>
  readonly now: () => number
  /** Runs `work` with flow state for the connection that the datapath has translated for a frame. */
  readonly withTranslations: <T>(frame: Uint8Array, work: () => T) => T
  /** Adds the state of the tunnel that a round trip uses. */
  readonly withTunnel: (from: string, trip: RoundTrip) => RoundTrip
}

interface Known {
  readonly id: number
  /** The `nameOf` of its requests, as sent and as each possible server receives them. */
  names: readonly string[]
  readonly firstMs: number
  packets: number
  /** The time of the last simulation, and whether it found a connection that this host forwards. */
  simulatedMs: number
  isListed: boolean
  /** Whether its packets are denials that no flow counts. Each report of them needs a simulation. */
  isUncounted: boolean
}

/** The connections that the sensor has seen. */
export class Traffic {
  readonly #dependencies: TrafficDependencies
  /** The entries by sensor id, the most recently active last. */
  readonly #known = new Map<string, Known>()
  /** The entries that opened a connection, by `nameOf`. */
  readonly #openers = new Map<string, Known>()
  /** The ids whose later packets the sensor will not announce, each with the time at which that ends. */
  readonly #muted = new Map<string, number>()
  readonly #perPort = new Map<string, number>()
  /** The ids of the endpoints in observe mode. */
  readonly #observed = new Set<string>()
  #reports: Connection[] = []
  #nextId = 0
  #changedMs = 0
  #periodEndMs = 0
  #skippedMs = Number.NEGATIVE_INFINITY
  #nextReportMs = 0
  #simulations = 0

  constructor(dependencies: TrafficDependencies) {
    this.#dependencies = dependencies
  }

  /** Whether connections may be missing from the recent reports. */
  get isIncomplete(): boolean {
    const { sensor, now } = this.#dependencies
    return sensor === undefined || now() - this.#skippedMs < limits.incompleteMs
  }

  /** The time since an entry was last skipped. It is 0 without a sensor, and infinite if none was skipped. */
  get completeMs(): number {
    return this.#dependencies.sensor === undefined ? 0 : this.#dependencies.now() - this.#skippedMs
  }

  /** Takes over the entries of the previous agent, which has reported all but the queued ones. */
  adopt(): void {
    const { sensor } = this.#dependencies
    for (let left = limits.known; left > 0; left--) {
      const id = sensor?.takeChanged()
      if (id === undefined) break
      this.#muted.set(id, 0)
    }
    const entries = [...(sensor?.list() ?? [])].sort((a, b) => b.ageMs - a.ageMs)
    for (const seen of entries) {
      const known = this.#add(seen)
      // The number of unreported packets is unknown, but a queued entry has at least one.
      known.packets = seen.packets - Number(this.#muted.has(seen.id))
      if (!this.#isReply(known, tupleOf(seen.first))) this.#setNames(known, [tupleOf(seen.first)])
    }
  }

  /** Follows the containers that are in observe mode. Call it for every batch, after `prepareChange`. */
  follow(changes: readonly Change[]): void {
    for (const { kind, id, value } of changes)
      if (kind === 'endpoint' && value?.policy?.observes === true) this.#observed.add(id)
      else if (kind === 'endpoint') this.#observed.delete(id)
  }

  /** Reads new entries while their ports and rules still exist. Call it before the topology changes. */
  prepareChange(changes: readonly Change[]): void {
    // A suggestion must have all connections of a short-lived container.
    if (!changes.some(({ kind, id }) => kind === 'endpoint' && this.#observed.has(id))) this.step()
    else if (this.#catchUp(true)) this.#skippedMs = this.#dependencies.now()
    this.#changedMs = this.#dependencies.now()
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

  /** Reads a bounded number of changed entries. `isAll` includes those that are not due. Returns whether more wait. */
  step(isAll = false): boolean {
    const { sensor, now } = this.#dependencies
    if (sensor === undefined) return false
    const nowMs = now()
    if (nowMs >= this.#periodEndMs) {
      this.#perPort.clear()
      this.#periodEndMs = nowMs + limits.periodMs
    }
    this.#simulations = 0
    const hasRoom = (reads: number) =>
      reads < limits.reads && this.#simulations < limits.simulations
    let reads = 0
    for (; hasRoom(reads); reads++) {
      const id = sensor.takeChanged()
      if (id === undefined) break
      this.#muted.delete(id)
      if (this.#read(sensor.read(id), nowMs)) this.#muted.set(id, nowMs + sensor.requeueMs)
    }
    for (const [id, endMs] of this.#muted) {
      if (!hasRoom(reads)) return true
      if (endMs > nowMs && !isAll) break
      if (endMs <= nowMs) this.#muted.delete(id)
      // A query reads every entry, so only simulations can make it stop early.
      if (!isAll) reads++
      this.#read(sensor.read(id), nowMs)
    }
    return !hasRoom(reads)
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

  /** Returns a denial from the side that opened its connection. */
  asRequest(denial: Denial): Denial {
    const { from, to, src, dst, protocol, port, srcPort } = denial
    const request = reversed({ protocol, src, dst, srcPort, dstPort: port })
    const opener = hasTwoDirections(request) ? this.#openers.get(nameOf(request)) : undefined
    const isLater = opener !== undefined && opener.firstMs <= denial.lastMs + limits.clockSkewMs
    if (!isLater && !denial.isSynAck) return denial
    return {
      ...denial,
      from: to,
      to: from,
      src: dst,
      dst: src,
      port: srcPort,
      srcPort: port,
      isReply: true,
    }
  }

  /** Reports the new packets of an entry. Returns false if the entry is gone or is skipped. */
  #read(seen: SeenTraffic | undefined, nowMs: number): boolean {
    if (seen === undefined) return false
    const before = this.#known.get(seen.id)
    // The kernel may have evicted the entry and created it again.
    const isSame = before !== undefined && before.packets <= seen.packets
    if (!isSame && !this.#admits(seen, nowMs)) return false
    const known = isSame ? before : this.#add(seen)
    const packets = seen.packets - known.packets
    if (packets === 0) return true
    this.#known.delete(seen.id)
    this.#known.set(seen.id, known)
    const lastMs = nowMs - seen.idleMs
    const firstMs = known.packets === 0 ? known.firstMs : lastMs
    known.packets = seen.packets
    // Packets from before a change keep the earlier verdict.
    const isChanged = known.simulatedMs <= this.#changedMs && this.#changedMs < lastMs
    const isStale = known.simulatedMs < 0 || known.isUncounted || isChanged
    const route = isStale
      ? this.#simulate(known, seen.first, packets, Math.floor(lastMs))
      : undefined
    if (known.isListed) this.#reports.push({ id: known.id, route, packets, firstMs, lastMs })
    return true
  }

  #admits({ first, idleMs }: SeenTraffic, nowMs: number): boolean {
    const place = `${inPort(first)} ${tunnelId(first)}`
    const count = (this.#perPort.get(place) ?? 0) + 1
    this.#perPort.set(place, count)
    // After such a delay, the kernel's queue may have overflowed.
    if (count > limits.perPort || idleMs > limits.periodMs) this.#skippedMs = nowMs
    return count <= limits.perPort
  }

  #add({ id, ageMs }: SeenTraffic): Known {
    const firstMs = this.#dependencies.now() - ageMs
    const known = {
      id: this.#nextId++,
      names: [],
      firstMs,
      packets: 0,
      simulatedMs: -1,
      isListed: false,
      isUncounted: false,
    }
    this.#known.set(id, known)
    for (const [oldId, old] of this.#known) {
      if (this.#known.size <= limits.known) break
      this.#known.delete(oldId)
      this.#muted.delete(oldId)
      this.#setNames(old, [])
    }
    return known
  }

  #simulate(
    known: Known,
    key: FlowKey,
    packets: number,
    lastMs: number,
  ): ConnectionRoute | undefined {
    const { topology, denials, now, withTranslations, withTunnel } = this.#dependencies
    const nowMs = now()
    const isFirst = known.simulatedMs < 0
    this.#simulations++
    known.simulatedMs = nowMs
    known.isListed = false
    known.isUncounted = false
    const sent = tupleOf(key)
    if (isStateKey(key) || this.#isReply(known, sent)) return undefined
    const from = topology.ingressOf(key)?.id ?? ''
    const frame = composeFrame(key)
    // The vport of the sender has gone, so the connection cannot be simulated any more.
    if (isFirst && from === '' && tunnelId(key) === 0 && this.#observed.size > 0)
      this.#skippedMs = nowMs
    const walk = (isReply: boolean): Simulation => {
      const sim = tracingSimulation(frame)
      sim.isTrackedReply = () => isReply
      simulate(topology, key, sim)
      return sim
    }
    return withTranslations(frame, () => {
      // NAT changes a reply, so only the delivered packet is the reverse of its request.
      const delivered =
        sent.protocol === protoTcp ? undefined : traceOneWay(topology, from, walk(true)).delivered
      if (delivered !== undefined && this.#isReply(known, tupleOf(delivered.key))) return undefined
      const request = walk(false)
      const trip = completeRoundTrip(topology, from, request, nowMs)
      this.#setNames(known, [sent, ...receivedBy(topology, sent, trip)])
      // The agent itself sees and records each packet that no flow can match.
      const isObserved = request.isObserved && !request.context.unkeyed
      if ((isObserved || trip.there.reasonCode === 'not-a-reply') && sent.protocol !== protoTcp)
        known.isUncounted = denials.noteUncounted(key, request, packets, lastMs)
      const isEcho = trip.there.reasonCode === 'echo-request'
      known.isListed = trip.receiver !== undefined || isEcho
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

  /** Registers the requests of an entry. The earliest entry keeps a request that several have in common. */
  #setNames(known: Known, requests: readonly Tuple[]): void {
    for (const name of known.names)
      if (this.#openers.get(name) === known) this.#openers.delete(name)
    known.names = requests.map(nameOf)
    for (const name of known.names) if (!this.#openers.has(name)) this.#openers.set(name, known)
  }

  /** Only a request creates a TCP or ICMP entry. With other protocols, the earlier side is the client. */
  #isReply(known: Known, tuple: Tuple): boolean {
    if (tuple.protocol === protoTcp || !hasTwoDirections(tuple)) return false
    const opener = this.#openers.get(nameOf(reversed(tuple)))
    return opener !== undefined && opener.id < known.id
  }
}

/** Returns a request as its server receives it. A balanced request can reach any member of the pool. */
function receivedBy(
  { balancers }: VirtualTopology,
  sent: Tuple,
  { there, ...trip }: RoundTrip,
): readonly Tuple[] {
  // If the sampled member denies the request, the last translation still shows the source that the others see.
  const translated = there.typedSteps.findLast((one) => one.code === 'add-connection')?.reply.dst
  const received = trip.received ?? { ...sent, src: translated ?? sent.src }
  const step = there.typedSteps.find(
    (one) => one.code === 'balance-new' || one.code === 'balance-existing',
  )
  const vip =
    step &&
    [...balancers.vips()].find(({ members }) => members.some(({ id }) => id === step.member))
  const members = (vip?.members ?? []).slice(0, limits.members)
  return [
    received,
    ...members.map(({ addressText, port }) => ({
      ...received,
      dst: addressText,
      dstPort: port || received.dstPort,
    })),
  ]
}

function hasTwoDirections({ protocol }: Tuple): boolean {
  return protocol !== protoIcmp && protocol !== protoIcmpv6
}

function nameOf({ protocol, src, dst, dstPort }: Tuple): string {
  return `${protocol} ${src} ${dst} ${dstPort}`
}

function reversed({ protocol, src, dst, srcPort, dstPort }: Tuple): Tuple {
  return { protocol, src: dst, dst: src, srcPort: dstPort, dstPort: srcPort }
}

const none: readonly Connection[] = []

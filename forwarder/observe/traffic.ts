/**
 * Recording of the connections that this host's datapath forwards. The datapath's sensor shows the requests of
 * each client. One packet of each entry is simulated once more, to find its receiver and its verdict. Packets
 * that this host denies are left to denials.ts, which counts the real drops.
 *
 * A scan must not hide the connections of other ports. The sensor therefore has a quota for each container, the
 * ports take turns in the simulations, and a loss is noted for the port that has it.
 *
 * Every entry is in `#known`. `#waiting` and `#byDestination` only index it, and `#unlink` removes an entry from both.
 *
 *   sensor ──▶ reported ── packets that need a verdict ──▶ waiting ── evicted or replaced ──▶ loss
 *               │  ▲  ▲                                       │
 *               │  │  └────────────── simulated ──────────────┘
 *               ├──┘ packets under the last verdict
 *               └── evicted, or its container was removed ──▶ forgotten
 *
 * In either state, an entry is also in `#muted` while the sensor will not announce it. `step` reads it afterwards.
 */

import type { SeenTraffic, Sensor } from '../../datapath/datapath.ts'
import { protoTcp } from '../../packet/extract.ts'
import { ipProto, isEthDstMulticast, tunnelId } from '../../packet/key-fields.ts'
import type { Problem } from '../../problems/index.ts'
import { assertInvariant } from '../../runtime/invariant.ts'
import { Offenders } from '../../runtime/offenders.ts'
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'
import type { Change } from '../../topology/store/store.ts'
import { contains } from '../../values/lookup.ts'
import type { Denials } from './denials.ts'
import { tupleOf } from './one-way.ts'
import type { Points } from './points.ts'
import type { ConnectionRoute, Forwarded, Loss, SentMulticast } from './report.ts'
import { findRoute, type RouteDependencies } from './route.ts'

/** The limits of recording. */
export const limits = {
  /** The number of entries that are remembered. The longest-idle one is evicted first. */
  known: 16_384,
  /** The number of routes that the reader of the reports must remember. No report names a forgotten entry. */
  routes: 20_480,
  /** The number of entries that are simulated, and that are read, in one step. New packets wait meanwhile. */
  simulations: 32,
  reads: 1_024,
  /** The time after the eviction of a recent entry for which a new datagram may be the reply to a lost request. */
  evictionMs: 30_000,
  reportMs: 1_000,
  /** The number of steps before a container with a policy changes. They suffice for the sensor's quota. */
  finalSteps: 16,
  /** The time for which the entries of a removed container stay, so that its last denials find their requests. */
  departedMs: 10_000,
} as const

/** The dependencies of recording. */
export interface TrafficDependencies extends RouteDependencies {
  readonly sensor: Sensor | undefined
  readonly points: Pick<Points, 'portsAt' | 'unwatched'>
  readonly denials: Pick<Denials, 'noteSensed' | 'catchUp' | 'takeLosses'>
}

/** The time between two changes of the topology, or of the state of a tunnel. */
interface Period {
  endMs: number
}

const ended: Readonly<Period> = { endMs: Number.NEGATIVE_INFINITY }

interface Known {
  readonly id: number
  /** The ingress port, or empty. */
  readonly from: string
  /** The id of the newest entry at the time of the last report. */
  newestId: number
  /** The last reading. */
  seen: SeenTraffic
  unreported: { packets: number; connections: number; firstMs: number; lastMs: number } | undefined
  /** The period of the last simulation, and whether it found a connection that this host forwards. */
  period: Readonly<Period> | undefined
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
  /** The entries of the containers with a policy, by `destinationOf`. */
  readonly #byDestination = new Map<string, Set<Known>>()
  /** The ids whose later packets the sensor will not announce, each with the time at which that ends. */
  readonly #muted = new Map<string, number>()
  /** The entries that wait for a simulation, by `from`. The port whose turn is next comes first. */
  readonly #waiting = new Map<string, Set<Known>>()
  /** The ids of the endpoints that have a policy, and of those in observe mode. */
  readonly #recorded = new Set<string>()
  readonly #observed = new Set<string>()
  /** The removed endpoints whose entries still exist, oldest first, with the time of their removal. */
  readonly #departed = new Map<string, number>()
  readonly #losses = new Map<string, Loss>()
  /** The vports without a sensor whose loss was noted. */
  readonly #unsensed = new Set<number>()
  readonly #overQuota = new Offenders<string>()
  #reports: Forwarded[] = []
  readonly #multicasts: SentMulticast[] = []
  #nextId = 0
  #period: Period = { endMs: Number.POSITIVE_INFINITY }
  #evictedMs = Number.NEGATIVE_INFINITY
  #nextReportMs = 0
  /** The number of ids taken since the sensor's queue was last empty, and the time of that. */
  #taken = 0
  #emptyMs = 0

  constructor(dependencies: TrafficDependencies) {
    this.#dependencies = dependencies
  }

  /** The ports that have recently exceeded their quota in the sensor. */
  get problems(): readonly Problem[] {
    const ports = this.#overQuota.list(this.#dependencies.now())
    return ports.length === 0 ? [] : [{ code: 'sensor-limit', ports }]
  }

  /** Takes over the entries of the previous agent, which has reported all but the queued ones. */
  adopt(): void {
    const { sensor, denials, now } = this.#dependencies
    // The upcalls that were lost so far belong to the time without an agent, which has its own gap.
    denials.takeLosses()
    for (let left = limits.known; left > 0; left--) {
      const id = sensor?.takeChanged()
      if (id === undefined) break
      this.#muted.set(id, 0)
    }
    const entries = [...(sensor?.list() ?? [])]
    const requeueMs = sensor?.requeueMs ?? 0
    // The number of unreported packets is unknown, but a queued entry has at least one.
    for (const seen of entries)
      this.#add({ ...seen, packets: seen.packets - Number(this.#muted.has(seen.id)) })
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
    else if (this.#catchUp(true)) for (const port of this.#waiting.keys()) this.noteLoss(port)
    this.expireVerdicts()
  }

  /** Makes the next packets of every entry need a new simulation. */
  expireVerdicts(): void {
    this.#period.endMs = this.#dependencies.now()
    this.#period = { endMs: Number.POSITIVE_INFINITY }
  }

  /** Judges the packets so far to some addresses, before a lookup or an expiry changes the verdict of later ones. */
  prepareResolved(addresses: readonly ResolvedAddress[]): void {
    const { sensor } = this.#dependencies
    if (sensor === undefined) return
    this.#readChanged(sensor, limits.reads)
    let left: number = limits.simulations
    for (const { port, address } of addresses)
      for (const known of this.#byDestination.get(`${port} ${address}`) ?? []) {
        if (left-- > 0) {
          this.#read(sensor.read(known.seen.id))
          if (this.#waiting.get(port)?.has(known) === true) this.#simulateAndReport(known)
        }
        known.period &&= ended
      }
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
      this.#noteUnsensed(sensor, true)
      this.#readChanged(sensor, sensor.capacity.changed + 1)
      for (const id of this.#muted.keys())
        if (contains(ports, this.#known.get(id)?.from)) this.#read(sensor.read(id))
      this.#simulateWaiting(steps * limits.simulations, ports)
    }
    denials.catchUp(ports, now())
    this.checkDenials()
    return [...ports].some((port) => this.#waiting.has(port))
  }

  /** Notes the ports whose denials may have been missed. */
  checkDenials(): void {
    for (const port of this.#dependencies.denials.takeLosses()) this.noteLoss(port, 'denials')
  }

  /** Returns and clears the losses. */
  takeLosses(): readonly Loss[] {
    if (this.#losses.size === 0) return none
    const losses = [...this.#losses.values()]
    this.#losses.clear()
    return losses
  }

  /** Returns and clears the multicasts. The sensor announces each at most once in `requeueMs`. */
  takeMulticasts(): readonly SentMulticast[] {
    return this.#multicasts.length === 0 ? none : this.#multicasts.splice(0)
  }

  /** Notes that some traffic of a port was not recorded. */
  noteLoss(port: string, of: Loss['of'] = 'sent'): void {
    this.#losses.set(`${of} ${port}`, { port, of })
  }

  /** Notes the ports that have no sensor. Their loss lasts, so it is repeated only `forQuery`. */
  #noteUnsensed({ unsensed }: Sensor, forQuery: boolean): void {
    if (unsensed === undefined) return
    for (const vport of this.#unsensed)
      if (forQuery || !unsensed.has(vport)) this.#unsensed.delete(vport)
    if (unsensed.size === this.#unsensed.size) return
    const noted = new Set(this.#unsensed)
    for (const vport of unsensed) this.#unsensed.add(vport)
    for (const { id: port, vport } of this.#dependencies.topology.ports.values())
      if (unsensed.has(vport) && !noted.has(vport))
        this.#losses.set(`unsensed ${port}`, { port, of: 'sent', isUnsensed: true })
  }

  /** Notes the loss of an entry's packets for the container that it belongs to. */
  #lose({ from, seen: { place, isOutbound, sample } }: Known): void {
    const ports =
      isOutbound && from !== ''
        ? [from]
        : this.#dependencies.points.portsAt(place, tupleOf(sample).dst)
    for (const port of ports) this.noteLoss(port, isOutbound ? 'sent' : 'received')
  }

  /** Reads a bounded number of changed entries. `isAll` includes those that are not due. Returns whether more wait. */
  step(isAll = false): boolean {
    const { sensor, now } = this.#dependencies
    if (sensor === undefined) return false
    const nowMs = now()
    this.#forgetDeparted(sensor, nowMs)
    const indexed = Math.max(this.#waiting.size, this.#byDestination.size)
    assertInvariant(indexed <= this.#known.size, 'a forgotten sensor entry leaves its indexes')
    for (const port of this.#dependencies.points.unwatched) this.noteLoss(port)
    this.#noteUnsensed(sensor, isAll)
    let reads = this.#readChanged(sensor, limits.reads)
    for (const [id, endMs] of this.#muted) {
      if (reads >= limits.reads || (endMs > nowMs && !isAll)) break
      if (endMs <= nowMs) this.#muted.delete(id)
      // A query reads every entry.
      if (!isAll) reads++
      const seen = sensor.read(id)
      if (seen === undefined) this.#loseAll()
      else this.#read(seen)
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
        this.#known.get(id)?.seen.packets !== packets ||
        this.#known.get(id)?.seen.generation !== generation,
    )
    // The kernel's LRU map starts to evict before it is full.
    const created = changed.filter(({ ageMs }) => ageMs <= nowMs - this.#emptyMs).length
    if (created >= sensor.capacity.entries / 2) this.#loseAll()
    for (const seen of changed) this.#readQueued(seen, sensor.requeueMs)
  }

  /** An entry was evicted before it was read, and its port is unknown. It takes the quotas of many ports at once. */
  #loseAll(): void {
    this.#evictedMs = this.#dependencies.now()
    this.noteLoss('')
  }

  #readQueued(seen: SeenTraffic, requeueMs: number): void {
    this.#read(seen)
    this.#muted.delete(seen.id)
    // The entry may have been queued after the caller began to read.
    this.#muted.set(seen.id, this.#dependencies.now() + requeueMs)
  }

  /** Returns the reports since the last call. Unless `isDue` is set, it does so at most once a second. */
  take(isDue = false): readonly Forwarded[] {
    if (this.#reports.length === 0) return none
    const nowMs = this.#dependencies.now()
    if (nowMs < this.#nextReportMs && !isDue) return none
    this.#nextReportMs = nowMs + limits.reportMs
    const reports = this.#reports
    this.#reports = []
    return reports
  }

  /** Reports the new packets of an entry, or queues them for a simulation. */
  #read(seen: SeenTraffic | undefined): void {
    if (seen === undefined || seen.packets === 0) return
    const known = this.#knownOf(seen)
    const before = known.seen
    // The counts can be too low for a moment.
    if (seen.packets <= before.packets || ((seen.connections - before.connections) | 0) < 0) return
    known.seen = seen
    this.#known.delete(seen.id)
    this.#known.set(seen.id, known)
    const { topology, now } = this.#dependencies
    const lastMs = now() - seen.idleMs
    if (seen.kind === 'overflow') {
      // Packets from outside have no sender that the operator could stop.
      if (
        topology.ports.get(known.from)?.kind === 'bridge' &&
        seen.connections !== before.connections
      )
        this.#overQuota.note(known.from, lastMs)
      this.#lose(known)
      return
    }
    if (isEthDstMulticast(seen.sample)) {
      this.#multicasts.push({ from: known.from, sent: tupleOf(seen.sample) })
      return
    }
    const firstMs = before.packets === 0 ? now() - seen.ageMs : lastMs
    const unreported = known.unreported ?? { packets: 0, connections: 0, firstMs, lastMs }
    unreported.packets += seen.packets - before.packets
    unreported.connections += (seen.connections - before.connections) >>> 0
    unreported.lastMs = lastMs
    if (known.unreported !== undefined) return
    known.unreported = unreported
    const mayLackRoute = this.#nextId - known.newestId >= limits.routes - limits.known
    // Packets from before a change keep the earlier verdict.
    if (known.isUnsettled || mayLackRoute || (known.period ?? ended).endMs < lastMs)
      this.#waiting.set(known.from, (this.#waiting.get(known.from) ?? new Set()).add(known))
    else this.#report(known, undefined)
  }

  #knownOf(seen: SeenTraffic): Known {
    const known = this.#known.get(seen.id)
    if (known?.seen.generation !== seen.generation)
      return this.#add({ ...seen, packets: 0, connections: 0 })
    // A container that is reconnected with its old address continues its entries from another port.
    const from = this.#dependencies.topology.ingressOf(seen.sample)?.id ?? known.from
    const hasMoved =
      from !== known.from && this.#dependencies.topology.ports.get(known.from) === undefined
    return hasMoved && seen.packets > known.seen.packets
      ? this.#add({ ...known.seen, sample: seen.sample })
      : known
  }

  #report(known: Known, route: ConnectionRoute | undefined): void {
    const { id, unreported, seen } = known
    known.unreported = undefined
    known.newestId = this.#nextId
    if (!known.isListed || unreported === undefined) return
    const { isOutbound, isUnaccepted } = seen
    const side = isOutbound ? 'server' : 'client'
    const merged = seen.kind === 'merged' ? ({ side, peers: seen.peers } as const) : undefined
    this.#reports.push({ id, route, merged, ...unreported, ...(isUnaccepted && { isUnaccepted }) })
  }

  /** Simulates up to `most` entries, one of each port in turn. */
  #simulateWaiting(most: number, ports?: ReadonlySet<string>): void {
    let left = most
    // The iteration also visits the ports that are added again.
    for (const [port, queue] of this.#waiting) {
      const [known] = queue
      if (ports?.has(port) === false || known === undefined) continue
      if (left-- === 0) return
      this.#simulateAndReport(known)
    }
  }

  /** Simulates a waiting entry. The other entries of its port then have their turn after those of all other ports. */
  #simulateAndReport(known: Known): void {
    const queue = this.#waiting.get(known.from)
    this.#waiting.delete(known.from)
    queue?.delete(known)
    if (queue !== undefined && queue.size > 0) this.#waiting.set(known.from, queue)
    const { isUnsettled, isListed, unreported, seen, period } = known
    const { sensor, now } = this.#dependencies
    const isDatagram = ipProto(seen.sample) !== protoTcp
    if (isDatagram && period === undefined && now() - this.#evictedMs < limits.evictionMs) {
      this.#lose(known)
      this.#forget(seen.id, known)
      sensor?.remove(seen.id)
      return
    }
    const route = this.#simulate(known)
    // The sensor takes a connection from the port of a denied attempt for a retransmission.
    if (isUnsettled && !isListed && unreported && !isDatagram) unreported.connections ||= 1
    this.#report(known, route)
  }

  /** Adds an entry whose counters have been reported. */
  #add(seen: SeenTraffic): Known {
    const replaced = this.#known.get(seen.id)
    if (replaced !== undefined) this.#unlink(replaced)
    const known: Known = {
      newestId: this.#nextId,
      id: this.#nextId++,
      from: this.#dependencies.topology.ingressOf(seen.sample)?.id ?? '',
      seen,
      unreported: undefined,
      period: undefined,
      isListed: false,
      isUnsettled: false,
    }
    this.#known.set(seen.id, known)
    if (seen.kind === 'single' && this.#recorded.has(known.from)) {
      const destination = destinationOf(known)
      this.#byDestination.set(
        destination,
        (this.#byDestination.get(destination) ?? new Set()).add(known),
      )
    }
    for (const [oldId, old] of this.#known) {
      if (this.#known.size <= limits.known) break
      this.#forget(oldId, old)
    }
    return known
  }

  #forget(id: string, known: Known): void {
    this.#known.delete(id)
    this.#muted.delete(id)
    this.#unlink(known)
  }

  #unlink(known: Known): void {
    removeFrom(this.#byDestination, destinationOf(known), known)
    if (removeFrom(this.#waiting, known.from, known)) this.#lose(known)
  }

  #simulate(known: Known): ConnectionRoute | undefined {
    const {
      seen,
      period,
      isListed: wasListed,
      unreported: { packets = 0, lastMs = 0 } = {},
    } = known
    assertInvariant(this.#known.get(seen.id) === known, 'only current sensor entries are simulated')
    const { sensor, topology, denials } = this.#dependencies
    const from = topology.ingressOf(seen.sample)?.id ?? ''
    known.period = this.#period
    // The vport of the sender has gone, so its last packets keep the earlier verdict.
    if (from === '' && tunnelId(seen.sample) === 0) {
      if (period === undefined) this.#lose(known)
      return undefined
    }
    const { route, unreported } = findRoute(this.#dependencies, from, seen.sample)
    known.isListed = route !== undefined
    known.isUnsettled = unreported !== undefined && ipProto(seen.sample) !== protoTcp
    if (unreported && known.isUnsettled)
      denials.noteSensed(seen.sample, unreported, packets, Math.floor(lastMs))
    if (route !== undefined) return route
    known.isUnsettled ||= this.#recorded.has(from)
    // Denied peers must not use up the entries of a port that admits only a few.
    sensor?.unmerge(seen.id)
    // Allowed peers may be among the denied ones, and only an earlier line would cover them.
    if (seen.kind === 'merged' && !wasListed) this.#lose(known)
    return undefined
  }
}

function destinationOf({ from, seen }: Known): string {
  return `${from} ${tupleOf(seen.sample).dst}`
}

/** Removes an entry from one of several sets, and returns whether it was there. */
function removeFrom(sets: Map<string, Set<Known>>, name: string, known: Known): boolean {
  const set = sets.get(name)
  const wasThere = set?.delete(known) === true
  if (set?.size === 0) sets.delete(name)
  return wasThere
}

const none: readonly never[] = []

/**
 * The forwarder of one host. It receives upcalls, simulates them, installs flows and sends the packets. It is
 * synchronous, and depends only on the datapath and the clock that it is given.
 *
 *  store ──apply──▶ topology ──tags──▶ flow table ──remove──▶ datapath
 *  datapath ──round──▶ simulate ──▶ effects, flow, packet ──▶ datapath
 */

import createDebug from 'debug'
import type { Datapath, InstalledFlow, Upcall } from '../datapath/datapath.ts'
import { MalformedError } from '../packet/bytes.ts'
import type { FlowKey } from '../packet/flow-key.ts'
import { formatProblem } from '../problems/index.ts'
import type { OwnServers } from '../simulator/compile/dns-client.ts'
import type { ResolvedAddress } from '../simulator/compile/port-policy.ts'
import { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import { natSharesTag, type Tag } from '../simulator/table/tag.ts'
import { Simulation } from '../simulator/walk/simulation.ts'
import type { ChangeBatch } from '../topology/store/store.ts'
import { adoptFlows, inheritPublished } from './adoption.ts'
import { Balancing } from './balance/balancing.ts'
import { Delivery } from './delivery.ts'
import { FlowInstaller } from './flow/installer.ts'
import { ResolvedUse } from './flow/resolved-use.ts'
import { GratuitousArp } from './gratuitous-arp.ts'
import { type HealthCheckDependencies, HealthChecks, type MemberHealth } from './health.ts'
import { Learning } from './learning.ts'
import { LostUpcalls } from './lost-upcalls.ts'
import { Meters } from './meters.ts'
import type { Denial } from './observe/denials.ts'
import { handleLastUpcalls } from './observe/last-upcalls.ts'
import { Points } from './observe/points.ts'
import {
  otherHostOf,
  type RoundTrip,
  type RoundTripSettings,
  traceRoundTrip,
  withTemporaryState,
} from './observe/round-trip.ts'
import { packetAt, type TraceResult, tracePacket } from './observe/trace.ts'
import { Traffic } from './observe/traffic.ts'
import { Exhaustion } from './offload/exhaustion.ts'
import { Migration, limits as migrationLimits } from './offload/migration.ts'
import { placementKinds } from './offload/placement.ts'
import { PathProbes, promisesOf } from './path-probe.ts'
import { FlowPreparation } from './prepare/preparation.ts'
import { type SharedUpdate, Sharing } from './sharing.ts'
import { NatBlocks } from './snat/blocks.ts'
import type { ForwarderStatus } from './status.ts'
import { isStateKey, messageOf, StateLink } from './sync/link.ts'
import { type Remembered, recallState, statePages } from './sync/memory.ts'
import { StateSync } from './sync/sync.ts'
import { noDevices, type TunnelDevices, Tunnels } from './tunnels.ts'
import { UnknownVports } from './unknown-vports.ts'
import { Vports } from './vports.ts'

const log = createDebug('midonet:simulator')

/** The default flow limit and the timer intervals. */
export const limits = {
  flows: 65_000,
  tickMs: 250,
  /** The interval at which interfaces are checked and learned state is aged. */
  checkMs: 1_000,
} as const

/** The dependencies and settings of a forwarder. */
export interface ForwarderDependencies {
  readonly datapath: Datapath
  /** The id of this host. */
  readonly host: string
  /** A monotonic clock in milliseconds. */
  readonly now: () => number
  readonly flowLimit?: number
  /** The number of connections that the datapath tracks per port. */
  readonly portConnectionLimit?: number | undefined
  /** Creates tunnel interfaces, for datapaths that need them. */
  readonly tunnels?: TunnelDevices
  /** Receives a description of each port or tunnel that was restored. */
  readonly onRepair?: (what: string) => void
  /** A random 32-bit number that identifies this run of the agent. */
  readonly epoch: number
  /** Overrides of timers in milliseconds, for tests. */
  readonly timers?: {
    readonly flowIdle?: number
    readonly macIdle?: number
    readonly pathProbe?: number
  }
}

/** Connects the topology, the simulator, the flow table and the datapath. */
export class Forwarder {
  readonly topology: VirtualTopology
  readonly traffic: Traffic
  readonly resolvedUse: ResolvedUse
  readonly tls: Delivery['tls']
  readonly preparation: FlowPreparation
  readonly #datapath: Datapath
  readonly #now: () => number
  readonly #onRepair: ((what: string) => void) | undefined
  /** The start time of the current round, which all its packets share. 0 between rounds. */
  #roundMs = 0
  readonly #flows: FlowInstaller
  readonly #vports: Vports
  readonly #points: Points
  readonly #unknown: UnknownVports
  readonly #tunnels: Tunnels
  readonly #meters: Meters
  readonly #learning: Learning
  readonly #link: StateLink
  readonly #probes: PathProbes
  readonly #states: StateSync
  /** Undefined if the datapath has no connection tracking. */
  readonly #migration: Migration | undefined
  readonly #balancing: Balancing
  readonly #exhaustion = new Exhaustion()
  readonly #lost = new LostUpcalls()
  readonly #delivery: Delivery
  readonly #sharing: Sharing
  readonly #blocks: NatBlocks
  readonly #gratuitousArp: GratuitousArp
  #wasSharing = false
  readonly #healthDependencies: HealthCheckDependencies
  readonly #sim = new Simulation()
  readonly #health = new HealthChecks()
  #foundHealth: MemberHealth[] = []
  /** Whether the previous agent's flows have been adopted. */
  #isSettled = false
  #nextTickMs = 0
  #nextCheckMs = 0

  constructor(options: ForwarderDependencies) {
    const { datapath, host, flowLimit = limits.flows, tunnels = noDevices, timers } = options
    // Times are whole milliseconds, because V8 would box a fraction in every flow and connection.
    const now = (): number => (this.#roundMs === 0 ? Math.floor(options.now()) : this.#roundMs)
    const topology = new VirtualTopology(host)
    topology.zones.tracksPorts = datapath.capabilities.track
    topology.zones.checksFragments = datapath.capabilities.guard
    topology.zones.separatesOpening = datapath.kind === 'ovs'
    const flows = new FlowInstaller(datapath, now, flowLimit, timers?.flowIdle)
    this.resolvedUse = new ResolvedUse(datapath, topology, flows.table, now)
    flows.resolvedUse = this.resolvedUse
    // OpenStack waits for a VM's port to be reported as active, even on a single host.
    const listeners = () =>
      topology.peers.tunnelPaths.size + topology.vteps.size + Number(topology.servesVms)
    const sharing = new Sharing(host, () => listeners() > 0)
    const learning = new Learning({
      sharing,
      flows: flows.table,
      refresh: (flow) => flows.refresh(flow),
      resolve: (port, address) => this.#delivery.resolve(port, address),
      portOf: (id) => topology.ports.get(id),
      macIdleMs: timers?.macIdle,
    })
    this.topology = topology
    this.#sharing = sharing
    this.#blocks = new NatBlocks(topology, sharing, () => this.#states.isExpecting)
    this.#datapath = datapath
    this.#now = now
    this.#flows = flows
    this.#onRepair = options.onRepair
    this.#vports = new Vports(datapath, topology, sharing, options.onRepair)
    this.#points = new Points(datapath.sensor, topology)
    this.#vports.onChange = (id) => this.#points.update(id)
    this.#unknown = new UnknownVports(datapath, flows.table)
    this.#tunnels = new Tunnels(datapath, topology, tunnels, options.onRepair)
    this.#tunnels.onChange = () => this.#points.setTunnels(this.#tunnels.vports)
    this.#meters = new Meters(datapath, topology)
    this.#learning = learning
    this.#gratuitousArp = new GratuitousArp(topology)
    this.#migration = this.#createMigration(options.portConnectionLimit)
    this.#balancing = this.#createBalancing()
    this.#sim.admits = (sender) => this.#migration?.senders.admit(sender) ?? false
    this.preparation = this.#createPreparation()
    this.#link = new StateLink(datapath, topology.peers)
    this.#probes = new PathProbes({
      promises: () => promisesOf(topology),
      send: (to, message) => this.#link.send(to, message),
      found: (to, mtu) => this.#follow(topology.setProbedMtu(to, mtu)),
      silenceChanged: () => this.traffic.expireVerdicts(),
      restMs: timers?.pathProbe,
    })
    const states = this.#makeStates(options.epoch)
    this.#states = states
    this.#delivery = new Delivery({
      datapath,
      topology,
      flows,
      learning,
      states,
      points: this.#points,
      blocks: this.#blocks,
      sim: this.#sim,
      now,
      portLimit: options.portConnectionLimit ?? migrationLimits.ofPort,
    })
    this.traffic = this.#createTraffic()
    this.tls = this.#delivery.tls
    this.#healthDependencies = this.#createHealthDependencies()
  }

  #createHealthDependencies(): HealthCheckDependencies {
    const { topology } = this
    return {
      routers: topology.routers,
      isFirstHost: () => topology.isFirstHost,
      invalidate: (tags) => this.#flows.invalidate(tags),
      send: (port, frame) => this.#delivery.send(port, frame),
      resolve: (port, address) => this.#delivery.resolve(port, address),
    }
  }

  #makeStates(epoch: number): StateSync {
    return new StateSync({
      epoch,
      topology: this.topology,
      link: this.#link,
      now: this.#now,
      taken: (entry, { kind }) =>
        (kind === 'router' ? this.#balancing : this.#migration)?.take(entry),
      leaves: (port) => this.#migration?.leave(port),
      follow: (changed) => this.#delivery.invalidate(changed),
      settled: () => this.#delivery.retryAwaiting(),
    })
  }

  #createPreparation(): FlowPreparation {
    return new FlowPreparation({
      datapath: this.#datapath,
      topology: this.topology,
      flows: this.#flows,
      sim: this.#sim,
      senders: this.#migration?.senders,
      now: this.#now,
      localPorts: () => this.#vports.status().map(({ port }) => port),
    })
  }

  #createTraffic(): Traffic {
    return new Traffic({
      sensor: this.#datapath.sensor,
      points: this.#points,
      denials: this.#delivery.denials,
      topology: this.topology,
      now: this.#now,
      withTranslations: (key, work) => this.#withTranslations(key, work),
      withTunnel: (from, trip) => this.#withTunnel(from, trip),
    })
  }

  #createMigration(portLimit: number | undefined): Migration | undefined {
    const { connections, capabilities } = this.#datapath
    if (connections === undefined) return undefined
    return new Migration({
      connections,
      portLimit,
      topology: this.topology,
      now: this.#now,
      translates: capabilities.ct,
      invalidate: (tags) => this.#flows.invalidate(tags),
    })
  }

  #createBalancing(): Balancing {
    return new Balancing({
      datapath: this.#datapath,
      topology: this.topology,
      now: this.#now,
      share: (entry, ingress, egress) => this.#states.share(entry, ingress, egress),
      invalidate: (tags) => this.#flows.invalidate(tags),
    })
  }

  /** Applies a batch from the store, and removes the flows that depend on the changes. */
  apply(batch: ChangeBatch): void {
    this.#finishUpcalls(batch.changes.flatMap(({ id, value }) => (value === undefined ? id : [])))
    if (this.#isSettled) this.traffic.prepareChange(batch.changes)
    this.traffic.follow(batch.changes)
    const { tags, bindings, changes } = this.topology.apply(batch)
    this.#points.follow(changes)
    this.preparation.during(changes, () => {
      // The flows of a port that is about to lose its vport need no successors.
      this.#flows.invalidate([...tags, ...this.#vports.change(bindings)])
      this.#flows.invalidate(this.#tunnels.sync())
      this.#flows.invalidate(this.#meters.sync())
      if (changes.some(({ kind }) => placementKinds.has(kind))) this.#migration?.follow(changes)
      this.#states.apply(changes)
      this.#balancing.follow(changes)
    })
    this.#states.flush()
    if (changes.some(({ kind, before }) => kind === 'hostAlive' && before !== undefined))
      this.#probes.refreshHostsNow(this.#now())
    if (this.#isSettled) this.#gratuitousArp.apply(changes)
    if (this.#isSettled) this.#states.fetchFromNewHosts()
    if (this.#isSettled) this.#follow(this.#blocks.tick(this.#now()))
    if (tags.includes(natSharesTag)) this.#follow([natSharesTag])
    this.#delivery.retryParked()
  }

  /**
   * Adopts the previous agent's datapath state. Call it once, after the first snapshot. Correct flows are
   * kept, so traffic is not interrupted. `remembered` holds that agent's `statePages`. If they are malformed,
   * the readable part is used and the error is logged.
   */
  adopt(remembered?: Remembered): void {
    const unknownPorts = this.#vports.unknown(this.#tunnels.vports)
    if (!this.#unknown.find(unknownPorts)) {
      for (const { number } of unknownPorts) this.#datapath.removePort(number)
      this.#tunnels.removeUnknown()
      this.#meters.removeUnknown()
      this.#balancing.removeUnknown()
    }
    // Path MTUs must be known first, or flows with a length check would not be adopted.
    this.#flows.invalidate(this.#tunnels.check())
    this.#points.removeUnknown()
    inheritPublished(this.topology, this.#sharing, this.#learning, this.#now())
    const { kept, removed } = this.#adopt(
      (flow) => !this.#unknown.has(flow),
      () => {
        this.#recall(remembered)
        this.#migration?.inherit()
        this.#balancing.inherit()
      },
    )
    this.#isSettled = true
    this.#lost.reset(this.#datapath.counters())
    this.traffic.adopt()
    this.#states.fetchFromNewHosts()
    if (this.#states.isExpecting) this.topology.state.keepClosed(this.#now())
    this.#follow(this.#blocks.tick(this.#now()))
    log('adopted %d flows, removed %d flows, %d ports unknown', kept, removed, unknownPorts.length)
  }

  #adopt(isJudged: (flow: InstalledFlow) => boolean, recall = () => {}) {
    return adoptFlows({
      datapath: this.#datapath,
      topology: this.topology,
      flows: this.#flows,
      learning: this.#learning,
      sim: this.#sim,
      denials: this.#delivery.denials,
      nowMs: this.#now(),
      recall: () => {
        recall()
        this.#migration?.toDatapath()
      },
      isJudged,
    })
  }

  #recall(remembered: Remembered | undefined): void {
    if (remembered === undefined) return
    try {
      const count = recallState(remembered, this.topology, this.#now())
      log('restored %d connections', count)
    } catch (error) {
      if (!(error instanceof MalformedError)) throw error
      this.#onRepair?.(`skipped the damaged rest of the connection state file: ${error.message}`)
    }
  }

  get hasState(): boolean {
    return this.topology.state.size > 0
  }

  /** Returns the flow state as messages, to be persisted for the next agent. */
  statePages(): IterableIterator<Uint8Array> {
    return statePages(this.topology, this.#now)
  }

  /** Adds or removes addresses that containers have resolved, and removes the flows that contradict the result. */
  setResolved(addresses: readonly ResolvedAddress[], isMember: boolean): void {
    if (this.#isSettled) this.traffic.prepareResolved(addresses)
    const change = this.topology.portPolicies.setResolved(addresses, isMember)
    this.preparation.renewing(() => this.#follow(this.preparation.narrow(change)))
    if (isMember) this.preparation.expect(addresses)
  }

  /** Replaces the containers' own DNS servers. */
  setDnsServers(servers: OwnServers): void {
    const { dnsClients } = this.topology
    this.#follow(dnsClients.setServers(servers, this.topology))
    if (dnsClients.proxy !== undefined) this.#points.update(dnsClients.proxy.id)
  }

  /** Processes up to `budget` upcalls without blocking, and returns their number. */
  round(budget: number, receive = this.#receive): number {
    this.#roundMs = this.#now()
    try {
      const handled = this.#datapath.receive(budget, receive)
      if (handled > 0) this.#states.flush()
      return handled
    } finally {
      this.#roundMs = 0
    }
  }

  /** Handles the waiting upcalls of the local ports among `ids`, which are about to lose their vports. */
  #finishUpcalls(ids: readonly string[]): void {
    if (!this.#isSettled) return
    const vports = new Set(ids.flatMap((id) => this.topology.ports.get(id)?.vport || []))
    const unfinished = handleLastUpcalls(vports, (budget, observe) =>
      this.round(budget, (upcall) => {
        observe(upcall)
        this.#receive(upcall)
      }),
    )
    if (vports.size > 0) this.tls.tick()
    for (const vport of unfinished) this.traffic.noteLoss(this.topology.portOf(vport)?.id ?? '')
  }

  /** Installs some of the flows whose packets have not arrived yet. Returns whether there are more. */
  prepare(): boolean {
    return this.preparation.step()
  }

  /** Runs the timers. It is cheap if none is due, so call it after every round. */
  tick(): void {
    const nowMs = this.#now()
    if (nowMs >= this.#delivery.nextMs()) this.#delivery.tick(nowMs)
    if (nowMs >= this.#states.nextMs()) this.#states.tick(nowMs)
    if (nowMs >= this.#probes.nextMs()) this.#probes.tick(nowMs)
    if (nowMs < this.#nextTickMs) return
    this.#nextTickMs = nowMs + limits.tickMs
    this.#flows.sweep()
    this.#datapath.connections?.sweep()
    this.#checkHealth(nowMs)
    this.traffic.step()
    if (nowMs < this.#nextCheckMs) return
    this.#nextCheckMs = nowMs + limits.checkMs
    this.#delivery.denials.tick(nowMs)
    this.tls.tick()
    this.preparation.check()
    this.#follow(this.#delivery.floods.tick(nowMs))
    this.#probes.refreshHosts(nowMs)
    this.handleNewLink()
    const regained = this.#unknown.release((vport) => this.topology.portOf(vport) !== undefined)
    if (regained.size > 0) this.#adopt(({ id }) => regained.has(id))
    this.#follow(this.#tunnels.check())
    this.#follow(this.topology.findUnplugged(nowMs))
    this.#follow(this.#meters.sync())
    this.#follow(this.#learning.sweep(nowMs))
    this.#follow(this.#migration?.senders.tick(nowMs) ?? [])
    if (this.#sharing.isOn && !this.#wasSharing) {
      this.#learning.shareAll()
      this.#vports.shareAll()
    }
    this.#wasSharing = this.#sharing.isOn
    if (this.#isSettled) this.#states.fetchFromNewHosts()
    this.#follow(this.topology.state.sweep(nowMs, this.#flows, this.#states.renew))
    this.#states.tick(nowMs)
    this.#balancing.tick(nowMs)
    this.#follow(this.topology.zones.waypoints.sweep())
    if (this.#isSettled) this.#follow(this.#blocks.tick(nowMs))
    this.#delivery.tick(nowMs)
    this.#gratuitousArp.tick((port, frame) => this.#delivery.send(port, frame))
    this.#delivery.announce(nowMs)
  }

  /** Returns and clears the records that are to be written to the store. */
  takeSharedUpdates(): readonly SharedUpdate[] {
    return this.#sharing.take()
  }

  /** Returns the traffic that was denied since the last call. A denied reply is reported as its connection. */
  takeDenials(isDue = false): readonly Denial[] {
    return this.#delivery.denials.take(this.#now(), isDue)
  }

  /** Returns and clears the member health results that differ from the store. */
  takeHealth(): readonly MemberHealth[] {
    if (this.#foundHealth.length === 0) return noHealth
    const found = this.#foundHealth
    this.#foundHealth = []
    return found
  }

  #checkHealth(nowMs: number): void {
    const { monitored } = this.topology.balancers
    if (monitored.length + this.#health.size === 0) return
    const found = this.#health.tick(monitored, this.#healthDependencies, nowMs)
    this.#foundHealth.push(...found)
    this.#delivery.tick(nowMs)
  }

  /** Returns the time until the next timer, or Infinity if there is none. */
  nextTimeoutMs(): number {
    const kept = this.#learning.size + this.topology.state.size + this.#health.size
    const ports = this.#vports.size + this.#unknown.size + this.topology.vteps.size
    const isIdle = this.#flows.table.size + kept + ports + this.#gratuitousArp.size === 0
    const tickMs = isIdle ? Number.POSITIVE_INFINITY : this.#nextTickMs
    const waiting = [this.#delivery, this.#states, this.#probes].map((component) =>
      component.nextMs(),
    )
    const nextMs = Math.min(tickMs, ...waiting)
    return Math.max(0, nextMs - this.#now())
  }

  /** Attaches the interfaces that bindings are waiting for, including replacements. */
  handleNewLink(): void {
    // The last connections of a removed interface can be simulated only while it has a vport.
    if (this.#isSettled) this.traffic.prepareLinkChange()
    const tags = this.#vports.check((ports) => {
      this.#finishUpcalls(ports)
      if (this.#isSettled) this.traffic.finishPorts(ports)
    })
    this.#follow(tags)
    this.#follow(this.#vports.retry())
  }

  /** Traces a packet that enters `port`, without side effects. */
  trace(port: string, packet: string): TraceResult {
    const key = packetAt(this.topology, port, packet)
    return this.#withTranslations(key, () => tracePacket(this.topology, port, packet))
  }

  /** Traces a packet and its reply. @throws TraceError */
  traceRoundTrip(port: string, packet: string, options?: RoundTripSettings): RoundTrip {
    return this.#withTunnel(port, traceRoundTrip(this.topology, port, packet, this.#now(), options))
  }

  #withTranslations<T>(key: FlowKey, work: () => T): T {
    const known = this.#migration?.entriesFor(key) ?? []
    return withTemporaryState(this.topology, known, this.#now(), work)
  }

  #withTunnel(from: string, trip: RoundTrip): RoundTrip {
    const host = otherHostOf(this.topology, from, trip)
    const paths = host === undefined ? [] : this.#probes.status()
    return { ...trip, path: paths.find((path) => path.host === host) }
  }

  /** Probes the tunnels now. The status has the results. */
  probePaths(): void {
    this.#probes.probeNow(this.#now())
  }

  status(): ForwarderStatus {
    const counters = this.#datapath.counters()
    const { masks, upcalls, lost, overruns, misses, portless = 0 } = counters
    const portConnections = this.#migration?.uses() ?? []
    const shortage = this.#exhaustion.problem(portless, this.topology.state.lost, this.#now())
    const connectionProblem = this.#delivery.problem ?? this.#migration?.refusals() ?? shortage
    return {
      datapath: this.#datapath.kind,
      flows: this.#flows.table.size,
      preparedFlows: this.#flows.table.pinned,
      isPreparing: this.preparation.isPreparing,
      flowLimit: this.#flows.limit,
      masks,
      mapBytes: this.#datapath.mapBytes?.(),
      upcalls,
      lost,
      overruns,
      misses,
      ports: this.#vports.status(),
      pendingPorts: this.#vports.pending,
      tunnels: this.#tunnels.status(),
      paths: this.#probes.status(),
      learned: this.topology.countLearned(),
      connections: this.topology.state.size + (this.#datapath.connections?.count() ?? 0),
      balancedByAgents: this.#balancing.causes,
      stateMessages: this.#states.counters,
      meters: this.#meters.count,
      meterProblem: this.#meters.problem,
      connectionProblem: connectionProblem && formatProblem(connectionProblem),
      problems: [
        ...this.#tunnels.problems(),
        ...this.#meters.problems(),
        ...this.tls.refusals.problems(),
        ...this.preparation.problems(this.#now()),
        ...this.traffic.problems,
        ...this.#balancing.problems,
        ...this.#lost.problems(counters, this.topology, this.#now()),
        ...(connectionProblem ? [connectionProblem] : []),
      ],
      portConnections,
      ...this.#delivery.counters,
      ...this.#flows.counters,
    }
  }

  readonly #receive = (upcall: Upcall): void => {
    if (!this.#unknown.sends(upcall.key) && !this.#isProbe(upcall)) this.#delivery.receive(upcall)
  }

  #isProbe({ key, packet }: Upcall): boolean {
    const host = isStateKey(key) ? this.#link.sourceOf(key) : undefined
    return host !== undefined && this.#probes.receive(host, messageOf(packet), this.#now())
  }

  #follow(tags: readonly Tag[]): void {
    if (tags.length > 0) this.#delivery.invalidate(tags)
  }
}

const noHealth: readonly MemberHealth[] = []

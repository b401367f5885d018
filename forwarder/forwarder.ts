/**
 * The forwarding side of one host: takes packets that no flow matched, simulates them, installs the
 * flow and sends the packet on. Synchronous; its only outside is the datapath and the clock given.
 *
 *   store ──apply──▶ topology ──tags──▶ flow table ──remove──▶ datapath
 *   datapath ──round──▶ simulate ──▶ effects, flow, packet ──▶ datapath
 */
import createDebug from 'debug'
import type { Datapath, InstalledFlow, Upcall } from '../datapath/datapath.ts'
import { parseIp, parseIpv6, parseMac } from '../packet/address.ts'
import { wordsOf6 } from '../packet/address6.ts'
import { MalformedError } from '../packet/bytes.ts'
import { composeFrame } from '../packet/compose.ts'
import type { Story } from '../simulator/compile/trace.ts'
import { VirtualTopology } from '../simulator/compile/virtual-topology.ts'
import { natSharesTag, type Tag } from '../simulator/table/tag.ts'
import { Simulation } from '../simulator/walk/simulation.ts'
import type { Change, ChangeBatch } from '../topology/store/store.ts'
import { adoptFlows } from './adoption.ts'
import { Delivery } from './delivery.ts'
import { type FlowCounters, FlowInstaller } from './flow/installer.ts'
import { GratuitousArp } from './gratuitous-arp.ts'
import { HealthChecks, type HealthWorld, type MemberHealth } from './health.ts'
import { Learning } from './learning.ts'
import { Meters } from './meters.ts'
import type { Refusal } from './observe/denials.ts'
import { type Conversation, remembering, traceConversation } from './observe/round-trip.ts'
import { packetAt, type TraceResult, tracePacket } from './observe/trace.ts'
import { Shortage } from './offload/exhaustion.ts'
import { Handover, type PortUse } from './offload/migration.ts'
import type { DeliveryCounters } from './packet-context.ts'
import { PathProbes, type PathStatus, promisesOf } from './path-probe.ts'
import { type SharedFact, Sharing } from './sharing.ts'
import { NatBlocks } from './snat/blocks.ts'
import { isStateKey, messageOf, StateLink } from './sync/link.ts'
import { type Remembered, recallState, statePages } from './sync/memory.ts'
import { StateSync, type SyncCounters } from './sync/sync.ts'
import { noDevices, type TunnelDevices, type TunnelStatus, Tunnels } from './tunnels.ts'
import { UnknownVports } from './unknown-vports.ts'
import { type PortStatus, Vports } from './vports.ts'

const log = createDebug('midonet:simulator')

export const limits = {
  flows: 65_000,
  tickMs: 250,
  /** How often lost and missing interfaces are looked for, and learned facts age. */
  checkMs: 1_000,
} as const

export interface ForwarderOptions {
  readonly datapath: Datapath
  /** Id of this host. */
  readonly host: string
  /** A clock that never goes back, in milliseconds. */
  readonly now: () => number
  readonly flowLimit?: number
  /** Connections that the datapath tracks for one port. */
  readonly portConnectionLimit?: number | undefined
  /** Makes tunnel interfaces, where the datapath's have to be made. */
  readonly tunnels?: TunnelDevices
  /** Names this run among others of the host's agents: a random number of 32 bits. */
  readonly epoch: number
  /** Periods in milliseconds that replace the defaults; for tests. */
  readonly timers?: {
    readonly flowIdle?: number
    readonly macIdle?: number
    readonly pathProbe?: number
  }
}

/** What `midonet status` tells of forwarding. */
export interface ForwarderStatus extends DeliveryCounters, FlowCounters {
  readonly datapath: Datapath['kind']
  readonly flows: number
  readonly flowLimit: number
  readonly masks: number
  readonly upcalls: number
  /** Upcalls lost between kernel and agent. */
  readonly lost: number
  /** Times that a socket of the kernel module's upcalls was full. */
  readonly overruns: number | undefined
  readonly misses: number
  /** Bindings of this host. */
  readonly ports: readonly PortStatus[]
  /** Of them those whose interface does not exist. */
  readonly pendingPorts: number
  readonly tunnels: readonly TunnelStatus[]
  /** What arrives of what is sent to other hosts. */
  readonly paths: readonly PathStatus[]
  /** MAC addresses and neighbours that packets taught. */
  readonly learned: number
  /** Connections and translations that chains remember. */
  readonly connections: number
  /** What ports have of those in the datapath. */
  readonly portConnections: readonly PortUse[]
  /** Messages about them between this host and others. */
  readonly stateMessages: SyncCounters
  /** Meters of ports with a bandwidth limit. */
  readonly meters: number
  /** Why ports with a bandwidth limit have none. */
  readonly meterProblem: string | undefined
  /** What new connections find no port or room for, and what to do. */
  readonly connectionProblem: string | undefined
}

/** The state of a trace request on this host. */
export interface TraceRequestStatus {
  readonly id: string
  /** Packets that it still wants. */
  readonly left: number
}

export class Forwarder {
  readonly topology: VirtualTopology
  readonly #datapath: Datapath
  readonly #now: () => number
  /** When the round under way began: for its packets no time passes. 0 outside of rounds. */
  #roundMs = 0
  readonly #flows: FlowInstaller
  readonly #vports: Vports
  readonly #unknown: UnknownVports
  readonly #tunnels: Tunnels
  readonly #meters: Meters
  readonly #learning: Learning
  readonly #link: StateLink
  readonly #probes: PathProbes
  readonly #states: StateSync
  /** Undefined where the datapath tracks no connections. */
  readonly #handover: Handover | undefined
  readonly #shortage = new Shortage()
  readonly #delivery: Delivery
  readonly #sharing: Sharing
  readonly #blocks: NatBlocks
  readonly #gratuitousArp: GratuitousArp
  #wasSharing = false
  readonly #healthWorld: HealthWorld
  readonly #sim = new Simulation()
  readonly #health = new HealthChecks()
  #foundHealth: MemberHealth[] = []
  /** What an agent before this one left has been looked at. */
  #isSettled = false
  /**
   * Until then what that agent knew to be over stays: other hosts may still take it for open, and
   * would have this one keep it, and its source port, for hours.
   */
  #sweepFromMs = 0
  #nextTickMs = 0
  #nextCheckMs = 0

  constructor(options: ForwarderOptions) {
    const { datapath, host, flowLimit = limits.flows, tunnels = noDevices, timers } = options
    // Whole milliseconds: flows and connections keep times, and a fraction is an object of its own.
    const now = (): number => (this.#roundMs === 0 ? Math.floor(options.now()) : this.#roundMs)
    const topology = new VirtualTopology(host)
    topology.zones.tracksPorts = datapath.capabilities.track
    topology.zones.separatesOpening = datapath.kind === 'ovs'
    const flows = new FlowInstaller(datapath, now, flowLimit, timers?.flowIdle)
    // OpenStack waits for the word that a machine's port is active, also of a host alone.
    const listeners = () =>
      topology.peers.ways.size + topology.vteps.size + Number(topology.servesMachines)
    const sharing = new Sharing(host, () => listeners() > 0)
    const learning = new Learning({
      sharing,
      flows: flows.table,
      refresh: (flow) => flows.refresh(flow),
      ask: (port, address) => this.#delivery.ask(port, address),
      portOf: (id) => topology.ports.get(id),
      macIdleMs: timers?.macIdle,
    })
    this.topology = topology
    this.#sharing = sharing
    this.#blocks = new NatBlocks(topology, sharing, () => this.#states.isExpecting)
    this.#datapath = datapath
    this.#now = now
    this.#flows = flows
    this.#vports = new Vports(datapath, topology, sharing)
    this.#unknown = new UnknownVports(datapath, flows.table)
    this.#tunnels = new Tunnels(datapath, topology, tunnels)
    this.#meters = new Meters(datapath, topology)
    this.#learning = learning
    this.#gratuitousArp = new GratuitousArp(topology)
    this.#handover = this.#makeHandover(options.portConnectionLimit)
    this.#sim.admits = (sender) => this.#handover?.senders.admit(sender) ?? false
    this.#link = new StateLink(datapath, topology.peers)
    this.#probes = new PathProbes({
      promises: () => promisesOf(topology),
      send: (to, message) => this.#link.send(to, message),
      found: (to, mtu) => this.#follow(topology.setProbedMtu(to, mtu)),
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
      blocks: this.#blocks,
      sim: this.#sim,
      now,
    })
    const { routers } = topology
    this.#healthWorld = {
      routers,
      isFirstHost: () => topology.isFirstHost,
      send: (port, frame) => this.#delivery.send(port, frame),
      ask: (port, address) => this.#delivery.ask(port, address),
    }
  }

  #makeStates(epoch: number): StateSync {
    return new StateSync({
      epoch,
      topology: this.topology,
      link: this.#link,
      now: this.#now,
      taken: (entry) => this.#handover?.take(entry) ?? false,
      leaves: (port) => this.#handover?.leave(port),
      arrives: (port) => this.#handover?.expect(port),
      follow: (changed) => this.#delivery.invalidate(changed),
      settled: () => {
        this.#handover?.settle()
        this.#delivery.retryAwaiting()
      },
    })
  }

  #makeHandover(portLimit: number | undefined): Handover | undefined {
    const { connections, capabilities } = this.#datapath
    if (connections === undefined) return undefined
    return new Handover({
      connections,
      portLimit,
      topology: this.topology,
      now: this.#now,
      translates: capabilities.ct,
      isShared: (port) => this.#states.isSharedPort(port),
      share: (entry, ingress, egress) => this.#states.share(entry, ingress, egress),
      invalidate: (tags) => this.#flows.invalidate(tags),
    })
  }

  /** Follows the store: ports come and go, flows that rest on what changed are removed. */
  apply(batch: ChangeBatch): void {
    const { tags, bindings, changes } = this.topology.apply(batch)
    this.#flows.invalidate(tags)
    this.#flows.invalidate(this.#vports.change(bindings))
    this.#flows.invalidate(this.#tunnels.sync())
    this.#flows.invalidate(this.#meters.sync())
    if (changes.some(({ kind }) => decideHomes.has(kind))) this.#handover?.follow()
    this.#states.apply(changes)
    if (changes.some(({ kind }) => decideNear.has(kind))) this.#handover?.followNear(changes)
    this.#states.flush()
    if (this.#isSettled) this.#gratuitousArp.apply(changes)
    if (this.#isSettled) this.#states.meet()
    if (this.#isSettled) this.#follow(this.#blocks.tick(this.#now()))
    if (tags.includes(natSharesTag)) this.#follow([natSharesTag])
    this.#delivery.retryParked()
  }

  /**
   * Takes over what an agent before this one left in the datapath, once, after the first snapshot.
   * Flows that a simulation of today would install too stay as they are; traffic notices nothing.
   * `remembered` is what that agent wrote down of its `statePages`. If part of it cannot be read,
   * the part before is used, and the log says so.
   */
  adopt(remembered?: Remembered): void {
    const unknownPorts = this.#vports.unknown(this.#tunnels.vports)
    if (!this.#unknown.find(unknownPorts)) {
      for (const { number } of unknownPorts) this.#datapath.removePort(number)
      this.#tunnels.removeUnknown()
      this.#meters.removeUnknown()
    }
    // Flows over narrow ways are taken over only where it is known that these are.
    this.#flows.invalidate(this.#tunnels.check())
    this.#inherit()
    const { kept, removed } = this.#adopt(
      (flow) => !this.#unknown.has(flow),
      () => {
        this.#recall(remembered)
        this.#handover?.inherit()
      },
    )
    this.#isSettled = true
    this.#states.meet()
    if (this.#states.isExpecting) this.#sweepFromMs = this.#states.waitEndMs(this.#now())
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
      refusals: this.#delivery.refusals,
      nowMs: this.#now(),
      recall: () => {
        recall()
        this.#handover?.toDatapath()
      },
      isJudged,
    })
  }

  #recall(remembered: Remembered | undefined): void {
    if (remembered === undefined) return
    try {
      const count = recallState(remembered, this.topology, this.#now())
      log('remembered %d connections', count)
    } catch (error) {
      if (!(error instanceof MalformedError)) throw error
      log('what was written down of connections ends early: %s', error.message)
    }
  }

  get hasState(): boolean {
    return this.topology.state.size > 0
  }

  /** Flow state for an agent after this one, as messages; see `statePages`. */
  statePages(): IterableIterator<Uint8Array> {
    return statePages(this.topology, this.#now)
  }

  /**
   * Learns what an earlier agent of this host has shared; it must be seen again soon to stay. Facts
   * about ports that are gone are taken back, since no other host does that.
   */
  #inherit(): void {
    const { foreign, ports } = this.topology
    const nowMs = this.#now()
    for (const { kind, value } of [...foreign.own]) {
      const port = ports.get(value.port)
      const mac = parseMac(value.mac)
      if (port === undefined) this.#sharing.drop(kind, value.id)
      if (port === undefined || mac === undefined) continue
      if (kind === 'learnedMac' && port.kind === 'bridge' && port.vport !== 0)
        this.#learning.inheritMac(port, mac, value.vlan, nowMs)
      if (kind !== 'learnedNeighbor' || port.kind !== 'router') continue
      const address = parseIp(value.address) ?? parseIpv6(value.address)
      if (address === undefined) continue
      const known = typeof address === 'number' ? address : wordsOf6(address)
      this.#learning.inherit(port, known, mac, nowMs)
    }
  }

  /** Handles up to `budget` waiting packets without blocking; says how many. */
  round(budget: number): number {
    this.#roundMs = this.#now()
    try {
      const handled = this.#datapath.receive(budget, this.#receive)
      if (handled > 0) this.#states.flush()
      return handled
    } finally {
      this.#roundMs = 0
    }
  }

  /** Does what time alone brings about. Cheap when nothing is due: call it after every round. */
  tick(): void {
    const nowMs = this.#now()
    if (nowMs >= this.#delivery.nextMs()) this.#delivery.tick(nowMs)
    if (nowMs >= this.#states.nextMs()) this.#states.tick(nowMs)
    if (nowMs >= this.#probes.nextMs()) this.#probes.tick(nowMs)
    if (nowMs < this.#nextTickMs) return
    this.#nextTickMs = nowMs + limits.tickMs
    this.#flows.sweep()
    this.#datapath.connections?.countOn()
    this.#checkHealth(nowMs)
    if (nowMs < this.#nextCheckMs) return
    this.#nextCheckMs = nowMs + limits.checkMs
    this.#delivery.refusals.tick(nowMs)
    this.#probes.look(nowMs)
    this.handleNewLink()
    const regained = this.#unknown.release((vport) => this.topology.portOf(vport) !== undefined)
    if (regained.size > 0) this.#adopt(({ id }) => regained.has(id))
    this.#follow(this.#tunnels.check())
    this.#follow(this.topology.findUnplugged(nowMs))
    this.#follow(this.#meters.sync())
    this.#follow(this.#learning.sweep(nowMs))
    this.#follow(this.#handover?.senders.tick(nowMs) ?? [])
    if (this.#sharing.isOn && !this.#wasSharing) {
      this.#learning.shareAll()
      this.#vports.shareAll()
    }
    this.#wasSharing = this.#sharing.isOn
    if (this.#isSettled) this.#states.meet()
    if (nowMs >= this.#sweepFromMs)
      this.#follow(this.topology.state.sweep(nowMs, this.#flows, this.#states.renew))
    this.#states.tick(nowMs)
    this.topology.balancers.sweep(nowMs)
    this.#follow(this.topology.zones.waypoints.sweep())
    if (this.#isSettled) this.#follow(this.#blocks.tick(nowMs))
    this.#delivery.tick(nowMs)
    this.#gratuitousArp.tick((port, frame) => this.#delivery.send(port, frame))
    this.#delivery.announce(nowMs)
  }

  /** What other hosts should know, since the last time. */
  takeFacts(): readonly SharedFact[] {
    return this.#sharing.take()
  }

  /** What was refused since the last time. */
  takeRefusals(): readonly Refusal[] {
    return this.#delivery.refusals.take(this.#now())
  }

  /** Members of pools that were found other than the store says, since the last time. */
  takeHealth(): readonly MemberHealth[] {
    if (this.#foundHealth.length === 0) return noHealth
    const found = this.#foundHealth
    this.#foundHealth = []
    return found
  }

  #checkHealth(nowMs: number): void {
    const { monitored } = this.topology.balancers
    if (monitored.length + this.#health.size === 0) return
    const found = this.#health.tick(monitored, this.#healthWorld, nowMs)
    this.#foundHealth.push(...found)
    this.#delivery.tick(nowMs)
  }

  /** How long nothing is due here; Infinity when only packets and changes can bring work. */
  nextTimeoutMs(): number {
    const kept = this.#learning.size + this.topology.state.size + this.#health.size
    const ports = this.#vports.size + this.#unknown.size + this.topology.vteps.size
    const isIdle = this.#flows.table.size + kept + ports + this.#gratuitousArp.size === 0
    const tickMs = isIdle ? Number.POSITIVE_INFINITY : this.#nextTickMs
    const waiting = [this.#delivery, this.#states, this.#probes].map((one) => one.nextMs())
    const nextMs = Math.min(tickMs, ...waiting)
    return Math.max(0, nextMs - this.#now())
  }

  /** Looks for interfaces that bindings wait for, also in the place of one that has gone. */
  handleNewLink(): void {
    this.#follow(this.#vports.check())
    this.#follow(this.#vports.retry())
  }

  /** Says that the interface behind a vport has gone. */
  handleLinkGone(vport: number): void {
    this.#follow(this.#vports.lose(vport))
  }

  /** What would happen to a packet that enters port `port`, and why; nothing is done to it. */
  trace(port: string, packet: string): TraceResult {
    const known = this.#handover?.entriesFor(composeFrame(packetAt(this.topology, port, packet)))
    const trace = () => tracePacket(this.topology, port, packet)
    return remembering(this.topology, known ?? [], this.#now(), trace)
  }

  /** The same with the answer's way. @throws TraceError */
  traceConversation(port: string, packet: string): Conversation {
    const conversation = traceConversation(this.topology, port, packet, this.#now())
    const receiver = this.topology.ports.get(conversation.receiver ?? '')
    const host = receiver?.remote?.host
    return { ...conversation, path: this.#probes.status().find((one) => one.host === host) }
  }

  /** Trace requests that still want packets. */
  traceRequests(): readonly TraceRequestStatus[] {
    return this.topology.traces.open.map(({ id, left }) => ({ id, left }))
  }

  /** The stories of packets that met a trace request. */
  stories(request: string): readonly Story[] {
    return this.topology.traces.stories.of(request)
  }

  status(): ForwarderStatus {
    const { masks, upcalls, lost, overruns, misses, portless = 0 } = this.#datapath.counters()
    const portConnections = this.#handover?.uses() ?? []
    const shortage = this.#shortage.problem(portConnections, portless, this.#now())
    return {
      datapath: this.#datapath.kind,
      flows: this.#flows.table.size,
      flowLimit: this.#flows.limit,
      masks,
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
      stateMessages: this.#states.counters,
      meters: this.#meters.count,
      meterProblem: this.#meters.problem,
      connectionProblem: this.#delivery.problem ?? shortage,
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

/** Changes that may make connections the datapath's, or take them from it. */
const decideHomes: ReadonlySet<Change['kind']> = new Set([
  ...(['port', 'binding', 'rule', 'chain', 'host', 'router'] as const),
  ...(['loadBalancer', 'vip', 'balancerPool', 'poolMember'] as const),
])

/** Likewise of a balancer's connections within this host. */
const decideNear: ReadonlySet<Change['kind']> = new Set([
  ...decideHomes,
  ...(['bridge', 'portGroup', 'route', 'learnedRoute'] as const),
])

const noHealth: readonly MemberHealth[] = []

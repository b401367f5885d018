/**
 * Replication of flow state to the other hosts that a connection's packets may cross.
 *
 *  A: simulation ─▶ entry created or changed ─▶ sent to B ─▶ the packet itself
 *                                                   B: reply ─▶ simulation finds the entry
 *
 * A new entry is sent ahead of its packet to the hosts that `StatePeers` selects. It is sent again to all its
 * holders when it changes, and periodically while it is in use. Deletions are not sent: each host expires an
 * entry that no host has used. The state of an exterior port's chains stays on the port's host, which sees
 * both directions.
 */

import type { Action } from '../../packet/action.ts'
import { protoTcp } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { ipProto, tcpFlags } from '../../packet/key-fields.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { isClosing, keyKinds, StateEntry } from '../../simulator/state/entry.ts'
import { renewalMs } from '../../simulator/state/flow-state.ts'
import type { Zone } from '../../simulator/state/zones.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Effect } from '../../simulator/walk/effect.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import type { Change } from '../../topology/store/store.ts'
import { type ChannelCounters, createCounters, type MessageName, StateChannel } from './channel.ts'
import { StateFetch } from './fetch.ts'
import { messageOf, type StateLink } from './link.ts'
import { mergeEntry, mergeStick } from './merge.ts'
import type { EntryRecord, StateRecord } from './message.ts'
import { StatePeers } from './peers.ts'
import { firstShare, keyKindOf, recordOf } from './record.ts'

/** The timers of replication. */
export const limits = {
  /** The time that a packet waits for its state. It covers the retransmissions after 50 and 150 ms. */
  waitMs: 250,
  /** The minimum interval at which a winning entry is sent back to the host whose entry lost. */
  sendBackMs: 1_000,
} as const

/** The dependencies of replication. */
export interface SyncDependencies {
  readonly topology: VirtualTopology
  readonly link: Pick<StateLink, 'hosts' | 'send' | 'sourceOf'>
  /** Identifies this run of the agent. It must differ from recent runs. */
  readonly epoch: number
  now(): number
  /** Offers a received entry to the datapath. */
  taken?(entry: StateEntry, zone: Zone): void
  /** Called before the state of a port is sent to its new host. */
  leaves?(port: string): void
  /** Invalidates the tags of changed state. */
  follow(tags: readonly Tag[]): void
  /** Called when no further state is expected. */
  settled(): void
}

/** The counters of replication. */
export interface SyncCounters extends ChannelCounters {
  /** The messages whose sender is not a tunnel zone member. */
  readonly strangers: number
}

/** Replicates flow state over one channel per host. */
export class StateSync {
  readonly #dependencies: SyncDependencies
  readonly #channels = new Map<string, StateChannel>()
  readonly #counters = createCounters()
  readonly #peers: StatePeers
  readonly #fetch: StateFetch
  readonly #met = new Set<string>()
  /** The time at which each winning entry was last sent back. */
  readonly #sentBack = new WeakMap<StateEntry, number>()
  /** The channels that may have something to send. */
  readonly #pending = new Set<StateChannel>()
  #fromUnknownHosts = 0
  #tags: Tag[] = []

  constructor(dependencies: SyncDependencies) {
    this.#dependencies = dependencies
    const { topology } = dependencies
    this.#peers = new StatePeers(topology.host)
    this.#fetch = new StateFetch({
      topology,
      peers: this.#peers,
      add: (host, record) => this.#add(host, record),
      recordOf: (entry) => this.#recordOf(entry),
      hasRoom: (host) => this.#channel(host)?.hasRoom ?? false,
    })
  }

  get counters(): SyncCounters {
    return { ...this.#counters, strangers: this.#fromUnknownHosts }
  }

  /** Whether any other host is reachable. */
  get isShared(): boolean {
    return this.#dependencies.link.hosts.size > 0
  }

  /** Whether a bulk transfer from another host is outstanding. */
  get isExpecting(): boolean {
    return this.#fetch.isExpecting(this.#dependencies.now())
  }

  /** Fetches the shared state from each newly reachable host. Call it after local recovery is complete. */
  fetchFromNewHosts(): void {
    const { hosts } = this.#dependencies.link
    for (const host of this.#met) if (!hosts.has(host)) this.#met.delete(host)
    if (hosts.size === this.#met.size) return
    for (const host of hosts.keys()) {
      if (this.#met.has(host)) continue
      this.#met.add(host)
      this.#fetch.request(host, '', this.#dependencies.now())
    }
    this.flush()
  }

  /** Applies a batch, and fetches the connections of ports that have moved to this host. */
  apply(changes: readonly Change[]): void {
    const ports = this.#peers.apply(changes, this.#dependencies.now())
    for (const [port, from] of ports) {
      if (!this.#dependencies.link.hosts.has(from)) continue
      this.#fetch.request(from, port, this.#dependencies.now())
    }
    if (ports.length > 0) this.flush()
  }

  /** Replicates the entries that a simulation created or used. Call it before the packet is sent. */
  replicate(sim: Simulation, ingress: string): void {
    if (sim.sources.length === 0 || !this.isShared) return
    let exits: readonly string[] | undefined
    let hosts: readonly string[] = none
    let isSent = false
    for (const entry of sim.sources) {
      if (!(entry instanceof StateEntry) || entry.place < 0) continue
      const zone = this.#dependencies.topology.zones.at(entry.zoneNumber)
      if (zone === undefined || this.isPrivate(zone)) continue
      if (exits === undefined) {
        exits = this.#exitsOf(sim)
        hosts = this.#peers.of(ingress, exits)
      }
      if (this.#sendEntry(entry, hosts, ingress, exits[0] ?? '')) isSent = true
    }
    for (const effect of sim.effects) {
      if (effect.kind !== 'stick') continue
      exits ??= this.#exitsOf(sim)
      hosts = this.#peers.of(ingress, exits)
      const { vip, member, client } = effect
      const stick = { kind: 'stick', vip: vip.id, member, client: client >>> 0, ageMs: 0 } as const
      for (const host of hosts) this.#add(host, stick)
      isSent = true
    }
    if (isSent) this.flush()
  }

  /** Replicates an entry that no simulation created. A later host of either port can also fetch it. */
  share(entry: StateEntry, ingress: string, egress: string): void {
    const hosts = this.#peers.of(ingress, [ingress, egress])
    entry.share = firstShare(entry, hosts, ingress, egress)
    this.#sendToAll(entry, hosts)
  }

  /** Notifies the holders of an entry that it is still in use, if that is due. */
  readonly renew = (entry: StateEntry): void => {
    const { share } = entry
    if (share === undefined) return
    const isDue = entry.lastSeenMs - share.seenMs >= renewalMs(entry)
    if (isDue || share.version !== entry.version) this.#sendToAll(entry, share.hosts)
  }

  /** Returns whether only this host sees the packets of a zone's connections. */
  isPrivate({ kind, id }: Zone): boolean {
    if (kind !== 'port') return false
    const { ports, host } = this.#dependencies.topology
    return ports.get(id)?.peer === undefined && this.#peers.hostOf(id) === host
  }

  /**
   * Returns whether a packet that found no state should wait for it. It waits only if it may belong to
   * another host's connection, and if waiting does not delay new connections.
   */
  mustWait(sim: Simulation): boolean {
    const { context, check } = sim
    // The connections of a port that has moved here may still be in transit.
    if (check !== undefined && this.isShared && this.#fetch.isExpecting(this.#dependencies.now()))
      return sim.isTrackedReply?.(check.zone, check.mark) !== true
    if (context.missed.length === 0 || !this.isShared) return false
    if (sim.sources.some((source) => source instanceof StateEntry && source.place >= 0))
      return false
    const isExpecting = this.#fetch.isExpecting(this.#dependencies.now())
    if (!isExpecting && context.missedZones.every((zone) => this.isPrivate(zone))) return false
    // The chosen source port may be in use by a connection that is about to arrive.
    if (isExpecting && sim.effects.some(isTranslation)) return true
    if (ipProto(sim.key) === protoTcp) {
      const flags = tcpFlags(sim.key) & (tcpSyn | tcpRst | tcpAck)
      return (flags & tcpRst) === 0 && flags !== tcpSyn
    }
    const isLost = sim.outcome !== 'forward' || !sim.delivered
    return isExpecting || isLost
  }

  /** Returns the deadline for a packet that starts waiting now. It is later during a bulk transfer. */
  waitEndMs(nowMs: number): number {
    return Math.max(nowMs + limits.waitMs, this.#fetch.endMs())
  }

  /** Handles a message from a tunnel. Only zone members are accepted. */
  receive(frameKey: FlowKey, frame: Uint8Array): void {
    const host = this.#dependencies.link.sourceOf(frameKey)
    const channel = host === undefined ? undefined : this.#channel(host)
    if (host === undefined || channel === undefined) {
      this.#fromUnknownHosts++
      return
    }
    const nowMs = this.#dependencies.now()
    this.#pending.add(channel)
    if (!channel.receive(messageOf(frame), nowMs)) return
    if (channel.takeBehind()) this.#fetch.respond(host, '', undefined)
    const tags = this.#tags
    if (tags.length === 0) return
    this.#tags = []
    this.#dependencies.follow(tags)
  }

  /** Sends queued records and acknowledgements. Call it after each round. */
  flush(): void {
    const nowMs = this.#dependencies.now()
    this.#fetch.pump()
    if (this.#pending.size === 0) return
    for (const channel of this.#pending) channel.flush(nowMs)
    this.#pending.clear()
  }

  tick(nowMs: number): void {
    if (this.#fetch.tick(nowMs)) this.#dependencies.settled()
    for (const [host, channel] of this.#channels) {
      if (this.#dependencies.link.hosts.has(host)) channel.tick(nowMs)
      else this.#channels.delete(host)
    }
    this.flush()
  }

  /** Returns the time of the next timer, or Infinity if there is none. */
  nextMs(): number {
    let next = this.#fetch.nextMs()
    for (const channel of this.#channels.values()) next = Math.min(next, channel.nextMs())
    return next
  }

  #channel(host: string): StateChannel | undefined {
    const known = this.#channels.get(host)
    if (known !== undefined || !this.#dependencies.link.hosts.has(host)) return known
    const channel = new StateChannel({
      epoch: this.#dependencies.epoch,
      counters: this.#counters,
      send: (bytes) => this.#dependencies.link.send(host, bytes),
      take: (record, name, nowMs) => this.#take(record, host, name, nowMs),
    })
    this.#channels.set(host, channel)
    return channel
  }

  #add(host: string, record: StateRecord): void {
    const channel = this.#channel(host)
    if (channel === undefined) return
    // The end of a transfer releases the packets that wait for its records.
    if (record.kind === 'done') channel.addLast(record)
    else channel.add(record)
    this.#pending.add(channel)
  }

  #recordOf(entry: StateEntry): StateRecord | undefined {
    const zone = this.#dependencies.topology.zones.at(entry.zoneNumber)
    return zone && recordOf(entry, zone, this.#dependencies.now())
  }

  /** Returns whether anything was sent. */
  #sendEntry(
    entry: StateEntry,
    hosts: readonly string[],
    ingress: string,
    egress: string,
  ): boolean {
    const { share } = entry
    if (share === undefined) {
      // Even a local connection records its ports, because the next host of either port fetches it.
      entry.share = firstShare(entry, hosts, ingress, egress)
      return this.#sendToAll(entry, hosts)
    }
    share.ingress = ingress
    share.egress = egress
    const fresh = hosts.filter((host) => !share.hosts.includes(host))
    if (fresh.length > 0) share.hosts = [...share.hosts, ...fresh]
    if (share.version !== entry.version) return this.#sendToAll(entry, share.hosts)
    return this.#sendToAll(entry, fresh)
  }

  /**
   * Sends a winning entry to the host whose entry lost. It is rate-limited, because two hosts whose clocks
   * disagree on a close case could otherwise exchange entries forever.
   */
  #sendBack(entry: StateEntry, host: string): void {
    const nowMs = this.#dependencies.now()
    if (nowMs - (this.#sentBack.get(entry) ?? Number.NEGATIVE_INFINITY) < limits.sendBackMs) return
    this.#sentBack.set(entry, nowMs)
    const record = this.#recordOf(entry)
    if (record !== undefined) this.#add(host, record)
    const { share } = entry
    if (share !== undefined && !share.hosts.includes(host)) share.hosts = [...share.hosts, host]
  }

  #sendToAll(entry: StateEntry, hosts: readonly string[]): boolean {
    if (hosts.length === 0) return false
    const record = this.#recordOf(entry)
    if (record === undefined) return false
    for (const host of hosts) this.#add(host, record)
    // A record for some of the holders does not postpone the renewal of the others.
    if (entry.share?.hosts.length === hosts.length) {
      entry.share.version = entry.version
      entry.share.seenMs = entry.lastSeenMs
    }
    return true
  }

  #take(record: StateRecord, from: string, name: MessageName, nowMs: number): boolean {
    switch (record.kind) {
      case 'entry': {
        const zone = this.#dependencies.topology.zones.find(record.zoneKind, record.zone)
        if (zone === undefined) return false
        const merge = mergeEntry(record, zone, { from, ...name }, nowMs, this.#tags)
        if (merge.kind === 'ignored') return true
        const { kind, entry } = merge
        if (kind === 'kept' || hasMissedEnd(record, entry)) this.#sendBack(entry, from)
        if (kind === 'kept') return true
        if (this.isPrivate(zone)) entry.share = undefined
        if (this.isPrivate(zone) || zone.kind === 'router') this.#dependencies.taken?.(entry, zone)
        return true
      }
      case 'stick':
        return mergeStick(record, this.#dependencies.topology.balancers, nowMs, this.#tags)
      case 'fetch':
        this.#dependencies.leaves?.(record.port)
        this.#fetch.respond(from, record.port, record.request)
        return true
      case 'done':
        if (this.#fetch.end(record.request)) this.#dependencies.settled()
        return true
    }
  }

  /** Returns the local and remote exterior ports through which a simulated packet leaves. */
  #exitsOf(sim: Simulation): readonly string[] {
    const { topology } = this.#dependencies
    const exits = new Set<string>()
    const look = (action: Action | undefined): void => {
      if (action?.kind === 'checkPacketLength') {
        action.greater.forEach(look)
        action.lessEqual.forEach(look)
      }
      const port =
        action?.kind === 'setTunnel'
          ? this.#peers.portOfKey(action.id)
          : action?.kind === 'output'
            ? topology.portOf(action.port)?.id
            : undefined
      if (port !== undefined) exits.add(port)
    }
    for (let at = 0; at < sim.actionCount; at++) look(sim.actions[at])
    return [...exits]
  }
}

/** Returns whether the sender missed the close. The previous agent may have stopped before replicating it. */
function hasMissedEnd({ version }: EntryRecord, entry: StateEntry): boolean {
  return version < entry.version && isClosing(entry)
}

/** Returns whether an effect allocates an SNAT port. */
function isTranslation(effect: Effect): boolean {
  return effect.kind === 'addState' && keyKindOf(effect.entry.forward) === keyKinds.snat
}

const none: readonly string[] = []

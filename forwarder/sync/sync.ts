/**
 * Flow state that follows its connection to the other hosts its packets may come by.
 *
 *   A: walk ─▶ entry made or changed ─▶ sent to B ─▶ the packet itself
 *                                                      B: answer ─▶ walk finds the entry
 *
 * An entry is sent to the hosts that `StatePeers` names, before the packet; to all hosts that have
 * it when it changes; and again now and then while packets use it here. The end of an entry is not
 * sent: each host removes it when no host has used it for long enough. State of an exterior port's
 * own chain stays on the port's host, which sees both directions.
 */

import type { Action } from '../../packet/action.ts'
import { protoTcp } from '../../packet/extract.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { ipProto, tcpFlags } from '../../packet/key-fields.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { isClosing, keyKinds, type Share, StateEntry } from '../../simulator/state/entry.ts'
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
import { keyKindOf, recordOf } from './record.ts'

export const limits = {
  /**
   * How long a packet waits for its state: what is lost on its way comes again after 50 and 150 ms.
   */
  waitMs: 250,
  /** How often a host is told that its entry has lost to another one. */
  tellBackMs: 1_000,
} as const

export interface SyncWorld {
  readonly topology: VirtualTopology
  readonly link: Pick<StateLink, 'hosts' | 'send' | 'sourceOf'>
  /** Names this run of the agent among others of its host: any number but the last ones. */
  readonly epoch: number
  now(): number
  /** Somebody else keeps an entry that another host has sent: it is out of flow state again. */
  taken?(entry: StateEntry): boolean
  /** Another host has a port now, and is about to get what flow state has of it. */
  leaves?(port: string): void
  /** A port has come here, and its former host is asked for its state. */
  arrives?(port: string): void
  /** Facts have changed. */
  follow(tags: readonly Tag[]): void
  /** Nothing more is expected that packets might wait for. */
  settled(): void
}

/** Messages of flow state between hosts. */
export interface SyncCounters extends ChannelCounters {
  /** Messages that came from no member of a tunnel zone. */
  readonly strangers: number
}

export class StateSync {
  readonly #world: SyncWorld
  readonly #channels = new Map<string, StateChannel>()
  readonly #counters = createCounters()
  readonly #peers: StatePeers
  readonly #fetch: StateFetch
  readonly #met = new Set<string>()
  /** When a host whose entry lost was last sent the winner. */
  readonly #toldBack = new WeakMap<StateEntry, number>()
  /** Channels that may have something to send. */
  readonly #pending = new Set<StateChannel>()
  #fromUnknownHosts = 0
  #tags: Tag[] = []

  constructor(world: SyncWorld) {
    this.#world = world
    const { topology } = world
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

  /** Whether state may come from another host at all. */
  get isShared(): boolean {
    return this.#world.link.hosts.size > 0
  }

  /** Whether other hosts are still to say what they know. */
  get isExpecting(): boolean {
    return this.#fetch.isExpecting(this.#world.now())
  }

  /**
   * Asks each host that can be reached now, and could not before, for the state that it shares with
   * this one: an agent before this one had it. Call after local recovery is complete.
   */
  meet(): void {
    const { hosts } = this.#world.link
    for (const host of this.#met) if (!hosts.has(host)) this.#met.delete(host)
    if (hosts.size === this.#met.size) return
    for (const host of hosts.keys()) {
      if (this.#met.has(host)) continue
      this.#met.add(host)
      this.#fetch.ask(host, '', this.#world.now())
    }
    this.flush()
  }

  /** Follows the store. Asks for the connections of ports that move to this host from another. */
  apply(changes: readonly Change[]): void {
    const ports = this.#peers.apply(changes)
    for (const [port, from] of ports) {
      if (!this.#world.link.hosts.has(from)) continue
      this.#fetch.ask(from, port, this.#world.now())
      this.#world.arrives?.(port)
    }
    if (ports.length > 0) this.flush()
  }

  /** Tells what a walk made or used to the hosts that must know, before its packet goes. */
  tell(sim: Simulation, ingress: string): void {
    if (sim.sources.length === 0 || !this.isShared) return
    let exits: readonly string[] | undefined
    let hosts: readonly string[] = none
    let isTold = false
    for (const entry of sim.sources) {
      if (!(entry instanceof StateEntry) || entry.place < 0) continue
      const zone = this.#world.topology.zones.at(entry.zoneNumber)
      if (zone === undefined || this.isPrivate(zone)) continue
      if (exits === undefined) {
        exits = this.#exitsOf(sim)
        hosts = this.#peers.of(ingress, exits)
      }
      if (this.#tellEntry(entry, hosts, ingress, exits[0] ?? '')) isTold = true
    }
    for (const effect of sim.effects) {
      if (effect.kind !== 'stick') continue
      exits ??= this.#exitsOf(sim)
      hosts = this.#peers.of(ingress, exits)
      const { vip, member, client } = effect
      const stick = { kind: 'stick', vip: vip.id, member, client: client >>> 0, ageMs: 0 } as const
      for (const host of hosts) this.#add(host, stick)
      isTold = true
    }
    if (isTold) this.flush()
  }

  /** The same of an entry that no walk has made. Also a host that gets one of its ports later has it then. */
  share(entry: StateEntry, ingress: string, egress: string): void {
    const hosts = this.#peers.of(ingress, [egress])
    entry.share = firstShare(entry, hosts, ingress, egress)
    this.#tellAll(entry, hosts)
  }

  /** Whether other hosts are to know of what comes in by a port. */
  isSharedPort(port: string): boolean {
    return this.#peers.of(port, none).length > 0
  }

  /** Tells the hosts that have an entry that it is still in use, when that is due. */
  readonly renew = (entry: StateEntry): void => {
    const { share } = entry
    if (share === undefined) return
    const isDue = entry.lastSeenMs - share.seenMs >= renewalMs(entry)
    if (isDue || share.version !== entry.version) this.#tellAll(entry, share.hosts)
  }

  /** Whether only this host sees the packets of a zone's connections. */
  isPrivate({ kind, id }: Zone): boolean {
    if (kind !== 'port') return false
    const { ports, host } = this.#world.topology
    return ports.get(id)?.peer === undefined && this.#peers.hostOf(id) === host
  }

  /**
   * Whether a walk that found no state is to wait for it: only when its packet may belong to a
   * connection that another host knows, and only where waiting does not slow down new ones.
   */
  mustWait(sim: Simulation): boolean {
    const { context, check } = sim
    // The connections of a port that has come here may still be on their way.
    if (check !== undefined && this.isShared && this.#fetch.isExpecting(this.#world.now()))
      return sim.answers?.(check.zone, check.mark) !== true
    if (context.missed.length === 0 || !this.isShared) return false
    if (sim.sources.some((one) => one instanceof StateEntry && one.place >= 0)) return false
    const isExpecting = this.#fetch.isExpecting(this.#world.now())
    if (!isExpecting && context.missedZones.every((zone) => this.isPrivate(zone))) return false
    // The port it would take may be in use: the host that knows is about to say so.
    if (isExpecting && sim.effects.some(isTranslation)) return true
    if (ipProto(sim.key) === protoTcp) {
      const flags = tcpFlags(sim.key) & (tcpSyn | tcpRst | tcpAck)
      return (flags & tcpRst) === 0 && flags !== tcpSyn
    }
    const isLost = sim.outcome !== 'forward' || !sim.delivered
    return isExpecting || isLost
  }

  /** How long a packet that has come now may wait: longer while all is asked for. */
  waitEndMs(nowMs: number): number {
    return Math.max(nowMs + limits.waitMs, this.#fetch.endMs())
  }

  /** Takes a frame that came out of a tunnel; only a member of its zone is heard. */
  receive(frameKey: FlowKey, frame: Uint8Array): void {
    const host = this.#world.link.sourceOf(frameKey)
    const channel = host === undefined ? undefined : this.#channel(host)
    if (host === undefined || channel === undefined) {
      this.#fromUnknownHosts++
      return
    }
    const nowMs = this.#world.now()
    this.#pending.add(channel)
    if (!channel.receive(messageOf(frame), nowMs)) return
    if (channel.takeBehind()) this.#fetch.answer(host, '', undefined)
    const tags = this.#tags
    if (tags.length === 0) return
    this.#tags = []
    this.#world.follow(tags)
  }

  /** Sends what waits, acknowledgements too: after each round. */
  flush(): void {
    const nowMs = this.#world.now()
    this.#fetch.pump()
    if (this.#pending.size === 0) return
    for (const channel of this.#pending) channel.flush(nowMs)
    this.#pending.clear()
  }

  tick(nowMs: number): void {
    if (this.#fetch.tick(nowMs)) this.#world.settled()
    for (const [host, channel] of this.#channels) {
      if (this.#world.link.hosts.has(host)) channel.tick(nowMs)
      else this.#channels.delete(host)
    }
    this.flush()
  }

  /** When something is due here next; Infinity when nothing is. */
  nextMs(): number {
    let next = this.#fetch.nextMs()
    for (const channel of this.#channels.values()) next = Math.min(next, channel.nextMs())
    return next
  }

  #channel(host: string): StateChannel | undefined {
    const known = this.#channels.get(host)
    if (known !== undefined || !this.#world.link.hosts.has(host)) return known
    const channel = new StateChannel({
      epoch: this.#world.epoch,
      counters: this.#counters,
      send: (bytes) => this.#world.link.send(host, bytes),
      take: (record, name, nowMs) => this.#take(record, host, name, nowMs),
    })
    this.#channels.set(host, channel)
    return channel
  }

  #add(host: string, record: StateRecord): void {
    const channel = this.#channel(host)
    channel?.add(record)
    if (channel !== undefined) this.#pending.add(channel)
  }

  #recordOf(entry: StateEntry): StateRecord | undefined {
    const zone = this.#world.topology.zones.at(entry.zoneNumber)
    return zone && recordOf(entry, zone, this.#world.now())
  }

  /** Returns whether anything was sent. */
  #tellEntry(
    entry: StateEntry,
    hosts: readonly string[],
    ingress: string,
    egress: string,
  ): boolean {
    const { share } = entry
    if (share === undefined) {
      // A member that moves away must find its connections, also those of this host's clients.
      if (hosts.length === 0 && keyKindOf(entry.forward) !== keyKinds.balance) return false
      entry.share = firstShare(entry, hosts, ingress, egress)
      return hosts.length > 0 && this.#tellAll(entry, hosts)
    }
    share.ingress = ingress
    share.egress = egress
    const fresh = hosts.filter((host) => !share.hosts.includes(host))
    if (fresh.length > 0) share.hosts = [...share.hosts, ...fresh]
    if (share.version !== entry.version) return this.#tellAll(entry, share.hosts)
    return fresh.length > 0 && this.#tellAll(entry, fresh)
  }

  /**
   * Sends the entry that won to the host whose entry lost. Two hosts whose clocks judge a close
   * case differently must not go on like that without end.
   */
  #tellBack(entry: StateEntry, host: string): void {
    const nowMs = this.#world.now()
    if (nowMs - (this.#toldBack.get(entry) ?? Number.NEGATIVE_INFINITY) < limits.tellBackMs) return
    this.#toldBack.set(entry, nowMs)
    const record = this.#recordOf(entry)
    if (record !== undefined) this.#add(host, record)
    const { share } = entry
    if (share !== undefined && !share.hosts.includes(host)) share.hosts = [...share.hosts, host]
  }

  #tellAll(entry: StateEntry, hosts: readonly string[]): boolean {
    const record = this.#recordOf(entry)
    if (record === undefined) return false
    for (const host of hosts) this.#add(host, record)
    if (entry.share !== undefined) {
      entry.share.version = entry.version
      entry.share.seenMs = entry.lastSeenMs
    }
    return true
  }

  #take(record: StateRecord, from: string, name: MessageName, nowMs: number): boolean {
    switch (record.kind) {
      case 'entry': {
        const zone = this.#world.topology.zones.find(record.zoneKind, record.zone)
        if (zone === undefined) return false
        const merge = mergeEntry(record, zone, { from, ...name }, nowMs, this.#tags)
        if (merge.kind === 'ignored') return true
        const { kind, entry } = merge
        if (kind === 'kept' || hasMissedEnd(record, entry)) this.#tellBack(entry, from)
        if (kind === 'kept') return true
        if (this.isPrivate(zone)) entry.share = undefined
        if (this.isPrivate(zone) || zone.near !== undefined) this.#world.taken?.(entry)
        return true
      }
      case 'stick':
        return mergeStick(record, this.#world.topology.balancers, nowMs, this.#tags)
      case 'fetch':
        this.#world.leaves?.(record.port)
        this.#fetch.answer(from, record.port, record.request)
        return true
      case 'done':
        if (this.#fetch.end(record.request)) this.#world.settled()
        return true
    }
  }

  /** The exterior ports that a walk's packet leaves by, here and on other hosts. */
  #exitsOf(sim: Simulation): readonly string[] {
    const { topology } = this.#world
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

function firstShare(
  entry: StateEntry,
  hosts: readonly string[],
  ingress: string,
  egress: string,
): Share {
  const [version, seenMs] = [entry.version, entry.lastSeenMs]
  return { hosts, version, seenMs, from: '', epoch: 0, number: 0, ingress, egress }
}

/** An agent before this one may have stopped before it had told of the end; nobody else would. */
function hasMissedEnd({ version }: EntryRecord, entry: StateEntry): boolean {
  return version < entry.version && isClosing(entry)
}

/** Whether a walk gives a source of its own choice to a connection. */
function isTranslation(effect: Effect): boolean {
  return effect.kind === 'addState' && keyKindOf(effect.entry.forward) === keyKinds.snat
}

const none: readonly string[] = []

/**
 * A connection is the datapath's to remember, or flow state's (homes.ts). When that changes it goes over,
 * so that nobody's connection ends by it; and what is gone takes its connections with it.
 *
 * Pings are left out: they are over before it would matter.
 */
import type { Connections, TrackedConnection } from '../../datapath/datapath.ts'
import { word } from '../../packet/flow-key.ts'
import { invalidateDevice } from '../../simulator/compile/learned.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { keyKinds, type StateEntry } from '../../simulator/state/entry.ts'
import { isIcmpProtocol } from '../../simulator/state/tuple.ts'
import { ctZoneOf, ctZones, type Zone } from '../../simulator/state/zones.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import { markOf } from '../../simulator/tracked.ts'
import type { Change } from '../../topology/store/store.ts'
import { connectionOf, endsOfKey, entryOf, originOf, questionOf } from './convert.ts'
import { compareNear, findNear, stationOf } from './local-balancing.ts'
import { findHomes, type Homes, sharedTranslators } from './placement.ts'
import { RemoteSenders } from './remote-senders.ts'
import { entriesOf, type Placed, translationsOf } from './translation.ts'

export const limits = {
  /** Open connections of one port: it must not take the others' place in the table. */
  ofPort: 65_536,
} as const

/** What a handover works on. */
export interface HandoverWorld {
  readonly connections: Connections
  /** Whether the datapath has `ct`. */
  readonly translates: boolean
  readonly topology: VirtualTopology
  readonly now: () => number
  /** Removes the flows that rest on facts. */
  readonly invalidate: (tags: readonly Tag[]) => void
  /** Whether other hosts are to know the connections of a port of this one. */
  readonly isShared: (port: string) => boolean
  /** Tells the hosts of two ports of an entry between them, now or when they ask. */
  readonly share: (entry: StateEntry, ingress: string, egress: string) => void
  readonly portLimit?: number | undefined
}

/** What a port has of the datapath's table. */
export interface PortUse {
  readonly port: string
  readonly open: number
  readonly limit: number
  /** New connections that found the limit reached. */
  readonly refused: number
}

export class Handover {
  /** Ports of other hosts that have a limit here. */
  readonly senders: RemoteSenders
  readonly #world: HandoverWorld
  readonly #portLimit: number
  /** Of ports that were this host's. */
  readonly #unbound = new Set<Zone>()
  /** Those of balancers that have near ends. */
  readonly #near = new Set<Zone>()
  /** Ports that another host says it has, before the store does; and those whose state is on its way here. */
  readonly #leaving = new Set<string>()
  readonly #arriving = new Set<string>()
  #homes: Homes = { limited: new Set(), tracked: new Set(), translated: new Set() }

  constructor(world: HandoverWorld) {
    this.#world = world
    this.#portLimit = world.portLimit ?? limits.ofPort
    this.senders = new RemoteSenders(world.connections, world.topology, this.#portLimit)
  }

  /** Follows what ports, their chains and balancers are now. */
  follow(): void {
    const { connections, topology, translates } = this.#world
    const [before, homes] = [this.#homes, findHomes(topology, translates)]
    this.#homes = homes
    const [come, gone] = [without(homes, before), without(before, homes)]
    this.#retarget(come.translated, true)
    this.#retarget(gone.translated, false)
    const left = [...gone.tracked, ...gone.translated].filter((zone) => this.#isNeeded(zone))
    if (left.length > 0) this.#toFlowState(new Set(left))
    this.#release(gone.limited)
    this.senders.follow(homes.limited)
    for (const zone of gone.translated)
      for (const which of ctZones[zone.kind]) connections.forget(ctZoneOf(zone, which))
    for (const zone of come.limited) connections.limit(zone.tracked, this.#portLimit)
    // What is still to be forgotten of an earlier time must not take the new with it.
    for (const zone of come.translated)
      for (const which of ctZones[zone.kind]) connections.limit(ctZoneOf(zone, which), undefined)
    if (come.tracked.length + come.translated.length > 0) this.toDatapath()
  }

  /** Follows which clients and members of balancers are on this host; after `follow`. */
  followNear(changes: readonly Change[] = []): void {
    const { topology, connections, translates, isShared } = this.#world
    for (const { kind, id } of changes) if (kind === 'binding') this.#leaving.delete(id)
    const isHere = (id: string) =>
      topology.bindings.has(id) &&
      !this.#leaving.has(id) &&
      !this.#arriving.has(id) &&
      !isShared(id)
    for (const zone of this.#near) {
      if (topology.zones.at(zone.number) === zone) continue
      this.#near.delete(zone)
      connections.forget(ctZoneOf(zone, 'balance'))
    }
    const left = new Set<Zone>()
    let hasGrown = false
    for (const router of translates ? topology.routers.values() : []) {
      const { zone } = router
      const [before, near] = [zone.near, zone.isInDatapath ? undefined : findNear(router, isHere)]
      if (before === undefined && near === undefined) continue
      const { tags, come, gone } = compareNear(router, before, near)
      zone.near = near
      this.#world.invalidate(tags)
      // What is still to be forgotten of an earlier time must not take the new with it.
      if (before === undefined) connections.limit(ctZoneOf(zone, 'balance'), undefined)
      if (near === undefined) this.#near.delete(zone)
      else this.#near.add(zone)
      hasGrown ||= come
      if (gone && !zone.isInDatapath) left.add(zone)
    }
    if (left.size > 0) this.#toFlowState(left)
    if (hasGrown) this.toDatapath()
  }

  /** Another host asks for the connections of a port: they must be in flow state for that. */
  leave(port: string): void {
    if (!this.#world.topology.bindings.has(port)) return
    this.#leaving.add(port)
    this.followNear()
  }

  /** A port has come from another host. Until `settle` the datapath would take its connections for new ones. */
  expect(port: string): void {
    this.#arriving.add(port)
  }

  /** Other hosts have told what they know. */
  settle(): void {
    if (this.#arriving.size === 0) return
    this.#arriving.clear()
    this.followNear()
  }

  /** Takes over what an agent before has left in the datapath, and is flow state's to keep by now. */
  inherit(): void {
    const others = [...sharedTranslators(this.#world.topology)].map(({ zone }) => zone)
    const left = others.filter((zone) => !zone.isInDatapath)
    if (left.length > 0) this.#toFlowState(new Set(left))
  }

  /** Ports that have connections here, or were refused some; those of other hosts last. */
  uses(): readonly PortUse[] {
    return [...this.#homes.limited, ...this.senders.zones].flatMap(({ id, tracked }) => {
      const { live = 0, refused = 0 } = this.#world.connections.use(tracked) ?? {}
      return live + refused === 0 ? [] : [{ port: id, open: live, limit: this.#portLimit, refused }]
    })
  }

  /** Gives the datapath what flow state has of its zones. */
  toDatapath(): void {
    if (this.#homes.tracked.size + this.#homes.translated.size + this.#near.size === 0) return
    for (const entry of this.#world.topology.state.snapshot()) this.take(entry)
  }

  /** The same of one entry; whether it is the datapath's now. */
  take(entry: StateEntry): boolean {
    const { topology, connections, now } = this.#world
    const zone = topology.zones.at(entry.zoneNumber)
    if (zone === undefined || isIcmpProtocol(entry.protocol)) return false
    const port = zone.kind === 'port' ? topology.ports.get(zone.id) : undefined
    const kind = (entry.zone >>> 8) & 7
    if (this.#homes.tracked.has(zone)) {
      const ends = kind === keyKinds.track ? endsOfKey(entry.forward) : undefined
      if (port === undefined || ends === undefined) return false
      connections.put({
        zone: zone.tracked,
        mark: markOf(port),
        ...connectionOf(entry, ends, now()),
      })
    } else {
      // A router's chains keep their own in flow state, and so does the way back by an uplink.
      const isNear = zone.near?.has(entry.forward.src, entry.forward.dst) === true
      if (!(zone.isInDatapath || isNear)) return false
      if (port === undefined && kind !== keyKinds.balance) return false
      // Where the client was before, a copy lingers; that host sends it to each new agent here.
      const isKnown = isNear && connections.find(questionOf(entry), ctZoneOf(zone, 'balance'))
      if (!isKnown) for (const one of translationsOf(entry, zone, port, now())) connections.put(one)
      if (kind === keyKinds.track) return false
    }
    topology.state.remove(entry, [])
    return true
  }

  /** What the datapath has translated for a packet's connection, as flow state would have it. */
  entriesFor(frame: Uint8Array): readonly StateEntry[] {
    const found = [...this.#homes.translated, ...this.#near].flatMap((zone) =>
      ctZones[zone.kind].flatMap((which): Placed[] => {
        const connection = this.#world.connections.find(frame, ctZoneOf(zone, which))
        return connection === undefined ? [] : [{ connection, zone, which }]
      }),
    )
    return entriesOf(found, this.#world.now())
  }

  /** Has simulations go by the datapath, or by flow state, and removes the flows of the other way. */
  #retarget(zones: readonly Zone[], isInDatapath: boolean): void {
    const { topology, invalidate } = this.#world
    const tags: Tag[] = []
    for (const zone of zones) {
      zone.isInDatapath = isInDatapath
      const device = (zone.kind === 'port' ? topology.ports : topology.routers).get(zone.id)
      if (device !== undefined) invalidateDevice(device, tags)
    }
    invalidate(tags)
  }

  /** A port may only have lost its binding for a moment: what it owns goes when the port does. */
  #release(zones: readonly Zone[]): void {
    const { connections, topology } = this.#world
    for (const zone of zones) {
      connections.limit(zone.tracked, undefined)
      this.#unbound.add(zone)
    }
    for (const zone of this.#unbound) {
      const isGone = topology.zones.at(zone.number) !== zone
      if (isGone) connections.forget(zone.tracked)
      if (isGone || this.#homes.limited.has(zone)) this.#unbound.delete(zone)
    }
  }

  #isNeeded(zone: Zone): boolean {
    const { zones, routers } = this.#world.topology
    if (zones.at(zone.number) !== zone) return false
    return zone.kind === 'port' || routers.get(zone.id)?.balancer !== undefined
  }

  #toFlowState(left: ReadonlySet<Zone>): void {
    const { connections, topology, now } = this.#world
    const [entries, placed, moved]: [StateEntry[], Placed[], TrackedConnection[]] = [[], [], []]
    for (const connection of connections.list()) {
      const { zone, which } = topology.zones.ofDatapath(connection.zone) ?? {}
      if (zone === undefined || !left.has(zone)) continue
      const { src, dst } = originOf(connection)
      if (zone.near?.has(word(src, 0), word(dst, 0)) === true) continue
      moved.push(connection)
      if (isIcmpProtocol(word(connection.key, 0) & 0xff)) continue
      if (which !== undefined) placed.push({ connection, zone, which })
      else entries.push(entryOf(connection, zone, [keyKinds.track, keyKinds.track], now()))
    }
    const tags: Tag[] = []
    for (const entry of [...entries, ...entriesOf(placed, now())]) {
      topology.state.add(entry, entry.lastSeenMs, tags)
      this.#share(entry)
    }
    this.#world.invalidate(tags)
    for (const connection of moved) connections.remove(connection)
  }

  /** No other host could work out which member the datapath has chosen. */
  #share(entry: StateEntry): void {
    const { zones, routers } = this.#world.topology
    const zone = zones.at(entry.zoneNumber)
    const router = zone?.kind === 'router' ? routers.get(zone.id) : undefined
    if (router === undefined || entry.place < 0) return
    const portOf = (address: number) => stationOf(router, address)?.id ?? ''
    this.#world.share(entry, portOf(entry.forward.src), portOf(entry.backward.src))
  }
}

/** The zones of one that the other lacks. */
function without(one: Homes, other: Homes): Readonly<Record<keyof Homes, readonly Zone[]>> {
  const only = (name: keyof Homes) => [...one[name]].filter((zone) => !other[name].has(zone))
  return { limited: only('limited'), tracked: only('tracked'), translated: only('translated') }
}

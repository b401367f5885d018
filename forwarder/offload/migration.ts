/**
 * Migration of connections between the datapath and flow state. placement.ts decides where a zone's
 * connections are tracked. When that changes, they are moved so that they survive. The connections of deleted
 * objects are removed.
 *
 * ICMP echo connections are too short-lived to be worth migrating.
 */
import type { Connections, TrackedConnection } from '../../datapath/datapath.ts'
import { composeFrame } from '../../packet/compose.ts'
import { connectionProtocol } from '../../packet/connection.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import type { Problem } from '../../problems/index.ts'
import { invalidateDevice } from '../../simulator/compile/learned.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { markOf } from '../../simulator/port/tracked.ts'
import { simulate } from '../../simulator/simulate.ts'
import { keyKinds, StateEntry } from '../../simulator/state/entry.ts'
import { isIcmpProtocol } from '../../simulator/state/tuple.ts'
import { ctZoneOf, ctZones, type Zone } from '../../simulator/state/zones.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import { Simulation } from '../../simulator/walk/simulation.ts'
import type { Change } from '../../topology/store/store.ts'
import { connectionOf, endsOfKey, entryOf } from './convert.ts'
import { PlacementTable, tenantLinks } from './placement.ts'
import { RemoteSenders } from './remote-senders.ts'
import {
  entriesOf,
  findTranslations,
  framesAround,
  type Placed,
  translationsOf,
} from './translation.ts'

/** The default connection limit. */
export const limits = {
  /** The open connections per port, so that one port cannot fill the table. */
  ofPort: 65_536,
} as const

/** The dependencies of migration. */
export interface MigrationDependencies {
  readonly connections: Connections
  /** Whether the datapath supports `ct`. */
  readonly translates: boolean
  readonly topology: VirtualTopology
  readonly now: () => number
  /** Removes the flows that have the tags. */
  readonly invalidate: (tags: readonly Tag[]) => void
  readonly portLimit?: number | undefined
}

/** A port's usage of the datapath's connection table. */
export interface PortUse {
  readonly port: string
  readonly open: number
  readonly limit: number
  /** The number of new connections that were dropped at the limit. */
  readonly refused: number
}

/** Keeps each zone's connections in the table that its placement selects. */
export class Migration {
  /** The remote ports that have a limit on this host. */
  readonly senders: RemoteSenders
  readonly #dependencies: MigrationDependencies
  readonly #portLimit: number
  /** The zones of ports that are no longer bound here. */
  readonly #unbound = new Set<Zone>()
  readonly #placement: PlacementTable
  readonly #sim = new Simulation()

  constructor(dependencies: MigrationDependencies) {
    this.#dependencies = dependencies
    this.#placement = new PlacementTable(dependencies.topology, dependencies.translates)
    this.#portLimit = dependencies.portLimit ?? limits.ofPort
    this.senders = new RemoteSenders(
      dependencies.connections,
      dependencies.topology,
      this.#portLimit,
    )
  }

  /** Updates the placement and migrates the affected connections. */
  follow(changes: readonly Change[]): void {
    const { connections } = this.#dependencies
    const { come, gone } = this.#placement.follow(changes)
    this.#retarget(come.translated, true)
    this.#retarget(gone.translated, false)
    // The connections of a container have ended with it, and moving those of a scanner would take seconds.
    const departed = departuresOf(changes)
    const ended = gone.tracked.filter(({ id }) => departed.has(id))
    const left = [...gone.tracked, ...gone.translated].filter(
      (zone) => this.#isNeeded(zone) && !ended.includes(zone),
    )
    if (left.length > 0) this.#toFlowState(new Set(left))
    this.#release(gone.limited)
    for (const zone of ended) connections.flushZone(zone.tracked)
    this.senders.follow(this.#placement.limited)
    for (const zone of gone.translated)
      for (const which of ctZones[zone.kind]) connections.flushZone(ctZoneOf(zone, which))
    for (const zone of come.limited) connections.limit(zone.tracked, this.#portLimit)
    // A pending flush of the zone must not delete the new connections.
    for (const zone of come.translated)
      for (const which of ctZones[zone.kind]) connections.limit(ctZoneOf(zone, which), undefined)
    if (come.tracked.length + come.translated.length > 0) this.toDatapath()
  }

  /** Puts a port's connections into flow state for its new host, whose request can arrive before the store's change. */
  leave(port: string): void {
    const { bindings, ports } = this.#dependencies.topology
    if (!bindings.has(port)) return
    // The port's chains use the datapath's entries for as long as it is bound here.
    const zone = ports.get(port)?.zone
    if (zone !== undefined && this.#placement.tracked.has(zone))
      this.#copyToFlowState(new Set([zone]))
  }

  /** Moves the previous agent's datapath connections to flow state if they now belong there. */
  inherit(): void {
    const others = [...tenantLinks(this.#dependencies.topology)].map(({ zone }) => zone)
    const left = others.filter((zone) => !zone.isInDatapath)
    if (left.length > 0) this.#toFlowState(new Set(left))
  }

  /** Returns the ports that have open or dropped connections, with remote ports last. */
  uses(): readonly PortUse[] {
    return [...this.#placement.limited, ...this.senders.zones].flatMap(({ id, tracked }) => {
      const { live = 0, refused = 0 } = this.#dependencies.connections.use(tracked) ?? {}
      return live + refused === 0 ? [] : [{ port: id, open: live, limit: this.#portLimit, refused }]
    })
  }

  /** Returns the problem of the ports whose new connections the table refuses, if there are any. */
  refusals(): Problem | undefined {
    const { connections } = this.#dependencies
    const limit = this.#portLimit
    const refusing = [...this.#placement.limited, ...this.senders.zones].flatMap((zone) => {
      const use = connections.use(zone.tracked)
      const { live = 0, refused = 0, isFull = live >= limit, lacksRoom } = use ?? {}
      const port = { port: zone.id, open: live, limit, refused }
      return isFull || lacksRoom ? [{ port, isFull }] : []
    })
    if (refusing.length === 0)
      return connections.isFull ? { code: 'connection-table-full' } : undefined
    const ports = refusing.map(({ port }) => port)
    const isTableShort = refusing.some(({ isFull }) => !isFull)
    return { code: 'port-connection-limit', limit, ports, ...(isTableShort && { isTableShort }) }
  }

  /** Moves all flow state entries of offloaded zones to the datapath. */
  toDatapath(): void {
    if (this.#placement.tracked.size + this.#placement.translated.size === 0) return
    for (const entry of this.#dependencies.topology.state.snapshot()) this.take(entry)
  }

  /** Moves one entry to the datapath if it belongs there. Returns whether it has left flow state. */
  take(entry: StateEntry): boolean {
    const { topology, connections, now } = this.#dependencies
    const zone = topology.zones.at(entry.zoneNumber)
    if (zone === undefined || isIcmpProtocol(entry.protocol)) return false
    const port = zone.kind === 'port' ? topology.ports.get(zone.id) : undefined
    const kind = (entry.zone >>> 8) & 7
    if (this.#placement.tracked.has(zone)) {
      const ends = kind === keyKinds.track ? endsOfKey(entry.forward) : undefined
      if (port === undefined || ends === undefined) return false
      connections.put({
        zone: zone.tracked,
        mark: markOf(port),
        ...connectionOf(entry, ends, now()),
      })
    } else {
      if (port === undefined || !zone.isInDatapath) return false
      for (const connection of translationsOf(entry, zone, port, now())) connections.put(connection)
      // The entries for an uplink's return path also stay in flow state.
      if (kind === keyKinds.track) return false
    }
    topology.state.remove(entry, [])
    return true
  }

  /** Returns the datapath's translations for a packet as flow state entries. */
  entriesFor(key: FlowKey): readonly StateEntry[] {
    const { connections, topology, now } = this.#dependencies
    const balancers = [...topology.balancers.routers].flatMap(({ zone }) =>
      zone.isInDatapath ? zone : [],
    )
    const zones = [...this.#placement.translated, ...balancers]
    if (zones.length === 0) return []
    const frames = [composeFrame(key)]
    // The packet may reach the datapath's translation only after one in flow state.
    if (topology.state.size > 0) {
      simulate(topology, key, this.#sim)
      for (const source of this.#sim.sources)
        if (source instanceof StateEntry && source.place >= 0) frames.push(...framesAround(source))
    }
    return entriesOf(findTranslations(connections, zones, frames), now())
  }

  /** Switches zones between the datapath and flow state, and removes their flows. */
  #retarget(zones: readonly Zone[], isInDatapath: boolean): void {
    const { topology, invalidate } = this.#dependencies
    const tags: Tag[] = []
    for (const zone of zones) {
      zone.isInDatapath = isInDatapath
      const device = topology.ports.get(zone.id)
      if (device !== undefined) invalidateDevice(device, tags)
    }
    invalidate(tags)
  }

  /**
   * Removes the limits of unbound ports. An unbinding may be brief, so their connections stay until they are
   * deleted.
   */
  #release(zones: readonly Zone[]): void {
    const { connections, topology } = this.#dependencies
    for (const zone of zones) {
      connections.limit(zone.tracked, undefined)
      this.#unbound.add(zone)
    }
    for (const zone of this.#unbound) {
      const isGone = topology.zones.at(zone.number) !== zone
      if (isGone) connections.flushZone(zone.tracked)
      if (isGone || this.#placement.limited.has(zone)) this.#unbound.delete(zone)
    }
  }

  #isNeeded(zone: Zone): boolean {
    return this.#dependencies.topology.zones.at(zone.number) === zone
  }

  #toFlowState(left: ReadonlySet<Zone>): void {
    for (const connection of this.#copyToFlowState(left))
      this.#dependencies.connections.remove(connection)
  }

  /** Returns the datapath's connections that flow state now replaces. */
  #copyToFlowState(left: ReadonlySet<Zone>): readonly TrackedConnection[] {
    const { connections, topology, now } = this.#dependencies
    const entries: StateEntry[] = []
    const placed: Placed[] = []
    const moved: TrackedConnection[] = []
    const hasZone = (number: number) => {
      const zone = topology.zones.ofDatapath(number)?.zone
      return zone !== undefined && left.has(zone)
    }
    for (const connection of connections.list(hasZone)) {
      const { zone, which } = topology.zones.ofDatapath(connection.zone) ?? {}
      if (zone === undefined || !left.has(zone)) continue
      moved.push(connection)
      if (isIcmpProtocol(connectionProtocol(connection.key))) continue
      if (which !== undefined) placed.push({ connection, zone, which })
      else entries.push(entryOf(connection, zone, [keyKinds.track, keyKinds.track], now()))
    }
    const tags: Tag[] = []
    for (const entry of [...entries, ...entriesOf(placed, now())])
      topology.state.add(entry, entry.lastSeenMs, tags)
    this.#dependencies.invalidate(tags)
    return moved
  }
}

/** Returns the ids of the endpoints that their containers have left. */
function departuresOf(changes: readonly Change[]): ReadonlySet<string> {
  return new Set(
    changes.flatMap(({ kind, id, before, value }) =>
      kind === 'endpoint' && before?.interface !== undefined && value?.interface === undefined
        ? id
        : [],
    ),
  )
}

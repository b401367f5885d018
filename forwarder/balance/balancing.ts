/**
 * The load balancers in this host's datapath. Connections survive a switch from or to flow state, and the move of a
 * port: they travel between hosts as entries of flow state, from which each host takes its halves.
 */
import type { Datapath, TrackedConnection } from '../../datapath/datapath.ts'
import { connectionProtocol, isIpv6Connection, reverseTuple } from '../../packet/connection.ts'
import type { FlowStateCause } from '../../problems/balancer.ts'
import type { Problem } from '../../problems/index.ts'
import { balancersOf } from '../../simulator/balancer/addresses.ts'
import { invalidateBalancer } from '../../simulator/compile/balancer.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { limits as balancerLimits } from '../../simulator/device/balancer.ts'
import type { VirtualPort, VirtualRouter } from '../../simulator/device/device.ts'
import { keyKinds, type StateEntry } from '../../simulator/state/entry.ts'
import { ctZoneOf } from '../../simulator/state/zones.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Change } from '../../topology/store/store.ts'
import { frameOf, originOf } from '../offload/convert.ts'
import { placementKinds } from '../offload/placement.ts'
import { isSameEnds } from '../offload/translation.ts'
import { findKey } from '../sync/merge.ts'
import { keyKindOf } from '../sync/record.ts'
import { findDirectServices } from './direct-services.ts'
import { type Half, halvesOf, joinHalves, locate } from './halves.ts'
import { BalancerPlacement, hasDistantMembers } from './placement.ts'
import { PoolWriter } from './pool-writer.ts'

/** The timers of balancing. */
export const limits = {
  /** The time for which a converted entry stays in flow state, for the hosts that learn of the change later. */
  retainMs: 60_000,
  sweepMs: 60_000,
} as const

const relevantKinds: ReadonlySet<Change['kind']> = new Set([
  ...placementKinds,
  ...(['loadBalancer', 'vip', 'balancerPool', 'poolMember'] as const),
  ...(['bridge', 'portGroup', 'uplink', 'endpoint', 'vtepPort', 'hostAlive'] as const),
])

/** The dependencies of balancing. */
export interface BalancingDependencies {
  readonly datapath: Datapath
  readonly topology: VirtualTopology
  readonly now: () => number
  readonly invalidate: (tags: readonly Tag[]) => void
  /** Replicates an entry to the hosts of its two ports. */
  readonly share: (entry: StateEntry, ingress: string, egress: string) => void
}

/** Keeps each load balancer's pools and connections where its placement needs them. */
export class Balancing {
  readonly #dependencies: BalancingDependencies
  readonly #placement: BalancerPlacement
  readonly #pools: PoolWriter | undefined
  /** The routers with a load balancer, each with the reason for which it uses flow state. */
  readonly #causes = new Map<VirtualRouter, FlowStateCause | undefined>()
  /** The converted entries with the times of their removal, in that order. */
  readonly #retained = new Map<StateEntry, number>()
  #isSettled = false
  #nextSweepMs = 0

  constructor(dependencies: BalancingDependencies) {
    const { datapath, topology } = dependencies
    this.#dependencies = dependencies
    this.#placement = new BalancerPlacement(topology)
    this.#pools = datapath.pools && new PoolWriter(datapath.pools)
    topology.zones.memberFor = (pool, key) => this.#pools?.memberFor(pool, key)
  }

  get problems(): readonly Problem[] {
    return this.#pools?.problems ?? []
  }

  /** The reasons for which routers use flow state, by their ids. */
  get causes(): Readonly<Record<string, FlowStateCause>> {
    return Object.fromEntries(
      [...this.#causes].flatMap(([{ id }, cause]) => (cause ? [[id, cause]] : [])),
    )
  }

  /** Follows a batch that the topology has applied. */
  follow(changes: readonly Change[]): void {
    if (!changes.some(({ kind }) => relevantKinds.has(kind))) return
    const { topology } = this.#dependencies
    this.#placement.follow(changes)
    this.#keepDirectServices([...topology.balancers.reduced])
    const rebound = changes.flatMap(
      ({ kind, id }) => (kind === 'binding' && topology.ports.get(id)) || [],
    )
    this.#placeAll(new Set(rebound.filter(canMove)))
  }

  #keepDirectServices(routers: readonly VirtualRouter[]): void {
    const { datapath, topology, invalidate } = this.#dependencies
    const { balancers } = topology
    balancers.reduced.clear()
    const existing = routers.filter((router) => topology.routers.get(router.id) === router)
    if (existing.length === 0) return
    const tags: Tag[] = []
    for (const [router, services] of findDirectServices(existing, topology, datapath.connections))
      balancers.keepServices(router, services, tags)
    invalidate(tags)
  }

  #placeAll(moved: ReadonlySet<VirtualPort> = new Set()): void {
    const { routers } = this.#dependencies.topology.balancers
    for (const router of new Set([...this.#causes.keys(), ...routers])) {
      const cause = this.#pools ? this.#placement.causeOf(router) : ({ code: 'datapath' } as const)
      if (routers.has(router)) this.#causes.set(router, cause)
      else this.#causes.delete(router)
      this.#place(router, routers.has(router) && cause === undefined)
      if (this.#isSettled) this.#relocate(router, (port) => moved.has(port))
    }
    this.#pools?.write([...routers].filter(({ zone }) => zone.isInDatapath).flatMap(balancersOf))
  }

  /** Takes over the connections of the previous agent, which has missed the changes since its end. */
  inherit(): void {
    this.#keepDirectServices([...this.#dependencies.topology.routers.values()])
    this.#placeAll()
    this.#isSettled = true
    for (const router of this.#causes.keys()) {
      if (router.zone.isInDatapath) {
        this.#toDatapath(router)
        this.#relocate(router, canMove)
      } else this.#toFlowState(router)
    }
  }

  /** Removes the pools of the previous agent that the topology lacks. */
  removeUnknown(): void {
    this.#pools?.removeUnknown()
  }

  /** Puts this host's halves of an entry into the datapath, if that balances the entry's router. */
  take(entry: StateEntry): void {
    const { datapath, topology, now } = this.#dependencies
    const zone = topology.zones.at(entry.zoneNumber)
    const router =
      zone?.kind === 'router' && zone.isInDatapath ? topology.routers.get(zone.id) : undefined
    if (router === undefined || keyKindOf(entry.forward) !== keyKinds.balance) return
    for (const half of halvesOf(entry, router, now()))
      if (!this.#has(half)) datapath.connections?.put(half)
    if (topology.natShares.isAlone) topology.state.remove(entry, [])
    else if (!this.#retained.has(entry)) this.#retained.set(entry, now() + limits.retainMs)
  }

  /** Call it about once a second. */
  tick(nowMs: number): void {
    const { datapath, topology } = this.#dependencies
    for (const [entry, endMs] of this.#retained) {
      if (endMs > nowMs) break
      this.#retained.delete(entry)
      if (entry.place >= 0 && topology.zones.at(entry.zoneNumber)?.isInDatapath)
        topology.state.remove(entry, [])
    }
    topology.balancers.sweep(nowMs)
    if (nowMs < this.#nextSweepMs) return
    this.#nextSweepMs = nowMs + limits.sweepMs
    if (datapath.pools?.isFull || [...topology.balancers.vips()].some(({ isSticky }) => isSticky))
      datapath.pools?.sweep(balancerLimits.clientIdleMs)
    const keeping = [...topology.balancers.routers].filter((router) =>
      topology.balancers.isKeeping(router),
    )
    if (keeping.length === 0) return
    this.#keepDirectServices(keeping)
    this.#placeAll()
  }

  #place(router: VirtualRouter, isInDatapath: boolean): void {
    const { zone } = router
    const isSwitched = zone.isInDatapath !== isInDatapath
    const isDistant = isInDatapath && hasDistantMembers(router)
    if (!isSwitched && zone.hasDistantMembers === isDistant) return
    zone.isInDatapath = isInDatapath
    zone.hasDistantMembers = isDistant
    const tags: Tag[] = []
    invalidateBalancer(router, tags)
    this.#dependencies.invalidate(tags)
    if (!isSwitched || !this.#isSettled) return
    if (isInDatapath) this.#toDatapath(router)
    else this.#toFlowState(router)
  }

  #toDatapath({ zone, balancer }: VirtualRouter): void {
    const { datapath, topology } = this.#dependencies
    // A pending flush of the zone must not delete the new connections.
    datapath.connections?.limit(ctZoneOf(zone, 'balance'), undefined)
    for (const entry of topology.state.snapshot())
      if (topology.zones.at(entry.zoneNumber) === zone) this.take(entry)
    this.#pools?.importAffinities(balancer)
  }

  #toFlowState(router: VirtualRouter): void {
    const { datapath, now } = this.#dependencies
    if (this.#causes.has(router)) this.#export(router, this.#halvesOf(router))
    if (datapath.pools?.ids().length) this.#pools?.exportAffinities(router.balancer, now())
    datapath.connections?.flushZone(ctZoneOf(router.zone, 'balance'))
  }

  /** Sends the connections of some ports to the hosts that have their ends now. */
  #relocate(router: VirtualRouter, hasMoved: (port: VirtualPort) => boolean): void {
    const isAffected = ({ peer }: VirtualPort) =>
      peer?.kind === 'bridge' && peer.bridge.ports.some(hasMoved)
    const { datapath, topology } = this.#dependencies
    if (
      !router.zone.isInDatapath ||
      topology.natShares.isAlone ||
      ![...router.ports].some(isAffected)
    )
      return
    const halves = this.#halvesOf(router).filter(({ client, member }) =>
      [client, member].some((port) => port !== undefined && hasMoved(port)),
    )
    for (const { connection, client, member } of halves)
      if ((connection.mark === 0 ? client : member)?.remote !== undefined)
        datapath.connections?.remove(connection)
    this.#export(router, halves)
    this.#toDatapath(router)
  }

  #export(router: VirtualRouter, halves: readonly Half[]): void {
    const { topology, now, share, invalidate } = this.#dependencies
    const tags: Tag[] = []
    for (const [entry, entrance, member] of joinHalves(halves, router, now())) {
      for (const key of [entry.forward, entry.backward]) {
        const retained = findKey(router.zone, key)?.entry
        if (retained !== undefined) topology.state.remove(retained, tags)
      }
      topology.state.add(entry, entry.lastSeenMs, tags)
      if (entry.place >= 0) share(entry, entrance?.id ?? '', member?.id ?? '')
    }
    invalidate(tags)
  }

  #halvesOf(router: VirtualRouter): readonly Half[] {
    const zone = ctZoneOf(router.zone, 'balance')
    const all = this.#dependencies.datapath.connections?.list((found) => found === zone)
    return [...(all ?? [])].map((found) => locate(found, router))
  }

  /** Returns whether the datapath has a half, and otherwise removes the one that has its replies. */
  #has(half: TrackedConnection): boolean {
    const { connections } = this.#dependencies.datapath
    const { key, zone, mark, translated = originOf(half) } = half
    const reply = frameOf(connectionProtocol(key), isIpv6Connection(key), reverseTuple(translated))
    const found = connections?.find(reply, zone)
    if (found?.mark === mark && isSameEnds(originOf(found), originOf(half))) return true
    if (found !== undefined) connections?.remove(found)
    return false
  }
}

/** A container stays on its host. */
function canMove(port: VirtualPort): boolean {
  return port.kind === 'bridge' && port.bound && port.container === undefined
}

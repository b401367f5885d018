/**
 * Learning and aging of MAC addresses and neighbors. A MAC address expires when no packet or flow from it has
 * been seen for a while. A neighbor expires when it stops replying to address resolution.
 *
 * Traffic *to* an address does not refresh it, so an endpoint that has moved is found again when it sends.
 */
import { macLow } from '../packet/address.ts'
import type { Words6 } from '../packet/address6.ts'
import {
  forgetMac,
  forgetNeighbor,
  forgetNeighbor6,
  learnAddress,
  learnMac,
  learnNeighbor,
  learnNeighbor6,
} from '../simulator/compile/learned.ts'
import type {
  LearnedNeighbor,
  MacEntry,
  VirtualBridgePort,
  VirtualPort,
  VirtualRouterPort,
} from '../simulator/device/device.ts'
import { scopedHigh } from '../simulator/table/mac-table.ts'
import { type AnyAddress, neighborTag, type Tag } from '../simulator/table/tag.ts'
import type { Effect } from '../simulator/walk/effect.ts'
import type { Simulation } from '../simulator/walk/simulation.ts'
import type { Flow, FlowTable } from './flow/table.ts'
import type { Sharing } from './sharing.ts'

/** The timers and batch sizes of aging. */
export const limits = {
  macIdleMs: 15_000,
  /** A neighbor in use is resolved again after the first timeout, and removed after the second. */
  neighborStaleMs: 60_000,
  neighborIdleMs: 180_000,
  neighborRetryMs: 5_000,
  /** A neighbour is in use if a flow has sent something to it within this time. */
  neighborUsedMs: 30_000,
  /** The entries that are checked per sweep, and the flows that are queried for each. */
  entriesPerSweep: 512,
  flowsPerEntry: 64,
} as const

interface Neighbor {
  readonly port: VirtualRouterPort
  readonly entry: LearnedNeighbor
  resolvedMs: number
}

/** The dependencies of learning. */
export interface LearningDependencies {
  readonly flows: FlowTable
  /** Updates a flow's `usedMs`. */
  refresh(flow: Flow): void
  resolve(port: VirtualRouterPort, address: AnyAddress): void
  /** Returns the current object of a port. */
  portOf(id: string): VirtualPort | undefined
  /** Publishes learned state to other hosts. */
  readonly sharing: Sharing
  /** Overrides `limits.macIdleMs`. */
  readonly macIdleMs?: number | undefined
}

/** The learned MAC addresses and neighbors of this host. */
export class Learning {
  readonly #dependencies: LearningDependencies
  readonly #macs = new Ring<MacEntry>()
  readonly #neighbors = new Ring<Neighbor>()
  /** The ingress port of the packet that is being learned from. */
  #ingress = ''

  constructor(dependencies: LearningDependencies) {
    this.#dependencies = dependencies
  }

  get size(): number {
    return this.#macs.size + this.#neighbors.size
  }

  /** Commits what a simulation has learned from a packet that entered at `entrance`. Returns the changed tags. */
  commit(sim: Simulation, nowMs: number, ingress: string): Tag[] {
    const tags: Tag[] = []
    this.#ingress = ingress
    for (const entry of sim.sources) entry.lastSeenMs = nowMs
    for (const effect of sim.effects) this.#learn(effect, nowMs, tags)
    return tags
  }

  /** Restores a neighbor of the previous agent as stale, so that it is resolved again soon. */
  inherit(port: VirtualRouterPort, address: AnyAddress, mac: number, nowMs: number): Tag[] {
    const tags: Tag[] = []
    this.#ingress = ''
    const learnedMs = nowMs - limits.neighborStaleMs
    if (typeof address === 'number') this.#learnNeighbor(port, address, mac, learnedMs, tags)
    else this.#learnNeighbor6(port, address, mac, learnedMs, tags)
    return tags
  }

  /** Restores a MAC address of the previous agent. */
  inheritMac(port: VirtualBridgePort, mac: number, vlan: number, nowMs: number): Tag[] {
    const tags: Tag[] = []
    this.#learnMac(port, { mac, vlan }, nowMs, tags)
    return tags
  }

  /** Publishes all learned state when the first other host appears. */
  shareAll(): void {
    const { sharing } = this.#dependencies
    for (const entry of this.#macs.items) sharing.putMac(entry)
    for (const { port, entry } of this.#neighbors.items)
      sharing.putNeighbor(port, entry.address, entry.mac)
  }

  /** Ages the next entries. Returns the tags of those that expired. */
  sweep(nowMs: number): Tag[] {
    const tags: Tag[] = []
    this.#macs.sweep(limits.entriesPerSweep, (entry) => this.#keepsMac(entry, nowMs, tags))
    this.#neighbors.sweep(limits.entriesPerSweep, (neighbor) =>
      this.#keepsNeighbor(neighbor, nowMs, tags),
    )
    return tags
  }

  #learn(effect: Effect, nowMs: number, tags: Tag[]): void {
    switch (effect.kind) {
      case 'learnMac':
        this.#learnMac(effect.port, effect, nowMs, tags)
        return
      case 'learnAddress':
        learnAddress(effect.port.bridge, effect.address, effect.mac, tags)
        return
      case 'changeMac':
        this.#dependencies.sharing.changeMac(effect.change)
        return
      case 'learnNeighbor':
        this.#learnNeighbor(effect.port, effect.address, effect.mac, nowMs, tags)
        return
      case 'learnNeighbor6':
        this.#learnNeighbor6(effect.port, effect.address, effect.mac, nowMs, tags)
        return
      case 'probeAnswer':
        effect.probe.hasReplied = true
        return
      case 'wantPorts':
      case 'advertise':
      case 'advertiseRouter':
      case 'icmp6Error':
      case 'echo':
      case 'icmpError':
      case 'rejection':
      case 'addState':
      case 'useState':
      case 'stick':
        return
    }
  }

  #learnMac(
    port: VirtualBridgePort,
    place: { readonly mac: number; readonly vlan: number },
    nowMs: number,
    tags: Tag[],
  ): void {
    const entry = learnMac(port, place, nowMs, tags)
    if (entry === undefined) return
    this.#macs.add(entry)
    this.#dependencies.sharing.putMac(entry)
  }

  #keepNeighbor(port: VirtualRouterPort, entry: LearnedNeighbor | undefined, isNew: boolean): void {
    if (entry === undefined) return
    this.#neighbors.add({ port, entry, resolvedMs: Number.NEGATIVE_INFINITY })
    if (isNew) this.#dependencies.sharing.putNeighbor(port, entry.address, entry.mac)
  }

  #learnNeighbor(
    port: VirtualRouterPort,
    address: number,
    mac: number,
    learnedMs: number,
    tags: Tag[],
  ): void {
    const isNew = port.learned.get(address | 0)?.mac !== mac
    learnNeighbor(port, { address, mac, learnedMs, behind: this.#ingress }, tags)
    this.#keepNeighbor(port, port.learned.get(address | 0), isNew)
  }

  #learnNeighbor6(
    port: VirtualRouterPort,
    address: Words6,
    mac: number,
    learnedMs: number,
    tags: Tag[],
  ): void {
    const isNew = port.ipv6?.learned.get(address)?.mac !== mac
    learnNeighbor6(port, { address, mac, learnedMs, behind: this.#ingress }, tags)
    this.#keepNeighbor(port, port.ipv6?.learned.get(address), isNew)
  }

  #keepsMac(entry: MacEntry, nowMs: number, tags: Tag[]): boolean {
    const { macs } = entry.port.bridge
    const present = macs.find(scopedHigh(entry), macLow(entry.mac))
    if (present !== entry) {
      if (present === undefined) this.#dependencies.sharing.dropMac(entry)
      return false
    }
    const idleMs = this.#dependencies.macIdleMs ?? limits.macIdleMs
    if (nowMs - entry.lastSeenMs < idleMs) return true
    let left = limits.flowsPerEntry
    for (const flow of this.#dependencies.flows.with(entry.tag)) {
      // The flow table's sweep has accounted for the remaining flows.
      if (left-- === 0) break
      if (flow.source !== entry && !flow.otherSources.includes(entry)) continue
      this.#dependencies.refresh(flow)
      entry.lastSeenMs = Math.max(entry.lastSeenMs, flow.usedMs)
      if (nowMs - entry.lastSeenMs < idleMs) return true
    }
    forgetMac(entry, tags)
    this.#dependencies.sharing.dropMac(entry)
    return false
  }

  #keepsNeighbor(neighbor: Neighbor, nowMs: number, tags: Tag[]): boolean {
    const { port, entry } = neighbor
    const { address } = entry
    if (learnedOf(port, address) !== entry) {
      // The port may have been replaced, and its replacement may have learned the neighbor again.
      const current = this.#dependencies.portOf(port.id)
      if (current?.kind !== 'router' || learnedOf(current, address) === undefined)
        this.#dependencies.sharing.dropNeighbor(port, address)
      return false
    }
    const ageMs = nowMs - entry.learnedMs
    if (ageMs < limits.neighborStaleMs) return true
    if (ageMs >= limits.neighborIdleMs) {
      if (typeof address === 'number') forgetNeighbor(port, address, tags)
      else forgetNeighbor6(port, address, tags)
      this.#dependencies.sharing.dropNeighbor(port, address)
      return false
    }
    // Other hosts may be using the neighbor.
    const isUsed =
      this.#dependencies.sharing.isOn || this.#isInUse(neighborTag(port.id, address), nowMs)
    if (isUsed && nowMs - neighbor.resolvedMs >= limits.neighborRetryMs) {
      neighbor.resolvedMs = nowMs
      this.#dependencies.resolve(port, address)
    }
    return true
  }

  #isInUse(tag: Tag, nowMs: number): boolean {
    let left = limits.flowsPerEntry
    for (const flow of this.#dependencies.flows.with(tag)) {
      this.#dependencies.refresh(flow)
      if (nowMs - flow.usedMs < limits.neighborUsedMs) return true
      if (--left === 0) return true
    }
    return false
  }
}

function learnedOf(port: VirtualRouterPort, address: AnyAddress): LearnedNeighbor | undefined {
  return typeof address === 'number'
    ? port.learned.get(address | 0)
    : port.ipv6?.learned.get(address)
}

/** A list that is scanned incrementally in round-robin order. */
class Ring<T> {
  readonly #items: T[] = []
  #hand = 0

  get size(): number {
    return this.#items.length
  }

  get items(): readonly T[] {
    return this.#items
  }

  add(item: T): void {
    this.#items.push(item)
  }

  /** Visits the next `count` items and removes those for which `keeps` returns false. */
  sweep(count: number, keeps: (item: T) => boolean): void {
    for (let left = Math.min(count, this.#items.length); left > 0; left--) {
      if (this.#hand >= this.#items.length) this.#hand = 0
      const item = this.#items[this.#hand]
      if (item === undefined) return
      if (keeps(item)) {
        this.#hand++
        continue
      }
      const last = this.#items.pop()
      if (last !== undefined && last !== item) this.#items[this.#hand] = last
    }
  }
}

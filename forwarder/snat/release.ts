/**
 * Release of SNAT ports (topology/nat-share.ts). It releases this host's unused blocks, reserves the ports of
 * connections that have outlived their block or its host, and removes the shares of departed hosts.
 */
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { natShareLimits } from '../../topology/limits.ts'
import type { NatRequest } from '../../topology/nat-share.ts'
import { covering, joined, type Span, without } from '../../topology/port-span.ts'
import { PortsInUse, takeCensus } from './port-usage.ts'

/** The grace periods before ports are released. */
export const limits = {
  /** The idle time before a block is released. A restarted agent has received all connections by then. */
  idleMs: 30_000,
  /** The time for which a deleted host's shares remain, so that other hosts can reserve the ports in use. */
  removedMs: 120_000,
  /** The same for a host whose agent is down. It exceeds both the lapse time and the TCP idle timeout. */
  silentMs: 3 * 3_600_000,
} as const

/** A state and the time at which it began. */
interface Since {
  readonly state: string
  readonly sinceMs: number
}

/** Periodically examines the port shares and requests changes. */
export class NatRelease {
  readonly #topology: VirtualTopology
  readonly #request: (name: string, request: NatRequest) => void
  /** The time since which each block has been idle, keyed by zone and first port. */
  #idle = new Map<string, number>()
  /** This host's blocks by zone at the last check. A restored store may have lost them. */
  #held = new Map<string, readonly Span[]>()
  /** The hosts that have shares but no running agent. */
  #silent = new Map<string, Since>()

  constructor(topology: VirtualTopology, ask: (name: string, request: NatRequest) => void) {
    this.#topology = topology
    this.#request = ask
  }

  /** Checks the shares. With `isFirst`, connections may use any port, because they predate block allocation. */
  check(nowMs: number, isFirst: boolean): void {
    const { natShares, host } = this.#topology
    const zones = new Set(this.#held.keys())
    for (const [zone, shares] of natShares.shares)
      if ([...shares.keys()].some((holder) => holder === host || this.#isSilent(holder)))
        zones.add(zone)
    const orphaned = [...natShares.reserves.values()]
      .filter((reserve) => natShares.nameOf(reserve.host) === undefined)
      .flatMap(({ blocks }) => blocks)
    const everywhere = isFirst ? [allPorts] : orphaned
    const isMeant = (zone: string) => everywhere.length > 0 || zones.has(zone)
    const isNeeded = !natShares.isAlone && everywhere.length + zones.size > 0
    const census = isNeeded ? takeCensus(this.#topology, isMeant) : new Map<string, PortsInUse>()
    const idle = new Map<string, number>()
    const held = new Map<string, readonly Span[]>()
    for (const zone of new Set([...zones, ...census.keys()])) {
      const used = census.get(zone) ?? new PortsInUse()
      const own = natShares.shares.get(zone)?.get(host)
      if (own !== undefined) held.set(zone, own.blocks)
      const closed = (own?.blocks ?? []).filter((block) => {
        if (used.touches(block)) return false
        const sinceMs = this.#idle.get(`${zone} ${block.first}`) ?? nowMs
        idle.set(`${zone} ${block.first}`, sinceMs)
        return nowMs - sinceMs >= limits.idleMs
      })
      const keptBefore = own?.kept ?? []
      const kept = this.#keptOf(zone, used, everywhere)
      if (closed.length > 0 || JSON.stringify(kept) !== JSON.stringify(keptBefore))
        this.#request(`tidy ${zone}`, { kind: 'tidy', zone, closed, keptBefore, kept })
    }
    this.#idle = idle
    this.#held = held
    this.#removeGone(nowMs)
  }

  /** Returns the ports in use that no running host's block covers. */
  #keptOf(zone: string, used: PortsInUse, everywhere: readonly Span[]): readonly Span[] {
    const { natShares, host } = this.#topology
    const loose = [...everywhere, ...(this.#held.get(zone) ?? [])]
    const held: Span[] = []
    for (const share of natShares.shares.get(zone)?.values() ?? []) {
      const isSilent = this.#isSilent(share.host)
      if (isSilent || share.host === host) loose.push(...share.kept)
      if (isSilent) loose.push(...share.blocks)
      else held.push(...share.blocks)
    }
    const watched = without(joined(loose), held)
    if (watched.length === 0) return []
    const kept = without(joined(used.open()), without([allPorts], watched))
    return covering(kept, natShareLimits.kept)
  }

  #isSilent(other: string): boolean {
    const { natShares, peers, host } = this.#topology
    return other !== host && (!peers.isAlive(other) || natShares.nameOf(other) === undefined)
  }

  /** Removes the shares of departed hosts. A disconnected host keeps its reserve, which it may use indefinitely. */
  #removeGone(nowMs: number): void {
    const { natShares } = this.#topology
    const all = [...natShares.shares.values()].flatMap((shares) => [...shares.values()])
    // Reserves come last, because the removal of a host's other shares is validated against its reserve.
    all.push(...natShares.reserves.values())
    const silent = new Map<string, Since>()
    let isOurTask: boolean | undefined
    for (const { id, host, zone } of all) {
      if (!this.#isSilent(host)) continue
      const isRemoved = natShares.nameOf(host) === undefined
      const renewals = natShares.reserves.get(host)?.renewals
      const state = `${isRemoved} ${renewals}`
      const before = this.#silent.get(host)
      const since = before?.state === state ? before : { state, sinceMs: nowMs }
      silent.set(host, since)
      if (zone === undefined && !isRemoved) continue
      if (nowMs - since.sinceMs < (isRemoved ? limits.removedMs : limits.silentMs)) continue
      isOurTask ??= this.#topology.isFirstHost
      if (isOurTask) this.#request(`remove ${id}`, { kind: 'remove', id, renewals })
    }
    this.#silent = silent
  }
}

const allPorts: Span = { first: 1, last: 65_535 }

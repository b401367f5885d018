/**
 * Management of this host's SNAT port blocks (topology/nat-share.ts): requests for more ports, the time that
 * packets may wait for them, and renewal.
 */
import { natZoneName } from '../../simulator/compile/nat-share.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { HeldPorts } from '../../simulator/state/snat-ports.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { chooseBlocks } from '../../topology/nat-share.ts'
import { countPorts } from '../../topology/port-span.ts'
import type { Sharing } from '../sharing.ts'
import { NatRelease } from './release.ts'

/** The timers and limits of port blocks. */
export const limits = {
  /** The time that packets wait for a block, counted from the request. */
  waitMs: 2_000,
  /** The number of waiting packets: half of the queue that they share with packets that wait for flow state. */
  packets: 128,
  /** The interval between checks for releasable blocks, and between repeated requests. */
  lookMs: 10_000,
  renewMs: 30 * 60_000,
  /** The time after which unrenewed blocks are no longer used. Other hosts may take them an hour later. */
  lapseMs: 2 * 3_600_000,
  /** The number of hosts that a problem lists by name. */
  named: 3,
} as const

/**
 * The source of this host's ports. `alone`: it has all ports. `taking`: it uses blocks. In the other phases
 * it uses an equal part: until the store lists this agent (`unknown`), while other hosts send connections
 * whose ports it must reserve (`discovering`), and until its reserve is granted (`new`).
 */
type Phase = 'alone' | 'unknown' | 'discovering' | 'new' | 'taking'

type HostList = { readonly hosts: readonly string[]; readonly more: number }

/** The reason for which this host cannot get more of the SNAT ports that it shares with other hosts. */
export type SharedPortShortage = { readonly zone: string; readonly held: number } & (
  | { readonly code: 'nat-ports-delayed' }
  | ({ readonly code: 'nat-ports-reserved' | 'nat-ports-held-elsewhere' } & HostList)
)

/** A request for more ports. */
interface PortRequest {
  /** False if no ports are available. */
  readonly isPossible: boolean
  readonly firstMs: number
  readonly lastMs: number
}

/** Supplies this host with source ports when several hosts share an SNAT address. */
export class NatBlocks {
  readonly #topology: VirtualTopology
  readonly #sharing: Sharing
  readonly #return: NatRelease
  readonly #isExpecting: () => boolean
  /** Any change of a zone's shares creates new `HeldPorts`, which discards the request for the old ones. */
  readonly #requests = new WeakMap<HeldPorts, PortRequest>()
  /** The candidate ports of the last connection that found none free. */
  #short: HeldPorts | undefined
  #renewals: number | undefined
  #renewedMs = 0
  #phase: Phase | undefined
  #nextLookMs = 0
  #wasExpecting = false

  /** `isExpecting` returns whether flow state from other hosts is still outstanding. */
  constructor(topology: VirtualTopology, sharing: Sharing, isExpecting: () => boolean) {
    this.#isExpecting = isExpecting
    this.#topology = topology
    this.#sharing = sharing
    this.#return = new NatRelease(topology, (name, request) => sharing.requestPorts(name, request))
  }

  /** Requests the ports that a simulation needs. */
  requestWanted({ effects }: Simulation, nowMs: number): void {
    for (const effect of effects) if (effect.kind === 'wantPorts') this.#want(effect.held, nowMs)
  }

  /**
   * Returns the time until which a packet may wait for ports, capped at `limitMs`. Returns undefined if no
   * ports are expected or too many packets are waiting.
   */
  waitEndMs(
    sim: Simulation,
    limitMs: number | undefined,
    waiting: number,
    nowMs: number,
  ): number | undefined {
    if (sim.reason !== 'nat-ports-exhausted') return undefined
    this.#short = sim.effects.findLast((effect) => effect.kind === 'wantPorts')?.held
    const request = this.#short && this.#requests.get(this.#short)
    if (!request?.isPossible || waiting >= limits.packets) return undefined
    const endMs = Math.min(request.firstMs + limits.waitMs, limitMs ?? Number.POSITIVE_INFINITY)
    return endMs > nowMs ? endMs : undefined
  }

  /** The reason why the last connection found no port, or undefined if other hosts are not involved. */
  get shortage(): SharedPortShortage | undefined {
    const held = this.#short
    if (held === undefined) return undefined
    const { natShares, host } = this.#topology
    const zone = natZoneName(held.zone)
    const share = { zone, held: held.size }
    if (this.#requests.get(held)?.isPossible !== false || natShares.isLapsed)
      return { code: 'nat-ports-delayed', ...share }
    const { equalHosts } = natShares
    if (equalHosts.length > 0)
      return { code: 'nat-ports-reserved', ...share, ...this.#list(equalHosts) }
    const holders = natShares
      .zoneShares(zone)
      .shares.filter((share) => share.host !== host)
      .sort((a, b) => countPorts(b.blocks) - countPorts(a.blocks))
      .map((share) => share.host)
    if (holders.length === 0) return undefined
    return { code: 'nat-ports-held-elsewhere', ...share, ...this.#list(holders) }
  }

  /**
   * Advances the phase and renews the blocks. Call it after store changes and periodically, once flow state
   * is restored. Returns the tags to invalidate.
   */
  tick(nowMs: number): readonly Tag[] {
    const { natShares, host } = this.#topology
    const renewals = natShares.reserves.get(host)?.renewals
    if (renewals !== this.#renewals) this.#renewedMs = nowMs
    this.#renewals = renewals
    const before = this.#phase
    const phase = this.#findPhase()
    this.#phase = phase
    const hasInherited = this.#wasExpecting && !this.#isExpecting() && natShares.hasUnreserved
    this.#wasExpecting = this.#isExpecting()
    if (phase !== 'unknown' && (phase !== before || hasInherited || nowMs >= this.#nextLookMs)) {
      this.#nextLookMs = nowMs + limits.lookMs
      // Ports in use are reserved first, because other hosts stop avoiding this host's part once it has a
      // reserve.
      const isFirst = phase !== 'taking' || (before !== undefined && before !== 'taking')
      this.#return.check(nowMs, isFirst || hasInherited)
      // A restarted agent cannot know the age of the existing renewal.
      const isDue = before === undefined || nowMs - this.#renewedMs >= limits.renewMs
      if (phase === 'new' || (phase === 'taking' && isDue))
        this.#sharing.requestPorts('reserve', { kind: 'renew' })
      if (phase === 'alone' && renewals !== undefined)
        this.#sharing.requestPorts('reserve', { kind: 'remove', id: host, renewals })
    }
    return natShares.setLapsed(renewals !== undefined && nowMs - this.#renewedMs >= limits.lapseMs)
  }

  #findPhase(): Phase {
    const { natShares, peers, host } = this.#topology
    if (natShares.isAlone) return 'alone'
    if (this.#renewals !== undefined) return 'taking'
    if (!peers.isAlive(host)) return 'unknown'
    return this.#isExpecting() ? 'discovering' : 'new'
  }

  #want(held: HeldPorts, nowMs: number): void {
    const known = this.#requests.get(held)
    if (known !== undefined && nowMs - known.lastMs < limits.lookMs) return
    const { natShares } = this.#topology
    const zone = natZoneName(held.zone)
    const wish = natShares.wishOf(held)
    const isPossible = chooseBlocks(natShares.zoneShares(zone), wish).length > 0
    this.#requests.set(held, { isPossible, firstMs: known?.firstMs ?? nowMs, lastMs: nowMs })
    if (!isPossible || this.#phase !== 'taking') return
    const name = `take ${zone} ${wish.range.first} ${wish.range.last}`
    this.#sharing.requestPorts(name, { kind: 'take', zone, wish })
  }

  #list(hosts: readonly string[]): HostList {
    const names = hosts
      .slice(0, limits.named)
      .map((id) => this.#topology.natShares.nameOf(id) ?? id)
    return { hosts: names, more: hosts.length - names.length }
  }
}

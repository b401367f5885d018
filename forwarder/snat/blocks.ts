/**
 * This host's blocks of source ports (topology/nat-share.ts): asks for more when walks want them,
 * says how long a packet may wait for them, and renews what the host has.
 */
import { natZoneName } from '../../simulator/compile/nat-share.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { HeldPorts } from '../../simulator/state/snat-ports.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { natShareFormat } from '../../topology/host-format.ts'
import { chooseBlocks } from '../../topology/nat-share.ts'
import { countPorts } from '../../topology/port-span.ts'
import type { Sharing } from '../sharing.ts'
import { NatReturn } from './release.ts'

export const limits = {
  /** How long packets wait for a block, from when it was asked for. */
  waitMs: 2_000,
  /** Packets that wait; half of the room that they share with those that wait for flow state. */
  packets: 128,
  /** Between looks at what can be given back, and before a request is made again. */
  lookMs: 10_000,
  renewMs: 30 * 60_000,
  /** Blocks are not used for longer without a renewal: an hour later others take them. */
  lapseMs: 2 * 3_600_000,
  /** Hosts that an advice names. */
  named: 3,
} as const

/**
 * Where the host has its ports from. `alone`: it has all. `taking`: from blocks. In between it gives
 * out an equal part: while the store has not heard of this agent (`unknown`), while other hosts tell
 * it of connections whose ports it has to keep (`hearing`), and until its reserve has come (`new`).
 */
type Phase = 'alone' | 'unknown' | 'hearing' | 'new' | 'taking'

/** A request for more ports. */
interface Asked {
  /** False when none are to be had. */
  readonly isPossible: boolean
  readonly firstMs: number
  readonly lastMs: number
}

/** Keeps this host in source ports where several hosts translate to one address. */
export class NatBlocks {
  readonly #topology: VirtualTopology
  readonly #sharing: Sharing
  readonly #return: NatReturn
  readonly #isExpecting: () => boolean
  /** Any change of a zone's shares makes new `HeldPorts`, and so ends what was asked for the old. */
  readonly #asked = new WeakMap<HeldPorts, Asked>()
  /** What the last connection that found no port had to choose from. */
  #short: HeldPorts | undefined
  #renewals: number | undefined
  #renewedMs = 0
  #phase: Phase | undefined
  #nextLookMs = 0
  #wasExpecting = false

  /** `isExpecting`: whether other hosts are still to say what connections they know. */
  constructor(topology: VirtualTopology, sharing: Sharing, isExpecting: () => boolean) {
    this.#isExpecting = isExpecting
    this.#topology = topology
    this.#sharing = sharing
    this.#return = new NatReturn(topology, (name, request) => sharing.askForPorts(name, request))
  }

  /** Asks for the ports that a walk wants. */
  hear({ effects }: Simulation, nowMs: number): void {
    for (const effect of effects) if (effect.kind === 'wantPorts') this.#want(effect.held, nowMs)
  }

  /**
   * Until when a dropped packet may wait for ports, at the latest `limitMs`; undefined when none are
   * about to come, or too many packets are `waiting`.
   */
  waitEndMs(
    sim: Simulation,
    limitMs: number | undefined,
    waiting: number,
    nowMs: number,
  ): number | undefined {
    if (sim.reason !== 'nat-ports-exhausted') return undefined
    this.#short = sim.effects.findLast((effect) => effect.kind === 'wantPorts')?.held
    const asked = this.#short && this.#asked.get(this.#short)
    if (!asked?.isPossible || waiting >= limits.packets) return undefined
    const endMs = Math.min(asked.firstMs + limits.waitMs, limitMs ?? Number.POSITIVE_INFINITY)
    return endMs > nowMs ? endMs : undefined
  }

  /** What to do about the last connection that found no port; undefined if no other host has a part in it. */
  get advice(): string | undefined {
    const held = this.#short
    if (held === undefined) return undefined
    const { natShares, host } = this.#topology
    const zone = natZoneName(held.zone)
    const what = `this host has ${held.size} of the ports that hosts share in ${zone}`
    if (this.#asked.get(held)?.isPossible !== false || natShares.isLapsed)
      return `${what}, and more have not come in time; see that it reaches the store`
    const { equalHosts } = natShares
    if (equalHosts.length > 0)
      return `${what}; parts are set aside for ${this.#list(equalHosts)}: run this version there`
    const holders = natShares
      .zoneShares(zone)
      .shares.filter((one) => one.host !== host)
      .sort((a, b) => countPorts(b.blocks) - countPorts(a.blocks))
      .map((one) => one.host)
    if (holders.length === 0) return undefined
    const remedy =
      'give the snat rule more ports or addresses, or let clients keep connections open'
    return `${what}, the others are with ${this.#list(holders)}; ${remedy}`
  }

  /**
   * Call after changes of the store and now and then, once flow state is recovered. Returns the tags
   * of what has changed.
   */
  tick(nowMs: number): readonly Tag[] {
    const { natShares, host } = this.#topology
    const renewals = natShares.reserves.get(host)?.renewals
    if (renewals !== this.#renewals) this.#renewedMs = nowMs
    this.#renewals = renewals
    const [before, phase] = [this.#phase, this.#findPhase()]
    this.#phase = phase
    const hasInherited = this.#wasExpecting && !this.#isExpecting() && natShares.hasUnreserved
    this.#wasExpecting = this.#isExpecting()
    if (phase !== 'unknown' && (phase !== before || hasInherited || nowMs >= this.#nextLookMs)) {
      this.#nextLookMs = nowMs + limits.lookMs
      // What is kept goes first: with the reserve, others no longer stay out of this host's part.
      const isFirst = phase !== 'taking' || (before !== undefined && before !== 'taking')
      this.#return.look(nowMs, isFirst || hasInherited)
      // How old the renewal is that a new agent finds, it cannot know.
      const isDue = before === undefined || nowMs - this.#renewedMs >= limits.renewMs
      if (phase === 'new' || (phase === 'taking' && isDue))
        this.#sharing.askForPorts('reserve', { kind: 'renew' })
      if (phase === 'alone' && renewals !== undefined)
        this.#sharing.askForPorts('reserve', { kind: 'remove', id: host, renewals })
    }
    return natShares.setLapsed(renewals !== undefined && nowMs - this.#renewedMs >= limits.lapseMs)
  }

  #findPhase(): Phase {
    const { natShares, peers, host } = this.#topology
    if (natShares.isAlone) return 'alone'
    if (this.#renewals !== undefined) return 'taking'
    if (!peers.reads(host, natShareFormat)) return 'unknown'
    return this.#isExpecting() ? 'hearing' : 'new'
  }

  #want(held: HeldPorts, nowMs: number): void {
    const known = this.#asked.get(held)
    if (known !== undefined && nowMs - known.lastMs < limits.lookMs) return
    const { natShares } = this.#topology
    const [zone, wish] = [natZoneName(held.zone), natShares.wishOf(held)]
    const isPossible = chooseBlocks(natShares.zoneShares(zone), wish).length > 0
    this.#asked.set(held, { isPossible, firstMs: known?.firstMs ?? nowMs, lastMs: nowMs })
    if (!isPossible || this.#phase !== 'taking') return
    const name = `take ${zone} ${wish.range.first} ${wish.range.last}`
    this.#sharing.askForPorts(name, { kind: 'take', zone, wish })
  }

  #list(hosts: readonly string[]): string {
    const names = hosts
      .slice(0, limits.named)
      .map((id) => this.#topology.natShares.nameOf(id) ?? id)
    const more = hosts.length > limits.named ? ` and ${hosts.length - limits.named} more` : ''
    return `${hosts.length === 1 ? 'host' : 'hosts'} ${names.join(', ')}${more}`
  }
}

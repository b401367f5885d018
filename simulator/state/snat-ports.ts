/**
 * The source ports that this host may give out where other hosts translate to the same address.
 *
 * A search draws from the first ports, and from twice as many whenever a few draws in a row were in
 * use. So the blocks taken last are used only under load, run empty after it and can be given back.
 * When the draws from all ports fail, too, it is time for more, long before the last one is gone.
 */

export const limits = {
  /** Ports that the first draws are from. */
  firstWindow: 256,
  /** Draws from each window. */
  draws: 4,
} as const

/** A prime above the number of ports: steps of that size reach every one. */
const stride = 65_537

/** Ports to choose from: `count` from `first` on, or with `held` that many tries among those. */
export interface PortChoice {
  readonly first: number
  readonly count: number
  readonly held: HeldPorts | undefined
}

/** What names a zone to other hosts. */
export interface NamedZone {
  readonly number: number
  readonly kind: string
  readonly id: string
  readonly vlan: number
}

/** The ports of a rule, and of them those that suit a connection. */
export interface PortsAsked {
  ruleFirst: number
  ruleLast: number
  first: number
  last: number
}

/** Knows which ports are this host's. */
export interface PortSource {
  /** Undefined when all are. It keeps no hold of `asked`. */
  choiceOf(zone: NamedZone, asked: Readonly<PortsAsked>): PortChoice | undefined
}

/** This host's ports of one range in one zone. */
export class HeldPorts {
  /** The effect of a search that would like more. */
  readonly want: { readonly kind: 'wantPorts'; readonly held: HeldPorts }
  readonly zone: NamedZone
  readonly asked: Readonly<PortsAsked>
  /** How many tries are draws; those after them go through all ports. */
  readonly draws: number
  readonly #ports: Uint16Array

  /** `ports` in the order in which they are to be used. */
  constructor(zone: NamedZone, asked: Readonly<PortsAsked>, ports: Uint16Array) {
    this.want = { kind: 'wantPorts', held: this }
    this.zone = zone
    this.asked = asked
    this.#ports = ports
    const doublings = Math.ceil(Math.log2(Math.max(1, ports.length / limits.firstWindow)))
    this.draws = ports.length === 0 ? 0 : (doublings + 1) * limits.draws
  }

  get size(): number {
    return this.#ports.length
  }

  /** The port to try at turn `at` for the connection of a hash. There must be one at least. */
  portAt(hash: number, at: number): number {
    const { length } = this.#ports
    if (at >= this.draws)
      return this.#ports[((hash & 0xffff) + at * (stride % length)) % length] ?? 0
    const window = Math.min(length, limits.firstWindow << Math.floor(at / limits.draws))
    const mixed = Math.imul(hash ^ Math.imul(at + 1, 0x9e37_79b1), 0x85eb_ca6b)
    const drawn = Math.imul(mixed ^ (mixed >>> 15), 0xc2b2_ae35) >>> 8
    return this.#ports[drawn % window] ?? 0
  }
}

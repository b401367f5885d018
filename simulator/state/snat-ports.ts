/**
 * The source ports that this host may allocate for an SNAT address that other hosts also use.
 *
 * A search draws random ports from a window at the start of the list, and doubles the window after a few
 * collisions. The most recently acquired blocks are therefore used only under load, drain afterwards, and can
 * be released. If the draws from the full list also fail, the host requests more ports, long before the last
 * one is used.
 */

/** The parameters of the random search. */
export const limits = {
  /** The size of the first window. */
  firstWindow: 256,
  /** The number of draws from each window. */
  draws: 4,
} as const

/** A prime larger than the number of ports, so that stepping by it visits every port. */
const stride = 65_537

/** The candidate ports: `count` ports starting at `first`, or `count` tries among the `held` ports. */
export interface PortChoice {
  readonly first: number
  readonly count: number
  readonly held: HeldPorts | undefined
}

/** The identity of a zone across hosts. */
export interface NamedZone {
  readonly number: number
  readonly kind: string
  readonly id: string
  readonly vlan: number
}

/** The port range of a rule, and the part of it that suits a connection. */
export interface PortsAsked {
  ruleFirst: number
  ruleLast: number
  first: number
  last: number
}

/** A provider of this host's source ports. */
export interface PortSource {
  /** Returns undefined if all ports are available. It must not retain `asked`. */
  choiceOf(zone: NamedZone, asked: Readonly<PortsAsked>): PortChoice | undefined
}

/** This host's ports for one range in one zone. */
export class HeldPorts {
  /** The effect that requests more ports. */
  readonly want: { readonly kind: 'wantPorts'; readonly held: HeldPorts }
  readonly zone: NamedZone
  readonly asked: Readonly<PortsAsked>
  /** The number of random tries. Later tries scan all ports. */
  readonly draws: number
  readonly #ports: Uint16Array

  /** `ports` are in order of preference. */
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

  /** Returns the port for try number `at` of a connection. The list must not be empty. */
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

/**
 * The compiled load balancer of a router: its VIPs, their members, and member selection.
 *
 * Flow state selects members by rendezvous hashing. Each member is scored by a hash of the connection and the
 * member's id, and the highest score wins. All hosts therefore agree, and adding or removing a member moves
 * only that member's connections. For weight w the score is -w / ln(h), with the hash h between 0 and 1,
 * which makes the wins proportional to w.
 *
 * A router has a balancer for each address family. As in flow state, an IPv6 address is a number in the address book.
 */

import type { PoolChoice } from '../../packet/ct.ts'
import type { AddressBook } from '../state/address-book.ts'
import { Distinguisher, Distinguisher6 } from '../table/distinguisher.ts'
import type { AnyAddress, Tag } from '../table/tag.ts'

/** The limits of load balancers. */
export const limits = {
  /** The clients per sticky VIP. The oldest entry is evicted first. */
  clients: 65_536,
  /** The time for which an idle client's affinity is retained. */
  clientIdleMs: 3_600_000,
  /** The minimum number of clients per sweep. Larger tables are swept by a twentieth. */
  clientsPerSweep: 256,
} as const

/** The wildcard port. A VIP accepts all ports, and a member receives the original port. */
export const anyPort = 0

/** A compiled pool member. */
export interface VirtualMember {
  readonly id: string
  readonly tag: Tag
  readonly address: number
  readonly addressText: string
  readonly port: number
  /** The member's weight for new connections, or 0 if it must not get any. */
  readonly share: number
  /**
   * Whether established connections stay. They leave an unhealthy member. Sticky ones also leave a disabled
   * member.
   */
  readonly keeps: boolean
  readonly keepsSticky: boolean
  readonly seed: number
}

/** The session affinity of one client. */
export interface Stick {
  readonly client: number
  readonly member: string
  lastSeenMs: number
}

/** The configuration of a VIP. */
export interface VipSettings {
  readonly id: string
  readonly name: string
  readonly address: number
  readonly addressText: string
  /** A number for the address that is equal on all hosts. */
  readonly addressHash: number
  readonly port: number
  readonly protocol: number
  readonly isSticky: boolean
  readonly poolTag: Tag
  /** The number of the pool's members of this family in the datapath. */
  readonly poolId: number
  readonly members: readonly VirtualMember[]
}

/** A compiled VIP with its members and session affinities. */
export class VirtualVip {
  readonly id: string
  readonly name: string
  readonly address: number
  readonly addressText: string
  readonly addressHash: number
  readonly port: number
  readonly protocol: number
  readonly isSticky: boolean
  readonly poolTag: Tag
  readonly members: readonly VirtualMember[]
  /** Whether any member has a fixed port. */
  readonly hasFixedPorts: boolean
  readonly pool: PoolChoice
  /** The members that accept new connections, sorted by id. The first wins a tie. */
  readonly #able: readonly VirtualMember[]
  readonly #seeds: Int32Array
  readonly #areEqual: boolean
  /** The affinities by client address, in insertion order. They survive recompilation. */
  readonly #sticks: Map<number, Stick>
  #hand: IterableIterator<Stick> | undefined

  constructor(settings: VipSettings, before: VirtualVip | undefined) {
    this.id = settings.id
    this.name = settings.name
    this.address = settings.address
    this.addressText = settings.addressText
    this.addressHash = settings.addressHash
    this.port = settings.port
    this.protocol = settings.protocol
    this.isSticky = settings.isSticky
    this.poolTag = settings.poolTag
    this.members = settings.members
    // A new size places new clients differently, so there are only three.
    const { length } = settings.members
    const bits = length <= 16 ? 10 : length <= 128 ? 13 : 16
    this.pool = { id: settings.poolId, bits, isSticky: settings.isSticky }
    this.hasFixedPorts = settings.members.some(({ port }) => port !== anyPort)
    this.#able = settings.members.filter(({ share }) => share > 0).sort(byId)
    this.#seeds = Int32Array.from(this.#able, ({ seed }) => seed)
    this.#areEqual = this.#able.every(({ share }) => share === this.#able[0]?.share)
    this.#sticks = settings.isSticky && before?.isSticky === true ? before.#sticks : new Map()
  }

  /** The number of clients with an affinity. */
  get clients(): number {
    return this.#sticks.size
  }

  /** The members that accept new connections, in the same order on all hosts. */
  get available(): readonly VirtualMember[] {
    return this.#able
  }

  /** Returns the member with an address and a port, if it keeps its established connections. */
  keeperAt(address: number, port: number): VirtualMember | undefined {
    for (const member of this.members)
      if (isAt(member, address, port) && (this.isSticky ? member.keepsSticky : member.keeps))
        return member
    return undefined
  }

  /** Returns the member for a connection's hash, or undefined if none is available. */
  choose(hash: number): VirtualMember | undefined {
    const spread = spreadFirst(hash)
    return this.#areEqual ? this.#chooseEqual(spread) : this.#chooseWeighed(spread)
  }

  /** With equal weights, the hashes can be compared without a logarithm. */
  #chooseEqual(spread: number): VirtualMember | undefined {
    const seeds = this.#seeds
    let highest = -1
    let best = -1
    for (let at = 0; at < seeds.length; at++) {
      const number = finish(spread ^ (seeds[at] ?? 0))
      if (number <= highest) continue
      highest = number
      best = at
    }
    return this.#able[best]
  }

  #chooseWeighed(spread: number): VirtualMember | undefined {
    let best: VirtualMember | undefined
    let highest = 0
    for (const member of this.#able) {
      const score = scoreOf(member, finish(spread ^ member.seed))
      if (best !== undefined && score <= highest) continue
      highest = score
      best = member
    }
    return best
  }

  stickOf(client: number): Stick | undefined {
    return this.#sticks.get(client | 0)
  }

  /** Returns the affinities in insertion order. */
  sticks(): IterableIterator<Stick> {
    return this.#sticks.values()
  }

  /** Records the member of a client. */
  stick(client: number, member: string, nowMs: number): void {
    this.#sticks.delete(client | 0)
    if (this.#sticks.size >= limits.clients)
      for (const oldest of this.#sticks.keys()) {
        this.#sticks.delete(oldest)
        break
      }
    this.#sticks.set(client | 0, { client, member, lastSeenMs: nowMs })
  }

  /** Checks the next few clients and expires the idle ones. */
  sweep(nowMs: number): void {
    const count = Math.max(limits.clientsPerSweep, Math.ceil(this.#sticks.size / 20))
    for (let left = Math.min(count, this.#sticks.size); left > 0; left--) {
      this.#hand ??= this.#sticks.values()
      const { value, done } = this.#hand.next()
      if (done === true) this.#hand = undefined
      else if (nowMs - value.lastSeenMs >= limits.clientIdleMs)
        this.#sticks.delete(value.client | 0)
    }
  }
}

/** A server with its protocol. */
export interface Service extends Server {
  readonly protocol: number
}

/** The VIPs of one router and address family, indexed for lookup. */
export class VirtualBalancer {
  /** The `balancerTag` of its router. */
  readonly tag: Tag
  readonly vips: readonly VirtualVip[]
  /** The services in no pool whose direct connections are tracked (direct.ts): former members, and Swarm tasks. */
  readonly former: readonly Service[]
  /** The VIP addresses, and the addresses of current and former members. */
  readonly listening: Distinguisher
  readonly serving: Distinguisher
  /** The same for IPv6. Undefined in an IPv4 balancer. */
  readonly ipv6:
    | {
        readonly book: AddressBook
        readonly listening: Distinguisher6
        readonly serving: Distinguisher6
      }
    | undefined
  readonly #vips = new Map<number, VirtualVip[]>()
  /** The members' protocols and ports by address. */
  readonly #servers = new Map<number, Set<number>>()

  /** `needed` services stay if no VIP has them. `book` is given for IPv6. */
  constructor(
    tag: Tag,
    vips: readonly VirtualVip[],
    needed: readonly Service[],
    book?: AddressBook,
  ) {
    this.tag = tag
    this.vips = vips
    for (const vip of vips) {
      this.#vips.set(vip.address, [...this.vipsAt(vip.address), vip])
      for (const member of vip.members) this.#addServer(vip.protocol, member)
    }
    this.former = needed.filter(
      ({ protocol, address, port }) => !this.isServer(protocol, address, port),
    )
    for (const service of this.former) this.#addServer(service.protocol, service)
    this.listening = new Distinguisher(this.#vips.keys())
    this.serving = new Distinguisher(this.#servers.keys())
    const wordsOf = ({ addresses }: Distinguisher) =>
      new Distinguisher6(
        addresses.map((number) => book?.wordsOf(number)).filter((words) => words !== undefined),
      )
    this.ipv6 = book && { book, listening: wordsOf(this.listening), serving: wordsOf(this.serving) }
  }

  #addServer(protocol: number, { address, port }: Server): void {
    const ports = this.#servers.get(address) ?? new Set()
    this.#servers.set(address, ports.add((protocol << 16) | port))
  }

  /** The current members of all VIPs. Unlike the former ones, they are the same on all hosts. */
  get members(): readonly VirtualMember[] {
    return this.vips.flatMap(({ members }) => members)
  }

  /** Returns whether an address belongs to a VIP. */
  listens(address: number): boolean {
    return this.#vips.has(address)
  }

  /** Returns the VIPs that have an address. */
  vipsAt(address: number): readonly VirtualVip[] {
    return this.#vips.get(address) ?? []
  }

  /** Returns the address for which the balancer has a number. */
  addressOf(number: number): AnyAddress {
    return this.ipv6?.book.wordsOf(number) ?? number >>> 0
  }

  /** Returns an address of a VIP or member as in a flow key. */
  wordsOf(address: number): Uint32Array {
    return Uint32Array.from(this.ipv6?.book.wordsOf(address) ?? [address, 0, 0, 0])
  }

  /** Looks up a VIP. An exact port takes precedence over the wildcard port. */
  vip(protocol: number, address: number, port: number): VirtualVip | undefined {
    let whole: VirtualVip | undefined
    for (const vip of this.#vips.get(address) ?? []) {
      if (vip.protocol !== protocol) continue
      if (vip.port === port) return vip
      if (vip.port === anyPort) whole ??= vip
    }
    return whole
  }

  /** Returns whether an address belongs to a current or former member. */
  serves(address: number): boolean {
    return this.#servers.has(address)
  }

  /** Returns the ports on which a member serves a protocol. 0 stands for all. */
  portsOf(protocol: number, address: number): readonly number[] {
    const all = [...(this.#servers.get(address) ?? [])]
    return all.flatMap((service) => (service >>> 16 === protocol ? service & 0xffff : []))
  }

  /** Returns whether packets from this source may be replies of a member. */
  isServer(protocol: number, address: number, port: number): boolean {
    const ports = this.#servers.get(address)
    return ports?.has((protocol << 16) | port) === true || ports?.has(protocol << 16) === true
  }
}

/** The address and port at which a member receives connections. */
export type Server = Pick<VirtualMember, 'address' | 'port'>

/** Returns whether a server receives the connections to an address and a port. */
export function isAt(server: Server, address: number, port: number): boolean {
  return server.address === address && (server.port === port || server.port === anyPort)
}

function byId(member: VirtualMember, other: VirtualMember): number {
  return member.id < other.id ? -1 : member.id > other.id ? 1 : 0
}

function scoreOf({ share }: VirtualMember, number: number): number {
  return share / -Math.log((number + 1) / 0x1_0000_0001)
}

/** Returns the hash of a connection, or of a sticky VIP's client. */
export function hashOf(client: number, vip: number, ports: number): number {
  return mix(mix(client, vip), ports)
}

/** Returns a member's hash seed, which is equal on all hosts. */
export function seedOf(id: string): number {
  let seed = 0x811c_9dc5
  for (let at = 0; at < id.length; at++) seed = mix(seed, id.charCodeAt(at))
  return spreadSecond(seed)
}

function mix(a: number, b: number): number {
  return finish(spreadFirst(a) ^ spreadSecond(b))
}

function spreadFirst(a: number): number {
  return Math.imul(a ^ (a >>> 16), 0x85eb_ca6b)
}

function spreadSecond(b: number): number {
  return Math.imul(b ^ (b >>> 15), 0x9e37_79b1)
}

function finish(spread: number): number {
  let mixed = Math.imul(spread ^ (spread >>> 13), 0xc2b2_ae35)
  mixed = Math.imul(mixed ^ (mixed >>> 16), 0x27d4_eb2f)
  return (mixed ^ (mixed >>> 15)) >>> 0
}

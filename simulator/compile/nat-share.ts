/**
 * The hosts' shares of SNAT source ports (topology/nat-share.ts), and the ports that this host may use.
 *
 * A host that has no reserve yet uses an equal part of every range, determined by its position among all hosts. All
 * other hosts avoid those parts.
 */
import type { NatShare } from '../../topology/model.ts'
import {
  type BlockRequest,
  blockSizeOf,
  isWide,
  type ZoneShares,
} from '../../topology/nat-share.ts'
import { countPorts, joined, type Span, within, without } from '../../topology/port-span.ts'
import type { Change } from '../../topology/store/store.ts'
import {
  HeldPorts,
  type NamedZone,
  type PortChoice,
  type PortSource,
  type PortsAsked,
} from '../state/snat-ports.ts'
import { natSharesTag, type Tag } from '../table/tag.ts'
import type { Peers } from './peer.ts'

/** The end of the privileged ports. */
const lowPorts = 1024

/** A cached result of `choiceOf`. */
interface CachedChoice extends PortsAsked {
  readonly choice: PortChoice
}

/** Returns the name of a zone in stored shares. */
export function natZoneName({ kind, id, vlan }: NamedZone): string {
  return vlan === 0 ? `${kind}/${id}` : `${kind}/${id}/${vlan}`
}

/** Provides simulations with the source ports that this host may allocate. */
export class NatShares implements PortSource {
  readonly #host: string
  readonly #peers: Peers
  /** The names of all hosts by id. */
  readonly #names = new Map<string, string>()
  /** The sorted ids of all hosts. */
  #hosts: readonly string[] = []
  /** The positions of the hosts that use equal parts. */
  #equal: readonly number[] = []
  /** Keyed by zone and host. */
  readonly #shares = new Map<string, Map<string, NatShare>>()
  /** Keyed by host. */
  readonly #reserves = new Map<string, NatShare>()
  /** Keyed by zone number. */
  readonly #choices = new Map<number, { readonly name: string; readonly all: CachedChoice[] }>()
  #isLapsed = false

  constructor(host: string, peers: Peers) {
    this.#host = host
    this.#peers = peers
  }

  /** Whether no other host shares the ports. */
  get isAlone(): boolean {
    return this.#names.size < 2 || !this.#names.has(this.#host)
  }

  /** The reserves by host. */
  get reserves(): ReadonlyMap<string, NatShare> {
    return this.#reserves
  }

  /** The shares by zone and host. */
  get shares(): ReadonlyMap<string, ReadonlyMap<string, NatShare>> {
    return this.#shares
  }

  /** The other hosts that use equal parts. */
  get equalHosts(): readonly string[] {
    return this.#equal.flatMap((place) => this.#hosts[place] ?? [])
  }

  /** Whether another host has no reserve. Its connections then use ports outside any block. */
  get hasUnreserved(): boolean {
    return this.#hosts.some((host) => host !== this.#host && !this.#reserves.has(host))
  }

  /** Whether this host has been disconnected from the store for so long that its blocks may have been reassigned. */
  get isLapsed(): boolean {
    return this.#isLapsed
  }

  /** Returns a host's name, or undefined if the host is not in the store. */
  nameOf(host: string): string | undefined {
    return this.#names.get(host)
  }

  /** Sets whether the blocks have lapsed. Returns the tags to invalidate. */
  setLapsed(isLapsed: boolean): readonly Tag[] {
    if (isLapsed === this.#isLapsed) return []
    this.#isLapsed = isLapsed
    this.#choices.clear()
    return [natSharesTag]
  }

  /** Applies a batch after `peers`. */
  apply(changes: readonly Change[], tags: Tag[]): void {
    let hasHosts = false
    let hasBindings = false
    let isAllOther = false
    const zones = new Set<string>()
    for (const change of changes) {
      const { kind, id } = change
      if (change.kind === 'host') {
        hasHosts ||= this.#names.has(id) !== (change.value !== undefined)
        if (change.value === undefined) this.#names.delete(id)
        else this.#names.set(id, change.value.name)
      } else if (change.kind === 'natShare') {
        const zone = this.#keep(change.value, change.before)
        if (zone !== undefined) zones.add(zone)
        // Renewing a reserve does not change any host's ports.
        else isAllOther ||= change.value === undefined || change.before === undefined
      } else if (boundKinds.has(kind)) hasBindings = true
      else if (change.value === undefined && zoneKinds.has(kind)) this.#forget(`${kind}/${id}`)
    }
    if (hasHosts) this.#hosts = [...this.#names.keys()].sort()
    if (hasHosts || hasBindings || isAllOther)
      isAllOther = this.#findEqual() || isAllOther || hasHosts
    const { size } = this.#choices
    if (isAllOther) this.#choices.clear()
    else for (const zone of zones) this.#forget(zone)
    if (this.#choices.size !== size) tags.push(natSharesTag)
  }

  choiceOf(zone: NamedZone, asked: Readonly<PortsAsked>): PortChoice | undefined {
    if (this.isAlone) return undefined
    const known = this.#choices.get(zone.number) ?? { name: natZoneName(zone), all: [] }
    for (const { ruleFirst, ruleLast, first, last, choice } of known.all) {
      const isRule = ruleFirst === asked.ruleFirst && ruleLast === asked.ruleLast
      if (isRule && first === asked.first && last === asked.last) return choice
    }
    const choice = this.#choose(zone, { ...asked })
    known.all.push({ ...asked, choice })
    this.#choices.set(zone.number, known)
    return choice
  }

  /** Returns all shares and reserves that affect a zone. */
  zoneShares(zone: string): ZoneShares {
    return {
      host: this.#host,
      hostCount: this.#hosts.length,
      shares: [...(this.#shares.get(zone)?.values() ?? [])],
      reserves: [...this.#reserves.values()],
    }
  }

  /** Returns the request to make when ports run low. It doubles this host's ports. */
  wishOf({ zone, asked, size }: HeldPorts): BlockRequest {
    const range = rangeOf(asked)
    const avoided = this.#equalParts(asked)
    const blocks = this.#shares.get(natZoneName(zone))?.get(this.#host)?.blocks ?? []
    const held = countPorts(without(within(blocks, range), avoided))
    return { range, avoided, count: held + Math.max(size, blockSizeOf(range, this.#hosts.length)) }
  }

  #choose(zone: NamedZone, asked: PortsAsked): PortChoice {
    const { shares, reserves } = this.zoneShares(natZoneName(zone))
    const others = shares.filter(({ host }) => host !== this.#host)
    const reserve = this.#reserves.get(this.#host)
    if (reserve === undefined) {
      const part = this.#ownPart(asked)
      const used = isWide(rangeOf(asked)) ? [...others, ...reserves] : others
      const left = without([part], used.flatMap(blocksOf))
      if (countPorts(left) !== countPorts([part])) return heldChoice(zone, asked, left)
      return { first: part.first, count: countPorts([part]), held: undefined }
    }
    const range = rangeOf(asked)
    const own = shares.find(({ host }) => host === this.#host)?.blocks ?? []
    const claimed = [...shares.flatMap(blocksOf), ...others.flatMap(({ kept }) => kept)]
    const spans = [
      ...(isWide(range) ? without(reserve.blocks, claimed) : []),
      ...(this.#isLapsed ? [] : own),
    ]
    return heldChoice(zone, asked, without(within(spans, range), this.#equalParts(asked)))
  }

  /** Returns this host's equal part. A rule's whole range is split, so the part may have no suitable port. */
  #ownPart(asked: PortsAsked): Span {
    const part = this.#partAt(this.#hosts.indexOf(this.#host), asked)
    return within([part], asked)[0] ?? part
  }

  #equalParts(asked: Readonly<PortsAsked>): readonly Span[] {
    return joined(this.#equal.map((place) => this.#partAt(place, asked)))
  }

  #partAt(place: number, { ruleFirst, ruleLast }: Readonly<PortsAsked>): Span {
    const startOf = (at: number) =>
      ruleFirst + Math.floor(((ruleLast - ruleFirst + 1) * at) / this.#hosts.length)
    return { first: startOf(place), last: startOf(place + 1) - 1 }
  }

  /**
   * Updates the hosts that use equal parts, and returns whether they have changed. An agent that appears dead
   * may only have lost the store, but a host without bound ports translates nothing. Connections may have
   * moved away from such a host. Only a host with blocks reserves their ports.
   */
  #findEqual(): boolean {
    const peers = this.#peers
    const before = this.#equal
    const isGiving = (host: string) => !this.#reserves.has(host) && peers.hasPorts(host)
    const hasHeirs = this.#hosts.some((host) => host !== this.#host && isGiving(host))
    this.#equal = this.#hosts.flatMap((host, place) => {
      const isEqual = isGiving(host) || (hasHeirs && !this.#reserves.has(host))
      return isEqual && host !== this.#host ? [place] : []
    })
    return String(before) !== String(this.#equal)
  }

  /** Stores or deletes a share, and returns its zone. */
  #keep(value: NatShare | undefined, before: NatShare | undefined): string | undefined {
    const { host = '', zone } = value ?? before ?? {}
    const all = zone === undefined ? this.#reserves : (this.#shares.get(zone) ?? new Map())
    if (value === undefined) all.delete(host)
    else all.set(host, value)
    if (zone !== undefined && all.size > 0) this.#shares.set(zone, all)
    else if (zone !== undefined) this.#shares.delete(zone)
    return zone
  }

  /** Clears the cached results for a zone and its VLANs. */
  #forget(zone: string): void {
    for (const [number, { name }] of this.#choices)
      if (name === zone || name.startsWith(`${zone}/`)) this.#choices.delete(number)
  }
}

const boundKinds: ReadonlySet<string> = new Set(['binding', 'vtepPort'])
const zoneKinds: ReadonlySet<string> = new Set(['port', 'bridge', 'router'])

function blocksOf({ blocks }: NatShare): readonly Span[] {
  return blocks
}

/**
 * Returns the range to allocate from. ICMP identifiers can be anything, so they avoid the scarce privileged
 * ports.
 */
function rangeOf({ first, last }: Readonly<PortsAsked>): Span {
  return { first: first < lowPorts && last >= 2 * lowPorts ? lowPorts : first, last }
}

function heldChoice(zone: NamedZone, asked: PortsAsked, spans: readonly Span[]): PortChoice {
  const ports = new Uint16Array(countPorts(spans))
  let at = 0
  for (const { first, last } of spans)
    for (let port = first; port <= last; port++) ports[at++] = port
  const held = new HeldPorts(zone, asked, ports)
  return { first: 0, count: held.draws + held.size, held }
}

/**
 * The context in which chains evaluate a packet: the ports that it has crossed, its connection, and the
 * packet that an ICMP error quotes.
 *
 * Chains run in a zone. A port's chains share the port's zone, and a device's chains share the device's zone.
 * A connection is looked up by the header with which the packet entered the zone, so NAT within the zone does
 * not affect its direction.
 */

import { type NeighborMessage, readNeighborMessage } from '../../packet/build6.ts'
import {
  etherTypeIpv6,
  protoIcmp,
  protoIcmpv6,
  protoSctp,
  protoTcp,
  protoUdp,
} from '../../packet/extract.ts'
import { copyKey, createKey, type FlowKey, fragLater } from '../../packet/flow-key.ts'
import { isIcmpErrorType } from '../../packet/icmp.ts'
import type { IcmpQuote } from '../../packet/icmp-quote.ts'
import {
  etherType,
  flagsWord,
  ipDst,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  tcpFlags,
  tpPorts,
  tpSrc,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpFin, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualBridgePort, VirtualPort } from '../device/device.ts'
import type { NatAction } from '../device/rule.ts'
import { noNumber } from '../state/address-book.ts'
import {
  isClosing,
  type KeyKind,
  keyKinds,
  type Side,
  StateEntry,
  type StateKey,
  stateTagOf,
  zoneOf,
  zoneWord,
} from '../state/entry.ts'
import { echo4, echo6, echoPorts, isIcmpProtocol, numberAt, swapPorts } from '../state/tuple.ts'
import type { Waypoint } from '../state/waypoints.ts'
import type { Zone } from '../state/zones.ts'
import { fullTag, type Tag } from '../table/tag.ts'
import { isAt } from '../table/tuple-table.ts'
import { empty } from './action-lists.ts'
import { createFrame, type Frame, limits } from './frame.ts'
import { CachedMembership } from './groups.ts'
import type { TupleKind } from './outcome.ts'
import { Quotes } from './quotes.ts'
import { isIcmp, isIcmpError, isIp, type Walk } from './walk.ts'

/** The translation that the previous agent applied to a packet. It is preserved if the rules allow it. */
export interface Preferred {
  readonly src6?: bigint
  readonly dst6?: bigint
  readonly src?: number
  readonly srcPort?: number
  readonly dst?: number
  readonly dstPort?: number
}

/** The per-packet state of chain evaluation. */
export class ChainContext {
  /** The packet's bytes, if they are available. */
  packet: Uint8Array | undefined
  /** The translation that NAT should prefer. The caller sets it, like `packet`. */
  preferred: Preferred | undefined
  /** Set by a trace. The id of the pool member that a load balancer selects for a new connection. */
  tracedMember: string | undefined
  /** Set by the caller to evaluate a chain for a connection with this TLS server name. */
  serverName: string | undefined
  /**
   * Set while a chain is evaluated for a datapath that checks server names. With `any`, each name matches. A list
   * receives the names, of which none matches.
   */
  allowedNames: 'any' | string[] | undefined
  /** Whether a name has matched because of that `any`. */
  matchedName = false
  /** Whether a device generated the packet. */
  generated = false
  /** Whether that packet is a health check. It passes as a reply, and is tracked so that its answer passes too. */
  isHealthCheck = false
  /** Whether the result depends on data outside the flow key. No flow is installed in that case. */
  unkeyed = false
  zone: Zone | undefined
  /** The tuple that `seeTuple` found. The ports are a signed number, which V8 does not box. */
  protocol = 0
  src = 0
  dst = 0
  ports = 0
  /** Whether a rule matches a field that the packet hides (chain/hidden.ts). */
  isHidden = false
  /** The tags of failed flow state lookups. */
  readonly missed: Tag[] = []
  /** The zones of those lookups. */
  readonly missedZones: Zone[] = []
  /** The number of rules evaluated so far. */
  rules = 0
  /** The direction to assume when only the datapath knows the real one. */
  assumed: 'forward' | 'return' | undefined
  /** Whether a rule has matched on the assumed direction. */
  matchedDirection = false
  /** Receives the NAT rules if the datapath translates. `takes` returns true to end the chain. */
  plan: { takes(walk: Walk, action: NatAction): boolean } | undefined
  /** Whether the top-level chain has jumped to a chain in observe mode that returned no verdict. */
  hasObserver = false
  /** The same for a chain that is not in observe mode. */
  hasEnforcer = false
  /** Whether one of a member's groups has accepted the packet. A later group may still deny it. */
  isAcceptedByGroup = false
  readonly #frames: Frame[] = Array.from({ length: limits.devices + 2 }, createFrame)
  frame: Frame = this.#frames[0] ?? createFrame()
  /** The header as it entered the zone. */
  readonly zoneKey = createKey()
  /** Whether the tuple is IPv6. Its addresses are then numbers in the address book. */
  isIpv6 = false
  #zoneQuote: IcmpQuote | undefined
  #direction: 'forward' | 'return' | undefined
  /** The original tuple of the connection to be tracked, as it entered the zone. */
  readonly #there = { isSet: false, protocol: 0, src: 0, dst: 0, ports: 0 }
  readonly quotes = new Quotes()
  readonly #srcMembers = new CachedMembership(ipSrcWord)
  readonly #dstMembers = new CachedMembership(ipDstWord)
  readonly #srcResolved = new CachedMembership(ipSrcWord)
  readonly #dstResolved = new CachedMembership(ipDstWord)

  start(): void {
    this.generated = false
    this.isHealthCheck = false
    this.unkeyed = false
    this.isHidden = false
    this.zone = undefined
    this.rules = 0
    empty(this.missed)
    empty(this.missedZones)
    this.quotes.clear()
    this.#srcMembers.clear()
    this.#dstMembers.clear()
    this.enter(0, undefined)
  }

  /** Records that the packet enters a device. */
  enter(devices: number, port: VirtualPort | undefined): void {
    this.resume(devices)
    this.frame.inPort = port
    this.frame.isChanged = false
    this.frame.dstRewritten = false
    this.frame.balance = undefined
  }

  /** Returns to the frame of an earlier device. */
  resume(devices: number): void {
    this.frame = this.#frames[devices] ?? this.frame
    this.frame.outPort = undefined
  }

  /** Returns whether the packet has crossed a device or port, including the current one. */
  hasTraversed(devices: number, kind: string, id: string): boolean {
    for (let at = 0; at <= devices; at++) {
      const frame = this.#frames[at]
      for (const port of [frame?.inPort, frame?.outPort]) {
        if (port === undefined) continue
        if (kind === 'port' ? port.id === id : kind === port.kind && deviceOf(port) === id)
          return true
      }
    }
    return false
  }

  /** Returns the ingress and egress ports of all devices so far. */
  pathTo(devices: number): Waypoint['path'] {
    const frames = this.#frames.slice(0, devices + 1)
    return frames.map(({ inPort, outPort }) => [inPort?.id ?? '', outPort?.id ?? ''])
  }

  /** The original ingress port. Undefined for a generated or tunneled packet. */
  get firstPort(): VirtualPort | undefined {
    return this.#frames[0]?.outPort === undefined ? this.#frames[1]?.inPort : undefined
  }

  /** Sets the first device's ingress port, which a waypoint for all senders lacks. Returns whether it was missing. */
  restoreFirstPort(port: VirtualPort | undefined): boolean {
    const frame = this.#frames[1]
    if (frame === undefined || frame.inPort !== undefined) return false
    frame.inPort = port
    return true
  }

  /** Enters a zone in which no rule matches on the direction. */
  comeTo(zone: Zone): void {
    this.zone = zone
    this.#there.isSet = false
  }

  /** Enters a zone before its chains run. */
  begin(zone: Zone, work: FlowKey): void {
    this.comeTo(zone)
    this.#direction = undefined
    const quote = this.quotes.current
    this.#zoneQuote = quote === undefined ? undefined : { ...quote }
    copyKey(work, this.zoneKey)
  }

  /** Whether `end` would create an entry. */
  get isRemembering(): boolean {
    return this.#there.isSet
  }

  /** Leaves a zone whose chains accepted the packet, and tracks the connection if they are stateful. */
  end(walk: Walk): boolean {
    const { zone } = this
    const there = this.#there
    if (zone === undefined || !there.isSet) return true
    there.isSet = false
    // A segment with ACK would create no entry.
    if (there.protocol === protoTcp) walk.seeBits(flagsWord, tcpAck)
    if (zone.state.isFull) {
      walk.tag(fullTag(0))
      walk.drop('flow-state-full')
      return false
    }
    const { work } = walk
    const { protocol, src, dst, ports } = there
    const left = protocol === protoIcmp || protocol > protoUdp ? ports : tpPorts(work) | 0
    const forward = { kind: keyKinds.track, src, dst, ports }
    const entry =
      etherType(work) === etherTypeIpv6
        ? this.#entry6(walk, zone, protocol, forward, swapPorts(left))
        : new StateEntry(zone.number, protocol, forward, {
            kind: keyKinds.track,
            src: ipDst(work),
            dst: ipSrc(work),
            ports: swapPorts(left),
          })
    if (entry === undefined) {
      walk.drop('flow-state-full')
      return false
    }
    this.add(walk, entry)
    return true
  }

  /** Creates an IPv6 entry. Returns undefined if the address book is full. */
  #entry6(
    { work }: Walk,
    { number, state }: Zone,
    protocol: number,
    forward: Side,
    ports: number,
  ): StateEntry | undefined {
    const { book } = state
    const src = numberAt(book, work, ipDstWord)
    const dst = numberAt(book, work, ipSrcWord)
    if ([src, dst, forward.src, forward.dst].includes(noNumber)) return undefined
    const back = { kind: keyKinds.track, src, dst, ports }
    return new StateEntry(zoneOf(number, true), protocol, forward, back, book)
  }

  /** Returns whether the packet travels in the original or the reply direction of its connection. */
  direction(walk: Walk): 'forward' | 'return' {
    if (this.assumed !== undefined && !this.generated) {
      this.matchedDirection = true
      return this.assumed
    }
    if (!this.generated || (this.isHealthCheck && this.assumed === undefined))
      this.#direction ??= this.#findDirection(walk)
    return this.generated ? 'return' : (this.#direction ?? 'forward')
  }

  #findDirection(walk: Walk): 'forward' | 'return' {
    const quote = this.#zoneQuote
    const kind = this.seeTuple(walk, this.zoneKey, false, quote)
    if (kind === 'none' || (kind === 'error' && !this.#isToQuotedSource())) return 'forward'
    const key = this.find(walk, keyKinds.track)
    if (key !== undefined) {
      this.use(walk, key, kind)
      return key.isForward ? 'forward' : 'return'
    }
    // A TCP segment after the SYN does not show which side opened the connection.
    if (this.protocol === protoTcp && kind === 'plain' && (tcpFlags(this.zoneKey) & tcpAck) !== 0)
      walk.seeBits(flagsWord, tcpAck)
    else if (kind === 'plain') this.#remember()
    return 'forward'
  }

  /** An ICMP error belongs to a connection only if it goes to the sender of the quoted packet. */
  #isToQuotedSource(): boolean {
    const book = this.isIpv6 ? this.zone?.state.book : undefined
    const own = book === undefined ? ipDst(this.zoneKey) : numberAt(book, this.zoneKey, ipDstWord)
    return own >>> 0 === this.dst >>> 0
  }

  /** Saves the current tuple, because NAT lookups overwrite it. */
  #remember(): void {
    const there = this.#there
    there.isSet = true
    there.protocol = this.protocol
    there.src = this.src
    there.dst = this.dst
    there.ports = this.ports
  }

  /**
   * Reads the tuple of `key`. With `withId`, ICMP echoes are distinguished by their identifier. Flows can
   * neither match nor set it, so the agent handles each such packet.
   */
  seeTuple(walk: Walk, key: FlowKey, withId: boolean, quote?: IcmpQuote): TupleKind {
    if (!isIp(walk)) return 'none'
    walk.seeFragment()
    if (ipFrag(key) === fragLater) return 'none'
    walk.seeProtocol()
    const protocol = ipProto(key)
    this.protocol = protocol
    this.ports = 0
    this.isIpv6 = etherType(walk.work) === etherTypeIpv6
    if (this.isIpv6) this.#seeAddresses6(walk, key)
    else {
      walk.seeIpSrc(32)
      walk.seeIpDst(32)
      this.src = ipSrc(key)
      this.dst = ipDst(key)
    }
    switch (protocol) {
      case protoTcp:
        // The agent must see FIN and RST to expire the connection.
        walk.seeTcpEnd()
        this.#seePorts(walk, key)
        return 'plain'
      case protoUdp:
      case protoSctp:
        this.#seePorts(walk, key)
        return 'plain'
      case this.isIpv6 ? protoIcmpv6 : protoIcmp:
        return this.#seeIcmp(walk, tpSrc(key), withId, quote)
      default:
        return 'plain'
    }
  }

  #seeAddresses6(walk: Walk, key: FlowKey): void {
    walk.seeIpv6Src(128)
    walk.seeIpv6Dst(128)
    const book = this.zone?.state.book
    this.src = book === undefined ? noNumber : numberAt(book, key, ipSrcWord)
    this.dst = book === undefined ? noNumber : numberAt(book, key, ipDstWord)
  }

  #seePorts(walk: Walk, key: FlowKey): void {
    walk.seeTpSrc()
    walk.seeTpDst()
    this.ports = tpPorts(key) | 0
  }

  #seeIcmp(walk: Walk, type: number, withId: boolean, known: IcmpQuote | undefined): TupleKind {
    walk.seeTpSrc()
    const { request, reply } = this.isIpv6 ? echo6 : echo4
    const isError = this.isIpv6 ? type < request : isIcmpErrorType(type)
    if (!isError && type !== request && type !== reply) return 'none'
    if (!isError && !withId) {
      this.ports = echoPorts(type === request)
      return 'plain'
    }
    const quote = known ?? this.quoteOf(walk)
    if (quote === undefined) return 'none'
    const isEcho = isIcmpProtocol(quote.protocol)
    const ports = isEcho && !withId ? echoPorts(quote.isRequest) : quote.ports
    this.ports = isError ? swapPorts(ports) : ports | 0
    if (!isError) return 'plain'
    this.protocol = quote.protocol
    this.src = quote.dst
    this.dst = quote.src
    return 'error'
  }

  /** Looks up the current tuple, including among the entries that this simulation has created. */
  find(walk: Walk, kind: KeyKind): StateKey | undefined {
    const { zone, src, dst, ports } = this
    if (zone === undefined) return undefined
    const found = this.lookup(walk, kind, src, dst, ports)
    if (found === undefined) {
      const tag = this.#tagOf(zone, kind, src, dst, ports)
      walk.tag(tag)
      this.missed.push(tag)
      this.missedZones.push(zone)
    }
    return found
  }

  /** Looks up a tuple that is usually absent. The result depends on it, but the packet does not wait for it. */
  watch(walk: Walk, kind: KeyKind, src: number, dst: number, ports: number): StateKey | undefined {
    if (this.zone !== undefined) walk.tag(this.#tagOf(this.zone, kind, src, dst, ports))
    return this.lookup(walk, kind, src, dst, ports)
  }

  #tagOf({ number, state }: Zone, kind: KeyKind, src: number, dst: number, ports: number): Tag {
    const zoneNumber = zoneWord(zoneOf(number, this.isIpv6), kind, this.protocol)
    return stateTagOf(zoneNumber, src, dst, ports, this.isIpv6 ? state.book : undefined)
  }

  /** Looks up a tuple in the current zone and protocol. */
  lookup(walk: Walk, kind: KeyKind, src: number, dst: number, ports: number): StateKey | undefined {
    const { zone, protocol } = this
    if (zone === undefined) return undefined
    const number = zoneOf(zone.number, this.isIpv6)
    const found = zone.state.find(number, kind, protocol, src, dst, ports)
    if (found !== undefined || walk.effects.length === 0) return found
    const zoneNumber = zoneWord(number, kind, protocol)
    for (const effect of walk.effects) {
      if (effect.kind !== 'addState') continue
      const { forward, backward } = effect.entry
      if (isAt(forward, zoneNumber, src, dst, ports)) return forward
      if (isAt(backward, zoneNumber, src, dst, ports)) return backward
    }
    return undefined
  }

  /** Records that the result depends on an entry, and that this traffic keeps the entry alive. */
  use(walk: Walk, key: StateKey, kind: TupleKind): void {
    const { entry } = key
    walk.tag(key.tag)
    if (kind === 'error') return
    walk.sources.push(entry)
    const flags = entry.protocol === protoTcp ? tcpFlags(walk.work) & 0x07 : 0
    const isEnding = (flags & (tcpFin | tcpRst)) !== 0 || isClosing(entry)
    if (isEnding) this.unkeyed = true
    // The SYN has a flow of its own, so that the agent sees the ACK that follows it.
    const awaitsAck = key.isForward && entry.isHalfOpen
    if (awaitsAck) walk.seeBits(flagsWord, tcpSyn)
    if (isEnding || (awaitsAck && flags === 0) || (!key.isForward && !entry.replied))
      walk.effects.push({ kind: 'useState', key, flags })
  }

  add(walk: Walk, entry: StateEntry, instead?: StateEntry): void {
    // A failed lookup has already added this tag.
    if (!this.missed.includes(entry.tag)) walk.tag(entry.tag)
    walk.sources.push(entry)
    walk.effects.push({ kind: 'addState', entry, instead })
    const flags = entry.protocol === protoTcp ? tcpFlags(walk.work) : 0
    if ((flags & (tcpFin | tcpRst)) !== 0) this.unkeyed = true
    entry.isHalfOpen = (flags & tcpSyn) !== 0
    if (entry.isHalfOpen) walk.seeBits(flagsWord, tcpSyn)
  }

  /** Returns the identifier or quote of an ICMP message, or undefined if it is not available. */
  quoteOf(walk: Walk): IcmpQuote | undefined {
    if (!isIcmp(walk)) return undefined
    this.unkeyed = true
    return this.quotes.read(
      this.packet,
      etherType(walk.work) === etherTypeIpv6,
      this.zone?.state.book,
    )
  }

  /** Parses a neighbor discovery message. It reads the packet's bytes, so no flow is installed. */
  neighborMessage(walk: Walk): NeighborMessage | undefined {
    this.unkeyed = true
    walk.seeProtocol()
    return this.packet === undefined ? undefined : readNeighborMessage(this.packet)
  }

  /** Returns the packet that an ICMP error quotes, or undefined for any other packet. */
  errorQuoteOf(walk: Walk): IcmpQuote | undefined {
    return isIcmpError(walk) ? this.quoteOf(walk) : undefined
  }

  srcGroups(walk: Walk, asked?: string): ReadonlySet<string> | undefined {
    return this.#srcMembers.find(walk, this.zone?.memberships, asked)
  }

  /** Returns whether a DNS entry of a port's container allows the packet's source address. */
  isResolvedSource(walk: Walk, { resolved }: VirtualBridgePort): boolean {
    this.#srcResolved.clear()
    return this.#srcResolved.find(walk, resolved) !== undefined
  }

  /** Includes the groups of the DNS names that the ingress port's container has resolved to the address. */
  dstGroups(walk: Walk, asked?: string): ReadonlySet<string> | undefined {
    const stored = this.#dstMembers.find(walk, this.zone?.memberships, asked)
    const own = this.resolvedGroups(walk, asked)
    return stored && own ? new Set([...stored, ...own]) : (stored ?? own)
  }

  /** Returns only those groups. */
  resolvedGroups(walk: Walk, asked?: string): ReadonlySet<string> | undefined {
    const { inPort } = this.frame
    if (inPort?.kind !== 'bridge' || inPort.resolved === undefined) return undefined
    this.#dstResolved.clear()
    return this.#dstResolved.find(walk, inPort.resolved, asked)
  }
}

function deviceOf(port: VirtualPort): string {
  return port.kind === 'bridge' ? port.bridge.id : port.router.id
}

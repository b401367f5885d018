/**
 * NAT rules. Static NAT replaces one address with another and needs no state. Dynamic NAT allocates an
 * address and port per connection and stores the entry under both tuples, where the reverse rules find it.
 * Live entries of a zone never share a tuple, so every reply can be translated back.
 *
 * An ICMP error is translated together with the packet that it quotes. A change of its source applies to the
 * quoted destination, and vice versa.
 */

import { addressOf6 } from '../../packet/address6.ts'
import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import { word } from '../../packet/flow-key.ts'
import {
  etherType,
  icmpType,
  ipDst,
  ipDstWord,
  ipProto,
  ipSrcWord,
} from '../../packet/key-fields.ts'
import { sourceFor } from '../device/address.ts'
import type { VirtualRule } from '../device/device.ts'
import { fragmentKindOf, lowPorts, type NatAction, type NatTarget } from '../device/rule.ts'
import { noNumber } from '../state/address-book.ts'
import { type KeyKind, keyKinds, type Side, StateEntry, zoneOf } from '../state/entry.ts'
import type { PortChoice } from '../state/snat-ports.ts'
import { echo4, echo6, isIcmpProtocol, isTranslatedProtocol, swapPorts } from '../state/tuple.ts'
import type { Zone } from '../state/zones.ts'
import { fullTag } from '../table/tag.ts'
import type { Preferred } from '../walk/chain-context.ts'
import { isSpent, longerSpent } from '../walk/closed-tuples.ts'
import type { NatOutcome, TupleKind } from '../walk/outcome.ts'
import { heldPortAt, sharedPorts } from '../walk/shared-ports.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIp } from '../walk/walk.ts'
import {
  followFirst,
  isLaterFragment,
  isUntranslated,
  placeOfFirst,
  rememberFirst,
} from './nat-fragment.ts'
import {
  numberIn,
  ownTargets6,
  rewriteDst6,
  rewriteSrc6,
  translatePrefix6,
  translateStatic6,
} from './nat6.ts'

/** The limits of port allocation. */
export const limits = {
  /** The number of ports that are tried for one connection before the range counts as exhausted. */
  probes: 4096,
  /** The number of initial tries that are adjacent to the connection's original port. */
  neighbors: 4,
  /** The number of further tries after a closed connection's port was found. An unused port is preferred. */
  probesPastClosed: 64,
} as const

/** Applies a NAT action to the packet. */
export function translate(sim: Simulation, rule: VirtualRule, action: NatAction): NatOutcome {
  if (!isIp(sim)) return 'skip'
  const kind = fragmentKindOf(action.kind)
  if (kind === undefined) return apply(sim, rule, action)
  if (isLaterFragment(sim)) return isUntranslated(sim) ? 'skip' : followFirst(sim, kind)
  const place = placeOfFirst(sim, kind)
  const outcome = apply(sim, rule, action)
  if (place !== undefined && outcome === 'done') rememberFirst(sim, kind, place)
  return outcome
}

function apply(sim: Simulation, rule: VirtualRule, action: NatAction): NatOutcome {
  const isIpv6 = etherType(sim.work) === etherTypeIpv6
  switch (action.kind) {
    case 'staticSnat':
    case 'staticDnat':
      if ((typeof action.address === 'number') === isIpv6) return 'skip'
      if (typeof action.address === 'number')
        translateStatic(sim, rule, action.kind, action.address)
      else translateStatic6(sim, rule, action.kind, action.address)
      return 'done'
    case 'prefixSnat':
    case 'prefixDnat':
      return isIpv6 ? translatePrefix6(sim, action.kind, action.prefix) : 'skip'
    case 'snat':
    case 'dnat':
      if ((action.targets[0]?.base !== undefined) !== isIpv6) return 'skip'
      return translateForward(sim, action.kind, action.targets)
    case 'masquerade': {
      const targets = isIpv6 ? ownTargets6(sim, action.targets) : ownTargets(sim, action.targets)
      return targets === undefined ? 'skip' : translateForward(sim, 'snat', targets)
    }
    case 'reverseSnat':
    case 'reverseDnat':
      return translateBack(sim, action.kind)
  }
}

function translateStatic(
  sim: Simulation,
  rule: VirtualRule,
  kind: 'staticSnat' | 'staticDnat',
  address: number,
): void {
  const old = word(sim.work, kind === 'staticSnat' ? ipSrcWord : ipDstWord)
  const quote = sim.context.errorQuoteOf(sim)
  if (kind === 'staticSnat') {
    sim.rewriteIpSrc(address)
    const isMeant = rule.checks.some((check) => check.kind === 'icmpDataDst' && !check.not)
    if (quote !== undefined && (quote.dst === old || isMeant)) quote.dst = address
    return
  }
  sim.rewriteIpDst(address)
  sim.context.frame.dstRewritten = true
  sim.context.frame.dstBefore = old
  if (quote?.src === old) quote.src = address
}

function translateForward(
  sim: Simulation,
  kind: 'snat' | 'dnat',
  targets: readonly NatTarget[],
): NatOutcome {
  const { context } = sim
  sim.seeProtocol()
  if (!isTranslatedProtocol(ipProto(sim.work))) return 'skip'
  const found = context.seeTuple(sim, sim.work, true)
  if (found === 'none' || context.zone === undefined) return 'skip'
  let key = context.find(sim, keyKinds[kind])
  // If the old target is no longer valid, translate again; the source stays.
  const isStale = key !== undefined && kind === 'dnat' && !isTargeted(key.entry, targets)
  if (key === undefined || isStale) {
    // An echo reply or an error without a known connection creates no entry.
    const type = icmpType(sim.work)
    const isReply =
      (context.protocol === protoIcmp && type === echo4.reply) ||
      (context.protocol === protoIcmpv6 && type === echo6.reply)
    if (found === 'error' || isReply || context.generated) return 'skip'
    const entry = allocate(sim, context.zone, kind, targets, key?.entry)
    if (entry === undefined) return 'drop'
    key = entry.forward
  } else context.use(sim, key, found)
  if (kind === 'snat') {
    const { dst, ports } = key.entry.backward
    changeSrc(sim, found, dst, ports >>> 16)
  } else {
    const { src, ports } = key.entry.backward
    changeDst(sim, found, src, ports & 0xffff)
    if (hasOtherSourcePort(key.entry)) changeSrc(sim, found, key.entry.backward.dst, ports >>> 16)
    context.frame.dstRewritten = true
    // ICMP errors must quote the translated packet, because the reverse rules look up its connection by that.
    context.frame.dstBefore = undefined
  }
  return 'done'
}

function translateBack(sim: Simulation, kind: 'reverseSnat' | 'reverseDnat'): NatOutcome {
  const { context } = sim
  sim.seeProtocol()
  if (!isTranslatedProtocol(ipProto(sim.work))) return 'skip'
  const found = context.seeTuple(sim, sim.work, true)
  if (found === 'none') return 'skip'
  const key = context.find(sim, keyKinds[kind])
  if (key === undefined) return 'skip'
  context.use(sim, key, found)
  const { src, dst, ports } = key.entry.forward
  if (kind === 'reverseDnat') changeSrc(sim, found, dst, ports >>> 16)
  if (kind === 'reverseSnat' || hasOtherSourcePort(key.entry))
    changeDst(sim, found, src, ports & 0xffff)
  return 'done'
}

function hasOtherSourcePort({ protocol, forward, backward }: StateEntry): boolean {
  return !isIcmpProtocol(protocol) && backward.ports >>> 16 !== (forward.ports & 0xffff)
}

/** Rewrites the source. For an ICMP error, also rewrites the quoted destination. */
export function changeSrc(sim: Simulation, found: TupleKind, address: number, port: number): void {
  const quote = sim.context.quoteOf(sim)
  if (sim.context.isIpv6) rewriteSrc6(sim, address)
  else sim.rewriteIpSrc(address)
  if (quote === undefined) sim.rewriteTpSrc(port)
  else if (found === 'error') {
    quote.dst = address >>> 0
    quote.ports = withPort(quote, port, false)
  } else quote.ports = both(port)
}

/** Rewrites the destination. For an ICMP error, also rewrites the quoted source. */
export function changeDst(sim: Simulation, found: TupleKind, address: number, port: number): void {
  const quote = sim.context.quoteOf(sim)
  if (sim.context.isIpv6) rewriteDst6(sim, address)
  else sim.rewriteIpDst(address)
  if (quote === undefined) sim.rewriteTpDst(port)
  else if (found === 'error') {
    quote.src = address >>> 0
    quote.ports = withPort(quote, port, true)
  } else quote.ports = both(port)
}

/** Returns the quoted ports with a new source or destination port. An echo identifier serves as both. */
function withPort(
  { protocol, ports }: { readonly protocol: number; readonly ports: number },
  port: number,
  isSource: boolean,
): number {
  if (isIcmpProtocol(protocol)) return both(port)
  return isSource ? ((ports & 0xffff_0000) | port) >>> 0 : ((ports & 0xffff) | (port << 16)) >>> 0
}

function both(id: number): number {
  return (id | (id << 16)) >>> 0
}

/** Returns the masquerade targets: the address of the egress router port that is closest to the destination. */
function ownTargets(
  { context, work }: Simulation,
  targets: readonly NatTarget[],
): readonly NatTarget[] | undefined {
  const port = context.frame.outPort
  if (port?.kind !== 'router') return undefined
  const source = sourceFor(port, ipDst(work))
  if (source === undefined) return undefined
  const { address } = source
  return targets.map((target) => ({ ...target, firstAddress: address, lastAddress: address }))
}

/**
 * Finds an address and port with a unique reply tuple. Nothing is reserved before the commit. The new entry
 * replaces `stale`, or else the entry of a closed connection.
 */
function allocate(
  sim: Simulation,
  zone: Zone,
  kind: 'snat' | 'dnat',
  targets: readonly NatTarget[],
  stale: StateEntry | undefined,
): StateEntry | undefined {
  if (zone.state.isFull) {
    sim.tag(fullTag(0))
    return sim.drop('flow-state-full')
  }
  const { protocol, src, dst, ports, isIpv6 } = sim.context
  if (isIpv6 && (src === noNumber || dst === noNumber)) return sim.drop('flow-state-full')
  const search: Search = { left: limits.probes, hash: mix(src, dst, ports), closed: undefined }
  let back: Side | undefined
  for (let at = 0; at < targets.length && back === undefined; at++) {
    const target = targets[oneOf(targets.length, search.hash + at)]
    back = target && searchTarget(sim, zone, kind, target, search)
  }
  const closed = back === undefined && stale === undefined ? search.closed : undefined
  if (closed !== undefined) {
    const { src, dst, ports } = closed.backward
    back = { kind: backOf(kind), src, dst, ports }
  }
  if (kind === 'dnat') back ??= searchSourcePort(sim, search)
  if (back === undefined) {
    sim.tag(fullTag(zoneOf(zone.number, isIpv6)))
    return sim.drop('nat-ports-exhausted')
  }
  const there = { kind: keyKinds[kind], src, dst, ports }
  const book = isIpv6 ? zone.state.book : undefined
  const entry = new StateEntry(zoneOf(zone.number, isIpv6), protocol, there, back, book)
  sim.context.add(sim, entry, stale ?? closed)
  return entry
}

/** Returns `number` modulo `count`. For large numbers V8 calls fmod(), so the usual count of 1 is a special case. */
function oneOf(count: number, number: number): number {
  return count === 1 ? 0 : number % count
}

interface Search {
  left: number
  readonly hash: number
  /** The closed connection whose tuple is reused if no other is free. */
  closed: StateEntry | undefined
  /** The first reply tuple that another connection has. */
  taken?: Side
}

/** A client may use one source port for two rules with one target. As in netfilter, the later one gets another. */
function searchSourcePort(sim: Simulation, { taken, hash }: Search): Side | undefined {
  if (taken === undefined || !hasPorts(sim.context.protocol)) return undefined
  const [first, count] =
    taken.ports >>> 16 < lowPorts ? [1, lowPorts - 1] : [lowPorts, 0x1_0000 - lowPorts]
  for (let at = 0; at < Math.min(count, limits.probes); at++) {
    const ports = (taken.ports & 0xffff) | ((first + ((hash + at) % count)) << 16)
    if (sim.context.lookup(sim, taken.kind, taken.src, taken.dst, ports) === undefined)
      return { ...taken, ports }
  }
  return undefined
}

function hasPorts(protocol: number): boolean {
  return protocol === protoTcp || protocol === protoUdp
}

function backOf(kind: 'snat' | 'dnat'): KeyKind {
  return kind === 'snat' ? keyKinds.reverseSnat : keyKinds.reverseDnat
}

/** Returns the reply tuple for the first free address and port. Candidates closest to the original come first. */
function searchTarget(
  sim: Simulation,
  zone: Zone,
  kind: 'snat' | 'dnat',
  target: NatTarget,
  search: Search,
): Side | undefined {
  const { protocol, src, dst, ports } = sim.context
  const own = kind === 'snat' ? ports & 0xffff : ports >>> 16
  const kindBack = backOf(kind)
  const { first, count, held } = portsOf(sim, zone, kind, target, own)
  if (count === 0) return undefined
  const addresses = target.lastAddress - target.firstAddress + 1
  const { preferred } = sim.context
  const likedPort = (kind === 'snat' ? preferred?.srcPort : preferred?.dstPort) ?? own
  const likedAddress = preferred && likedAddressOf(preferred, kind, target)
  const isOwn = likedPort >= first && likedPort < first + count
  const offset = isOwn ? likedPort - first : search.hash % Math.max(1, count)
  const start = likedAddress === undefined ? search.hash : likedAddress - target.firstAddress
  if (start < 0 || (likedAddress ?? 0) > target.lastAddress) return undefined
  for (let turn = 0; turn < addresses; turn++) {
    const counted = target.firstAddress + oneOf(addresses, start + turn)
    const address = target.base === undefined ? counted : numberIn(zone, target.base, counted)
    if (address === noNumber && target.base !== undefined) return undefined
    const from = kind === 'snat' ? dst : address
    const to = kind === 'snat' ? address : src
    for (let at = 0; at < count + limits.neighbors; at++) {
      if (search.left-- <= 0) return undefined
      // If many clients use the same port, its neighbors are in use too, so the search jumps elsewhere.
      const jump = at < limits.neighbors ? 0 : search.hash
      const port = held
        ? heldPortAt(sim, held, search.hash, at)
        : first + ((offset + jump + at) % count)
      const back = portsBack(kind, protocol, ports, port)
      const holder = sim.context.lookup(sim, kindBack, from, to, back)
      const candidate = { kind: kindBack, src: from, dst: to, ports: back }
      if (holder === undefined) return candidate
      search.taken ??= candidate
      if (!isSpent(sim, holder.entry)) continue
      if (search.closed === undefined) search.left = Math.min(search.left, limits.probesPastClosed)
      search.closed = longerSpent(search.closed, holder.entry)
    }
  }
  return undefined
}

/** Returns the address that the previous agent had allocated, relative to the target's base. */
function likedAddressOf(
  preferred: Preferred,
  kind: 'snat' | 'dnat',
  { base }: NatTarget,
): number | undefined {
  const isSource = kind === 'snat'
  if (base === undefined) return isSource ? preferred.src : preferred.dst
  const address6 = isSource ? preferred.src6 : preferred.dst6
  return address6 === undefined ? undefined : Number(address6 - base)
}

/**
 * Returns the candidate ports. Source ports that other hosts also allocate come from this host's blocks. Some
 * servers trust or require ports below 1024, so a client gets such a port if and only if it used one.
 */
function portsOf(
  sim: Simulation,
  zone: Zone,
  kind: 'snat' | 'dnat',
  target: NatTarget,
  own: number,
): PortChoice {
  const { firstPort, lastPort } = target
  if (firstPort === 0) return { first: own, count: 1, held: undefined }
  const isMixed = kind === 'snat' && firstPort < lowPorts && lastPort >= lowPorts
  const isSplit = isMixed && !isIcmpProtocol(sim.context.protocol)
  const first = isSplit && own >= lowPorts ? lowPorts : firstPort
  const last = isSplit && own < lowPorts ? lowPorts - 1 : lastPort
  const isShared = kind === 'snat' && !isOwnZone(sim, zone)
  const shared = isShared ? sharedPorts(sim, zone, target, first, last) : undefined
  return shared ?? { first, count: last - first + 1, held: undefined }
}

/** Returns whether only this host evaluates the zone's chains, which is the case for a local exterior port. */
function isOwnZone({ context }: Simulation, { kind, id }: Zone): boolean {
  const port = context.frame.outPort ?? context.frame.inPort
  return kind === 'port' && port?.id === id && port.peer === undefined
}

/** Returns the reply ports of a connection that was translated to `port`. */
function portsBack(kind: 'snat' | 'dnat', protocol: number, ports: number, port: number): number {
  if (isIcmpProtocol(protocol)) return both(port) | 0
  return kind === 'snat'
    ? (swapPorts(ports) & 0xffff) | (port << 16)
    : (swapPorts(ports) & 0xffff_0000) | port
}

function mix(src: number, dst: number, ports: number): number {
  let mixed = Math.imul(src ^ Math.imul(dst, 0x85eb_ca6b), 0x9e37_79b1)
  mixed = Math.imul(mixed ^ (mixed >>> 15) ^ ports, 0xc2b2_ae35)
  return (mixed ^ (mixed >>> 16)) >>> 0
}

/** Returns whether a connection's translated address and port are still among a rule's targets. */
export function isTargeted(entry: StateEntry, targets: readonly NatTarget[]): boolean {
  const { ports } = entry.backward
  const src = entry.backward.src >>> 0
  const words = entry.book?.wordsOf(src)
  const address6 = words && addressOf6(words)
  return targets.some(({ base, firstAddress, lastAddress, firstPort, lastPort }) => {
    const port = ports & 0xffff
    if (firstPort !== 0 && (port < firstPort || port > lastPort)) return false
    if (base === undefined)
      return entry.book === undefined && src >= firstAddress && src <= lastAddress
    if (address6 === undefined) return false
    return address6 >= base && address6 <= base + BigInt(lastAddress)
  })
}

/**
 * Load balancing on a router. Connections to a VIP are distributed among the members of its pool.
 * Balanced packets bypass the router's chains in both directions.
 *
 *   client ──▶ VIP   [ member chosen, destination rewritten ] ─▶ routed ─▶ [ source, if need be ] ─▶ member
 *   client ◀── VIP   [ by state: source and destination back ] ◀──────────────────────────────────── member
 *
 * Flow state records the member of each connection. If that member may no longer serve the connection,
 * another member is selected, which resets a TCP connection. A connection that has lost its state is also
 * assigned again, and the hash selects its previous member.
 *
 * The source is translated in two cases. If the member is on the client's network, the reply would
 * bypass the router, so the source becomes the router's address. If a client uses one source port for two
 * VIPs with the same server, only the source port changes. direct.ts does the same for direct connections.
 */

import { wordsOf6 } from '../../packet/address6.ts'
import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { fragLater, fragNone } from '../../packet/flow-key.ts'
import { ipFrag, ipProto, tpDst, tpSrc } from '../../packet/key-fields.ts'
import { changeDst, changeSrc } from '../chain/nat.ts'
import { sourceFor, sourceFor6 } from '../device/address.ts'
import {
  anyPort,
  hashOf,
  type Server,
  type VirtualBalancer,
  type VirtualMember,
  type VirtualVip,
} from '../device/balancer.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import type { DropReason } from '../explain/reason.ts'
import { ref } from '../explain/step.ts'
import { noNumber } from '../state/address-book.ts'
import { keyKinds, StateEntry, type StateKey, zoneOf } from '../state/entry.ts'
import type { Zone } from '../state/zones.ts'
import { nowhere } from '../table/route-choice.ts'
import { fullTag, stickTag, type Tag } from '../table/tag.ts'
import { isSpent, longerSpent } from '../walk/closed-tuples.ts'
import type { Balance } from '../walk/frame.ts'
import type { TupleKind } from '../walk/outcome.ts'
import { heldPortAt, sharedPorts } from '../walk/shared-ports.ts'
import type { Simulation } from '../walk/simulation.ts'
import { isIcmpError } from '../walk/walk.ts'
import { memberAddressOf, vipAddressOf } from './addresses.ts'

/** The limits of source port selection. */
export const limits = {
  /** The number of source ports that are tried for one connection. */
  probes: 4096,
  firstPort: 1024,
  lastPort: 65_535,
} as const

/** The result of balancing. `none`: the packet is not for the balancer. `refused`: no member is available. */
export type BalanceOutcome = 'none' | 'balanced' | 'refused' | 'ended'

/** Balances a packet that has entered a router: applies DNAT to a request, and reverses NAT on a reply. */
export function balance(sim: Simulation, balancer: VirtualBalancer, zone: Zone): BalanceOutcome {
  const address = vipAddressOf(sim, balancer)
  const outcome = address === undefined ? 'none' : balanceToMember(sim, balancer, zone, address)
  return outcome === 'none' ? balanceFromMember(sim, balancer, zone) : outcome
}

/** Returns a number for an address of the current tuple that is equal on all hosts. */
function addressHashOf({ context: { isIpv6, zone } }: Simulation, address: number): number {
  return isIpv6 && zone !== undefined ? zone.state.book.hashOf(address) : address
}

function balanceToMember(
  sim: Simulation,
  balancer: VirtualBalancer,
  zone: Zone,
  address: number,
): BalanceOutcome {
  const { work, context } = sim
  if (isIcmpError(sim)) {
    context.comeTo(zone)
    if (context.seeTuple(sim, work, true) !== 'error') return 'none'
    const { protocol, dst, ports } = context
    const vip = balancer.vip(protocol, dst, ports >>> 16)
    const key = vip && context.find(sim, keyKinds.balance)
    const member = vip && key && memberOf(sim, vip, key)
    return key && member ? useMember(sim, key, member, 'error') : 'none'
  }
  sim.seeProtocol()
  const protocol = ipProto(work)
  if (protocol !== protoTcp && protocol !== protoUdp) return 'none'
  sim.seeFragment()
  if (ipFrag(work) !== fragNone) return drop(sim, 'balancer-fragment')
  sim.seeTpDst()
  const vip = balancer.vip(protocol, address, tpDst(work))
  return vip === undefined ? 'none' : admit(sim, vip, zone)
}

/** Handles a packet for a VIP, on an existing or a new connection. */
function admit(sim: Simulation, vip: VirtualVip, zone: Zone): BalanceOutcome {
  const { context } = sim
  context.comeTo(zone)
  context.seeTuple(sim, sim.work, true)
  const key = context.find(sim, keyKinds.balance)
  const owner = key && memberOf(sim, vip, key)
  // A SYN from the source port of a closed connection opens a new one, which a drained member must not get.
  const keeper = key && owner?.share === 0 && isSpent(sim, key.entry) ? undefined : owner
  const client = addressHashOf(sim, context.src)
  const stick = vip.isSticky ? vip.stickOf(client) : undefined
  if (stick !== undefined) sim.sources.push(stick)
  if (key !== undefined && keeper !== undefined) return useMember(sim, key, keeper, 'plain')
  const member = choose(sim, vip, client)
  if (member === undefined) return rejectFor(sim, vip)
  sim.tag(member.tag)
  if (vip.isSticky && stick?.member !== member.id)
    sim.effects.push({ kind: 'stick', vip, client, member: member.id })
  sim.steps?.push({ code: 'balance-new', vip: ref(vip), member: member.id })
  changeDst(sim, 'plain', member.address, portOf(member, context.ports >>> 16))
  context.frame.balance = { kind: 'new', member, stale: key?.entry }
  return 'balanced'
}

/** Records the VIP whose pool has no member for a new connection. */
export function rejectFor(sim: Simulation, vip: VirtualVip): 'refused' {
  sim.deniedBy = vip
  return 'refused'
}

function portOf({ port }: Server, requested: number): number {
  return port === anyPort ? requested : port
}

/** Returns the member of an existing connection, if that member may still serve it. */
function memberOf(sim: Simulation, vip: VirtualVip, key: StateKey): VirtualMember | undefined {
  const { src, ports } = key.entry.backward
  sim.tag(key.tag)
  const member = vip.keeperAt(src >>> 0, ports & 0xffff)
  if (member !== undefined) sim.tag(member.tag)
  return member
}

function useMember(
  sim: Simulation,
  key: StateKey,
  member: VirtualMember,
  found: TupleKind,
): BalanceOutcome {
  sim.context.use(sim, key, found)
  sim.steps?.push({ code: 'balance-existing', member: member.id })
  changeDst(sim, found, member.address, key.entry.backward.ports & 0xffff)
  sim.context.frame.balance = { kind: 'known', entry: key.entry, found }
  return 'balanced'
}

/** Selects the member for a new connection. Returns undefined if none is available. */
function choose(sim: Simulation, vip: VirtualVip, client: number): VirtualMember | undefined {
  const { preferred, tracedMember, zone, ports } = sim.context
  const traced = tracedMember && vip.members.find(({ id }) => id === tracedMember)
  if (traced) return traced
  const before =
    preferred?.dst6 === undefined
      ? preferred?.dst
      : zone?.state.book.numberOf(...wordsOf6(preferred.dst6))
  if (before !== undefined) {
    // The choice of the previous agent is preserved.
    const member = vip.keeperAt(before, preferred?.dstPort ?? ports >>> 16)
    if (member !== undefined) return member
  }
  const predicted = zone?.isInDatapath === true && zone.zones.memberFor?.(vip.pool, sim.work)
  if (predicted) return vip.members.find(({ id }) => id === predicted)
  sim.choices.add(sim, vip.poolTag)
  if (!vip.isSticky) return vip.choose(hashOf(client, vip.addressHash, ports))
  return chooseSticky(vip, client, (tag) => sim.choices.add(sim, tag))
}

/** Selects the member for a client of a sticky VIP. `rest` receives the tags that the choice depends on. */
function chooseSticky(
  vip: VirtualVip,
  client: number,
  rest: (tag: Tag) => void,
): VirtualMember | undefined {
  rest(stickTag(vip.id, client))
  const stick = vip.stickOf(client)
  const kept = stick && vip.members.find(({ id }) => id === stick.member)
  if (kept !== undefined) rest(kept.tag)
  return kept !== undefined && kept.share > 0
    ? kept
    : vip.choose(hashOf(client, vip.addressHash, 0))
}

function balanceFromMember(sim: Simulation, balancer: VirtualBalancer, zone: Zone): BalanceOutcome {
  const { work, context } = sim
  if (!isIcmpError(sim)) {
    const src = memberAddressOf(sim, balancer, 'src')
    if (src === undefined) return 'none'
    sim.seeProtocol()
    const protocol = ipProto(work)
    if (protocol !== protoTcp && protocol !== protoUdp) return 'none'
    sim.seeFragment()
    if (ipFrag(work) === fragLater) return 'none'
    const isServer = balancer.isServer(protocol, src, tpSrc(work))
    const excluded = sim.guard?.sourcePorts
    if (isServer || excluded === undefined) sim.seeTpSrc()
    else for (const port of balancer.portsOf(protocol, src)) excluded.excludePorts(port, port)
    if (!isServer) return 'none'
  }
  context.comeTo(zone)
  const found = context.seeTuple(sim, work, true)
  if (found === 'none') return 'none'
  const key = context.find(sim, keyKinds.reverseBalance)
  if (key === undefined) return 'none'
  if (ipFrag(work) !== fragNone) return drop(sim, 'balancer-fragment')
  context.use(sim, key, found)
  const { forward } = key.entry
  if (isDirect(key.entry)) {
    changeDst(sim, found, forward.src, forward.ports & 0xffff)
    return 'none'
  }
  sim.steps?.push({ code: 'balance-reply' })
  changeSrc(sim, found, forward.dst, forward.ports >>> 16)
  if (isSourceChanged(key.entry)) changeDst(sim, found, forward.src, forward.ports & 0xffff)
  context.frame.balance = { kind: 'back', entry: key.entry }
  return 'balanced'
}

/**
 * For a reply, returns the exterior ports of the client and the member. Routing prefers them, so that the
 * reply returns through the port that received the request, where another host's balancer may expect it.
 */
export function returnPorts(todo: Balance | undefined): readonly string[] {
  const share = todo?.kind === 'back' ? todo.entry.share : undefined
  return share === undefined ? nowhere : [share.ingress, share.egress]
}

/**
 * Finishes balancing once the egress port is known. A new connection gets the address of the port `hairpin` as its
 * source. Returns false if the packet is dropped.
 */
export function leaveBalanced(
  sim: Simulation,
  todo: Balance,
  hairpin?: VirtualRouterPort,
): boolean {
  switch (todo.kind) {
    case 'back':
    case 'request':
    case 'reply':
      return true
    case 'known':
      if (isSourceChanged(todo.entry)) restoreSource(sim, todo.entry, todo.found)
      return true
    case 'new': {
      const entry = open(sim, todo, hairpin)
      if (entry === undefined) return false
      if (isSourceChanged(entry)) restoreSource(sim, entry, 'plain')
      return true
    }
  }
}

function isDirect({ forward, backward }: StateEntry): boolean {
  return backward.src === forward.dst && (backward.ports & 0xffff) === forward.ports >>> 16
}

function isSourceChanged({ forward, backward }: StateEntry): boolean {
  return backward.dst !== forward.src || backward.ports >>> 16 !== (forward.ports & 0xffff)
}

function restoreSource(sim: Simulation, { backward }: StateEntry, found: TupleKind): void {
  changeSrc(sim, found, backward.dst, backward.ports >>> 16)
}

/** Creates the flow state entry for a new connection, with a unique reply tuple. */
function open(
  sim: Simulation,
  { member, stale }: Extract<Balance, { kind: 'new' }>,
  hairpin: VirtualRouterPort | undefined,
): StateEntry | undefined {
  const { context } = sim
  const { zone, protocol, src, dst, ports, isIpv6 } = context
  if (zone === undefined) return undefined
  const own = hairpin && routerAddressFor(hairpin, member, isIpv6)
  const source = own ?? src
  if (zone.state.isFull || (isIpv6 && [src, source, member.address].includes(noNumber))) {
    sim.tag(fullTag(0))
    return sim.drop('flow-state-full')
  }
  const found = findPort(sim, zone, member, source, own !== undefined)
  if (found === undefined || (stale !== undefined && typeof found !== 'number')) {
    sim.tag(fullTag(zoneOf(zone.number, isIpv6)))
    return sim.drop('nat-ports-exhausted')
  }
  const [port, closed] =
    typeof found === 'number' ? [found, undefined] : [found.backward.ports >>> 16, found]
  const replyPorts = portOf(member, ports >>> 16) | (port << 16)
  const entry = new StateEntry(
    zoneOf(zone.number, isIpv6),
    protocol,
    { kind: keyKinds.balance, src, dst, ports },
    { kind: keyKinds.reverseBalance, src: member.address, dst: source, ports: replyPorts },
    isIpv6 ? zone.state.book : undefined,
  )
  context.add(sim, entry, stale ?? closed)
  return entry
}

/** Returns the address of a port that hairpin NAT uses for a member. */
function routerAddressFor(
  port: VirtualRouterPort,
  member: Server,
  isIpv6: boolean,
): number | undefined {
  if (!isIpv6) return sourceFor(port, member.address)?.address
  const { book } = port.router.zone.state
  const words = book.wordsOf(member.address)
  const own = words && sourceFor6(port, words)
  return own && book.numberOf(...own.words)
}

/**
 * Returns a free source port, preferably the client's. If none is free, returns a closed connection whose
 * port may be reused.
 */
function findPort(
  sim: Simulation,
  zone: Zone,
  member: Server,
  source: number,
  isRouterAddress: boolean,
): number | StateEntry | undefined {
  const { context } = sim
  const own = context.preferred?.srcPort ?? context.ports & 0xffff
  if (!isRouterAddress && holderOf(sim, member, source, own) === undefined) return own
  const { firstPort, lastPort } = limits
  // All hosts share the router's address, so each allocates from its own port blocks.
  const shared = isRouterAddress ? sharedPorts(sim, zone, limits, firstPort, lastPort) : undefined
  const first = shared?.first ?? firstPort
  const count = shared?.count ?? lastPort - firstPort + 1
  const held = shared?.held
  const isAllowed = isRouterAddress && held === undefined && own >= first && own < first + count
  if (isAllowed && holderOf(sim, member, source, own) === undefined) return own
  const hash = hashOf(addressHashOf(sim, context.src), addressHashOf(sim, member.address), own)
  const start = hash % Math.max(1, count)
  let closed: StateEntry | undefined
  for (let at = 0; at < Math.min(count, limits.probes); at++) {
    const port = held ? heldPortAt(sim, held, hash, at) : first + ((start + at) % count)
    const holder = holderOf(sim, member, source, port)
    if (holder === undefined) return port
    if (isSpent(sim, holder.entry)) closed = longerSpent(closed, holder.entry)
  }
  return closed
}

/** Returns the connection that receives the replies to a source port, if any. */
function holderOf(
  sim: Simulation,
  member: Server,
  source: number,
  port: number,
): StateKey | undefined {
  const { context } = sim
  const replyPorts = portOf(member, context.ports >>> 16) | (port << 16)
  return context.lookup(sim, keyKinds.reverseBalance, member.address, source, replyPorts)
}

function drop(sim: Simulation, reason: DropReason): 'ended' {
  sim.drop(reason)
  return 'ended'
}

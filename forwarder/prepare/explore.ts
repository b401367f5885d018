/**
 * The search for the flows of all IP traffic from one address to another. It predicts a packet of each common kind,
 * and then the ports and subnets that rules have named on the way. A packet that an earlier result covers is skipped,
 * so a path without rules costs one simulation.
 */
import { ctStates } from '../../packet/ct.ts'
import { protoFragment } from '../../packet/extension.ts'
import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import {
  briefCopyOf,
  type FlowKey,
  fragFirst,
  fragLater,
  fragNone,
  matches,
  writeField,
} from '../../packet/flow-key.ts'
import {
  type Guard,
  guardedAddress,
  passesGuard,
  type Range,
  rangeAt,
  writeGuardedAddress,
} from '../../packet/guard.ts'
import {
  etherType,
  ipFrag,
  ipProto,
  portsWord,
  tcpFlags,
  tpDst,
  tpSrc,
  writeTpDst,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpRst, tcpSyn } from '../../packet/tcp.ts'
import type { Bound } from '../../problems/shares.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { echo4, echo6 } from '../../simulator/state/tuple.ts'
import type { Waypoint } from '../../simulator/state/waypoints.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { type GuardedPrediction, hasGuardedPorts, type Prediction, predict } from './predict.ts'

/** The bounds of one search. */
export const limits = {
  /** The ports and port ranges, for each protocol. */
  ports: 32,
  /** The sets of external subnets that rules treat differently. */
  subnets: 16,
  /** The number of predictions from which no further subnet is searched. */
  predictions: 512,
  /** The flow lookups of one packet. */
  passes: 6,
} as const

/** A port of Linux's ephemeral range, which stands for all ports that no rule names. */
const ephemeral = 60_001

interface Kind {
  readonly protocol: number
  /** The TCP flags, or the ICMP type and code as in the key. */
  readonly detail: number
  /** Whether the packet can only be a request. If it is denied, the agent must see it to report that. */
  readonly opens: boolean
  readonly fragment?: typeof fragFirst | typeof fragLater
}

function kindsOf(isIpv6: boolean, isExternal: boolean): readonly Kind[] {
  const protocol = isIpv6 ? protoIcmpv6 : protoIcmp
  const { request, reply } = isIpv6 ? echo6 : echo4
  // "Packet too big" and "port unreachable".
  const errors = !isExternal ? [] : isIpv6 ? [2, 1 | (4 << 16)] : [3 | (4 << 16), 3 | (3 << 16)]
  return [
    { protocol: protoTcp, detail: tcpAck, opens: false },
    { protocol: protoTcp, detail: tcpSyn, opens: true },
    { protocol: protoTcp, detail: tcpRst, opens: false },
    { protocol: protoTcp, detail: tcpRst | tcpAck, opens: false },
    { protocol: protoUdp, detail: 0, opens: false },
    { protocol, detail: request, opens: true },
    ...[reply, ...errors].map((detail) => ({ protocol, detail, opens: false })),
    // A first fragment has the flow of a whole packet, unless something on its path distinguishes them.
    { protocol: protoUdp, detail: 0, opens: false, fragment: fragFirst },
    { protocol, detail: request, opens: true, fragment: fragFirst },
    { protocol, detail: reply, opens: false, fragment: fragFirst },
    ...(isIpv6 ? [protoFragment] : [protoUdp, protoTcp, protoIcmp]).map(
      (carried): Kind => ({ protocol: carried, detail: 0, opens: false, fragment: fragLater }),
    ),
  ]
}

/** The kinds that show whether a protocol is open. An ACK can pass alone, to finish a connection. */
function isProbe({ protocol, detail, opens, fragment }: Kind): boolean {
  const isAck = protocol === protoTcp && detail === tcpAck
  return fragment === undefined && (opens || isAck || protocol === protoUdp)
}

/** The address field of a search that can have any external value. */
export interface OpenAddress {
  readonly side: Guard['side']
  /** The addresses that are not external, although rules name them. Without this, no named subnet is searched. */
  readonly internal?: readonly Range[]
}

/** Applies the NAT that a search assumes before a waypoint. Returns false if another search has the later passes. */
export type Translate = (key: FlowKey, waypoint: Waypoint) => boolean

/** One search. */
export class Exploration {
  readonly #predictions: Prediction[] = []
  /** The bounds that have ended the search early. */
  readonly bounds = new Set<Bound>()
  readonly #topology: VirtualTopology
  readonly #sim: Simulation
  readonly #open: OpenAddress | undefined
  readonly #translate: Translate | undefined
  /** The first key of each packet, with the predictions of its passes. */
  readonly #covered: { readonly key: FlowKey; readonly passes: readonly GuardedPrediction[] }[] = []
  readonly #subnets = new Set<readonly Range[]>()
  /** The predictions that apply to the current address. */
  #current = new Set<GuardedPrediction>()
  /** Whether a prediction has applied to a single connection. */
  #isTracked = false
  /** The protocols of which some packet may pass without being a reply. */
  readonly #opened = new Set<number>()
  /** The search of the other direction of a pair. */
  #opposite: Exploration | undefined
  /** The predictions that pass only replies. */
  readonly #replies = new Map<Prediction, Kind>()

  constructor(
    topology: VirtualTopology,
    open: OpenAddress | undefined,
    sim: Simulation,
    translate?: Translate,
  ) {
    this.#translate = translate
    this.#topology = topology
    this.#sim = sim
    this.#open = open
  }

  /** The results, without a flow for the replies to requests that the other direction of a pair denies. */
  get predictions(): readonly Prediction[] {
    return this.#predictions.map((prediction) => {
      const kind = this.#replies.get(prediction)
      return kind === undefined || this.#isAsked(kind)
        ? prediction
        : { ...prediction, actions: undefined }
    })
  }

  /** Finds the open protocols of one direction of a pair. Both directions must do that before either runs. */
  *probe(start: FlowKey, opposite: Exploration): Generator<void> {
    yield* this.#exploreKinds(start, isProbe)
    this.#opposite = opposite
  }

  /** Searches from a key without a protocol, and only its port if it has one. It yields after each kind of packet. */
  *run(start: FlowKey): Generator<void> {
    yield* this.#exploreSubnets(start)
    // Where the agent tracks each connection, as for NAT, a longer search or a shorter list would prepare nothing.
    const hasFlows = this.#predictions.some(
      ({ key, actions }) => actions !== undefined && ipFrag(key) !== fragLater,
    )
    if (this.#isTracked && !hasFlows) this.bounds.clear()
  }

  #opens({ protocol, fragment }: Kind): boolean {
    if (this.bounds.size > 0) return true
    return fragment === fragLater ? this.#opened.size > 0 : this.#opened.has(protocol)
  }

  /** Returns whether a packet may answer a request of the other direction. */
  #isAsked(kind: Kind): boolean {
    return this.#opposite === undefined || this.#opposite.#opens(kind)
  }

  *#exploreSubnets(start: FlowKey): Generator<void> {
    const isLeft = (kind: Kind) =>
      this.#opposite === undefined || (!isProbe(kind) && (this.#opens(kind) || this.#isAsked(kind)))
    const explored = [yield* this.#exploreKinds(start, isLeft)]
    const { side, internal } = this.#open ?? {}
    if (side === undefined || internal === undefined) return
    const field = { side, isIpv6: etherType(start) === etherTypeIpv6 }
    const decides = (address: bigint) => (pass: GuardedPrediction) =>
      guardedAddress(pass.mask, field) === 0n
        ? rangeAt(address, pass.guard?.addresses ?? []) === undefined
        : guardedAddress(pass.key, field) === address
    const tried = new Set<bigint>()
    for (const subnets of this.#subnets)
      for (const address of subnets.flatMap(samplesOf)) {
        if (tried.has(address) || rangeAt(address, internal) !== undefined) continue
        tried.add(address)
        if (explored.some((all) => all.every(decides(address)))) continue
        if (this.bounds.has('ports') && this.#predictions.length >= limits.predictions) return
        if (explored.length > limits.subnets || this.#predictions.length >= limits.predictions)
          return void this.bounds.add('subnets')
        const key = briefCopyOf(start)
        writeGuardedAddress(key, field, address)
        explored.push(yield* this.#exploreKinds(key, isLeft))
      }
  }

  /** Returns the predictions that apply to the key's address. */
  *#exploreKinds(
    start: FlowKey,
    isWanted: (kind: Kind) => boolean,
  ): Generator<void, readonly GuardedPrediction[]> {
    this.#current = new Set()
    const hasErrors = (this.#open ?? this.#translate) !== undefined
    for (const kind of kindsOf(etherType(start) === etherTypeIpv6, hasErrors)) {
      if (!isWanted(kind)) continue
      const key = briefCopyOf(start)
      const before = this.#predictions.length
      writeField(key, 'ipProto', kind.protocol)
      writeField(key, 'ipFrag', kind.fragment ?? fragNone)
      const hasPorts = hasGuardedPorts(key)
      key[portsWord] = hasPorts ? ephemeral : kind.detail
      if (kind.protocol === protoTcp) writeField(key, 'tcpFlags', kind.detail)
      if (hasPorts) writeTpDst(key, tpDst(start))
      if (hasPorts && tpDst(start) === 0) this.#explorePorts(key, kind)
      else this.#visit(key, kind)
      if (this.#predictions.length > before) yield
    }
    return [...this.#current]
  }

  #explorePorts(start: FlowKey, kind: Kind): void {
    // The second port is for the case that a rule names a range with the first.
    const queue = new Map([ephemeral, 1].map((port) => [`${port}`, [port, port] as const]))
    const end = this.#covered.length + limits.ports + queue.size
    const listed = new Set<readonly Range[]>()
    for (const [first, last] of queue.values())
      for (let port = first; port <= last; ) {
        const key = briefCopyOf(start)
        writeTpDst(key, port)
        if (this.#covered.length >= end && this.#find(key) === undefined)
          return void this.bounds.add('ports')
        const passes = this.#visit(key, kind)
        for (const ranges of passes.flatMap(({ builder }) => [...(builder.ports?.named ?? [])])) {
          if (listed.has(ranges)) continue
          listed.add(ranges)
          for (const range of ranges)
            queue.set(`${range.first}-${range.last}`, [Number(range.first), Number(range.last)])
        }
        port = Math.min(...passes.map((pass) => nextPortAfter(port, pass)))
      }
  }

  #find(key: FlowKey): readonly GuardedPrediction[] | undefined {
    return this.#covered.find((covered) =>
      covered.passes.every(
        ({ mask, guard }) => matches(key, covered.key, mask) && (!guard || passesGuard(key, guard)),
      ),
    )?.passes
  }

  /** Returns the predictions for the passes of a packet. */
  #visit(key: FlowKey, kind: Kind): readonly GuardedPrediction[] {
    const passes = this.#find(key) ?? this.#predictPasses(key, kind)
    for (const pass of passes) this.#current.add(pass)
    return passes
  }

  #predictPasses(key: FlowKey, kind: Kind): readonly GuardedPrediction[] {
    const passes: GuardedPrediction[] = []
    let isUseful = true
    for (let next: FlowKey | undefined = key; next !== undefined && isUseful; ) {
      const pass = predict(this.#topology, next, this.#open?.side ?? 'ttl', this.#sim)
      passes.push(pass)
      const { src, dst, isCoarse } = pass.builder
      for (const subnets of (src ?? dst)?.named ?? []) this.#subnets.add(subnets)
      if (isCoarse) this.bounds.add('subnets')
      const isOfOneConnection = pass.builder.ports !== undefined && tpSrc(pass.mask) !== 0
      this.#isTracked ||= isOfOneConnection
      // A packet to a port that a rule names is hardly ever a reply.
      const isRequest =
        kind.opens ||
        matchesSyn(pass) ||
        (pass.builder.ports !== undefined && tpDst(pass.mask) === 0xffff)
      const isDenied = isRequest && this.#sim.check !== undefined
      const [ct, last] = this.#sim.actions.slice(0, this.#sim.actionCount).slice(-2)
      next = pass.actions && last?.kind === 'recirculate' ? this.#afterLookup(last.id) : undefined
      this.#noteDirection(pass, kind, passes.length === 1 && next === undefined)
      const waypoint =
        last?.kind === 'recirculate' ? this.#topology.zones.waypoints.at(last.id) : undefined
      // Without an assumption, the header after NAT is not predictable.
      const isLookup = ct?.kind === 'ct' && ct.nat === 'known' && ct.pool === undefined
      const isAssumed = this.#translate !== undefined && waypoint?.step !== 'out:translated'
      const isPredictable = (isLookup || isAssumed) && passes.length < limits.passes
      isUseful =
        pass.actions !== undefined && !isOfOneConnection && !isDenied && (!next || isPredictable)
      if (next && waypoint && this.#translate?.(next, waypoint) === false) next = undefined
    }
    this.#covered.push({ key, passes })
    for (const pass of passes)
      this.#predictions.push(isUseful ? pass : { ...pass, actions: undefined })
    return passes
  }

  /** Only the flow of a packet without NAT is known to answer the requests of the opposite search. */
  #noteDirection(pass: Prediction, kind: Kind, isOnlyPass: boolean): void {
    const isReply = this.#sim.check !== undefined
    if (isReply && isOnlyPass) this.#replies.set(pass, kind)
    if (!isReply && kind.fragment !== fragLater) this.#opened.add(kind.protocol)
  }

  /** Returns the key of the next pass, for a packet that belongs to no translated connection. */
  #afterLookup(id: number): FlowKey {
    const key = briefCopyOf(this.#sim.work)
    writeField(key, 'recirculation', id)
    writeField(key, 'ctState', ctStates.tracked | ctStates.new)
    return key
  }
}

/** Returns whether a flow also matches SYNs. That of a reset can, although an earlier pass has separated the two. */
function matchesSyn({ key, mask }: Prediction): boolean {
  return ipProto(key) === protoTcp && ((tcpFlags(key) ^ tcpSyn) & tcpFlags(mask)) === 0
}

/** Returns the first port above one that a prediction has covered, for which it may not hold. */
function nextPortAfter(port: number, { mask, guard }: Prediction): number {
  if (tpDst(mask) !== 0) return port + 1
  return Number(guard?.ports.find(({ first }) => first > BigInt(port))?.first ?? 0x1_0000)
}

/** Returns an address at each end of a subnet, because a smaller subnet with other rules may contain one of them. */
function samplesOf({ first, last }: Range): readonly bigint[] {
  // The first address of a subnet may be reserved, and the second may be a gateway's.
  return last - first < 3n ? [first, last] : [first + 2n, last - 1n]
}

/**
 * The search for the flows of all IP traffic from one address to another. It predicts a packet of each common kind,
 * and then the ports and subnets that rules have named on the way. A packet that an earlier result covers is skipped,
 * so a path without rules costs one simulation.
 */
import { addressOf6, wordsOf6 } from '../../packet/address6.ts'
import { ctStates } from '../../packet/ct.ts'
import { etherTypeIpv6, protoIcmp, protoIcmpv6, protoTcp, protoUdp } from '../../packet/extract.ts'
import { type FlowKey, matches, writeField } from '../../packet/flow-key.ts'
import { type Guard, passesGuard } from '../../packet/guard.ts'
import {
  etherType,
  ipDstWord,
  ipSrcWord,
  portsWord,
  tpDst,
  tpSrc,
  writeTpDst,
} from '../../packet/key-fields.ts'
import { tcpAck, tcpSyn } from '../../packet/tcp.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import { echo4, echo6 } from '../../simulator/state/tuple.ts'
import { type AnyAddress, formatAny } from '../../simulator/table/tag.ts'
import type { Simulation } from '../../simulator/walk/simulation.ts'
import { type GuardedPrediction, type Prediction, predict } from './predict.ts'

/** The bounds of one search. */
export const limits = {
  /** The ports, or blocks of a port range, for each protocol. */
  ports: 32,
  /** The external subnets that rules name. */
  subnets: 16,
  /** The flow lookups of one packet. */
  passes: 3,
} as const

/** A port of Linux's ephemeral range, which stands for all ports that no rule names. */
const ephemeral = 60_001

interface Kind {
  readonly protocol: number
  /** The TCP flags, or the ICMP type and code as in the key. */
  readonly detail: number
  /** Whether the packet can only be a request. If it is denied, the agent must see it to report that. */
  readonly opens: boolean
}

function kindsOf(isIpv6: boolean, isExternal: boolean): readonly Kind[] {
  const protocol = isIpv6 ? protoIcmpv6 : protoIcmp
  const { request, reply } = isIpv6 ? echo6 : echo4
  // "Packet too big" and "port unreachable".
  const errors = !isExternal ? [] : isIpv6 ? [2, 1 | (4 << 16)] : [3 | (4 << 16), 3 | (3 << 16)]
  return [
    { protocol: protoTcp, detail: tcpAck, opens: false },
    { protocol: protoTcp, detail: tcpSyn, opens: true },
    { protocol: protoUdp, detail: 0, opens: false },
    { protocol, detail: request, opens: true },
    ...[reply, ...errors].map((detail) => ({ protocol, detail, opens: false })),
  ]
}

/** One search. */
export class Exploration {
  readonly predictions: Prediction[] = []
  readonly #topology: VirtualTopology
  readonly #sim: Simulation
  readonly #side: Guard['side'] | undefined
  /** The first key of each packet, with the predictions of its passes. */
  readonly #covered: { readonly key: FlowKey; readonly passes: readonly GuardedPrediction[] }[] = []
  readonly #subnets = new Map<string, AnyAddress>()

  /** Searches from a key without protocol and ports. The address at `side` stands for any external address. */
  constructor(
    topology: VirtualTopology,
    start: FlowKey,
    side: Guard['side'] | undefined,
    sim: Simulation,
  ) {
    this.#topology = topology
    this.#sim = sim
    this.#side = side
    this.#exploreKinds(start)
    for (const address of this.#subnets.values()) {
      const key = start.slice()
      key.set(
        typeof address === 'number' ? [address] : address,
        side === 'src' ? ipSrcWord : ipDstWord,
      )
      this.#exploreKinds(key)
    }
  }

  #exploreKinds(start: FlowKey): void {
    for (const kind of kindsOf(etherType(start) === etherTypeIpv6, this.#side !== undefined)) {
      const key = start.slice()
      const hasPorts = kind.protocol === protoTcp || kind.protocol === protoUdp
      writeField(key, 'ipProto', kind.protocol)
      key[portsWord] = hasPorts ? ephemeral : kind.detail
      if (kind.protocol === protoTcp) writeField(key, 'tcpFlags', kind.detail)
      if (hasPorts) this.#explorePorts(key, kind)
      else this.#visit(key, kind)
    }
  }

  #explorePorts(start: FlowKey, kind: Kind): void {
    // The second port is for the case that a rule names a range with the first.
    const queue = new Map([ephemeral, 1].map((port) => [port, port]))
    let left = limits.ports + queue.size
    for (const [first, last] of queue)
      for (let port = first; port <= last && left > 0; left--) {
        const key = start.slice()
        writeTpDst(key, port)
        let bits = 0
        for (const { mask, builder } of this.#visit(key, kind)) {
          bits |= tpDst(mask)
          for (const named of builder.ports?.namedPorts ?? [])
            if (!queue.has(named.first)) queue.set(named.first, named.last)
        }
        port = (port | (0xffff & ~bits)) + 1
      }
  }

  /** Returns the predictions for the passes of a packet. */
  #visit(key: FlowKey, kind: Kind): readonly GuardedPrediction[] {
    const known = this.#covered.find((one) =>
      one.passes.every(
        ({ mask, guard }) => matches(key, one.key, mask) && (!guard || passesGuard(key, guard)),
      ),
    )
    if (known !== undefined) return known.passes
    const passes: GuardedPrediction[] = []
    let isUseful = true
    for (let next: FlowKey | undefined = key; next !== undefined && isUseful; ) {
      const pass = predict(this.#topology, next, this.#side, this.#sim)
      passes.push(pass)
      this.#noteSubnets(pass)
      const isOfOneConnection = pass.builder.ports !== undefined && tpSrc(pass.mask) !== 0
      // A packet to a port that a rule names is hardly ever a reply.
      const isRequest =
        kind.opens || (pass.builder.ports !== undefined && tpDst(pass.mask) === 0xffff)
      const isDenied = isRequest && this.#sim.check !== undefined
      const [ct, last] = this.#sim.actions.slice(Math.max(0, this.#sim.actionCount - 2))
      next = pass.actions && last?.kind === 'recirculate' ? this.#afterLookup(last.id) : undefined
      // The header after NAT is not predictable.
      const isLookup = ct?.kind === 'ct' && !ct.commit && passes.length < limits.passes
      isUseful =
        pass.actions !== undefined && !isOfOneConnection && !isDenied && (!next || isLookup)
    }
    this.#covered.push({ key, passes })
    for (const pass of passes)
      this.predictions.push(isUseful ? pass : { ...pass, actions: undefined })
    return passes
  }

  /** Returns the key of the next pass, for a packet that belongs to no translated connection. */
  #afterLookup(id: number): FlowKey {
    const key = this.#sim.work.slice()
    writeField(key, 'recirculation', id)
    writeField(key, 'ctState', ctStates.tracked | ctStates.new)
    return key
  }

  #noteSubnets({ builder }: GuardedPrediction): void {
    for (const { address, length } of (builder.src ?? builder.dst)?.namedSubnets ?? []) {
      if (this.#subnets.size >= limits.subnets) return
      // The first address of a subnet may be reserved, and the second may be a gateway's.
      const offset = length > (typeof address === 'number' ? 30 : 126) ? 0 : 2
      const host =
        typeof address === 'number'
          ? (address | offset) >>> 0
          : wordsOf6(addressOf6(address) | BigInt(offset))
      this.#subnets.set(formatAny(host), host)
    }
  }
}

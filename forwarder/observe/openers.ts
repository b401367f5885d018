/**
 * The direction of recorded traffic. Only TCP shows in a packet which side has opened its connection. For other
 * protocols, the client is the side whose entry the sensor has created first.
 *
 * Times cannot decide that. The age of each entry is measured at another moment, and a denial has the time at which
 * its round of upcalls began.
 */

import type { SeenTraffic } from '../../datapath/datapath.ts'
import { protoIcmp, protoIcmpv6, protoTcp } from '../../packet/extract.ts'
import type { VirtualTopology } from '../../simulator/compile/virtual-topology.ts'
import type { VirtualVip } from '../../simulator/device/balancer.ts'
import type { Denial } from './denials.ts'
import type { Tuple } from './one-way.ts'
import type { RoundTrip } from './round-trip.ts'

/** The number of pool members whose replies are recognized without the state of their connection. */
const mostMembers = 64

type Entry = Pick<SeenTraffic, 'generation'>

/** Sorts the entries of the sensor in the order of their creation. */
export const byCreation = (a: Entry, b: Entry): number => a.generation - b.generation

/** The entries of the sensor that have opened a connection. */
export class Openers {
  /** The entries by the `nameOf` of their requests. */
  readonly #entries = new Map<string, Entry>()
  /** The later entries with the same request, such as those of a container that has taken over an address. */
  readonly #successors = new Map<string, Set<Entry>>()
  readonly #names = new Map<Entry, readonly string[]>()

  /** Replaces the requests of an entry. The earliest entry stands for a request that several have in common. */
  set(entry: Entry, requests: readonly Tuple[]): void {
    const names = requests.map(nameOf)
    for (const name of this.#names.get(entry) ?? [])
      if (!names.includes(name)) this.#release(name, entry)
    this.#names.set(entry, names)
    for (const name of names) {
      const first = this.#entries.get(name)
      if (first === undefined) this.#entries.set(name, entry)
      else if (first !== entry)
        this.#successors.set(name, (this.#successors.get(name) ?? new Set()).add(entry))
    }
  }

  delete(entry: Entry): void {
    for (const name of this.#names.get(entry) ?? []) this.#release(name, entry)
    this.#names.delete(entry)
  }

  #release(name: string, entry: Entry): void {
    const successors = this.#successors.get(name)
    successors?.delete(entry)
    if (this.#entries.get(name) === entry) {
      const [next] = successors ?? []
      if (next === undefined) this.#entries.delete(name)
      else {
        this.#entries.set(name, next)
        successors?.delete(next)
      }
    }
    if (successors?.size === 0) this.#successors.delete(name)
  }

  /** Returns whether the packets of an entry are replies. Only a request creates a TCP or ICMP entry. */
  isReply(entry: Entry, packet: Tuple): boolean {
    return packet.protocol !== protoTcp && this.#followsRequest(packet, entry)
  }

  /** Returns a denial from the side that opened its connection. */
  asRequest(denial: Denial): Denial {
    const { from, to, src, dst, protocol, port, srcPort } = denial
    const packet = { protocol, src, dst, srcPort, dstPort: port }
    const isReply = this.#followsRequest(packet, this.#entries.get(nameOf(packet)))
    if (!isReply && !denial.isSynAck) return denial
    return {
      ...denial,
      from: to,
      to: from,
      src: dst,
      dst: src,
      port: srcPort,
      srcPort: port,
      isReply: true,
    }
  }

  /** Returns whether the other side has opened the connection of a packet, and did so before the packet's entry. */
  #followsRequest(packet: Tuple, own: Entry | undefined): boolean {
    if (packet.protocol === protoIcmp || packet.protocol === protoIcmpv6) return false
    const opener = this.#entries.get(nameOf(reversed(packet)))
    return opener !== undefined && (own === undefined || byCreation(opener, own) < 0)
  }
}

/** Returns a request as its server receives it. A balanced request can reach any member of the pool. */
export function receivedBy(
  { balancers }: VirtualTopology,
  sent: Tuple,
  { there, ...trip }: RoundTrip,
): readonly Tuple[] {
  // If the sampled member denies the request, the last translation still shows the source that the others see.
  const translated = there.typedSteps.findLast((one) => one.code === 'add-connection')?.reply.dst
  const received = trip.received ?? { ...sent, src: translated ?? sent.src }
  const step = there.typedSteps.find(
    (one) => one.code === 'balance-new' || one.code === 'balance-existing',
  )
  const vip =
    step &&
    [...balancers.vips()].find(({ members }) => members.some(({ id }) => id === step.member))
  if (vip === undefined) return [received]
  // Hairpin SNAT may have hidden the client from the sampled member, but not from those on other networks.
  const sources = [...new Set([received.src, sent.src])]
  return [received, ...sources.flatMap((src) => atMembers(vip, { ...received, src }))]
}

/**
 * Anticipates `receivedBy` for a datagram to a VIP that has not been simulated yet. A member's first reply may go to
 * another socket than the first request came from, so its port does not lead to the waiting request.
 */
export function expectedAtMembers({ balancers }: VirtualTopology, sent: Tuple): readonly Tuple[] {
  if (sent.protocol === protoTcp) return []
  const isAddressed = ({ protocol, addressText, port }: VirtualVip) =>
    protocol === sent.protocol && addressText === sent.dst && (port === 0 || port === sent.dstPort)
  return [...balancers.vips()].filter(isAddressed).flatMap((vip) => atMembers(vip, sent))
}

function atMembers({ members }: VirtualVip, request: Tuple): readonly Tuple[] {
  return members
    .slice(0, mostMembers)
    .map(({ addressText: dst, port }) => ({ ...request, dst, dstPort: port || request.dstPort }))
}

function nameOf({ protocol, src, dst, dstPort }: Tuple): string {
  return `${protocol} ${src} ${dst} ${dstPort}`
}

function reversed({ protocol, src, dst, srcPort, dstPort }: Tuple): Tuple {
  return { protocol, src: dst, dst: src, srcPort: dstPort, dstPort: srcPort }
}

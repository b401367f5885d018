/** The packets that the agent generates: ARP and neighbor discovery, echo and DHCP replies, and errors. */

import type { Action } from '../packet/action.ts'
import { addressOf6, type Words6 } from '../packet/address6.ts'
import { applyActions } from '../packet/apply.ts'
import { buildArpRequest, buildEchoReply, buildIcmpError } from '../packet/build.ts'
import {
  buildEchoReply6,
  buildIcmpv6Error,
  buildNeighborAdvertisement,
  buildNeighborSolicitation,
  buildRouterAdvertisement,
  readNeighborMessage,
  readRouterSolicitation,
} from '../packet/build6.ts'
import { buildDhcpReply } from '../packet/dhcp-reply.ts'
import { buildDhcp6Reply } from '../packet/dhcp6-reply.ts'
import { buildRejection, buildTooBig } from '../packet/reject.ts'
import { sourceFor, sourceFor6 } from '../simulator/device/address.ts'
import type { VirtualPort, VirtualRouterPort } from '../simulator/device/device.ts'
import type { AnyAddress } from '../simulator/table/tag.ts'
import type { Effect } from '../simulator/walk/effect.ts'
import { announcementOf } from './announcement.ts'

/** The rate limits of generated packets. */
export const limits = {
  /** The burst and rate of ICMP errors per port (RFC 1812 section 4.3.2.8). */
  errorBurst: 100,
  errorsPerSecond: 100,
  /** The burst and rate of DHCP replies per port. */
  dhcpBurst: 20,
  dhcpPerSecond: 10,
} as const

type ReplyEffect = Extract<
  Effect,
  {
    kind:
      | 'echo'
      | 'icmpError'
      | 'icmp6Error'
      | 'rejection'
      | 'dhcp'
      | 'advertise'
      | 'advertiseRouter'
  }
>

/** Returns whether an effect sends a reply. */
export function isReplyEffect(effect: Effect): effect is ReplyEffect {
  switch (effect.kind) {
    case 'echo':
    case 'icmpError':
    case 'icmp6Error':
    case 'rejection':
    case 'dhcp':
    case 'advertise':
    case 'advertiseRouter':
      return true
    default:
      return false
  }
}

/** The result of building a reply: a frame, `rateLimited`, or `none` if no reply applies. */
export type Reply =
  | { readonly kind: 'frame'; readonly frame: Uint8Array }
  | { readonly kind: 'rateLimited' }
  | { readonly kind: 'none' }

/** The counters of generated packets. */
export interface ResponderCounters {
  readonly echoReplies: number
  readonly icmpErrors: number
  /** The ICMP errors that the rate limit suppressed. */
  readonly icmpErrorsHeld: number
  /** The packets that were rejected with a reset or an ICMP error. */
  readonly refusals: number
  readonly arpRequests: number
  /** The neighbor solicitations, neighbor advertisements and router advertisements that were sent. */
  readonly solicitations: number
  readonly advertisements: number
  readonly routerAdvertisements: number
  readonly dhcpReplies: number
  /** The DHCP replies that the rate limit suppressed. */
  readonly dhcpHeld: number
}

/** Builds generated packets and enforces their rate limits. */
export class Responder {
  readonly #buckets = new WeakMap<VirtualPort, Bucket>()
  #echoReplies = 0
  #icmpErrors = 0
  #icmpErrorsHeld = 0
  #refusals = 0
  #arpRequests = 0
  #solicitations = 0
  #advertisements = 0
  #routerAdvertisements = 0
  readonly #dhcpBuckets = new WeakMap<VirtualPort, Bucket>()
  #dhcpReplies = 0
  #dhcpHeld = 0

  get counters(): ResponderCounters {
    return {
      echoReplies: this.#echoReplies,
      icmpErrors: this.#icmpErrors,
      icmpErrorsHeld: this.#icmpErrorsHeld,
      refusals: this.#refusals,
      arpRequests: this.#arpRequests,
      solicitations: this.#solicitations,
      advertisements: this.#advertisements,
      routerAdvertisements: this.#routerAdvertisements,
      dhcpReplies: this.#dhcpReplies,
      dhcpHeld: this.#dhcpHeld,
    }
  }

  /** Builds the reply for an effect. `packet` is the packet as received. */
  reply(effect: ReplyEffect, packet: Uint8Array, nowMs: number): Reply {
    if (effect.kind === 'echo') {
      const request = packetAt(packet, effect.changes)
      const frame = buildEchoReply(request) ?? buildEchoReply6(request)
      if (frame === undefined) return { kind: 'none' }
      this.#echoReplies++
      return { kind: 'frame', frame }
    }
    if (effect.kind === 'dhcp') return this.#replyDhcp(effect, packet, nowMs)
    if (effect.kind === 'advertise') return this.#advertise(effect, packet)
    if (!this.#bucket(effect.port, nowMs).take(nowMs)) {
      this.#icmpErrorsHeld++
      return { kind: 'rateLimited' }
    }
    if (effect.kind === 'advertiseRouter') return this.#advertiseRouter(effect, packet)
    const received = packetAt(packet, effect.changes)
    if (effect.kind === 'rejection') {
      const { mtu } = effect
      const rejection = mtu === 0 ? buildRejection(received) : buildTooBig(received, mtu)
      if (rejection === undefined) return { kind: 'none' }
      if (mtu === 0) this.#refusals++
      else this.#icmpErrors++
      return { kind: 'frame', frame: rejection }
    }
    const frame = buildError(received, effect)
    if (frame === undefined) return { kind: 'none' }
    this.#icmpErrors++
    return { kind: 'frame', frame }
  }

  /** Builds an address resolution request. Returns undefined if the port has no source address. */
  resolutionRequest(port: VirtualRouterPort, address: AnyAddress): Uint8Array | undefined {
    if (typeof address !== 'number') return this.#solicit(port, address)
    const source = sourceFor(port, address)
    if (source === undefined) return undefined
    this.#arpRequests++
    return buildArpRequest({ sha: port.mac, spa: source.address, tpa: address })
  }

  #solicit(port: VirtualRouterPort, address: Words6): Uint8Array | undefined {
    const own = sourceFor6(port, address)
    if (own === undefined) return undefined
    this.#solicitations++
    const target = addressOf6(address)
    return buildNeighborSolicitation({ mac: port.mac, src: own.address, target })
  }

  #advertise(effect: Extract<ReplyEffect, { kind: 'advertise' }>, packet: Uint8Array): Reply {
    const solicitation = readNeighborMessage(packet)
    if (solicitation?.kind !== 'neighborSolicitation') return { kind: 'none' }
    this.#advertisements++
    return { kind: 'frame', frame: buildNeighborAdvertisement(solicitation, effect) }
  }

  #advertiseRouter({ port }: { readonly port: VirtualRouterPort }, packet: Uint8Array): Reply {
    const solicitation = readRouterSolicitation(packet)
    const frame = solicitation === undefined ? undefined : this.announce(port, solicitation)
    return frame === undefined ? { kind: 'none' } : { kind: 'frame', frame }
  }

  /** Builds a router advertisement for the link or for one node. Returns undefined if advertisements are disabled. */
  announce(
    port: VirtualRouterPort,
    to?: { readonly mac: number; readonly address: bigint },
  ): Uint8Array | undefined {
    const announcement = announcementOf(port)
    if (announcement === undefined) return undefined
    this.#routerAdvertisements++
    // A node without an address gets the advertisement by multicast.
    return buildRouterAdvertisement(announcement, to?.address === 0n ? undefined : to)
  }

  #replyDhcp(
    { port, lease, serverMac, changes }: Extract<Effect, { kind: 'dhcp' }>,
    packet: Uint8Array,
    nowMs: number,
  ): Reply {
    let bucket = this.#dhcpBuckets.get(port)
    if (bucket === undefined) {
      bucket = new Bucket(nowMs, limits.dhcpBurst, limits.dhcpPerSecond)
      this.#dhcpBuckets.set(port, bucket)
    }
    if (!bucket.take(nowMs)) {
      this.#dhcpHeld++
      return { kind: 'rateLimited' }
    }
    const request = packetAt(packet, changes)
    const frame =
      'addresses' in lease
        ? buildDhcp6Reply(request, lease, serverMac)
        : buildDhcpReply(request, lease, serverMac)
    if (frame === undefined) return { kind: 'none' }
    this.#dhcpReplies++
    return { kind: 'frame', frame }
  }

  #bucket(port: VirtualPort, nowMs: number): Bucket {
    const known = this.#buckets.get(port)
    if (known !== undefined) return known
    const bucket = new Bucket(nowMs, limits.errorBurst, limits.errorsPerSecond)
    this.#buckets.set(port, bucket)
    return bucket
  }
}

function buildError(
  received: Uint8Array,
  effect: Extract<ReplyEffect, { kind: 'icmpError' | 'icmp6Error' }>,
): Uint8Array | undefined {
  const { type, code, parameter } = effect
  const srcMac = effect.port.mac
  return effect.kind === 'icmpError'
    ? buildIcmpError(received, { type, code, parameter, srcIp: effect.source, srcMac })
    : buildIcmpv6Error(received, { type, code, parameter, src: effect.source, srcMac })
}

/** A token bucket. */
class Bucket {
  readonly #burst: number
  readonly #perSecond: number
  #tokens: number
  #atMs: number

  constructor(nowMs: number, burst: number, perSecond: number) {
    this.#atMs = nowMs
    this.#burst = burst
    this.#perSecond = perSecond
    this.#tokens = burst
  }

  take(nowMs: number): boolean {
    const grown = ((nowMs - this.#atMs) * this.#perSecond) / 1000
    this.#tokens = Math.min(this.#burst, this.#tokens + grown)
    this.#atMs = nowMs
    if (this.#tokens < 1) return false
    this.#tokens--
    return true
  }
}

/** Returns the packet with `changes` applied. */
function packetAt(packet: Uint8Array, changes: readonly Action[]): Uint8Array {
  if (changes.length === 0) return packet
  return applyActions(packet, [...changes, { kind: 'output', port: 1 }])[0]?.frame ?? packet
}

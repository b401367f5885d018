/**
 * Port security: a machine sends under its own addresses only, claims no others by ARP or neighbour
 * discovery, and configures no neighbour by DHCP or router advertisements. Rules cannot say this: they
 * see neither the sender of ARP nor the target of an advertisement.
 */
import { contains, joinMac } from '../packet/address.ts'
import { commonBits, wordsOf6 } from '../packet/address6.ts'
import { protoUnreadable } from '../packet/extension.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  protoIcmpv6,
  protoUdp,
} from '../packet/extract.ts'
import { fields, fragLater, word } from '../packet/flow-key.ts'
import type { Sources } from './device/machine.ts'
import type { Simulation } from './walk/simulation.ts'

/** UDP ports, RFC 2131 section 4.1 and RFC 8415 section 7.2. */
const dhcp = { server: 67, client: 68, client6: 546 } as const
/** ICMPv6 types, RFC 4861 section 4, RFC 2710 and RFC 3810. */
const icmp6 = { routerAdvertisement: 134, neighborAdvertisement: 136, redirect: 137 } as const
/** What is sent before there is an address: listener reports and solicitations. */
const typesWithoutAddress: readonly number[] = [131, 133, 135, 143]

const foreignSource = 'port security: the source address is not allowed'
const rogueServer = 'port security: a machine may not configure others'

/** Why a machine may not send an untagged frame; undefined when it may. */
export function findSpoofing(
  sim: Simulation,
  byMac: ReadonlyMap<number, Sources>,
): string | undefined {
  const { work } = sim
  sim.seeEthSrc()
  const sources = byMac.get(joinMac(word(work, 5), word(work, 6)))
  if (sources === undefined) return 'port security: the source MAC address is not allowed'
  sim.seeEthType()
  switch (work[8]) {
    case etherTypeArp:
      return checkArp(sim, byMac)
    case etherTypeIpv4:
      return checkIpv4(sim, sources)
    case etherTypeIpv6:
      return checkIpv6(sim, sources)
    default:
      return undefined
  }
}

function checkArp(sim: Simulation, byMac: ReadonlyMap<number, Sources>): string | undefined {
  const { work } = sim
  sim.see(fields.arpSha)
  sim.see(fields.ipSrc)
  const sources = byMac.get(joinMac(word(work, 11) & 0xffff, word(work, 12)))
  const sender = word(work, 10)
  // Address 0.0.0.0 asks whether an address is free (RFC 5227).
  if (sources !== undefined && sender === 0) return undefined
  return sources?.ipv4.some((cidr) => contains(cidr, sender)) ? undefined : foreignSource
}

function checkIpv4(sim: Simulation, { ipv4 }: Sources): string | undefined {
  if (isToService(sim, dhcp.client)) return rogueServer
  const source = word(sim.work, 10)
  for (const cidr of ipv4) {
    if (!contains(cidr, source)) continue
    sim.seeIpSrc(cidr.prefixLength)
    return undefined
  }
  sim.seeIpSrc(32)
  return source === 0 && isToService(sim, dhcp.server) ? undefined : foreignSource
}

function checkIpv6(sim: Simulation, { ipv6 }: Sources): string | undefined {
  const find = (words: ArrayLike<number>, at: number) =>
    ipv6.find((one) => commonBits(words, at, one.words) >= one.prefixLength)
  const protocol = protocolOf(sim)
  // RFC 7113 section 3: an advertisement may hide there.
  if (protocol === protoUnreadable) return 'port security: extension headers hide what it is'
  if (protocol === protoIcmpv6) sim.seeTpSrc()
  const type = protocol === protoIcmpv6 ? word(sim.work, 18) & 0xffff : 0
  if (type === icmp6.routerAdvertisement || type === icmp6.redirect) return rogueServer
  if (isToService(sim, dhcp.client6)) return rogueServer
  if (type === icmp6.neighborAdvertisement) {
    const message = sim.context.neighborMessage(sim)
    if (message === undefined || find(wordsOf6(message.target), 0) === undefined)
      return foreignSource
  }
  const own = find(sim.work, 10)
  sim.seeIpv6Src(own?.prefixLength ?? 128)
  if (own !== undefined) return undefined
  const hasNoAddress = commonBits(sim.work, 10, [0, 0, 0, 0]) === 128
  return hasNoAddress && typesWithoutAddress.includes(type) ? undefined : foreignSource
}

/** Whether it is UDP to a port below 1024. Answers to clients' ports share few flows. */
function isToService(sim: Simulation, port: number): boolean {
  if (protocolOf(sim) !== protoUdp) return false
  const destination = word(sim.work, 18) >>> 16
  if (destination < 1024) sim.seeTpDst()
  else sim.seeBits(18, 0xfc00_0000)
  return destination === port
}

/** Undefined for a later fragment, which has no header of its protocol. */
function protocolOf(sim: Simulation): number | undefined {
  sim.seeFragment()
  if (word(sim.work, 9) >>> 24 === fragLater) return undefined
  sim.seeProtocol()
  return word(sim.work, 9) & 0xff
}

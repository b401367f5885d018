/**
 * Source validation for VMs and containers. Rules cannot express it, because they can match neither the ARP
 * sender nor the target of a neighbor advertisement.
 *
 * A VM, a member of a security group and a container with a network policy may use only the addresses that are
 * listed for their port, and so may the neighbors of a container with an ingress list. Any other container may also
 * use addresses that the topology has not assigned, as on Docker's bridge, but not to reach an ingress list.
 */

import { contains, joinMac } from '../../packet/address.ts'
import { addressAt, commonBits, isLinkLocal6, wordsOf6 } from '../../packet/address6.ts'
import { readU16, readU32 } from '../../packet/bytes.ts'
import { transportStart } from '../../packet/connection.ts'
import { protoNone, protoUnreadable } from '../../packet/extension.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  isVlanType,
  protoIcmpv6,
  protoUdp,
} from '../../packet/extract.ts'
import { fields, fragFirst, fragLater } from '../../packet/flow-key.ts'
import {
  arpSha,
  etherType,
  etherTypeWord,
  ethSrc,
  icmpType,
  ipDst,
  ipDstWord,
  ipFrag,
  ipProto,
  ipSrc,
  ipSrcWord,
  portsWord,
  tpDst,
} from '../../packet/key-fields.ts'
import { isIngressChain } from '../../topology/policy/ids.ts'
import { isVipOf } from '../balancer/addresses.ts'
import { isProxiedWithoutLearning } from '../bridge/bridge.ts'
import type { VirtualBridge, VirtualBridgePort } from '../device/device.ts'
import type { Sources } from '../device/workload.ts'
import type { DropReason } from '../explain/reason.ts'
import { type AnyAddress, formatAny, linksTag, memberAddressTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'
import { ownerOfAddress, ownerOfMac, ownerOfSource, sourceOf } from './owner.ts'

/** UDP ports, RFC 2131 section 4.1 and RFC 8415 section 7.2. */
const dhcp = { server: 67, client: 68, client6: 546 } as const
/** Bytes from the start of the UDP header to `chaddr`. */
const dhcpClientMacAt = 8 + 28
/** ICMPv6 types, RFC 4861 section 4, RFC 2710 and RFC 3810. */
const icmp6 = { routerAdvertisement: 134, neighborAdvertisement: 136, redirect: 137 } as const
/** The ICMPv6 types that are sent before a node has an address: listener reports and solicitations. */
const typesWithoutAddress: readonly number[] = [131, 133, 135, 143]

type Violation = 'mac' | 'address' | 'server' | 'unreadable'

/** The drop reason of each violation. Containers have separate reasons, which name the remedy. */
const reasons = {
  mac: { vm: 'vm-spoofed-mac', container: 'container-spoofed-mac' },
  address: { vm: 'vm-spoofed-address', container: 'container-spoofed-address' },
  server: { vm: 'vm-rogue-server', container: 'container-rogue-server' },
  unreadable: { vm: 'vm-hidden-source', container: 'container-hidden-source' },
} as const

/** Returns the reason for which the workload behind a port may not send the frame, or undefined if it may. */
export function findSpoofing(sim: Simulation, port: VirtualBridgePort): DropReason | undefined {
  const violation = findViolation(sim, port)
  if (violation === undefined) return undefined
  return port.container === undefined ? reasons[violation].vm : reasons[violation].container
}

function findViolation(sim: Simulation, port: VirtualBridgePort): Violation | undefined {
  const { work } = sim
  sim.seeEthSrc()
  const sources = sourcesOf(sim, port, ethSrc(work))
  if (sources === undefined) return 'mac'
  sim.seeEthType()
  switch (work[etherTypeWord]) {
    case etherTypeArp:
      return checkArp(sim, port)
    case etherTypeIpv4:
      return checkIpv4(sim, port, sources)
    case etherTypeIpv6:
      return checkIpv6(sim, port, sources)
    default:
      // Linux strips any number of VLAN 0 tags and accepts the packet behind them.
      return isVlanType(etherType(work)) ? 'unreadable' : undefined
  }
}

/** Returns the IP addresses that are listed for a MAC address, or undefined if the port may not use it. */
function sourcesOf(sim: Simulation, port: VirtualBridgePort, mac: number): Sources | undefined {
  const { container } = port
  const listed = (container?.byMac ?? port.vm?.sources)?.get(mac)
  if (listed !== undefined || container === undefined) return listed
  const owner = ownerOfMac(sim, port.bridge, mac)
  const isFree = owner === undefined && !container.isMember
  return owner === port || isFree ? container.sources : undefined
}

function checkArp(sim: Simulation, port: VirtualBridgePort): Violation | undefined {
  const { work } = sim
  sim.see(fields.arpSha)
  sim.see(fields.ipSrc)
  const mac = arpSha(work)
  // The key has no sender for other hardware types, although Linux accepts one of them.
  const sources = mac === 0 ? undefined : sourcesOf(sim, port, mac)
  if (sources === undefined) return 'mac'
  const sender = ipSrc(work)
  // Sender 0.0.0.0 indicates an ARP probe (RFC 5227).
  if (sender === 0 || mayClaim(sim, port, sources, sender)) return undefined
  // Linux copies the sender from the newest packet that waits for the neighbor, which can have the address of
  // another interface. Without a reply, the valid packets that wait for that neighbor would fail too.
  return port.container !== undefined && isProxiedWithoutLearning(sim, port) ? undefined : 'address'
}

function checkIpv4(
  sim: Simulation,
  port: VirtualBridgePort,
  sources: Sources,
): Violation | undefined {
  if (isRogueDhcp(sim, port)) return 'server'
  if (maySend(sim, port, sources)) return undefined
  return ipSrc(sim.work) === 0 && isToService(sim, dhcp.server) ? undefined : 'address'
}

function checkIpv6(
  sim: Simulation,
  port: VirtualBridgePort,
  sources: Sources,
): Violation | undefined {
  const protocol = protocolOf(sim)
  if (protocol === protoNone) sim.seeFragment()
  // A router advertisement can hide behind such headers (RFC 7113 section 3).
  const isTruncated = protocol === protoNone && ipFrag(sim.work) === fragFirst
  if (protocol === protoUnreadable || isTruncated) return 'unreadable'
  if (protocol === protoIcmpv6) sim.seeTpSrc()
  const type = protocol === protoIcmpv6 ? icmpType(sim.work) : 0
  const isVm = port.container === undefined
  const isRouting = type === icmp6.routerAdvertisement || type === icmp6.redirect
  if (isRouting && (isVm || hasRouter(sim, port.bridge))) return 'server'
  if ((isVm || port.bridge.dhcp?.leases6 !== undefined) && isToService(sim, dhcp.client6))
    return 'server'
  if (type === icmp6.neighborAdvertisement) {
    const message = sim.context.neighborMessage(sim)
    if (message === undefined || !mayClaim(sim, port, sources, wordsOf6(message.target)))
      return 'address'
  }
  if (maySend(sim, port, sources)) return undefined
  const hasNoAddress = commonBits(sim.work, ipSrcWord, [0, 0, 0, 0]) === 128
  return hasNoAddress && typesWithoutAddress.includes(type) ? undefined : 'address'
}

/** Returns whether the port may use the packet's source address. */
function maySend(sim: Simulation, port: VirtualBridgePort, sources: Sources): boolean {
  const source = sourceOf(sim)
  const listed = listedPrefix(sources, source)
  sim.seeIpSrc(listed ?? (typeof source === 'number' ? 32 : 128))
  if (listed !== undefined) return true
  const { container, bridge } = port
  if (container === undefined || !mayClaim(sim, port, sources, source)) return false
  if (isRoutedToIngressList(sim, bridge)) return false
  sim.isSourceUnlisted = true
  if (listedPrefix(container.subnets, source) !== undefined) return true
  // Security group rules also trust the addresses of other networks.
  sim.tag(linksTag(bridge.id))
  for (const { router } of bridge.routerPorts)
    if ((ownerOfSource(sim, router) ?? port) !== port) return false
  const text = formatAny(source)
  sim.tag(memberAddressTag(text))
  return !container.memberAddresses.has(text)
}

/** Returns whether the destination has an ingress list on another network of the router, or is a VIP that may. */
function isRoutedToIngressList(sim: Simulation, bridge: VirtualBridge): boolean {
  const { work } = sim
  sim.tag(linksTag(bridge.id))
  for (const { tag, router } of bridge.routerPorts) {
    sim.tag(linksTag(router.id))
    for (const { peer } of router.ports) {
      if (peer?.kind !== 'bridge') continue
      sim.tag(linksTag(peer.bridge.id))
      if (peer.bridge.ingressLists === 0) continue
      const address = etherType(work) === etherTypeIpv6 ? addressAt(work, ipDstWord) : ipDst(work)
      sim.seeIpDst(typeof address === 'number' ? 32 : 128)
      sim.tag(tag)
      if (isVipOf(sim, router, address)) return true
      const owner = ownerOfAddress(sim, peer.bridge, address)
      if (owner !== undefined) sim.tag(owner.tag)
      if (owner?.outbound?.observes === false && isIngressChain(owner.outbound.id)) return true
    }
  }
  return false
}

/** Returns whether the port may advertise an address to its neighbors. */
function mayClaim(
  sim: Simulation,
  port: VirtualBridgePort,
  sources: Sources,
  address: AnyAddress,
): boolean {
  if (listedPrefix(sources, address) !== undefined) return true
  const { container, bridge } = port
  if (container === undefined) return false
  const owner = ownerOfAddress(sim, bridge, address)
  if (owner !== undefined) return owner === port
  if (typeof address !== 'number' && isLinkLocal6(address[0])) return true
  if (container.isMember) return false
  // An ingress list may trust any address, so a neighbor must not be able to borrow one.
  sim.tag(linksTag(bridge.id))
  if (bridge.ingressLists > 0) return false
  return !isServiceAddress(sim, bridge, address)
}

/** Returns the prefix length of the first listed subnet that contains an address. */
function listedPrefix({ ipv4, ipv6 }: Sources, address: AnyAddress): number | undefined {
  if (typeof address === 'number') {
    for (const cidr of ipv4) if (contains(cidr, address)) return cidr.prefixLength
  } else {
    for (const { words, prefixLength } of ipv6)
      if (commonBits(address, 0, words) >= prefixLength) return prefixLength
  }
  return undefined
}

/** Returns whether an address belongs to the bridge's DHCP server or to a load balancer. */
function isServiceAddress(sim: Simulation, bridge: VirtualBridge, address: AnyAddress): boolean {
  if (typeof address === 'number' && bridge.dhcp?.servers.includes(address) === true) return true
  sim.tag(linksTag(bridge.id))
  for (const { tag, router } of bridge.routerPorts) {
    sim.tag(tag)
    if (isVipOf(sim, router, address)) return true
  }
  return false
}

function hasRouter(sim: Simulation, bridge: VirtualBridge): boolean {
  sim.tag(linksTag(bridge.id))
  return bridge.routerPorts.size > 0
}

/** Detects a forbidden DHCP reply. A container may serve the clients for which the topology has no lease. */
function isRogueDhcp(sim: Simulation, { container, bridge }: VirtualBridgePort): boolean {
  if (container === undefined) return isToService(sim, dhcp.client)
  if (bridge.dhcp === undefined || !isToService(sim, dhcp.client)) return false
  sim.context.unkeyed = true
  const { packet } = sim.context
  if (packet === undefined || ipFrag(sim.work) === fragFirst) return true
  const at = transportStart(packet, false) + dhcpClientMacAt
  if (packet.length < at + 6) return false
  return bridge.dhcp.leases.has(joinMac(readU16(packet, at), readU32(packet, at + 2)))
}

/** Returns whether the packet is UDP to `port`, which is below 1024. Packets to higher ports share few flows. */
function isToService(sim: Simulation, port: number): boolean {
  if (protocolOf(sim) !== protoUdp) return false
  const destination = tpDst(sim.work)
  if (sim.guard?.ports !== undefined) sim.guard.ports.excludePorts(port, port)
  else if (destination < 1024) sim.seeTpDst()
  else sim.seeBits(portsWord, 0xfc00_0000)
  return destination === port
}

/** Returns the IP protocol, or undefined for a non-first fragment, which has no transport header. */
function protocolOf(sim: Simulation): number | undefined {
  sim.seeLaterFragment()
  if (ipFrag(sim.work) === fragLater) return undefined
  sim.seeProtocol()
  return ipProto(sim.work)
}

/**
 * The DHCP and DHCPv6 server of a bridge. It runs at the client's exterior port before the port's chains, so the chains
 * need not allow DHCP. An unknown client gets no reply. Its messages are forwarded like other broadcasts,
 * possibly to another server on the network.
 *
 * DHCP narrows the masks of few flows: broadcasts, and frames to a server's MAC address. The latter match
 * only the address bits that distinguish the destination from the server.
 */

import { macHigh, macLow } from '../../packet/address.ts'
import { dhcp6Ports } from '../../packet/dhcp6-reply.ts'
import { etherTypeIpv4, etherTypeIpv6, protoUdp } from '../../packet/extract.ts'
import { fragNone } from '../../packet/flow-key.ts'
import {
  ethDstHighWord,
  ethDstLow,
  etherType,
  ethSrc,
  ipDst,
  ipFrag,
  ipProto,
  tpPorts,
  vlanTci,
} from '../../packet/key-fields.ts'
import type { DhcpService, VirtualBridge, VirtualBridgePort } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import { addressTag, dhcpTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/** The MAC address of a DHCP server whose IP address belongs to no router. */
export const dhcpServerMac = 0x02a8_9cde_3927
/** Destination port 67 and source port 68, in the format of `tpPorts`. */
const portsOfClient = (67 << 16) | 68
const portsOfClient6 = (dhcp6Ports.server << 16) | dhcp6Ports.client

/** Consumes a DHCP message from a known client. Returns whether the packet was one. */
export function takesDhcp(sim: Simulation, port: VirtualBridgePort, service: DhcpService): boolean {
  const { bridge } = port
  const { work } = sim
  if (!port.adminUp || !bridge.adminUp) return false
  const leases6 = service.leases6 !== undefined && isForServers6(sim) ? service.leases6 : undefined
  if (leases6 === undefined && !isForServer(sim, bridge, service)) return false
  sim.seeProtocol()
  sim.seeFragment()
  if (ipProto(work) !== protoUdp || ipFrag(work) !== fragNone) return false
  sim.seeTpSrc()
  sim.seeTpDst()
  if (tpPorts(work) !== (leases6 === undefined ? portsOfClient : portsOfClient6)) return false
  sim.seeEthSrc()
  const mac = ethSrc(work)
  sim.tag(dhcpTag(bridge.id, mac))
  const lease = (leases6 ?? service.leases).get(mac)
  if (lease === undefined) {
    sim.steps?.push({ code: 'dhcp-unknown-client', bridge: ref(bridge) })
    return false
  }
  const serverMac = 'server' in lease ? serverMacOf(sim, bridge, lease.server) : dhcpServerMac
  sim.effects.push({ kind: 'dhcp', port, lease, serverMac, changes: sim.changes() })
  sim.consume('dhcp-request')
  return true
}

/** Returns whether the packet is untagged IPv6 to the MAC address of the group of all DHCPv6 servers, ff02::1:2. */
function isForServers6(sim: Simulation): boolean {
  const { work } = sim
  sim.seeEthDst()
  if (work[ethDstHighWord] !== 0x3333 || ethDstLow(work) !== 0x0001_0002) return false
  sim.seeEthType()
  return vlanTci(work) === 0 && etherType(work) === etherTypeIpv6
}

/** Returns whether the packet is untagged IPv4 that is broadcast or addressed to a server. */
function isForServer(sim: Simulation, bridge: VirtualBridge, { servers }: DhcpService): boolean {
  const { work } = sim
  sim.seeEthDst()
  const isBroadcast = work[ethDstHighWord] === 0xffff && ethDstLow(work) === 0xffff_ffff
  let found = isBroadcast
  for (const server of isBroadcast ? [] : servers) {
    const mac = serverMacOf(sim, bridge, server)
    if (work[ethDstHighWord] !== macHigh(mac) || ethDstLow(work) !== macLow(mac)) continue
    sim.seeEthType()
    if (vlanTci(work) !== 0 || etherType(work) !== etherTypeIpv4) return false
    const difference = ipDst(work) ^ server
    sim.seeIpDst(Math.min(32, Math.clz32(difference) + 1))
    found ||= difference === 0
  }
  if (!found) return false
  sim.seeEthType()
  return vlanTci(work) === 0 && etherType(work) === etherTypeIpv4
}

function serverMacOf(sim: Simulation, bridge: VirtualBridge, server: number): number {
  const entry = bridge.addresses.get(server | 0)
  sim.tag(entry?.tag ?? addressTag(bridge.id, server))
  return entry?.mac ?? dhcpServerMac
}

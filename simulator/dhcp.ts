/**
 * DHCP of a bridge, at the exterior port where a client is: before the port's chains, so that these
 * need not let it through. A client that no subnet knows gets no answer from here; what it sends
 * goes on as any broadcast does, to a server of its own if the network has one.
 *
 * Few flows pay for it with their masks: broadcasts, and what is sent to a server's MAC address as
 * far as the IP address goes that tells it from the server's.
 */

import { macHigh, macLow } from '../packet/address.ts'
import { etherTypeIpv4, protoUdp } from '../packet/extract.ts'
import { fragNone } from '../packet/flow-key.ts'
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
} from '../packet/key-fields.ts'
import type { DhcpService, VirtualBridge, VirtualBridgePort } from './device/device.ts'
import { ref } from './explain/step.ts'
import { addressTag, dhcpTag } from './table/tag.ts'
import type { Simulation } from './walk/simulation.ts'

/** Of servers whose address no router has. */
export const dhcpServerMac = 0x02a8_9cde_3927
/** Destination 67 and source 68, as the key has them. */
const portsOfClient = (67 << 16) | 68

/** Whether the packet is a client's that this bridge knows: then it is taken. */
export function takesDhcp(sim: Simulation, port: VirtualBridgePort, service: DhcpService): boolean {
  const { bridge } = port
  const { work } = sim
  if (!port.adminUp || !bridge.adminUp) return false
  if (!isForServer(sim, bridge, service)) return false
  sim.seeProtocol()
  sim.seeFragment()
  if (ipProto(work) !== protoUdp || ipFrag(work) !== fragNone) return false
  sim.seeTpSrc()
  sim.seeTpDst()
  if (tpPorts(work) !== portsOfClient) return false
  sim.seeEthSrc()
  const mac = ethSrc(work)
  sim.tag(dhcpTag(bridge.id, mac))
  const lease = service.leases.get(mac)
  if (lease === undefined) {
    sim.steps?.push({ code: 'dhcp-unknown-client', bridge: ref(bridge) })
    return false
  }
  const serverMac = serverMacOf(sim, bridge, lease.server)
  sim.effects.push({ kind: 'dhcp', port, lease, serverMac, changes: sim.changes() })
  sim.consume('dhcp-request')
  return true
}

/** Whether it is untagged IPv4 to a server or to all. */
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

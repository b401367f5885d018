/**
 * DHCP of a bridge, at the exterior port where a client is: before the port's chains, so that these
 * need not let it through. A client that no subnet knows gets no answer from here; what it sends
 * goes on as any broadcast does, to a server of its own if the network has one.
 *
 * Few flows pay for it with their masks: broadcasts, and what is sent to a server's MAC address as
 * far as the IP address goes that tells it from the server's.
 */

import { joinMac, macHigh, macLow } from '../packet/address.ts'
import { etherTypeIpv4, protoUdp } from '../packet/extract.ts'
import { fragNone, word } from '../packet/flow-key.ts'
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
  if ((word(work, 9) & 0xff) !== protoUdp || word(work, 9) >>> 24 !== fragNone) return false
  sim.seeTpSrc()
  sim.seeTpDst()
  if (word(work, 18) !== portsOfClient) return false
  sim.seeEthSrc()
  const mac = joinMac(word(work, 5), word(work, 6))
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
  const isBroadcast = work[3] === 0xffff && work[4] === 0xffff_ffff
  let found = isBroadcast
  for (const server of isBroadcast ? [] : servers) {
    const mac = serverMacOf(sim, bridge, server)
    if (work[3] !== macHigh(mac) || work[4] !== macLow(mac)) continue
    sim.seeEthType()
    if (work[7] !== 0 || work[8] !== etherTypeIpv4) return false
    const difference = word(work, 14) ^ server
    sim.seeIpDst(Math.min(32, Math.clz32(difference) + 1))
    found ||= difference === 0
  }
  if (!found) return false
  sim.seeEthType()
  return work[7] === 0 && work[8] === etherTypeIpv4
}

function serverMacOf(sim: Simulation, bridge: VirtualBridge, server: number): number {
  const entry = bridge.addresses.get(server | 0)
  sim.tag(entry?.tag ?? addressTag(bridge.id, server))
  return entry?.mac ?? dhcpServerMac
}

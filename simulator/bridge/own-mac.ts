/**
 * Detection of endpoints that change their MAC address (`ip link set eth0 address …`). Their next ARP request
 * or neighbor solicitation reveals the change, and the agent updates the topology for all hosts. The request
 * must come from the endpoint's port, and it cannot claim the MAC address of another endpoint.
 */
import { macHigh, macLow } from '../../packet/address.ts'
import type {
  AddressEntry,
  AddressEntry6,
  VirtualBridge,
  VirtualBridgePort,
} from '../device/device.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Records that the sender with the address entry `known` now uses `mac`. */
export function noteOwnMac(
  sim: Simulation,
  port: VirtualBridgePort,
  known: AddressEntry | AddressEntry6 | undefined,
  mac: number,
): void {
  if (known === undefined || known.mac === mac || mac === 0 || isGroup(mac)) return
  const { bridge } = port
  if (staticEntryOf(bridge, known.mac)?.port !== port || staticEntryOf(bridge, mac) !== undefined)
    return
  sim.effects.push({ kind: 'changeMac', change: { port: port.id, from: known.mac, to: mac } })
}

function staticEntryOf(bridge: VirtualBridge, mac: number) {
  const entry = bridge.macs.find(macHigh(mac), macLow(mac))
  return entry?.learned === false ? entry : undefined
}

function isGroup(mac: number): boolean {
  return (macHigh(mac) & 0x100) !== 0
}

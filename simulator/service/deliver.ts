/** The last step of the paths in host-service.ts. */
import type { VirtualPort } from '../device/device.ts'
import { exitPort } from '../port/port.ts'
import type { Simulation } from '../walk/simulation.ts'
import { dhcpServerMac } from './dhcp.ts'
import { rewriteMacs } from './host-service.ts'

/** Sends the packet through a port to the MAC address `dst`, past the port's chain. */
export function deliver(sim: Simulation, port: VirtualPort, dst: number): undefined {
  sim.tag(port.tag)
  rewriteMacs(sim, dhcpServerMac, dst)
  exitPort(sim, port)
  return undefined
}

/**
 * A port: where packets enter and leave a device. Interior ports lead to their peer, exterior ones
 * to a vport of the datapath.
 */
import type { VirtualPort } from './device/device.ts'
import type { RemotePort } from './device/remote.ts'
import { type Errand, errands } from './device/tunnel-key.ts'
import { passOut } from './filter.ts'
import { fitsWay } from './link-mtu.ts'
import { mirrorAt } from './mirror.ts'
import { leaveVlan } from './vlan.ts'
import { goesDirectly, sendToVtep } from './vtep.ts'
import type { Simulation } from './walk/simulation.ts'

/** Lets the packet out by a port. Returns the port where it enters the next device, if it does. */
export function leavePort(sim: Simulation, port: VirtualPort): VirtualPort | undefined {
  sim.tag(port.tag)
  if (!port.adminUp) return sim.drop('port-down')
  sim.context.frame.outPort = port
  if (port.kind === 'bridge') leaveVlan(sim, port)
  // Its chain and its mirrors are the other host's.
  if (port.remote !== undefined && !goesDirectly(sim, port))
    return sendAway(sim, port, port.remote, errands.deliver)
  if (port.mirrors !== undefined) mirrorAt(sim, port, 'preOut')
  if (port.outbound !== undefined && !passOut(sim, port, port.outbound)) return undefined
  return exitPort(sim, port)
}

/** The same past its filters. */
export function exitPort(sim: Simulation, port: VirtualPort): VirtualPort | undefined {
  if (port.remote !== undefined && !goesDirectly(sim, port))
    return sendAway(sim, port, port.remote, errands.past)
  if (port.mirrors !== undefined) mirrorAt(sim, port, 'postOut')
  if (port.peer !== undefined) {
    sim.steps?.push({ code: 'link', port: port.id, peer: port.peer.id })
    return port.peer
  }
  if (port.vtep !== undefined) return sendToVtep(sim, port, port.vtep)
  if (port.output === undefined) return sim.drop(port.bound ? 'port-no-interface' : 'port-unbound')
  sim.steps?.push({ code: 'output', port: port.id, vport: port.vport })
  sim.output(port.output)
  return undefined
}

/** Sends it to the host that has the port. */
export function sendAway(
  sim: Simulation,
  port: VirtualPort,
  remote: RemotePort,
  errand: Errand,
): undefined {
  const { id } = port
  const { host, key, tunnel, way } = remote
  if (tunnel === undefined || way === undefined) return sim.drop('no-tunnel')
  sim.steps?.push({ code: 'tunnel-output', port: id, host, key })
  if (fitsWay(sim, port, way)) sim.send(host, tunnel, way.output, errand)
  return undefined
}

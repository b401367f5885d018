/**
 * Traffic to and from hardware VTEPs. A VTEP is one port of a bridge, and one host acts as its proxy.
 *
 *   container ─ any host ══════════════════════╗
 *   floods, routed packets ─ host ══ proxy ══ switch ─ servers
 *
 * Unicast between a host's local endpoints and the VTEP uses a direct tunnel. All other traffic goes through
 * the proxy, as for any remote port, for two reasons. A VTEP reflects floods from hosts that are not on its
 * flood list, and it knows the bridge's routers at only one host.
 *
 * A VTEP may replicate its floods to all hosts itself. Each host then serves its local endpoints. The proxy
 * also serves routers and other VTEPs, and sends the bridge's replies.
 */
import type { VirtualBridgePort, VirtualPort } from '../device/device.ts'
import type { VtepEnd } from '../device/remote.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Records that the packet arrived through the tunnel from the VTEP behind `port`. */
export function receiveFromVtep(sim: Simulation, port: VirtualPort, vtep: VtepEnd): void {
  sim.seeTunnel()
  sim.vtepPort = port
  sim.steps?.push({ code: 'vtep-input', port: port.id, address: vtep.address, vni: vtep.vni })
}

/** Returns whether the packet came from a VTEP whose proxy is another host. */
export function isForLocalEndpointsOnly(sim: Simulation, ingress: VirtualPort): boolean {
  return ingress === sim.vtepPort && ingress.vtep?.isProxy === false
}

/** Returns whether the sending VTEP has replicated the packet to the other hosts itself. */
export function isReplicated(sim: Simulation, ingress: VirtualPort): boolean {
  return ingress === sim.vtepPort && ingress.vtep?.replicates === true
}

/** Returns whether this host is responsible for forwarding the packet from `ingress` to `egress`. */
export function isServedHere(
  sim: Simulation,
  ingress: VirtualBridgePort | undefined,
  egress: VirtualBridgePort,
): boolean {
  if (ingress === undefined || ingress !== sim.vtepPort) return true
  if (isForLocalEndpointsOnly(sim, ingress)) return egress.output !== undefined
  return !isReplicated(sim, ingress) || egress.remote === undefined || egress.vtep !== undefined
}

/** Returns whether the packet may bypass the proxy of the VTEP behind `port`. */
export function goesDirectly(sim: Simulation, port: VirtualPort): boolean {
  if (port.vtep === undefined || port.kind !== 'bridge') return false
  const { inPort } = sim.context.frame
  return inPort?.kind === 'bridge' && inPort.bridge === port.bridge && inPort.output !== undefined
}

/** Sends the packet into the tunnel to a VTEP. */
export function sendToVtep(sim: Simulation, { id }: VirtualPort, vtep: VtepEnd): undefined {
  sim.steps?.push({ code: 'vtep-output', port: id, address: vtep.address, vni: vtep.vni })
  sim.outputCopy(vtep.tunnel)
  sim.output(vtep.output)
  return undefined
}

/**
 * Packets to and from hardware switches. A switch is one port of a bridge, and one host is its proxy.
 *
 *   container ─ any host ══════════════════════╗
 *   floods, routed packets ─ host ══ proxy ══ switch ─ servers
 *
 * Unicast between a host's own stations and the switch takes the direct tunnel. All else goes through
 * the proxy, as to any port of another host: a switch sends floods of hosts that it does not flood to
 * back into the network, and it knows the bridge's routers at one host only.
 *
 * A switch may copy its floods to all hosts itself. Each then serves its own stations, and the proxy
 * also what belongs to no host: routers, other switches, and the bridge's own answers.
 */
import type { VirtualBridgePort, VirtualPort } from './device/device.ts'
import type { VtepEnd } from './device/remote.ts'
import type { Simulation } from './walk/simulation.ts'

/** Notes that the packet has come out of the tunnel from the switch behind `port`. */
export function receiveFromVtep(sim: Simulation, port: VirtualPort, vtep: VtepEnd): void {
  sim.seeTunnel()
  sim.vtepPort = port
  sim.steps?.push({ code: 'vtep-input', port: port.id, address: vtep.address, vni: vtep.vni })
}

/** Whether the packet came in by `ingress` from a switch whose proxy is another host. */
export function isForStationsOnly(sim: Simulation, ingress: VirtualPort): boolean {
  return ingress === sim.vtepPort && ingress.vtep?.isProxy === false
}

/** Whether the switch that the packet came from has sent a copy to each other host itself. */
export function isReplicated(sim: Simulation, ingress: VirtualPort): boolean {
  return ingress === sim.vtepPort && ingress.vtep?.replicates === true
}

/** Whether it is for this host to take the packet from one port of a bridge to another. */
export function isServedHere(
  sim: Simulation,
  ingress: VirtualBridgePort | undefined,
  egress: VirtualBridgePort,
): boolean {
  if (ingress === undefined || ingress !== sim.vtepPort) return true
  if (isForStationsOnly(sim, ingress)) return egress.output !== undefined
  return !isReplicated(sim, ingress) || egress.remote === undefined || egress.vtep !== undefined
}

/** Whether the packet may go to the switch behind `port` without its proxy. */
export function goesDirectly(sim: Simulation, port: VirtualPort): boolean {
  if (port.vtep === undefined || port.kind !== 'bridge') return false
  const { inPort } = sim.context.frame
  return inPort?.kind === 'bridge' && inPort.bridge === port.bridge && inPort.output !== undefined
}

/** Sends the packet into the tunnel to a switch. */
export function sendToVtep(sim: Simulation, { id }: VirtualPort, vtep: VtepEnd): undefined {
  sim.steps?.push({ code: 'vtep-output', port: id, address: vtep.address, vni: vtep.vni })
  sim.outputCopy(vtep.tunnel)
  sim.output(vtep.output)
  return undefined
}

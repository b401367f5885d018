/** Egress through a port. An interior port is linked to a peer port, and an exterior port is bound to a vport. */

import { leaveVlan } from '../bridge/vlan.ts'
import type { VirtualPort } from '../device/device.ts'
import type { RemotePort } from '../device/remote.ts'
import { type Errand, errands } from '../device/tunnel-key.ts'
import { fitsTunnel } from '../router/link-mtu.ts'
import { asReplyTo } from '../service/dns-relay.ts'
import { goesDirectly, sendToVtep } from '../tunnel/vtep.ts'
import type { Simulation } from '../walk/simulation.ts'
import { passOut } from './filter.ts'
import { mirrorAt } from './mirror.ts'
import { meterOut } from './qos.ts'

/** Sends the packet out through a port. Returns the ingress port of the next device, if there is one. */
export function leavePort(sim: Simulation, port: VirtualPort): VirtualPort | undefined {
  sim.tag(port.tag)
  if (!port.adminUp) return sim.drop('port-down')
  sim.context.frame.outPort = port
  if (port.kind === 'bridge') leaveVlan(sim, port)
  // The port's host applies its chain and mirrors.
  if (port.remote !== undefined && !goesDirectly(sim, port))
    return sendAway(sim, port, port.remote, errands.deliver)
  if (port.kind === 'bridge' && port.dnsRelay !== undefined && port.dnsClient !== undefined) {
    const { proxy } = port.dnsRelay
    if (!sim.isFlood && asReplyTo(sim, port.dnsClient, port.dnsRelay)) {
      sim.tag(proxy.tag)
      return exitPort(sim, proxy)
    }
  }
  if (port.mirrors !== undefined) mirrorAt(sim, port, 'preOut')
  if (port.outbound !== undefined && !passOut(sim, port, port.outbound)) return undefined
  return exitPort(sim, port)
}

/** Like `leavePort`, but skips the port's outbound chain. */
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
  if (port.outboundMeter !== undefined) meterOut(sim, port.outboundMeter)
  sim.steps?.push({ code: 'output', port: port.id, vport: port.vport })
  sim.output(port.output)
  return undefined
}

/** Tunnels the packet to the host of a remote port. */
export function sendAway(
  sim: Simulation,
  port: VirtualPort,
  remote: RemotePort,
  errand: Errand,
): undefined {
  const { id } = port
  const { host, key, tunnel, path } = remote
  if (tunnel === undefined || path === undefined)
    return sim.drop(remote.lacksKey ? 'no-encrypted-tunnel' : 'no-tunnel')
  sim.steps?.push({
    code: 'tunnel-output',
    port: id,
    host,
    key,
    ...(path.encryptedMtu !== undefined && { isEncrypted: true }),
  })
  if (fitsTunnel(sim, port, path)) sim.send(host, tunnel, path.output, errand)
  return undefined
}

/**
 * Path MTU handling.
 *
 * The packet length is not in the flow key, so a simulation for a flow records only the smallest MTU on the
 * path. The flow sends longer packets to the agent, which simulates each of them again with its length. The
 * router at the narrow link then returns an ICMP error, or fragments the packet if the sender allows that.
 *
 * The same applies to the tunnel to another host, whose underlay may have a narrower link that does not
 * fragment. No virtual router is involved there, so the error is sent on behalf of the receiver.
 *
 * If the ingress link's MTU is not larger than the egress link's, flows do not check the length, because
 * interfaces enforce the MTU of the ingress link.
 */

import { vlanTci } from '../../packet/key-fields.ts'
import type { VirtualPort, VirtualRouterPort } from '../device/device.ts'
import type { TunnelPath } from '../device/remote.ts'
import { ref } from '../explain/step.ts'
import type { Simulation } from '../walk/simulation.ts'

/** The size of a VLAN tag, which is tunneled as part of the frame. */
const tagSize = 4

/** Returns the MTU of a router port's link, or 0 if none is configured. */
export function linkMtu({ mtu, peer }: VirtualRouterPort): number {
  if (mtu !== 0) return mtu
  if (peer === undefined) return 0
  return peer.kind === 'bridge' ? peer.bridge.mtu : peer.mtu
}

/**
 * Returns whether the packet fits the link behind `egress`. If not, the caller reports the MTU to the sender.
 * `mayFragment` is true if the packet may be fragmented (IPv4 without DF).
 */
export function fitsLink(
  sim: Simulation,
  ingress: VirtualRouterPort,
  egress: VirtualRouterPort,
  mayFragment: boolean,
): boolean {
  const mtu = linkMtu(egress)
  if (mtu === 0) return true
  const from = linkMtu(ingress)
  if (from !== 0 && from <= mtu) return true
  if (sim.length > mtu) {
    if (!mayFragment) return false
    sim.steps?.push({ code: 'fragment', router: ref(egress.router), mtu })
  }
  if (sim.pathMtu === 0 || mtu < sim.pathMtu) sim.pathMtu = mtu
  return true
}

/** Returns whether the packet fits the tunnel to the host of `port`. If not, the sender gets an ICMP error. */
export function fitsTunnel(sim: Simulation, port: VirtualPort, { host, mtu }: TunnelPath): boolean {
  const promised = port.kind === 'bridge' ? port.bridge.mtu : port.mtu
  if (mtu === 0 || (promised !== 0 && promised <= mtu - tagSize)) return true
  sim.seeVlan()
  const lengthMax = vlanTci(sim.work) === 0 ? mtu : mtu - tagSize
  if (promised !== 0 && promised <= lengthMax) return true
  if (sim.length > lengthMax && !sim.mayFragment) {
    const { inPort } = sim.context.frame
    const reason = 'tunnel-mtu-exceeded'
    sim.steps?.push({ code: 'path-mtu', host, mtu: lengthMax })
    if (inPort === undefined || sim.consumed) sim.drop(reason)
    else sim.reject(inPort, reason, lengthMax)
    return false
  }
  if (sim.lengthMax === 0 || lengthMax < sim.lengthMax) sim.lengthMax = lengthMax
  return true
}

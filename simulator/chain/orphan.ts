/**
 * Detection of packets to an SNAT address that belong to no known connection. The router would send them back
 * through their ingress port, so the sender gets an error instead.
 */

import { protoTcp, protoUdp } from '../../packet/extract.ts'
import { ipDst, ipProto } from '../../packet/key-fields.ts'
import type { VirtualChain, VirtualRouterPort } from '../device/device.ts'
import type { Simulation } from '../walk/simulation.ts'

/** Returns whether a packet that would leave through its ingress port is addressed to an SNAT address. */
export function isOrphan(sim: Simulation, port: VirtualRouterPort): boolean {
  const { outbound, router } = port
  if (outbound === undefined && router.outbound === undefined) return false
  sim.seeProtocol()
  const protocol = ipProto(sim.work)
  if (protocol !== protoTcp && protocol !== protoUdp) return false
  sim.seeIpDst(32)
  const seen = new Set<VirtualChain>()
  return givesSource(sim, outbound, seen) || givesSource(sim, router.outbound, seen)
}

/** Returns whether a chain or one of its jump targets uses the packet's destination as an SNAT address. */
function givesSource(
  sim: Simulation,
  chain: VirtualChain | undefined,
  seen: Set<VirtualChain>,
): boolean {
  if (chain === undefined || seen.has(chain)) return false
  seen.add(chain)
  sim.tag(chain.tag)
  const address = ipDst(sim.work)
  for (const { action } of chain.rules) {
    if (action.kind === 'jump' && givesSource(sim, action.chain, seen)) return true
    if (action.kind !== 'snat') continue
    for (const { base, firstAddress, lastAddress } of action.targets)
      if (base === undefined && address >= firstAddress && address <= lastAddress) return true
  }
  return false
}

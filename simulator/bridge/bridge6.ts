/**
 * The bridge's neighbor discovery proxy. It replies to solicitations for known addresses, which avoids a
 * flood.
 *
 * A solicitation is sent to a multicast group that contains the last 24 bits of the target. Those bits rule
 * out most unknown targets, which flows then flood. The complete target is not in the flow key, so the agent
 * inspects each remaining solicitation.
 */

import { addressAt, equalWords6, type Words6, wordsOf6 } from '../../packet/address6.ts'
import { etherTypeIpv6, protoIcmpv6 } from '../../packet/extract.ts'
import {
  ethDstLow,
  etherType,
  ethSrc,
  ipFrag,
  ipProto,
  ipSrcWord,
  tpSrc,
  vlanTci,
} from '../../packet/key-fields.ts'
import type { VirtualBridgePort } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import { noteSender } from '../router/discovery6.ts'
import { solicitedTag } from '../table/tag.ts'
import { flood } from '../walk/outcome.ts'
import type { Simulation } from '../walk/simulation.ts'
import { noteOwnMac } from './own-mac.ts'
import { findVipPort6 } from './vip.ts'

const solicitation = 135

/** Handles a frame to a solicited-node group. Returns `flood` unless the bridge replies itself. */
export function simulateSolicitation(
  sim: Simulation,
  ingress: VirtualBridgePort,
): typeof flood | undefined {
  const { bridge } = ingress
  const { work } = sim
  const low = ethDstLow(work) & 0xff_ffff
  sim.tag(solicitedTag(bridge.id, low))
  if (
    !bridge.solicited.has(low) &&
    !findVipPort6(sim, bridge, (vip) => (vip[3] & 0xff_ffff) === low)
  ) {
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'multicast' })
    return flood
  }
  const message = isSolicitation(sim) ? sim.context.neighborMessage(sim) : undefined
  const entry = message && findTarget(sim, ingress, wordsOf6(message.target))
  // A probe for the sender's own address must get no reply, or the sender would give up the address.
  if (entry === undefined || entry.mac === ethSrc(work)) return flood
  const { mac, isRouter } = entry
  const own = bridge.addresses6.get(addressAt(work, ipSrcWord))
  noteOwnMac(sim, ingress, own, ethSrc(work))
  if (isRouter && message !== undefined)
    for (const port of bridge.routerPorts) if (port.mac === mac) noteSender(sim, port, message)
  sim.effects.push({ kind: 'advertise', port: ingress, mac, isRouter })
  return sim.consume('proxied-neighbor-solicitation')
}

function findTarget(
  sim: Simulation,
  { bridge }: VirtualBridgePort,
  target: Words6,
): { readonly mac: number; readonly isRouter: boolean } | undefined {
  const entry = bridge.addresses6.get(target)
  if (entry !== undefined) return entry
  const port = findVipPort6(sim, bridge, (vip) => equalWords6(vip, target))
  return port && { mac: port.mac, isRouter: true }
}

function isSolicitation(sim: Simulation): boolean {
  const { work } = sim
  sim.seeEthType()
  if (vlanTci(work) !== 0 || etherType(work) !== etherTypeIpv6) return false
  sim.seeProtocol()
  sim.seeFragment()
  if (ipProto(work) !== protoIcmpv6 || ipFrag(work) !== 0) return false
  sim.seeTpSrc()
  return tpSrc(work) === solicitation
}

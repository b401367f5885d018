/**
 * The bridge's part in IPv6: it answers neighbour solicitations for addresses that it knows, so
 * that they need not reach every port.
 *
 * A solicitation goes to a group that is formed of the last 24 bits of the address wanted. By them
 * alone most are known to be for nobody here, and are flooded by flows. The whole address is in the
 * packet and not in the flow key, so for the others the agent looks at each.
 */

import { addressAt, wordsOf6 } from '../packet/address6.ts'
import { etherTypeIpv6, protoIcmpv6 } from '../packet/extract.ts'
import {
  ethDstLow,
  etherType,
  ethSrc,
  ipFrag,
  ipProto,
  ipSrcWord,
  tpSrc,
  vlanTci,
} from '../packet/key-fields.ts'
import type { VirtualBridgePort } from './device/device.ts'
import { noteSender } from './discovery6.ts'
import { ref } from './explain/step.ts'
import { noteOwnMac } from './own-mac.ts'
import { solicitedTag } from './table/tag.ts'
import { flood } from './walk/outcome.ts'
import type { Simulation } from './walk/simulation.ts'

const solicitation = 135

/**
 * Takes a frame to a solicited-node group. Says which port it leaves by, if it does not end here.
 */
export function simulateSolicitation(
  sim: Simulation,
  ingress: VirtualBridgePort,
): typeof flood | undefined {
  const { bridge } = ingress
  const { work } = sim
  const low = ethDstLow(work) & 0xff_ffff
  sim.tag(solicitedTag(bridge.id, low))
  if (!bridge.solicited.has(low)) {
    sim.steps?.push({ code: 'flood', bridge: ref(bridge), traffic: 'multicast' })
    return flood
  }
  const asked = isSolicitation(sim) ? sim.context.neighborMessage(sim) : undefined
  const entry = asked && bridge.addresses6.get(wordsOf6(asked.target))
  // A probe for its own address must get no answer, or the station would give it up.
  if (entry === undefined || entry.mac === ethSrc(work)) return flood
  const { mac, isRouter } = entry
  const own = bridge.addresses6.get(addressAt(work, ipSrcWord))
  noteOwnMac(sim, ingress, own, ethSrc(work))
  if (isRouter && asked !== undefined)
    for (const port of bridge.routerPorts) if (port.mac === mac) noteSender(sim, port, asked)
  sim.effects.push({ kind: 'advertise', port: ingress, mac, isRouter })
  return sim.consume('proxied-neighbor-solicitation')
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

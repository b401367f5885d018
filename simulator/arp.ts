/** What a router port learns from ARP on its link, answered by itself or by the bridge. */

import { arpReply } from '../packet/arp.ts'
import { fields, word } from '../packet/flow-key.ts'
import { arpOp, arpSha, arpShaHighWord, ipSrc } from '../packet/key-fields.ts'
import { hasAddress } from './device/address.ts'
import type { VirtualRouterPort } from './device/device.ts'
import { neighborTag } from './table/tag.ts'
import type { Simulation } from './walk/simulation.ts'

/**
 * Learns the sender of ARP as RFC 826 says: when it asked for the router (`isAsked`), or when this
 * host or another knew it with another MAC address, since neighbours move between hosts.
 */
export function noteNeighbor(sim: Simulation, port: VirtualRouterPort, isAsked: boolean): void {
  const { work } = sim
  const address = ipSrc(work)
  sim.tag(neighborTag(port.id, address))
  sim.see(fields.arpSha)
  const mac = arpSha(work)
  if (port.neighbors.has(address | 0) || hasAddress(port, address)) return
  if ((word(work, arpShaHighWord) & 0x100) !== 0 || mac === 0) return
  const [own, remote] = [port.learned.get(address | 0)?.mac, port.remoteNeighbors.get(address | 0)]
  // A reply renews what is known: it says that the neighbour lives.
  const isReply = arpOp(work) === arpReply
  const isNews =
    own === undefined ? isAsked || (remote !== undefined && remote !== mac) : own !== mac || isReply
  if (isNews) sim.effects.push({ kind: 'learnNeighbor', port, address, mac })
}

/** Neighbor learning from ARP on a router port's link. */

import { arpReply } from '../../packet/arp.ts'
import { fields, word } from '../../packet/flow-key.ts'
import { arpOp, arpSha, arpShaHighWord, ipSrc } from '../../packet/key-fields.ts'
import { hasAddress } from '../device/address.ts'
import type { VirtualRouterPort } from '../device/device.ts'
import { neighborTag } from '../table/tag.ts'
import type { Simulation } from '../walk/simulation.ts'

/**
 * Learns the sender of an ARP packet as RFC 826 specifies: if the packet targets the router (`isForRouter`), or
 * if any host has a different MAC address for the sender. The second case covers neighbors that move between
 * hosts.
 */
export function noteNeighbor(sim: Simulation, port: VirtualRouterPort, isForRouter: boolean): void {
  const { work } = sim
  const address = ipSrc(work)
  sim.tag(neighborTag(port.id, address))
  sim.see(fields.arpSha)
  const mac = arpSha(work)
  if (port.neighbors.has(address | 0) || hasAddress(port, address)) return
  if ((word(work, arpShaHighWord) & 0x100) !== 0 || mac === 0) return
  const own = port.learned.get(address | 0)?.mac
  const remote = port.remoteNeighbors.get(address | 0)
  // A reply shows that the neighbor is alive, so it refreshes the entry.
  const isReply = arpOp(work) === arpReply
  const isNews =
    own === undefined
      ? isForRouter || (remote !== undefined && remote !== mac)
      : own !== mac || isReply
  if (isNews) sim.effects.push({ kind: 'learnNeighbor', port, address, mac })
}

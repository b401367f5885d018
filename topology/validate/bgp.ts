/** Validation of BGP peers and networks. */
import { canonicalAddress, formatBlock, isRoutableUnicast, parseBlock } from '../cidr.ts'
import { TopologyError } from '../error.ts'
import type { BgpNetwork, BgpPeer } from '../model.ts'
import { routerPortMark } from '../references.ts'
import type { Indexed } from '../store/objects.ts'

/** Checks a peer's address and timers. @throws TopologyError */
export function checkBgpPeer(peer: BgpPeer, outcome: Indexed): void {
  const { id, router, address, holdTime = 180, keepAlive } = peer
  if (!isRoutableUnicast(address))
    throw invalid(
      `bgpPeer ${id}: address: ${address} is not a valid unicast address; use the peer's address in a subnet of a port`,
    )
  if (keepAlive !== undefined && holdTime !== 0 && keepAlive * 3 > holdTime) {
    const most = Math.floor(holdTime / 3)
    throw invalid(
      `bgpPeer ${id}: keepAlive: ${keepAlive} s is more than a third of the hold time; use ${most}`,
    )
  }
  for (const { kind, value } of outcome.holders(routerPortMark(canonicalAddress(address))))
    if (kind === 'port' && value.kind === 'router' && value.router === router)
      throw invalid(
        `bgpPeer ${id}: address: ${address} belongs to the router; use the peer's address`,
      )
}

/** @throws TopologyError if the prefix has host bits */
export function checkBgpNetwork({ id, prefix }: BgpNetwork): void {
  const block = parseBlock(prefix)
  if (block === undefined || block.value === block.first) return
  throw invalid(`bgpNetwork ${id}: prefix: ${prefix} has host bits; use ${formatBlock(block)}`)
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}

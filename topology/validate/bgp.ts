/** Validation of BGP peers and networks. */
import { formatCidr, networkOf, parseCidr, parseIp } from '../../packet/address.ts'
import { TopologyError } from '../error.ts'
import type { BgpNetwork, BgpPeer } from '../model.ts'
import { routerPortMark } from '../references.ts'
import type { Indexed } from '../store/objects.ts'

/** Checks a peer's address and timers. @throws TopologyError */
export function checkBgpPeer(peer: BgpPeer, outcome: Indexed): void {
  const { id, router, address, holdTime = 180, keepAlive } = peer
  const first = (parseIp(address) ?? 0) >>> 24
  if (first === 0 || first === 127 || first >= 224)
    throw invalid(
      `bgpPeer ${id}: address: ${address} is not a valid unicast address; use the peer's address`,
    )
  if (keepAlive !== undefined && holdTime !== 0 && keepAlive * 3 > holdTime) {
    const most = Math.floor(holdTime / 3)
    throw invalid(
      `bgpPeer ${id}: keepAlive: ${keepAlive} s is more than a third of the hold time; use ${most}`,
    )
  }
  for (const { kind, value } of outcome.holders(routerPortMark(address)))
    if (kind === 'port' && value.kind === 'router' && value.router === router)
      throw invalid(
        `bgpPeer ${id}: address: ${address} belongs to the router; use the peer's address`,
      )
}

/** @throws TopologyError if the prefix has host bits */
export function checkBgpNetwork({ id, prefix }: BgpNetwork): void {
  const cidr = parseCidr(prefix)
  if (cidr === undefined || cidr.address === networkOf(cidr)) return
  const network = formatCidr({ ...cidr, address: networkOf(cidr) })
  throw invalid(`bgpNetwork ${id}: prefix: ${prefix} has host bits; use ${network}`)
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}

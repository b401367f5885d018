/** The container behind a pool member, and whether the member gets new connections. */
import type { DeadHosts } from './liveness.ts'
import type { Endpoint, PoolMember } from './model.ts'
import { staticEntryMark } from './references.ts'
import { referrers } from './referrers.ts'
import type { Reader } from './store/store.ts'

/** Only an `active` member gets new connections. `failing` is the result of a health monitor. */
export type MemberCondition =
  | 'active'
  | 'drained'
  | 'failing'
  | 'host-down'
  | NonNullable<PoolMember['unready']>

/** Returns the id of the port that has a member's address on a bridge of its router. */
function portOfMember(reader: Reader, member: PoolMember): string | undefined {
  // The last address of a container that has stopped may be another's by now.
  if ((member.endpoint ?? member.container) !== undefined) return member.endpoint
  const balancer = reader.get('balancerPool', member.pool)?.loadBalancer
  const router = reader.get('loadBalancer', balancer)?.router
  for (const { peer } of referrers(reader, 'port', 'router', router)) {
    const end = reader.get('port', peer)
    if (end?.kind !== 'bridge') continue
    for (const { id } of reader.holders(staticEntryMark(end.bridge, member.address))) return id
  }
  return undefined
}

/** Returns the endpoint of a member's container. */
export function endpointOfMember(reader: Reader, member: PoolMember): Endpoint | undefined {
  return reader.get('endpoint', portOfMember(reader, member))
}

/** Returns the host on which a member runs, if that is known. */
export function hostOfMember(reader: Reader, member: PoolMember): string | undefined {
  const port = portOfMember(reader, member)
  return (reader.get('endpoint', port) ?? reader.get('binding', port))?.host
}

/** Returns the condition of a member as one host sees it. */
export function conditionOfMember(
  reader: Reader,
  member: PoolMember,
  isDead: DeadHosts['isDead'],
): MemberCondition {
  const host = hostOfMember(reader, member)
  if (host !== undefined && isDead(host)) return 'host-down'
  if (member.unready !== undefined) return member.unready
  if (member.status === 'inactive') return 'failing'
  return member.adminUp && member.weight > 0 ? 'active' : 'drained'
}

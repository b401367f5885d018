/** The members of a pool as the views show them. */
import { displayName, type Names } from '../names/names.ts'
import { canonicalAddress, isIpv6, isWithin, withPort } from './cidr.ts'
import type { DeadHosts } from './liveness.ts'
import { memberConditionTexts } from './member-text.ts'
import type { PoolMember, Vip } from './model.ts'
import {
  conditionOfMember,
  endpointOfMember,
  hostOfMember,
  type MemberCondition,
} from './pool-member.ts'
import { deviceMark, routerPortMark, staticEntryMark } from './references.ts'
import { marked, referrers } from './referrers.ts'
import type { Reader } from './store/store.ts'

/** An `absent` member still gets connections, but nothing has its address. */
export type ShownCondition = MemberCondition | 'absent'

/** A member that does not serve new connections. */
export interface IdleMember {
  /** Its container, or else its address. */
  readonly name: string
  /** Present in a cluster, if the host is known. */
  readonly host?: string
  readonly condition: Exclude<ShownCondition, 'active'>
}

/** The number of members that a sentence names. */
const namedMax = 4

/** Returns whether a member is only an address in a Docker network of its router, where no port has it. */
export function isAbsent(reader: Reader, member: PoolMember): boolean {
  if ((member.endpoint ?? member.container) !== undefined) return false
  const pool = reader.get('balancerPool', member.pool)
  // Something answers the health checks.
  if (member.status === 'active' && reader.get('healthMonitor', pool?.healthMonitor)?.adminUp)
    return false
  const address = canonicalAddress(member.address)
  const router = reader.get('loadBalancer', pool?.loadBalancer)?.router ?? ''
  const network = marked(reader, 'network', deviceMark('router', router)).find((one) =>
    [...one.subnets, ...one.subnets6].some(({ subnet }) => isWithin(address, subnet)),
  )
  if (network === undefined) return false
  const marks = [staticEntryMark(network.bridge, address), routerPortMark(address)]
  if (marks.some((mark) => [...reader.holders(mark)].length > 0)) return false
  const others = [...reader.list('learnedNeighbor'), ...reader.list('vip')]
  return !others.some((other) => other.address === address)
}

/** Returns the condition of a member. */
export function shownCondition(
  reader: Reader,
  member: PoolMember,
  isDead: DeadHosts['isDead'],
): ShownCondition {
  const condition = conditionOfMember(reader, member, isDead)
  return condition === 'active' && isAbsent(reader, member) ? 'absent' : condition
}

/** Returns the state in the metrics and in `midonet inspect --json`. A member is `down` by an operator's choice. */
export function stateOf({ adminUp }: PoolMember, condition: ShownCondition) {
  if (!adminUp || condition === 'drained') return 'down'
  return condition === 'active' ? 'active' : 'inactive'
}

/** Returns the members that a VIP uses, which are those of its address family. */
export function membersOfVip(reader: Reader, { pool, address }: Vip): readonly PoolMember[] {
  return referrers(reader, 'poolMember', 'balancerPool', pool).filter(
    (member) => isIpv6(member.address) === isIpv6(address),
  )
}

/** Returns the name of a member's container, or else its address. */
export function nameOfMember(reader: Reader, member: PoolMember, names: Names): string {
  const { address, port, container } = member
  const endpoint = endpointOfMember(reader, member)
  if (endpoint !== undefined) return displayName(endpoint.id, names)
  return container ?? (port === 0 ? address : withPort(address, port))
}

/** Returns those of some members that do not serve new connections. */
export function findIdleMembers(
  reader: Reader,
  members: readonly PoolMember[],
  names: Names,
  isDead: DeadHosts['isDead'],
): readonly IdleMember[] {
  const isCluster = reader.list('host').length > 1
  return members.flatMap((member) => {
    const condition = shownCondition(reader, member, isDead)
    if (condition === 'active') return []
    const host = isCluster && reader.get('host', hostOfMember(reader, member))?.name
    return { name: nameOfMember(reader, member, names), ...(host && { host }), condition }
  })
}

/** Names the first of some members with their conditions. */
export function idleMembersText(members: readonly IdleMember[]): string {
  const named = members
    .slice(0, namedMax)
    .map(
      ({ name, host, condition }) =>
        `${name}${host === undefined ? '' : ` on ${host}`} (${memberConditionTexts[condition]})`,
    )
  const more = members.length - named.length
  return `${named.join(', ')}${more > 0 ? ` and ${more} more` : ''}`
}

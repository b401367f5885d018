/**
 * Recognition of the changes that the agents make as a consequence of another change. One container start writes a
 * dozen objects, but is one event.
 */

import { isDeepStrictEqual } from 'node:util'
import { holdChains, isOfSecurityGroup, isOfService, ownerIdOf } from '../../topology/generated.ts'
import { isolationChain } from '../../topology/icc.ts'
import type { Kind, PoolMember } from '../../topology/model.ts'
import { isOfPolicy } from '../../topology/policy/ids.ts'
import { isEphemeral } from '../../topology/schema/host.ts'
import { isOfServicePort } from '../../topology/service-port.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { tenantLink } from '../../topology/uplink.ts'

/** The kinds that only hold the agents' bookkeeping. */
const internalKinds: ReadonlySet<Kind> = new Set([
  ...(['pool', 'poolClaim', 'address', 'dockerName', 'uplink', 'removedHost'] as const),
  ...(['hostKey', 'natShare', 'recovery', 'neutron', 'vtepPort'] as const),
])

/** Returns whether changes to a kind can be events. */
export function isReported(kind: Kind): boolean {
  return !internalKinds.has(kind) && (kind === 'hostAlive' || !isEphemeral(kind))
}

/** Returns whether a member has only followed its container. The result of a health check is an event. */
function followsContainer(before: PoolMember | undefined, value: PoolMember | undefined): boolean {
  const { container, copyOf } = value ?? before ?? {}
  if (before === undefined || value === undefined) return copyOf !== undefined
  if (copyOf !== undefined) return before.status === value.status
  const followed = { address: 0, endpoint: 0, unready: 0, project: 0 }
  return !!container && isDeepStrictEqual({ ...before, ...followed }, { ...value, ...followed })
}

/** Returns the changes of a committed batch that a user has made or would ask about. */
export function withoutGenerated(reader: Reader, all: readonly Change[]): readonly Change[] {
  const changed = (kind: Kind) =>
    new Set(all.flatMap((change) => (change.kind === kind ? change.id : [])))
  const changes = all.filter(({ kind }) => isReported(kind))
  if (changes.length === 0) return changes
  const endpoints = changed('endpoint')
  const networks = changed('network')
  const uplinks = changed('uplink')
  const chains = changed('chain')
  const isolationChains = all.flatMap(({ kind, before, value }) =>
    kind === 'network' ? isolationChain((value ?? before)?.bridge ?? '') : [],
  )
  let tenantLinks: ReadonlySet<string> | undefined
  const isLink = (id: string) => {
    if (id.length !== 32) return false
    if (uplinks.has(id) || reader.get('uplink', id) !== undefined) return true
    const routers = () => [
      ...changed('router'),
      ...reader.list('router').map((router) => router.id),
    ]
    tenantLinks ??= new Set(routers().map((router) => tenantLink(router).id))
    return tenantLinks.has(id)
  }
  const isGenerated = ({ kind, id, before, value }: Change): boolean => {
    // The change of a stored list is one event, whatever the number of its containers.
    if (kind === 'endpoint' && value?.writtenPolicy !== undefined)
      return isDeepStrictEqual({ ...before, policy: 0 }, { ...value, policy: 0 })
    if (kind === 'endpoint' || kind === 'network') return false
    // Deltas are deleted when they are merged into their group.
    if (kind === 'groupedAddress' && value === undefined) return true
    if (isOfPolicy(id) || (kind === 'groupedAddress' && isOfPolicy(value?.group ?? ''))) return true
    if (isOfServicePort(id) || isOfService(id)) return true
    if (kind === 'poolMember') return followsContainer(before, value)
    if (isOfSecurityGroup(id)) return endpoints.size > 0
    if (isolationChains.some((chain) => id.startsWith(chain))) return true
    const owner = ownerIdOf(id)
    if (owner === undefined) return false
    if (endpoints.has(owner) || networks.has(owner) || isLink(owner)) return true
    if (before !== undefined && value !== undefined)
      return chains.has(holdChains(owner).outboundChain)
    return (reader.get('endpoint', owner) ?? reader.get('network', owner)) !== undefined
  }
  return changes.filter((change) => !isGenerated(change))
}

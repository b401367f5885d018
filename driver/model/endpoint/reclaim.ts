/**
 * Early reclamation of objects that are pending deletion. Docker reuses a subnet, address or port as soon as
 * it considers it free, and the new use takes precedence.
 */

import { canonicalAddress } from '../../../topology/cidr.ts'
import { type AddressRequest, deletePool, requestAddress } from '../../../topology/ipam.ts'
import type { Address, Endpoint, Network } from '../../../topology/model.ts'
import { publisherMark } from '../../../topology/references.ts'
import {
  marked,
  networksOverlapping,
  poolsOverlapping,
  referrers,
} from '../../../topology/referrers.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { addressId } from '../../../topology/validate/pool.ts'
import type { DriverContext } from '../../context.ts'
import type { PendingDeletions, PendingKind } from '../../pending-deletion.ts'
import type { PortRequest } from '../../request.ts'
import { deleteNetwork } from '../network/network.ts'
import { clearAbandonedEndpoints } from './abandoned.ts'
import { publish } from './endpoint.ts'
import { linkOf } from './link-names.ts'

/** Deletes networks that are pending deletion and overlap the new subnets. Returns the links that are now unused. */
export function clearSubnets(
  draft: Draft,
  pending: PendingDeletions,
  plan: Pick<Network, 'id' | 'subnets' | 'subnets6'>,
): readonly string[] {
  if (pending.size === 0) return []
  return [...plan.subnets, ...plan.subnets6]
    .flatMap(({ subnet }) => networksOverlapping(draft, subnet))
    .filter(({ id }) => pending.has('network', id) && id !== plan.id)
    .flatMap(({ id }) => deleteNetwork(draft, id))
}

/** Deletes pools that are pending deletion and overlap a subnet, together with their addresses. */
export function clearPools(draft: Draft, context: ReclaimContext, subnet: string): void {
  if (context.pending.size === 0) return
  for (const pool of poolsOverlapping(draft, subnet))
    if (isPending(context, 'pool', pool.id)) deletePool(draft, pool.id)
}

/** Allocates an address. An address pending deletion is used only if it is requested or no other is free. */
export function takeAddress(
  draft: Draft,
  context: ReclaimContext,
  pool: string,
  request: AddressRequest,
): string {
  const held =
    context.pending.size === 0
      ? []
      : referrers(draft, 'address', 'pool', pool).filter((reserved) =>
          isPending(context, 'address', reserved.id),
        )
  const wanted = request.address && addressId(pool, canonicalAddress(request.address))
  if (wanted !== undefined && held.some(({ id }) => id === wanted)) draft.delete('address', wanted)
  try {
    return requestAddress(draft, pool, request)
  } catch (error) {
    if (wanted !== undefined || held.length === 0) throw error
    return takeHeld(draft, pool, request, held)
  }
}

/** Reallocates the first suitable address that is pending deletion, and leaves the rest. @throws TopologyError */
function takeHeld(
  draft: Draft,
  pool: string,
  request: AddressRequest,
  held: readonly Address[],
): string {
  let failure: unknown
  for (const reserved of held) {
    draft.delete('address', reserved.id)
    try {
      return requestAddress(draft, pool, request)
    } catch (error) {
      draft.put('address', reserved)
      failure = error
    }
  }
  throw failure
}

/** Returns whether an object is still pending deletion. An object that was just reallocated has the same id. */
function isPending({ pending, recent }: ReclaimContext, kind: PendingKind, id: string): boolean {
  return pending.has(kind, id) && !recent.has(id)
}

type ReclaimContext = Pick<DriverContext, 'pending' | 'recent'>

/**
 * Returns whether an endpoint of this host is pending deletion or has no container. Docker does not release the
 * endpoints of the containers that it kills when it starts.
 */
export function isStale(context: DriverContext, endpoint: Endpoint): boolean {
  const { store, pending, links, recent } = context
  const { id, cni } = endpoint
  if (pending.has('endpoint', id) || context.hasRemovedSandbox(endpoint)) return true
  const link = links.find(linkOf(store, endpoint))
  // Docker publishes the ports of a starting container before it moves the peer.
  return cni === undefined && (link === undefined || (!link.peerElsewhere && !recent.has(id)))
}

/** Removes the port mappings of abandoned endpoints, and of the stale ones that have a requested port. */
export async function clearPorts(
  context: DriverContext,
  wanted: readonly PortRequest[],
): Promise<void> {
  const { store, host } = context
  await clearAbandonedEndpoints(context)
  const isWanted = ({ publications }: Endpoint) =>
    publications.some(({ protocol, hostPort }) =>
      wanted.some(
        (request) =>
          request.protocol === protocol &&
          request.hostPort <= hostPort &&
          hostPort <= request.hostPortEnd,
      ),
    )
  const conflicting = marked(store, 'endpoint', publisherMark(host)).filter(
    (endpoint) => isWanted(endpoint) && isStale(context, endpoint),
  )
  if (conflicting.length === 0) return
  await store.transact((draft) => {
    for (const { id } of conflicting) publish(draft, id, [])
  })
}

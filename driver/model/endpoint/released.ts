/**
 * Addresses that Docker has released although their endpoints still exist, because the agent or the store was away for
 * the preceding DeleteEndpoint. The endpoint's own host replaces it when it reuses the address. Another host cannot
 * know that the endpoint is stale, so it must leave the address alone until the reconciler has removed the endpoint.
 */
import { hostCidr } from '../../../topology/cidr.ts'
import type { AddressRequest } from '../../../topology/ipam.ts'
import type { Pool } from '../../../topology/model.ts'
import { staticEntryMark } from '../../../topology/references.ts'
import { networksOverlapping } from '../../../topology/referrers.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { addressId } from '../../../topology/validate/pool.ts'
import type { DriverContext } from '../../context.ts'
import { isAllocatedHere } from './endpoint.ts'
import { takeAddress } from './reclaim.ts'

/** Allocates an address. Unless the request names one, it skips those that an endpoint of another host still has. */
export function takeUnusedAddress(
  draft: Draft,
  context: DriverContext,
  pool: Pool,
  request: AddressRequest,
): string {
  const skipped: string[] = []
  let address = takeAddress(draft, context, pool.id, request)
  while (request.address === undefined && isUsedElsewhere(draft, context.host, address)) {
    skipped.push(address)
    address = takeAddress(draft, context, pool.id, request)
  }
  for (const one of skipped) draft.delete('address', addressId(pool.id, one))
  return address
}

/** An endpoint whose address is still allocated to its host has it from a pool of another address space. */
function isUsedElsewhere(draft: Draft, host: string, address: string): boolean {
  return networksOverlapping(draft, hostCidr(address))
    .filter((network) => network.host === host && network.swarm !== true)
    .flatMap(({ bridge }) => [...draft.holders(staticEntryMark(bridge, address))])
    .flatMap(({ kind, id }) => (kind === 'port' && draft.get('endpoint', id)) || [])
    .some((endpoint) => endpoint.host !== host && !isAllocatedHere(draft, endpoint))
}

/**
 * Addresses that Docker has released although their endpoints still exist, because the agent or the store was away for
 * the preceding DeleteEndpoint. The endpoint's own host replaces it when it reuses the address. Another host cannot
 * know that the endpoint is stale, so it must leave the address alone until the reconciler has removed the endpoint.
 *
 * A host whose agent has just died still counts as up. Its flows would give the next owner of an address the access of
 * the last one, so a released address rests until that host's lease has expired.
 */
import type { Scope } from '../../../runtime/scope.ts'
import { hostCidr } from '../../../topology/cidr.ts'
import type { AddressRequest } from '../../../topology/ipam.ts'
import type { Pool } from '../../../topology/model.ts'
import { staticEntryMark } from '../../../topology/references.ts'
import { networksOverlapping } from '../../../topology/referrers.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { addressId } from '../../../topology/validate/pool.ts'
import type { DriverContext, DriverState } from '../../context.ts'
import { isAllocatedHere } from './endpoint.ts'
import { takeAddress } from './reclaim.ts'

/** The time for which a released address rests. It exceeds the lease of a host. */
export const quarantineMs = 15_000

/** Notes the addresses that are released while the store has other hosts. */
export function followReleases(scope: Scope, { store, host, released }: DriverState): void {
  scope.watch({
    name: 'released-addresses',
    source: store,
    resync: () => undefined,
    handle({ changes }) {
      const gone = changes.filter(({ kind, value }) => kind === 'address' && value === undefined)
      if (gone.length > 0 && store.list('host').some(({ id }) => id !== host))
        for (const { id } of gone) released.touch(id)
    },
  })
}

/**
 * Allocates an address. Unless the request names one, it skips those that an endpoint of another host still has, and
 * those that rest, as long as there are others.
 */
export function takeUnusedAddress(
  draft: Draft,
  context: DriverContext,
  pool: Pool,
  request: AddressRequest,
): string {
  if (request.address !== undefined) return takeAddress(draft, context, pool.id, request)
  const skipped: string[] = []
  const resting: string[] = []
  let address: string | undefined
  while (address === undefined)
    try {
      const next = takeAddress(draft, context, pool.id, request)
      if (isUsedElsewhere(draft, context.host, next)) skipped.push(next)
      else if (!request.gateway && context.released.has(addressId(pool.id, next)))
        resting.push(next)
      else address = next
    } catch (error) {
      address = resting.shift()
      if (address === undefined) throw error
    }
  for (const unused of [...skipped, ...resting]) draft.delete('address', addressId(pool.id, unused))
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

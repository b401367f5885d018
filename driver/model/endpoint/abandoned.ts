/**
 * Removal of the endpoints and addresses that Docker has not released, because a power loss erased its record of them,
 * the agent missed its calls, or it has killed their containers at its own start. Docker starts each container with a
 * restart policy only once, and before it answers the reconciler, so these objects must make way immediately.
 */

import { hostCidr } from '../../../topology/cidr.ts'
import { addressesOfEndpoint } from '../../../topology/endpoint.ts'
import { staticEntryMark } from '../../../topology/references.ts'
import { networksOverlapping, poolsOverlapping, referrers } from '../../../topology/referrers.ts'
import type { Draft } from '../../../topology/store/store.ts'
import { addressId } from '../../../topology/validate/pool.ts'
import type { DriverContext } from '../../context.ts'
import { releaseEndpoint } from '../network/network.ts'
import { linkOf } from './link-names.ts'

/** Deletes the Docker endpoints of this host that have no container, with their addresses and published ports. */
export async function clearAbandonedEndpoints(context: DriverContext): Promise<void> {
  const { store, links, host, recent } = context
  if (!context.isDockerStarting()) return
  const abandoned = referrers(store, 'endpoint', 'host', host).filter(
    (endpoint) =>
      endpoint.cni === undefined &&
      !recent.has(endpoint.id) &&
      (links.find(linkOf(store, endpoint)) === undefined || context.hasRemovedSandbox(endpoint)),
  )
  if (abandoned.length === 0) return
  for (const link of abandoned.map((endpoint) => linkOf(store, endpoint)))
    if (links.find(link) !== undefined) links.remove(link)
  const { value: removed } = await store.transact((draft) => {
    const existing = abandoned.filter(({ id }) => draft.get('endpoint', id) !== undefined)
    for (const { id } of existing) releaseEndpoint(draft, id)
    for (const address of existing.flatMap(addressesOfEndpoint))
      for (const pool of poolsOverlapping(draft, hostCidr(address)))
        clearAbandonedAddress(draft, context, pool.id, address)
    return existing
  })
  for (const { id } of removed)
    context.report(
      `endpoint ${id.slice(0, 12)}: its container did not survive the restart of Docker or the host; removed`,
    )
}

/**
 * Releases an address of this host that no endpoint has. An auxiliary address looks the same, so the caller must know
 * that the address is meant for a container.
 */
export function clearAbandonedAddress(
  draft: Draft,
  { host, recent, isDockerStarting }: DriverContext,
  pool: string,
  text: string,
): void {
  const found = isDockerStarting() ? draft.get('address', addressId(pool, text)) : undefined
  if (found?.host !== host || found.gateway || recent.has(found.id)) return
  // The containers of another driver's network have no endpoints in the store.
  const networks = networksOverlapping(draft, hostCidr(found.address)).filter(
    (network) => network.swarm !== true && (network.host ?? host) === host,
  )
  const isUsed = networks.some(({ bridge }) =>
    draft.isClaimed(staticEntryMark(bridge, found.address)),
  )
  if (networks.length > 0 && !isUsed) draft.delete('address', found.id)
}

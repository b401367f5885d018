/**
 * Hairpin NAT: the client subnets that the host must masquerade, because the router would otherwise send
 * replies directly and bypass the host. Replies to clients behind another uplink follow the path of the
 * request (simulator/return-path.ts).
 */

import { cidrsOverlap, hostCidr, subnetOf } from '../../topology/cidr.ts'
import type { Uplink } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import type { RoutedAddresses } from './egress.ts'
import { servedNetworks } from './link.ts'

/**
 * Returns the sorted client subnets that need hairpin NAT. `routed` has the routed addresses of all local
 * uplinks.
 */
export function hairpinClients(
  reader: Reader,
  { router }: Uplink,
  routed: readonly RoutedAddresses[],
): readonly string[] {
  const uplinks = new Set(reader.list('uplink').map(({ id }) => id))
  const linked = reader.list('port').flatMap((port) => {
    if (port.kind !== 'router' || port.router !== router || uplinks.has(port.id)) return []
    return [...port.addresses, ...(port.addresses6 ?? [])].map(subnetOf)
  })
  return [...new Set([...linked, ...inTenantSubnets(reader, router, routed)])].sort()
}

/**
 * Returns the routed ranges that overlap a tenant subnet behind this provider router. A server of that tenant
 * would treat a client in such a range as on-link.
 */
function inTenantSubnets(
  reader: Reader,
  router: string,
  routed: readonly RoutedAddresses[],
): readonly string[] {
  const tenantSubnets = servedNetworks(reader, router)
    .filter((network) => network.router !== router)
    .flatMap(({ subnets }) => subnets.map(({ subnet }) => subnet))
  if (tenantSubnets.length === 0) return []
  const distinct = [...new Set(tenantSubnets)]
  return routed
    .flatMap(({ subnets, overrides }) => [
      ...subnets,
      ...overrides.filter(({ mode }) => mode === 'routed').map(({ address }) => hostCidr(address)),
    ])
    .filter((client) => distinct.some((subnet) => cidrsOverlap(client, subnet)))
}

/**
 * Hairpin NAT: the client subnets that the host must masquerade, because the router would otherwise send
 * replies directly and bypass the host. Replies to clients behind another uplink follow the path of the
 * request (simulator/return-path.ts).
 */

import { cidrsOverlap, hostCidr, subnetOf } from '../../topology/cidr.ts'
import type { Uplink } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { uplinksSharingLink } from './addressing.ts'
import { currentModes } from './egress.ts'
import { servedNetworks, uplinkOn } from './link.ts'
import { routersOverlapping } from './routed-subnet.ts'

/** Returns the sorted client subnets that need hairpin NAT. */
export function hairpinClients(reader: Reader, uplink: Uplink): readonly string[] {
  // The router takes a client with the link address of one of its remote uplinks for that uplink.
  const hasLocalTwin = (other: Uplink) =>
    uplinksSharingLink(reader, other).some(({ host }) => host === uplink.host)
  const linked = referrers(reader, 'port', 'router', uplink.router).flatMap((port) => {
    const other = reader.get('uplink', port.id)
    if (port.kind !== 'router' || (other !== undefined && !hasLocalTwin(other))) return []
    return [...port.addresses, ...(port.addresses6 ?? [])].map(subnetOf)
  })
  return [...new Set([...linked, ...inTenantSubnets(reader, uplink)])].sort()
}

/**
 * Returns the routed ranges that overlap a tenant subnet behind this provider router. A server of that tenant
 * would treat a client in such a range as on-link.
 */
function inTenantSubnets(reader: Reader, { router, host }: Uplink): readonly string[] {
  const tenantSubnets = servedNetworks(reader, router)
    .filter((network) => network.router !== router)
    .flatMap(({ subnets }) => subnets.map(({ subnet }) => subnet))
  const distinct = [...new Set(tenantSubnets)]
  return [...routersOverlapping(reader, distinct)]
    .flatMap((other) => uplinkOn(reader, host, other) ?? [])
    .flatMap((uplink) => currentModes(reader, uplink) ?? [])
    .flatMap(({ subnets, overrides }) => [
      ...subnets,
      ...overrides.filter(({ mode }) => mode === 'routed').map(({ address }) => hostCidr(address)),
    ])
    .filter((client) => distinct.some((subnet) => cidrsOverlap(client, subnet)))
}

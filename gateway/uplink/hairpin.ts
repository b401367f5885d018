/**
 * Hairpin NAT: the client subnets that the host must masquerade, because the router or the container would
 * otherwise send replies directly and bypass the host. Replies to clients behind another uplink follow the
 * path of the request (simulator/router/return-path.ts).
 */

import { addressOf, cidrsOverlap, hostCidr, subnetOf } from '../../topology/cidr.ts'
import type { Uplink } from '../../topology/model.ts'
import { referrers, siblingsOf } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { uplinksSharingLink } from './addressing.ts'
import { currentModes, type RoutedAddresses } from './egress.ts'
import { endpointsIn, routerAddressOf, servedNetworks, subnetsOf, uplinkOn } from './link.ts'
import { isRouted, routersOverlapping } from './routed-subnet.ts'
import { link6Of } from './uplink6.ts'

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

/** The clients that one container behind an uplink would reply to through another of its interfaces. */
export interface DirectClients {
  readonly subnet: string
  /** The address to which the host forwards the container's published ports. */
  readonly target: string
}

/** Returns the subnets of the other interfaces of the local containers that publish ports through an uplink. */
export function directClients(
  reader: Reader,
  uplink: Uplink,
  routed: RoutedAddresses,
): readonly DirectClients[] {
  const found = new Map<string, DirectClients>()
  for (const endpoint of endpointsIn(reader, servedNetworks(reader, uplink.router), uplink.host)) {
    if (endpoint.publications.length === 0) continue
    for (const sibling of siblingsOf(reader, endpoint))
      for (const field of ['address', 'address6'] as const) {
        const own = endpoint[field]
        const other = sibling[field]
        if (own === undefined || other === undefined) continue
        const link = field === 'address' ? routerAddressOf(uplink) : link6Of(reader, uplink)?.inside
        const target = isRouted(reader, routed, endpoint.id, addressOf(own)) ? addressOf(own) : link
        const subnet = subnetOf(other)
        if (target !== undefined) found.set(`${subnet} ${target}`, { subnet, target })
      }
  }
  return [...found.values()]
}

/**
 * Returns the routed ranges that overlap a tenant subnet behind this provider router. A server of that tenant
 * would treat a client in such a range as on-link.
 */
function inTenantSubnets(reader: Reader, { router, host }: Uplink): readonly string[] {
  const tenantSubnets = servedNetworks(reader, router)
    .filter((network) => network.router !== router)
    .flatMap(subnetsOf)
  const distinct = [...new Set(tenantSubnets)]
  return [...routersOverlapping(reader, distinct)]
    .flatMap((other) => uplinkOn(reader, host, other) ?? [])
    .flatMap((uplink) => currentModes(uplink) ?? [])
    .flatMap(({ subnets, overrides }) => [
      ...subnets,
      ...overrides.filter(({ mode }) => mode === 'routed').map(({ address }) => hostCidr(address)),
    ])
    .filter((client) => distinct.some((subnet) => cidrsOverlap(client, subnet)))
}

/** The ports of an endpoint as Docker reports them for its bridge driver: one binding for each host address. */
import type { Endpoint, PortMapping } from '../../topology/model.ts'
import { scopeOf } from '../../topology/published.ts'
import type { Reader } from '../../topology/store/store.ts'
import { familiesOf } from './port-mapping.ts'

/** Returns the host addresses of a mapping. The wildcards are `0.0.0.0` and `::`, and each covers one family. */
export function hostAddressesOf({ hostAddress }: PortMapping, hasIpv6: boolean): readonly string[] {
  const { ipv4, ipv6, address } = scopeOf(hostAddress)
  if (address !== undefined) return [address]
  return [...(ipv4 ? ['0.0.0.0'] : []), ...(ipv6 && (hasIpv6 || !ipv4) ? ['::'] : [])]
}

/** Returns an endpoint's mappings, with one entry for each of their host addresses. */
export function portBindingsOf(reader: Reader, endpoint: Endpoint): readonly PortMapping[] {
  return endpoint.publications.flatMap((mapping) =>
    hostAddressesOf(mapping, familiesOf(reader, endpoint, mapping).ipv6).map((hostAddress) => ({
      ...mapping,
      hostAddress,
    })),
  )
}

/**
 * Returns whether the driver reports the ports of an endpoint. The bridge driver reports none on an internal
 * network, and Docker itself reports the ports on its gateway bridge.
 */
export function reportsPorts(reader: Reader, endpoint: Endpoint): boolean {
  const network = reader.get('network', endpoint.network)
  return network?.gatewayMode === 'virtual' && !network.internal
}

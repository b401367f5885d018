/** The ports of an endpoint as Docker reports them for its bridge driver: one binding for each host address. */
import type { Endpoint, PortMapping } from '../../../topology/model.ts'
import { isServed, judgeProxied } from '../../../topology/port-proxy.ts'
import { everyAddress, everyIpv6, scopeOf } from '../../../topology/published.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { familiesOf } from './port-mapping.ts'

/** Returns an endpoint's mappings, one for each host address. The wildcards `0.0.0.0` and `::` cover one family. */
export function portBindingsOf(reader: Reader, endpoint: Endpoint): readonly PortMapping[] {
  return endpoint.publications.flatMap((mapping) => {
    const { ipv4, ipv6, address } = scopeOf(mapping.hostAddress)
    if (address !== undefined) return mapping
    // The agent holds no socket for the ports of a CNI runtime.
    const hasProxy = mapping.protocol === 'tcp' && endpoint.cni === undefined
    const servesIpv6 =
      familiesOf(reader, endpoint, mapping).ipv6 ||
      (hasProxy && isServed(judgeProxied(reader, endpoint, mapping.port)))
    const wildcards = [
      ...(ipv4 ? [everyAddress] : []),
      ...(ipv6 && (servesIpv6 || !ipv4) ? [everyIpv6] : []),
    ]
    return wildcards.map((hostAddress) => ({ ...mapping, hostAddress }))
  })
}

/**
 * Returns whether the driver reports the ports of an endpoint. The bridge driver reports none on an internal
 * network, and Docker itself reports the ports on its gateway bridge.
 */
export function reportsPorts(reader: Reader, endpoint: Endpoint): boolean {
  const network = reader.get('network', endpoint.network)
  return network?.gatewayMode === 'virtual' && !network.internal
}

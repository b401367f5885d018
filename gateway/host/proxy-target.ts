/**
 * The targets of the agent's TCP proxy (driver/port-proxy/). It serves the IPv6 connections to a published port
 * that the kernel cannot forward: those to ::1, and those for a container without IPv6.
 */

import { isIpv6 } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { ProxyTarget } from '../../topology/port-proxy.ts'
import { everyAddress, hostAddressesOverlap, loopback6 } from '../../topology/published.ts'
import type { Reader } from '../../topology/store/store.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import type { DesiredState } from './desired.ts'

/** External clients cause the lookups, so their cost must not grow with the number of published ports. */
const byPort = cachedByIdentity((mappings: DesiredState['portMappings']) =>
  groupBy(mappings, ({ protocol, hostPort }) => `${protocol} ${hostPort}`),
)

/** Returns the target for a TCP connection to an address of the host, or undefined if the proxy has none. */
export function proxyTarget(
  reader: Reader,
  { portMappings }: DesiredState,
  address: string,
  hostPort: number,
): ProxyTarget | undefined {
  if (!isIpv6(address)) return undefined
  const mappings = (byPort(portMappings).get(`tcp ${hostPort}`) ?? []).filter(
    ({ hostAddress = everyAddress }) => hostAddressesOverlap(hostAddress, address),
  )
  const [first] = mappings
  const endpoint = reader.get('endpoint', first?.endpoint)
  // The agent holds no socket for the ports of a CNI runtime or of a Swarm service.
  if (first === undefined || endpoint === undefined || endpoint.cni !== undefined) return undefined
  const isForwarded = mappings.some(({ address6 }) => address6 !== undefined)
  if (isForwarded && address !== loopback6) return undefined
  const host = first.address ?? first.proxyAddress ?? first.address6
  const published = endpoint.publications.find(
    (mapping) =>
      mapping.protocol === 'tcp' &&
      mapping.hostPort === hostPort &&
      hostAddressesOverlap(mapping.hostAddress, address),
  )
  if (host === undefined || published === undefined) return undefined
  return { host, port: first.port, endpoint: endpoint.id, containerPort: published.port }
}

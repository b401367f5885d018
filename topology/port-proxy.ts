/** The endpoints for which the agent proxies the TCP connections of IPv6 clients (driver/host-ports.ts). */
import type { Endpoint } from './model.ts'
import type { Reader } from './store/store.ts'

/**
 * Returns whether the proxy serves clients other than ::1 for an endpoint. It does not if a chain may filter the
 * traffic: the rules would see the host as the source, and would grant every client what they grant the host.
 */
export function isProxyOpen(reader: Reader, { id, network, cni }: Endpoint): boolean {
  // The agent holds no socket for the ports of a CNI runtime.
  if (cni !== undefined) return false
  const { bridge, router, provider, routerPort } = reader.get('network', network) ?? {}
  const gateway = reader.get('port', routerPort)
  return [
    reader.get('port', id),
    reader.get('bridge', bridge),
    reader.get('port', gateway?.peer),
    gateway,
    reader.get('router', router),
    reader.get('router', provider),
  ].every((device) => (device?.inboundChain ?? device?.outboundChain) === undefined)
}

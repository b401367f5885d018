/** The ports in the response to EndpointOperInfo. Docker does not yet read them from a remote driver. */
import { cachedByIdentity } from '../../text/cache.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { Store } from '../../topology/store/store.ts'
import { portBindingsOf, reportsPorts } from '../model/ports/port-binding.ts'
import { readExposedPorts } from '../request.ts'

/**
 * The exposed ports by endpoint id. They are not stored, because they do not affect traffic and Docker requests
 * them while it attaches the container. An endpoint that precedes the agent's start reports none.
 */
const exposedPortsOf = cachedByIdentity((store: Store) => {
  const known = new Map<string, readonly object[]>()
  store.watch(({ changes }) => {
    for (const { kind, id, value } of changes)
      if (kind === 'endpoint' && value === undefined) known.delete(id)
  })
  return known
})

/** Records the exposed ports in the options of CreateEndpoint. They are discarded with the endpoint. */
export function rememberExposedPorts(
  store: Store,
  endpoint: Endpoint,
  options: Readonly<Record<string, unknown>>,
): void {
  const ports = readExposedPorts(options)
  if (ports.length === 0 || !reportsPorts(store, endpoint)) return
  if (store.get('endpoint', endpoint.id) !== undefined)
    exposedPortsOf(store).set(endpoint.id, ports)
}

/** Returns the exposed and published ports of an endpoint in the format of the bridge driver. */
export function describePorts(store: Store, endpoint: Endpoint): object {
  const exposed = exposedPortsOf(store).get(endpoint.id)
  const { address, address6 } = endpoint
  const portMap = portBindingsOf(store, endpoint).map(
    ({ protocol, hostAddress, hostPort, port }) => ({
      Proto: { tcp: 6, udp: 17, sctp: 132 }[protocol],
      IP: (hostAddress.includes(':') ? (address6 ?? address) : address)?.split('/')[0] ?? '',
      Port: port,
      HostIP: hostAddress,
      HostPort: hostPort,
      HostPortEnd: hostPort,
    }),
  )
  return {
    ...(exposed !== undefined && { 'com.docker.network.endpoint.exposedports': exposed }),
    ...(portMap.length > 0 && { 'com.docker.network.portmap': portMap }),
  }
}

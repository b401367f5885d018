/** The ports in the response to EndpointOperInfo. Docker does not yet read them from a remote driver. */
import { idle } from '../../runtime/loop.ts'
import type { Scope } from '../../runtime/scope.ts'
import { onStore } from '../../runtime/trigger.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { DriverState } from '../context.ts'
import { portBindingsOf, reportsPorts } from '../model/ports/port-binding.ts'
import { readExposedPorts } from '../request.ts'

/**
 * Discards the exposed ports of deleted endpoints. They are not stored, because they do not affect traffic and Docker
 * requests them while it attaches the container. An endpoint that precedes the agent's start reports none.
 */
export function followExposedPorts(scope: Scope, { store, exposedPorts }: DriverState): void {
  scope.loop({
    name: 'exposed-ports',
    firstMs: idle,
    triggers: [onStore(store, ({ id, value }) => value === undefined && exposedPorts.has(id))],
    pass() {
      for (const id of exposedPorts.keys())
        if (store.get('endpoint', id) === undefined) exposedPorts.delete(id)
    },
  })
}

/** Records the exposed ports in the options of CreateEndpoint. They are discarded with the endpoint. */
export function rememberExposedPorts(
  { store, exposedPorts }: DriverState,
  endpoint: Endpoint,
  options: Readonly<Record<string, unknown>>,
): void {
  const ports = readExposedPorts(options)
  if (ports.length === 0 || !reportsPorts(store, endpoint)) return
  if (store.get('endpoint', endpoint.id) !== undefined) exposedPorts.set(endpoint.id, ports)
}

/** Returns the exposed and published ports of an endpoint in the format of the bridge driver. */
export function describePorts({ store, exposedPorts }: DriverState, endpoint: Endpoint): object {
  const exposed = exposedPorts.get(endpoint.id)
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

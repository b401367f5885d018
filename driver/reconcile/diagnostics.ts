/**
 * Detection of networks and containers on this host that have lost connectivity because an operator disabled
 * or deleted a part of their topology. Docker still shows them as healthy.
 */
import { type Names, replaceKnownIds } from '../../names/names.ts'
import type { Problem } from '../../problems/index.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'

/** Returns a problem for each disconnected network and container. An id without a name stays complete. */
export function findDisconnected(reader: Reader, host: string, names: Names): readonly Problem[] {
  const endpoints = referrers(reader, 'endpoint', 'host', host)
  const used = new Set(endpoints.map(({ network }) => network))
  const networks = reader.list('network').filter(({ id }) => used.has(id))
  const nameOf = (id: string) => replaceKnownIds(id, names)
  return [
    ...networks.flatMap((network) => networkProblem(reader, network, nameOf) ?? []),
    ...endpoints.flatMap((endpoint) => endpointProblem(reader, endpoint, nameOf) ?? []),
  ]
}

type NameOf = (id: string) => string

function networkProblem(
  reader: Reader,
  { id, bridge, router = '', routerPort = '' }: Network,
  nameOf: NameOf,
): Problem | undefined {
  const network = nameOf(id)
  if (reader.get('bridge', bridge)?.adminUp === false)
    return { code: 'bridge-down', network, bridge: nameOf(bridge) }
  if (reader.get('router', router)?.adminUp === false)
    return { code: 'router-down', network, router: nameOf(router) }
  if (routerPort === '') return undefined
  const peer = reader.get('port', reader.get('port', routerPort)?.peer)
  if (peer === undefined) return { code: 'router-link-missing', network }
  const down = [routerPort, peer.id].find((port) => reader.get('port', port)?.adminUp === false)
  return down === undefined ? undefined : { code: 'router-link-down', network, port: nameOf(down) }
}

function endpointProblem(
  reader: Reader,
  { id, interface: link }: Endpoint,
  nameOf: NameOf,
): Problem | undefined {
  const port = reader.get('port', id)
  const isBound = link === undefined || reader.get('binding', id) !== undefined
  if (port === undefined || !isBound)
    return { code: 'container-port-missing', container: nameOf(id) }
  return port.adminUp ? undefined : { code: 'container-port-down', container: nameOf(id) }
}

/**
 * What somebody has turned off in the topology, or taken apart, of networks and containers of this host: they
 * are there as ever, and reach nobody.
 */
import type { Endpoint, Network } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'

/** A sentence for each; ids stand where names belong. */
export function findCutOff(reader: Reader, host: string): readonly string[] {
  const endpoints = reader.list('endpoint').filter((endpoint) => endpoint.host === host)
  const used = new Set(endpoints.map(({ network }) => network))
  const networks = reader.list('network').filter(({ id }) => used.has(id))
  return [
    ...networks.flatMap((network) => networkProblem(reader, network) ?? []),
    ...endpoints.flatMap((endpoint) => endpointProblem(reader, endpoint) ?? []),
  ]
}

function networkProblem(reader: Reader, network: Network): string | undefined {
  const { id, bridge, router = '', routerPort = '' } = network
  if (reader.get('bridge', bridge)?.adminUp === false)
    return `network ${id}: its bridge is down, so nobody on it reaches anybody; ${up(`bridge ${bridge}`)}`
  if (reader.get('router', router)?.adminUp === false)
    return `network ${id}: its router is down, so it has no way out; ${up(`router ${router}`)}`
  if (routerPort === '') return undefined
  const link = reader.get('port', reader.get('port', routerPort)?.peer ?? '')
  if (link === undefined)
    return `network ${id}: it has lost the link to its router, and with it the way out; create it again`
  const down = [routerPort, link.id].find((port) => reader.get('port', port)?.adminUp === false)
  if (down === undefined) return undefined
  return `network ${id}: the link to its router is down, so it has no way out; ${up(`port ${down}`)}`
}

function endpointProblem(reader: Reader, { id, interface: link }: Endpoint): string | undefined {
  const port = reader.get('port', id)
  const isBound = link === undefined || reader.get('binding', id) !== undefined
  if (port === undefined || !isBound)
    return `container ${id}: it has lost its port, so it reaches nobody; start it again`
  if (port.adminUp) return undefined
  return `container ${id}: its port is down, so it reaches nobody; ${up(`port ${id}`)}`
}

function up(what: string): string {
  return `midonet cli -e '${what} set state up'`
}

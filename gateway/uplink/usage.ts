/**
 * Selection of the routers for which a host builds an uplink: those whose traffic can start or end on that host.
 * Hosts without an uplink of a router neither route its subnets nor store anything for it.
 */
import type { Kind, Network, Port } from '../../topology/model.ts'
import { referenceMark } from '../../topology/references.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { isUplinkRoute } from '../../topology/uplink.ts'
import { attachedNetworks, hostOnlyNetworks, servedNetworks, uplinksOfRouter } from './link.ts'
import { publishedVips } from './port-mapping.ts'
import { uplinkRouters } from './select.ts'

/** Returns whether a host needs an uplink of a router. */
export function isUsedOn(reader: Reader, host: string, router: string): boolean {
  if (hostOnlyNetworks(reader, host, router).length > 0) return true
  const uplinkOf = uplinkRouters(reader)
  const networks = servedNetworks(reader, router).filter(
    (network) => network.provider === router || uplinkOf(network) === router,
  )
  if (networks.length === 0) return false
  if (networks.some((network) => belongsTo(network, host))) return true
  const routers = new Set([router, ...networks.flatMap((network) => network.router ?? [])])
  return (
    [...routers].some((router) => isPresentOn(reader, host, router)) || isKept(reader, host, router)
  )
}

/** Returns whether a host has a network, a container, a bound port or a published VIP of the router itself. */
export function isPresentOn(reader: Reader, host: string, router: string): boolean {
  const networks = attachedNetworks(reader, router)
  return (
    networks.some((network) => belongsTo(network, host)) ||
    publishedVips(reader, router).length > 0 ||
    networks.some(({ id }) => hasEndpointOn(reader, host, id)) ||
    referrers(reader, 'port', 'router', router).some((port) => leadsTo(reader, host, port))
  )
}

/** A network that names no host and is not Swarm's comes from a store that had only one host. */
function belongsTo(network: Network, host: string): boolean {
  return network.host === undefined ? network.swarm !== true : network.host === host
}

function hasEndpointOn(reader: Reader, host: string, network: string): boolean {
  for (const { kind, value } of reader.holders(referenceMark('network', network)))
    if (kind === 'endpoint' && value.host === host) return true
  return false
}

/** Returns whether a router port, or a port of its bridge, is bound to the host. A VTEP may send to any host. */
function leadsTo(reader: Reader, host: string, { id, peer = '' }: Port): boolean {
  const isLocal = (port: string) => reader.get('binding', port)?.host === host
  const other = reader.get('port', peer)
  if (other?.kind !== 'bridge') return isLocal(id) && reader.get('uplink', id) === undefined
  for (const entry of reader.holders(referenceMark('bridge', other.bridge)))
    if (entry.kind === 'vtepBinding' || (entry.kind === 'port' && isLocal(entry.id))) return true
  return false
}

/** The kinds other than routes with which a user can refer to an uplink's port. */
const userKinds: ReadonlySet<Kind> = new Set(['rule', 'mirror', 'traceRequest'])

/** Returns whether the host has an uplink of the router that must stay although nothing local uses it. */
function isKept(reader: Reader, host: string, router: string): boolean {
  const uplinks = uplinksOfRouter(reader, router)
  const own = uplinks.find((uplink) => uplink.host === host)
  if (own === undefined) return false
  // The last uplink of a tenant is the only record that its containers do not start behind the provider.
  const isTenant = attachedNetworks(reader, router).some(({ provider }) => provider !== undefined)
  if (isTenant && uplinks.length === 1) return true
  return hasUserObjects(reader, own.id)
}

/** Returns whether a user's route, rule, mirror or trace request refers to an uplink's port. */
export function hasUserObjects(reader: Reader, port: string): boolean {
  return [...reader.holders(referenceMark('port', port))].some(({ kind, value }) =>
    kind === 'route' ? !isUplinkRoute(value) : userKinds.has(kind),
  )
}

/** Returns the routers that are linked to a bridge. */
export function routersOfBridge(reader: Reader, bridge: string): readonly string[] {
  const routers: string[] = []
  for (const { kind, value } of reader.holders(referenceMark('bridge', bridge))) {
    const peer =
      kind === 'port' && value.peer !== undefined ? reader.get('port', value.peer) : undefined
    if (peer?.kind === 'router') routers.push(peer.router)
  }
  return routers
}

/** Returns the routers that a host may be present on, with their providers. It visits all objects of the host. */
export function nearbyRouters(reader: Reader, host: string): ReadonlySet<string> {
  const ports = referrers(reader, 'binding', 'host', host).flatMap(
    ({ id }) => reader.get('port', id) ?? [],
  )
  const bridges = new Set([
    ...ports.flatMap((port) => (port.kind === 'bridge' ? port.bridge : [])),
    ...reader.list('vtepBinding').map(({ bridge }) => bridge),
  ])
  const routers = new Set([
    ...reader
      .list('network')
      .flatMap((network) => ((network.host ?? host) === host ? (network.router ?? []) : [])),
    ...referrers(reader, 'uplink', 'host', host).map(({ router }) => router),
    ...ports.flatMap((port) => (port.kind === 'router' ? port.router : [])),
    ...[...bridges].flatMap((bridge) => routersOfBridge(reader, bridge)),
    ...reader
      .list('vip')
      .filter(({ published }) => published !== undefined)
      .flatMap(({ loadBalancer }) => reader.get('loadBalancer', loadBalancer)?.router ?? []),
  ])
  const providers = [...routers].flatMap(
    (router) => attachedNetworks(reader, router)[0]?.provider ?? [],
  )
  return new Set([...routers, ...providers])
}

/** Returns the ids of all routers that need an uplink on a host. */
export function routersServed(reader: Reader, host: string): ReadonlySet<string> {
  return new Set(
    [...nearbyRouters(reader, host)].filter((router) => isUsedOn(reader, host, router)),
  )
}

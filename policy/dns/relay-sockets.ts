/**
 * The sockets for queries to a container's own DNS servers. Such a query has the container's address and takes its
 * routes (simulator/service/dns-relay.ts), so it stays in a VPN, and the server's ingress list knows its sender.
 */
import { randomInt } from 'node:crypto'
import type { MonitoredLinks } from '../../datapath/link.ts'
import type { ServiceNamespace } from '../../datapath/linux/service-namespace.ts'
import { addressOf, isIpv6, isWithin } from '../../topology/cidr.ts'
import type { Endpoint } from '../../topology/model.ts'
import { relayPorts } from '../../topology/policy/dns-proxy.ts'
import { siblingsOf } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { hasCode } from '../../values/error.ts'
import type { Transport } from './message.ts'
import type { Server } from './upstream.ts'

/** The random source ports that are tried. A container's queries leave at least a quarter of them free. */
const attempts = 64
/** The size of an IPv6 header and a TCP header. */
const headersSize = 60

/** The container could not send the query, so the host must not send it either. */
class NoRouteError extends Error {
  override readonly name = 'NoRouteError'
  readonly code = 'ENETUNREACH'
}

/** An endpoint that the proxy serves. */
export interface Served {
  readonly namespace: Pick<ServiceNamespace, 'bind' | 'connect'>
  readonly aliases: readonly string[]
  /** The time of its last query, or 0. */
  readonly askedMs: number
}

/** The dependencies of the sockets. */
export interface RelayDependencies {
  readonly store: Reader
  readonly links: Pick<MonitoredLinks, 'addresses' | 'addresses6'>
  readonly served: (endpoint: string) => Served | undefined
  /** Returns the gateways of all networks of an endpoint's container, also those of other drivers. */
  readonly gatewaysOf: (endpoint: string) => readonly string[]
}

/** Returns the descriptor for a query of an endpoint's container, or undefined if the host is to send it. */
export function openRelaySocket(
  dependencies: RelayDependencies,
  id: string,
  server: Server,
  transport: Transport,
): number | undefined {
  const { store, served } = dependencies
  const endpoint = store.get('endpoint', id)
  const all = endpoint === undefined ? [] : [endpoint, ...siblingsOf(store, endpoint)]
  const onLink = all.find(({ address, address6 }) =>
    [address, address6].some((cidr) => cidr !== undefined && isWithin(server.address, cidr)),
  )
  // The host reaches an internal network, or a bridge of Docker's, without a router.
  if (onLink ? !served(onLink.id) : isOnHostBridge(dependencies, id, server)) return undefined
  const source = onLink ?? withDefaultRoute(dependencies, all, server)
  const network = store.get('network', source?.network)
  if (network !== undefined && network.routerPort === undefined) return undefined
  const { namespace, aliases = [] } = (source && served(source.id)) ?? {}
  const address = aliases.find((alias) => isIpv6(alias) === isIpv6(server.address))
  if (network === undefined || namespace === undefined || address === undefined)
    throw new NoRouteError(`the container has no route to ${server.address}`)
  for (let left = attempts; ; left--)
    try {
      const port = randomInt(relayPorts.first, relayPorts.last + 1)
      return transport === 'udp'
        ? namespace.bind(transport, address, port)
        : namespace.connect({ address, port }, server, network.mtu - headersSize)
    } catch (error) {
      if (left === 0 || !hasCode(error, 'EADDRINUSE', 'EADDRNOTAVAIL')) throw error
    }
}

/** A container's queries to the proxy take its default route. Before the first, a guess could leave a VPN. */
function withDefaultRoute(
  { served }: RelayDependencies,
  all: readonly Endpoint[],
  server: Server,
): Endpoint | undefined {
  const askedMsOf = ({ id }: Endpoint) => served(id)?.askedMs ?? 0
  const [last, ...others] = all
    .filter(({ id }) => served(id)?.aliases.some((own) => isIpv6(own) === isIpv6(server.address)))
    .sort((a, b) => askedMsOf(b) - askedMsOf(a))
  return last !== undefined && (others.length === 0 || askedMsOf(last) > 0) ? last : undefined
}

function isOnHostBridge({ links, gatewaysOf }: RelayDependencies, id: string, server: Server) {
  const gateways = gatewaysOf(id)
  return [...links.addresses(), ...links.addresses6()].some(
    ({ cidr }) => gateways.includes(addressOf(cidr)) && isWithin(server.address, cidr),
  )
}

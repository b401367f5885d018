/** The addresses of an uplink, and lookups of the networks, uplinks and routes of one router. */
import { type Cidr, formatIp, networkOf, parseCidr } from '../../packet/address.ts'
import { hostOnlySubnets } from '../../topology/host-access.ts'
import type { Endpoint, Network, Route, Rule, Uplink } from '../../topology/model.ts'
import { referrers } from '../../topology/referrers.ts'
import type { Reader } from '../../topology/store/store.ts'
import { GatewayError } from '../error.ts'

/** Returns the networks that may use a router's uplink: the networks of the router and of its tenants. */
export function servedNetworks(reader: Reader, router: string): readonly Network[] {
  return referrers(reader, 'network', 'router', router).filter(isServed)
}

/** Returns the networks with egress that are attached to a router, without those of its tenants. */
export function attachedNetworks(reader: Reader, router: string): readonly Network[] {
  return servedNetworks(reader, router).filter((network) => network.router === router)
}

/** Returns a router's networks on a host that use its uplink only for traffic with that host. */
export function hostOnlyNetworks(reader: Reader, host: string, router: string): readonly Network[] {
  return referrers(reader, 'network', 'router', router).filter(
    (network) => network.host === host && isHostOnly(network),
  )
}

/** Returns whether a network has no egress through an uplink, but is reachable from its host. */
export function isHostOnly(network: Network): boolean {
  return network.provider === undefined && hostOnlySubnets(network).length > 0
}

/** Returns the networks that decide the MTU of an uplink. Those without egress must not lower it for the others. */
export function mtuNetworks(reader: Reader, host: string, router: string): readonly Network[] {
  const served = servedNetworks(reader, router)
  return served.length > 0 ? served : hostOnlyNetworks(reader, host, router)
}

/** Returns the endpoints of networks that are on a host, or on any host if it is undefined. */
export function endpointsIn(
  reader: Reader,
  networks: readonly Network[],
  host: string | undefined,
): readonly Endpoint[] {
  return networks
    .flatMap(({ id }) => referrers(reader, 'endpoint', 'network', id))
    .filter((endpoint) => host === undefined || endpoint.host === host)
}

/** Returns the uplinks of a router on all hosts. */
export function uplinksOfRouter(reader: Reader, router: string): readonly Uplink[] {
  return referrers(reader, 'uplink', 'router', router)
}

/** Returns a router's uplink on a host. */
export function uplinkOn(reader: Reader, host: string, router: string): Uplink | undefined {
  return uplinksOfRouter(reader, router).find((uplink) => uplink.host === host)
}

/** Returns the uplinks of a host. It visits all objects of that host. */
export function uplinksOfHost(reader: Reader, host: string): readonly Uplink[] {
  return referrers(reader, 'uplink', 'host', host)
}

/** Returns the routes of a router. */
export function routesOf(reader: Reader, router: string): readonly Route[] {
  return referrers(reader, 'route', 'router', router)
}

/** Returns the rules of a chain. */
export function rulesOf(reader: Reader, chain: string): readonly Rule[] {
  return referrers(reader, 'rule', 'chain', chain).filter((rule) => rule.chain === chain)
}

/** Returns the IPv4 and IPv6 subnets of a network. */
export function subnetsOf({ subnets, subnets6 }: Network): readonly string[] {
  return [...subnets, ...subnets6].map(({ subnet }) => subnet)
}

/** Returns whether a network uses an uplink. A tenant network needs an IPv4 subnet for that. */
export function isServed(network: Network): boolean {
  if (network.internal || network.gatewayMode !== 'virtual') return false
  const hasIpv6Egress = network.subnets6.some(({ gateway }) => gateway !== undefined)
  return network.subnets.length > 0 || (hasIpv6Egress && network.provider === undefined)
}

/** Returns the host's address on the link. */
export function hostIp(uplink: Uplink): string {
  return formatIp(toCidr(uplink.hostAddress).address)
}

/** Returns the router's address on the link, which is the second host address of the /30. */
export function routerAddressOf(uplink: Uplink): string {
  return formatIp(networkOf(toCidr(uplink.hostAddress)) + 2)
}

/** Parses an IPv4 CIDR that a schema has already validated. */
export function toCidr(text: string): Cidr {
  const cidr = parseCidr(text)
  if (cidr === undefined) throw new GatewayError('FAILED', `${text} is not a valid IPv4 subnet`)
  return cidr
}

/** Returns the subnets of a network that leave through an uplink. An IPv6 subnet needs a gateway for that. */
export function egressSubnets(network: Network): Network['subnets'] {
  if (!isServed(network)) return []
  return [...network.subnets, ...network.subnets6.filter(({ gateway }) => gateway !== undefined)]
}

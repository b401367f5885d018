/**
 * The DNS server that a Docker container with restricted egress must use. Docker's resolver forwards queries for the
 * host's servers from the host's network namespace, where no policy applies and no address can be learned.
 */

import { policyOptionNames } from '../../../names/option-names.ts'
import type { Endpoint, Network } from '../../../topology/model.ts'
import { dnsProxyAddressFor } from '../../../topology/policy/dns-proxy.ts'
import { groupsRestrictEgress } from '../../../topology/policy/groups.ts'
import { dnsProxyAddress, dnsProxyAddress6, type Policy } from '../../../topology/policy/list.ts'
import { siblingsOf } from '../../../topology/referrers.ts'
import type { Reader } from '../../../topology/store/store.ts'
import { DriverError } from '../../error.ts'
import { bypassesGroups } from '../endpoint/endpoint.ts'

/** Returns whether a policy restricts or observes the lookups of a container with egress. */
export function needsDnsProxy(policy: Policy | undefined): boolean {
  return restrictsEgress(policy) || policy?.observes === true
}

/** Returns whether an endpoint's egress list or security groups may deny lookups. */
export function filtersLookups(reader: Reader, endpoint: Endpoint | undefined): boolean {
  if (groupsRestrictEgress(reader, endpoint?.securityGroups)) return true
  return restrictsEgress(endpoint?.policy) && endpoint?.policy?.observes !== true
}

/** Returns whether a container uses the proxy. Docker omits its DNS servers once it has published ports. */
export function usesProxy(reader: Reader, endpoint: Endpoint): boolean {
  return [endpoint, ...siblingsOf(reader, endpoint)].some(({ usesDnsProxy }) => usesDnsProxy)
}

/** Returns whether a container's first DNS server is the proxy. Its IPv4 address may be that of another network. */
export function startsWithProxy([first]: readonly string[], hasIpv6: boolean): boolean {
  return first === dnsProxyAddress || (first === dnsProxyAddress6 && hasIpv6)
}

/** Returns the remedy for a container that lacks the proxy. */
export function dnsAdvice(endpoint: Endpoint): string {
  const address = dnsProxyAddressFor(endpoint)
  return `add "dns: ${address}" to the service, or --dns ${address} to the command`
}

function restrictsEgress(policy: Policy | undefined): boolean {
  return policy?.egress !== undefined && !policy.egress.includes('any')
}

/** The container of an endpoint, as far as Docker has described it. */
export interface DnsClient {
  readonly name: string
  readonly config: { readonly dnsServers: readonly string[] } | undefined
}

/** Rejects a joining container whose queries would bypass its policy. @throws DriverError code `INVALID_OPTION` */
export function checkDnsServer(
  reader: Reader,
  endpoint: Endpoint,
  network: Network,
  client?: DnsClient,
): void {
  if (network.internal || bypassesGroups(network) || usesProxy(reader, endpoint)) return
  // Docker asks a container's own servers from the container's namespace, where the rules apply.
  if (!client?.config?.dnsServers.length) checkGroups(reader, endpoint)
  if (!needsDnsProxy(endpoint.policy)) return
  const option = restrictsEgress(endpoint.policy)
    ? policyOptionNames.egress
    : policyOptionNames.observe
  // `docker build` has no option for DNS servers.
  const forAll =
    endpoint.address === undefined
      ? ''
      : `; for builds or for all containers, set "dns": ["${dnsProxyAddress}"] in daemon.json and restart Docker`
  throw new DriverError(
    'INVALID_OPTION',
    `midonet: ${option} requires MidoNet's DNS proxy as the container's first DNS server; ` +
      (orderAdvice(endpoint, client) ?? `${dnsAdvice(endpoint)}${forAll}`),
  )
}

function checkGroups(reader: Reader, endpoint: Endpoint): void {
  const { securityGroups = [] } = endpoint
  if (!groupsRestrictEgress(reader, securityGroups)) return
  const names = securityGroups.filter((group) => groupsRestrictEgress(reader, [group]))
  throw new DriverError(
    'INVALID_OPTION',
    `midonet: security group ${names.join(' and ')} restricts egress, but Docker's resolver would send the ` +
      `container's queries from the host, where no rule applies; ${dnsAdvice(endpoint)}`,
  )
}

/** Returns the remedy for a container with its own servers, which neither an added line nor daemon.json precedes. */
function orderAdvice(endpoint: Endpoint, client: DnsClient | undefined): string | undefined {
  const proxy = dnsProxyAddressFor(endpoint)
  const servers = client?.config?.dnsServers ?? []
  if (client === undefined || (servers[0] ?? proxy) === proxy) return undefined
  const fault = servers.includes(proxy) ? 'its servers in the wrong order' : 'other servers'
  return (
    `container ${client.name} has ${fault}; write "dns: [${[...new Set([proxy, ...servers])].join(', ')}]" ` +
    `in the service's own file, because an override appends to that list, or put --dns ${proxy} first in the command`
  )
}

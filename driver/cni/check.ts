/** CNI CHECK, which compares the result of ADD with the current state. */
import type { ContainerLinks } from '../../datapath/link.ts'
import { formatMac, parseCidr, parseMac } from '../../packet/address.ts'
import { formatCidr6, networkOf6, parseCidr6 } from '../../packet/address6.ts'
import type { Endpoint } from '../../topology/model.ts'
import type { DriverContext } from '../context.ts'
import { CniError } from './error.ts'
import { findPolicyDifference } from './policy.ts'
import {
  type CniConfig,
  type CniRequest,
  type RequestedSettings,
  readRequestedSettings,
} from './request.ts'

interface CheckInput {
  readonly context: DriverContext
  readonly request: CniRequest
  readonly config: CniConfig
  readonly endpoint: Endpoint | undefined
  readonly container: ContainerLinks
}

/**
 * Verifies that an attachment still matches the result of ADD.
 * @throws CniError code `differs`, which names the difference, or `unknownContainer`
 */
export function checkAttachment(input: CheckInput): void {
  const { context, request, endpoint, container } = input
  const { ifname = '', previous } = request
  if (endpoint?.interface === undefined)
    throw new CniError('unknownContainer', `container ${request.container}: nothing is attached`)
  if (previous === undefined) throw new CniError('invalidConfig', 'prevResult is missing')
  if (context.store.get('binding', endpoint.id) === undefined)
    throw differs(`port ${endpoint.id.slice(0, 12)} is not bound to ${endpoint.interface}`)
  if (context.links.find(endpoint.interface)?.up !== true)
    throw differs(`interface ${endpoint.interface} on the host is missing or down`)
  const link = container.find(ifname)
  if (link === undefined) throw differs(`the container has no interface ${ifname}`)
  if (!link.up) throw differs(`interface ${ifname} is down`)
  const at = previous.interfaces.findIndex((link) => link.name === ifname && link.sandbox)
  const { mac = endpoint.mac } = previous.interfaces[at] ?? {}
  if (macText(mac) !== link.mac) throw differs(`interface ${ifname} has ${link.mac}, not ${mac}`)
  checkAddresses(input, at)
  const requested = readRequestedSettings(input.config, request)
  checkPorts(requested, endpoint)
  const difference = findPolicyDifference(endpoint, requested.policy)
  if (difference !== undefined) throw differs(`${difference}; restart the container`)
}

function checkAddresses({ request, container }: CheckInput, at: number): void {
  const { ifname = '', previous } = request
  const addresses = container.addresses(ifname).map(canonical)
  // Results before CNI 0.3 do not specify the interface of an address.
  const expected =
    previous?.ips.filter((ip) => ip.interface === undefined || ip.interface === at) ?? []
  for (const { address } of expected)
    if (!addresses.includes(canonical(address)))
      throw differs(`interface ${ifname} does not have the address ${address}`)
  const routes = container.routes(ifname).map(canonical)
  for (const { dst } of previous?.routes ?? [])
    if (!routes.includes(canonical(dst)))
      throw differs(`there is no route to ${dst} through ${ifname}`)
}

function checkPorts({ portMappings }: RequestedSettings, { publications }: Endpoint): void {
  for (const { hostPort, containerPort, protocol } of portMappings) {
    const isPublished = publications.some(
      (publication) =>
        publication.port === containerPort &&
        publication.protocol === protocol &&
        (hostPort === 0 || publication.hostPort === hostPort),
    )
    if (!isPublished)
      throw differs(`port ${hostPort}->${containerPort}/${protocol} is not published`)
  }
}

function macText(text: string): string {
  const mac = parseMac(text)
  return mac === undefined ? text : formatMac(mac)
}

/** Returns the canonical form of a CIDR, for comparison. */
function canonical(cidr: string): string {
  const ipv6 = parseCidr6(cidr)
  if (ipv6 === undefined) return parseCidr(cidr) === undefined ? cidr : cidr.toLowerCase()
  const isDefault = ipv6.prefixLength === 0
  return formatCidr6(isDefault ? { address: networkOf6(ipv6), prefixLength: 0 } : ipv6)
}

function differs(what: string): CniError {
  return new CniError('differs', what)
}

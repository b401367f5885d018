/** Validation of DHCP settings, which rejects values that a client could not use. */
import {
  broadcastOf,
  type Cidr,
  contains,
  formatCidr,
  networkOf,
  parseCidr,
  parseIp,
} from '../../packet/address.ts'
import { MalformedError } from '../../packet/bytes.ts'
import { encodeNamedOption } from '../../packet/dhcp-named-option.ts'
import { isIpv6, isRoutableUnicast, isWithin, parseBlock, subnetOf } from '../cidr.ts'
import { TopologyError } from '../error.ts'
import { metadataAddress } from '../metadata.ts'
import type { DhcpHost, DhcpSubnet } from '../model.ts'
import type { Indexed } from '../store/objects.ts'

/** Bounds on DHCP settings. */
export const limits = {
  /** The maximum size of a host's options, which must fit into one message with the subnet's options. */
  optionBytes: 600,
} as const

/** Checks a subnet's prefix, gateway, server and routes. @throws TopologyError */
export function checkDhcpSubnet(value: DhcpSubnet): void {
  const { id, subnet, gateway, server, routes, dnsServers } = value
  const name = `dhcpSubnet ${id}`
  const block = parseBlock(subnet)
  if (block?.value !== block?.first)
    throw invalid(`${name}: subnet: ${subnet} has host bits; use ${subnetOf(subnet)}`)
  const foreign = dnsServers?.find((server) => isIpv6(server) !== isIpv6(subnet))
  if (foreign !== undefined)
    throw invalid(
      `${name}: dnsServers: ${foreign} is not of the address family of ${subnet}; remove it`,
    )
  const cidr = parseCidr(subnet)
  if (cidr === undefined) {
    const field = (['gateway', 'server', 'mtu', 'routes'] as const).find(
      (field) => value[field] !== undefined,
    )
    if (field === undefined) return
    throw invalid(
      `${name}: ${field}: DHCPv6 has no such setting; remove it, and enable router advertisements`,
    )
  }
  if (gateway === undefined && server === undefined)
    throw invalid(`${name}: clients need a server's address; set a gateway or a server`)
  for (const [field, text] of [
    ['gateway', gateway],
    // The metadata address is allowed although it is outside the subnet.
    ['server', server === metadataAddress ? undefined : server],
  ] as const)
    if (text !== undefined && !isHostOf(cidr, text))
      throw invalid(
        `${name}: ${field}: ${text} is not a host address in ${subnet}; choose an address in that subnet`,
      )
  for (const [at, { dst }] of (routes ?? []).entries()) {
    const network = parseCidr(dst)
    if (network === undefined || network.address === networkOf(network)) continue
    throw invalid(`${name}: routes.${at}: ${dst} has host bits; use ${networkText(network)}`)
  }
}

/** Checks a static lease's address and options. @throws TopologyError */
export function checkDhcpHost(host: DhcpHost, outcome: Indexed): void {
  const { id, address } = host
  const subnet = outcome.get('dhcpSubnet', host.subnet)
  if (subnet !== undefined) {
    if (!isAssignable(subnet.subnet, address)) {
      const problem = `${address} is not a host address in ${subnet.subnet}; choose an address in that subnet`
      throw invalid(`dhcpHost ${id}: address: ${problem}`)
    }
    for (const field of ['gateway', 'server'] as const)
      if (subnet[field] === address)
        throw invalid(
          `dhcpHost ${id}: address: ${address} is the address of the ${field}; choose another address`,
        )
  }
  if (isIpv6(address) && host.name !== undefined)
    throw invalid(`dhcpHost ${id}: name: host names are sent only over IPv4; remove it`)
  checkOptions(host)
}

function checkOptions({ id, address, options = [] }: DhcpHost): void {
  const codes = new Set<number>()
  let size = 0
  for (const [at, { option, value }] of options.entries()) {
    const field = `dhcpHost ${id}: options.${at}`
    try {
      const encoded = encodeNamedOption(option, value, isIpv6(address) ? 6 : 4)
      size += encoded.value.length + 2
      if (codes.has(encoded.code)) throw invalid(`${field}: option ${option} is listed twice`)
      codes.add(encoded.code)
    } catch (error) {
      if (!(error instanceof MalformedError)) throw error
      throw new TopologyError('INVALID', `${field}: ${error.message}`, { cause: error })
    }
  }
  if (size > limits.optionBytes)
    throw invalid(`dhcpHost ${id}: options: over ${limits.optionBytes} bytes; shorten them`)
}

/** Returns whether an address of either family can be assigned to a host in a subnet. */
export function isAssignable(subnet: string, address: string): boolean {
  const cidr = parseCidr(subnet)
  return cidr === undefined
    ? isRoutableUnicast(address) && isWithin(address, subnet)
    : isHostOf(cidr, address)
}

/** Returns whether an address is a host address of a subnet. In a /31 or /32, all are (RFC 3021). */
function isHostOf(cidr: Cidr, text: string): boolean {
  const address = parseIp(text)
  if (address === undefined || !contains(cidr, address)) return false
  if (cidr.prefixLength >= 31) return true
  return address !== networkOf(cidr) && address !== broadcastOf(cidr)
}

function networkText({ address, prefixLength }: Cidr): string {
  return formatCidr({ address: networkOf({ address, prefixLength }), prefixLength })
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}

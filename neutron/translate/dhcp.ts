/**
 * DHCP settings for VMs. The server uses the metadata address, because the gateway address may belong to a
 * physical router and Neutron allocates all other addresses of the subnet.
 */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { hostCidr, isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { MalformedError } from '../../packet/bytes.ts'
import { encodeNamedOption } from '../../packet/dhcp-named-option.ts'
import { metadataAddress } from '../../topology/metadata.ts'
import type { DhcpHost } from '../../topology/model.ts'
import { isAssignable, limits } from '../../topology/validate/dhcp.ts'
import type { Plan } from './plan.ts'

/** Adds the DHCP configuration of a subnet. */
export function translateSubnet(plan: Plan, cloud: Cloud, subnet: Neutron['subnets']): void {
  const { id, network_id: bridge, cidr, gateway_ip: gateway } = subnet
  if (!cloud.has('networks', bridge)) return
  const foreign = subnet.dns_nameservers.find((server) => isIpv4(server) !== isIpv4(cidr))
  if (foreign !== undefined)
    plan.leftOut.push(
      `name server ${foreign} is of another address family; set it on a subnet of that family`,
    )
  if (!isIpv4(cidr)) {
    translateSubnet6(plan, subnet)
    return
  }
  const onLink = (address: string) => ({ dst: hostCidr(address), gateway: '0.0.0.0' })
  const isOnLink = gateway !== undefined && isAssignable(cidr, gateway)
  const routes = [
    onLink(metadataAddress),
    ...(gateway === undefined || isOnLink ? [] : [onLink(gateway), { dst: '0.0.0.0/0', gateway }]),
    ...subnet.host_routes.map(({ destination, nexthop }) => ({
      dst: destination,
      gateway: nexthop,
    })),
  ]
  plan.add('dhcpSubnet', {
    id,
    bridge,
    subnet: cidr,
    enabled: subnet.enable_dhcp,
    server: metadataAddress,
    ...(isOnLink && { gateway }),
    dnsServers: plan.atMost(16, 'name servers', nameServersOf(subnet)),
    routes: plan.atMost(32, 'routes', routes),
  })
}

function translateSubnet6(plan: Plan, subnet: Neutron['subnets']): void {
  const { id, network_id: bridge, cidr } = subnet
  if (subnet.host_routes.length > 0)
    plan.leftOut.push(
      'DHCPv6 cannot send host routes; add them to the router, or configure them in the VMs',
    )
  if (!hasDhcp6(subnet)) return
  const dnsServers = plan.atMost(16, 'name servers', nameServersOf(subnet))
  plan.add('dhcpSubnet', { id, bridge, subnet: cidr, enabled: true, dnsServers })
}

/** Returns whether an IPv6 subnet has a DHCPv6 server. Without any mode, Neutron's DHCP agent is stateful too. */
function hasDhcp6({
  enable_dhcp: isEnabled,
  ipv6_address_mode: own,
  ipv6_ra_mode: advertised,
}: Neutron['subnets']): boolean {
  return isEnabled && (own || advertised) !== 'slaac'
}

/** Returns the name servers of a subnet's address family. The unspecified address means that there is none. */
export function nameServersOf({
  cidr,
  dns_nameservers: all,
}: Neutron['subnets']): readonly string[] {
  return all.filter((address) => (isIpv4(cidr) ? parseIp(address) : parseIpv6(address)))
}

/** Adds a DHCP host entry for a port's first address on each subnet. */
export function addLeases(plan: Plan, cloud: Cloud, port: Neutron['ports']): void {
  const served = new Set<string>()
  const options = optionsOf(plan, port, 4)
  const options6 = optionsOf(plan, port, 6)
  const name = /^[0-9A-Za-z][0-9A-Za-z-]{0,62}(?=\.|$)/.exec(port.dns_name)?.[0]
  for (const { subnet_id: id, ip_address: address } of port.fixed_ips) {
    const subnet = served.has(id) ? undefined : cloud.get('subnets', id)
    if (subnet?.network_id !== port.network_id || !isAssignable(subnet.cidr, address)) continue
    const isV4 = isIpv4(address)
    if (!isV4 && !hasDhcp6(subnet)) continue
    if (isV4 && (address === subnet.gateway_ip || address === metadataAddress)) {
      if (subnet.enable_dhcp)
        plan.leftOut.push(`DHCP cannot assign ${address}; configure it in the VM`)
      continue
    }
    served.add(id)
    const host: DhcpHost = {
      id: `${port.id}:${served.size}`,
      subnet: id,
      mac: port.mac_address,
      address,
    }
    const own = isV4 ? options : options6
    if (isV4 && name !== undefined) host.name = name
    if (own.length > 0) host.options = own
    plan.add('dhcpHost', host)
  }
}

/** Returns a port's valid DHCP options. Neutron accepts any text, and an invalid option must not block the lease. */
function optionsOf(
  plan: Plan,
  port: Neutron['ports'],
  family: 4 | 6,
): NonNullable<DhcpHost['options']> {
  if (port.extra_dhcp_opts.length === 0) return []
  const byCode = new Map<number, { option: string | number; value: string }>()
  let size = 0
  for (const {
    opt_name: name,
    opt_value: value,
    ip_version: version = 4,
  } of port.extra_dhcp_opts) {
    if (version !== family) continue
    const option = /^\d+$/.test(name) ? Number(name) : name
    try {
      const encoded = encodeNamedOption(option, value, family)
      size += encoded.value.length + 2
      if (size <= limits.optionBytes) byCode.set(encoded.code, { option, value })
      else plan.leftOut.push(`DHCP option ${encoded.code} does not fit into the message`)
    } catch (error) {
      if (!(error instanceof MalformedError)) throw error
      plan.leftOut.push(`DHCP option ${JSON.stringify(name)} is unknown, or its value does not fit`)
    }
  }
  return plan.atMost(32, 'DHCP options', [...byCode.values()])
}

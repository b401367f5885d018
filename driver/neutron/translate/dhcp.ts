/**
 * DHCP settings for VMs. The server uses the metadata address, because the gateway address may belong to a
 * physical router and Neutron allocates all other addresses of the subnet.
 */
import { parseCidr, parseIp } from '../../../packet/address.ts'
import { MalformedError } from '../../../packet/bytes.ts'
import { encodeNamedOption } from '../../../packet/dhcp-named-option.ts'
import { metadataAddress } from '../../../topology/metadata.ts'
import type { DhcpHost } from '../../../topology/model.ts'
import { isHostOf, limits } from '../../../topology/validate/dhcp.ts'
import type { Cloud } from '../objects/cloud.ts'
import { hostCidr, isIpv4, type Neutron } from '../objects/resource.ts'
import type { Plan } from './plan.ts'

/** Adds the DHCP configuration of an IPv4 subnet. */
export function translateSubnet(plan: Plan, cloud: Cloud, subnet: Neutron['subnets']): void {
  const { id, network_id: bridge, cidr, gateway_ip: gateway } = subnet
  if (!isIpv4(cidr) || !cloud.has('networks', bridge)) return
  const onLink = (address: string) => ({ dst: hostCidr(address), gateway: '0.0.0.0' })
  const isOnLink = gateway !== undefined && isUsable(subnet, gateway)
  const routes = [
    onLink(metadataAddress),
    ...(gateway === undefined || isOnLink ? [] : [onLink(gateway), { dst: '0.0.0.0/0', gateway }]),
    ...subnet.host_routes.map(({ destination, nexthop }) => ({
      dst: destination,
      gateway: nexthop,
    })),
  ]
  const servers = subnet.dns_nameservers.filter((one) => (parseIp(one) ?? 0) !== 0)
  plan.add('dhcpSubnet', {
    id,
    bridge,
    subnet: cidr,
    enabled: subnet.enable_dhcp,
    server: metadataAddress,
    ...(isOnLink && { gateway }),
    dnsServers: plan.atMost(16, 'name servers', servers),
    routes: plan.atMost(32, 'routes', routes),
  })
}

/** Adds a DHCP host entry for a port's first address on each subnet. */
export function addLeases(plan: Plan, cloud: Cloud, port: Neutron['ports']): void {
  const served = new Set<string>()
  const options = optionsOf(plan, port)
  const name = /^[0-9A-Za-z][0-9A-Za-z-]{0,62}(?=\.|$)/.exec(port.dns_name)?.[0]
  for (const { subnet_id: id, ip_address: address } of port.fixed_ips) {
    const subnet = isIpv4(address) && !served.has(id) ? cloud.get('subnets', id) : undefined
    if (subnet?.network_id !== port.network_id || !isUsable(subnet, address)) continue
    if (address === subnet.gateway_ip || address === metadataAddress) {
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
    if (name !== undefined) host.name = name
    if (options.length > 0) host.options = options
    plan.add('dhcpHost', host)
  }
}

function isUsable({ cidr }: Neutron['subnets'], address: string): boolean {
  const network = parseCidr(cidr)
  return network !== undefined && isHostOf(network, address)
}

/** Returns a port's valid DHCP options. Neutron accepts any text, and an invalid option must not block the lease. */
function optionsOf(plan: Plan, port: Neutron['ports']): NonNullable<DhcpHost['options']> {
  const byCode = new Map<number, { option: string | number; value: string }>()
  let size = 0
  for (const { opt_name: name, opt_value: value, ip_version: version } of port.extra_dhcp_opts) {
    if (version === 6) continue
    const option = /^\d+$/.test(name) ? Number(name) : name
    try {
      const encoded = encodeNamedOption(option, value)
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

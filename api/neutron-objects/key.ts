/** The index keys by which a translation finds related objects. */
import { hostCidr, type Neutron, type Resource } from './resource.ts'

/** The constructors of index keys. */
export const keys = {
  /** Ports and floating IPs with a MAC or IP address. */
  address: (network: string, address: string) => `address ${network} ${address}`,
  /** Ports and floating IPs of a router. */
  router: (router: string) => `router ${router}`,
  /** Routers' interfaces on a subnet. */
  routed: (subnet: string) => `routed ${subnet}`,
  /** Subnets of a network. */
  network: (network: string) => `network ${network}`,
  /** Members of a security group whose allowed address pairs include a whole network. */
  wide: (group: string) => `wide ${group}`,
  /** Floating IPs, trunks and load balancers that refer to a port. */
  port: (port: string) => `port ${port}`,
  /** Networks on the same VLAN of the same physical network. */
  segment: (network: Neutron['networks']) =>
    `segment ${network['provider:segmentation_id'] ?? 0} ${network['provider:physical_network']}`,
} as const

/** The device owner of ports that reserve a container's address, so that no VM receives it. */
export const containerOwner = 'network:midonet_container'

/** Returns the role of a port. A `reservation` holds an address and forwards nothing. */
export function roleOf({
  device_owner: owner,
}: Neutron['ports']): 'interface' | 'gateway' | 'reservation' | 'vm' {
  if (owner === 'network:router_interface') return 'interface'
  if (owner === 'network:router_gateway') return 'gateway'
  return owner === 'network:floatingip' || owner === containerOwner ? 'reservation' : 'vm'
}

/** Returns whether another mechanism driver has bound a port, such as one for SR-IOV or bare metal. */
export function isForeign({ 'binding:vif_type': type }: Neutron['ports']): boolean {
  return !['', 'midonet', 'unbound', 'binding_failed'].includes(type)
}

/** The networks, rather than single addresses, among a port's allowed address pairs. */
export function widePairsOf(port: Neutron['ports']): readonly string[] {
  const wide: string[] = []
  for (const { ip_address: cidr } of port.allowed_address_pairs)
    if (cidr !== hostCidr(cidr.replace(/\/.*/, ''))) wide.push(cidr)
  return wide
}

const finders: { readonly [R in Resource]?: (object: Neutron[R]) => readonly string[] } = {
  networks: (network) =>
    network['provider:physical_network'] === '' ? [] : [keys.segment(network)],
  subnets: (subnet) => [keys.network(subnet.network_id)],
  ports: keysOfPort,
  trunks: (trunk) => [trunk, ...trunk.sub_ports].map((member) => keys.port(member.port_id)),
  floatingips: (floatingIp) => [
    keys.address(floatingIp.floating_network_id, floatingIp.floating_ip_address),
    ...(floatingIp.router_id === undefined ? [] : [keys.router(floatingIp.router_id)]),
    ...(floatingIp.port_id === undefined ? [] : [keys.port(floatingIp.port_id)]),
  ],
  loadbalancers: ({ vip }) => [keys.port(vip.port_id)],
}

/** Returns all index keys of an object. */
export function keysOf<R extends Resource>(resource: R, object: Neutron[R]): string[] {
  return [...new Set(finders[resource]?.(object))]
}

function keysOfPort(port: Neutron['ports']): readonly string[] {
  const role = roleOf(port)
  if (role === 'reservation') return []
  const found = [keys.address(port.network_id, port.mac_address)]
  for (const fixedIp of port.fixed_ips)
    found.push(keys.address(port.network_id, fixedIp.ip_address))
  if (role !== 'vm') found.push(keys.router(port.device_id))
  if (role === 'interface')
    for (const fixedIp of port.fixed_ips) found.push(keys.routed(fixedIp.subnet_id))
  if (widePairsOf(port).length > 0) for (const id of port.security_groups) found.push(keys.wide(id))
  return found
}

/** Selection of the Neutron ports and addresses that appear in the topology. */
import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { isForeign, keys, roleOf } from '../../api/neutron-objects/key.ts'
import type { Neutron } from '../../api/neutron-objects/resource.ts'

type Port = Neutron['ports']

/**
 * Returns a port without the addresses that a newer port has. Returns undefined if its network is missing or
 * a newer port has its MAC address.
 */
export function livePort(cloud: Cloud, port: Port | undefined): Port | undefined {
  if (port === undefined || cloud.get('networks', port.network_id) === undefined) return undefined
  const isOwned = (address: string) => cloud.holderOf(port.network_id, address) === port.id
  if (!isOwned(port.mac_address)) return undefined
  const owned = port.fixed_ips.filter((fixedIp) => isOwned(fixedIp.ip_address))
  return owned.length === port.fixed_ips.length ? port : { ...port, fixed_ips: owned }
}

/** Returns the port if it belongs to a VM, rather than to a router or a load balancer. */
export function vmPort(cloud: Cloud, port: Port | undefined): Port | undefined {
  if (port === undefined || roleOf(port) !== 'vm') return undefined
  return cloud.find('loadbalancers', keys.port(port.id)).length === 0 ? port : undefined
}

/** Returns whether a port is reached through the physical network, because another driver has bound it or its trunk. */
export function isElsewhere(cloud: Cloud, port: Port): boolean {
  if (isForeign(port)) return true
  const parentId = cloud.find('trunks', keys.port(port.id)).at(-1)?.port_id
  const parent = parentId === undefined ? undefined : cloud.get('ports', parentId)
  return parent !== undefined && isForeign(parent)
}

/** A machine's port is a bridge port of the same id: nova binds it by that. */
import { formatIpv6, parseMac } from '../../../packet/address.ts'
import { linkLocalOf } from '../../../packet/address6.ts'
import type { BridgePort } from '../../../topology/model.ts'
import { macSchema } from '../../../topology/schema/field.ts'
import { sourcesMax } from '../../../topology/schema/neutron.ts'
import type { Cloud } from '../cloud.ts'
import { hostCidr, isIpv4, type Neutron } from '../resource.ts'
import { addLeases } from './dhcp.ts'
import { livePort, machinePort } from './live-port.ts'
import type { Plan } from './plan.ts'
import { joinSecurityGroups } from './security-group.ts'
import { addSubport, parentOf, withSubports } from './trunk.ts'

export function translatePort(plan: Plan, cloud: Cloud, given: Neutron['ports']): void {
  const port = machinePort(cloud, livePort(cloud, given))
  if (port === undefined) return
  const parent = parentOf(cloud, port.id)
  // A port that no host has may reserve an address which others use by their allowed address pairs.
  const isUsed = parent !== undefined || port['binding:host_id'] !== ''
  const addresses = isUsed ? port.fixed_ips.map((one) => one.ip_address) : []
  const addresses6 = addresses.filter((one) => !isIpv4(one)).slice(0, 64)
  const qosPolicy = port.qos_policy_id ?? cloud.get('networks', port.network_id)?.qos_policy_id
  const isSecure = port.port_security_enabled ?? !port.device_owner.startsWith('network:')
  const value: BridgePort = {
    id: port.id,
    kind: 'bridge',
    bridge: port.network_id,
    adminUp: port.admin_state_up,
    stations: [
      {
        mac: port.mac_address,
        addresses: addresses.filter(isIpv4).slice(0, 64),
        ...(addresses6.length > 0 && { addresses6 }),
      },
    ],
    machine: isSecure ? { sources: plan.atMost(sourcesMax, 'addresses', sourcesOf(port)) } : {},
    ...(isSecure && joinSecurityGroups(plan, cloud, port)),
    ...(qosPolicy !== undefined && cloud.has('qos_policies', qosPolicy) && { qosPolicy }),
  }
  if (parent === undefined) plan.add('port', withSubports(plan, cloud, value))
  else addSubport(plan, value, parent)
  addLeases(plan, cloud, port)
}

function sourcesOf(port: Neutron['ports']): readonly { mac: string; cidr: string }[] {
  const own = port.mac_address
  const pairs = port.allowed_address_pairs
    .map((pair) => ({ mac: pair.mac_address ?? own, cidr: pair.ip_address }))
    .filter(({ mac }) => macSchema.safeParse(mac).success)
  const linkLocal = (mac: string) => hostCidr(formatIpv6(linkLocalOf(parseMac(mac) ?? 0)))
  return [
    ...port.fixed_ips.map((one) => ({ mac: own, cidr: hostCidr(one.ip_address) })),
    ...[...new Set([own, ...pairs.map(({ mac }) => mac)])].map((mac) => ({
      mac,
      cidr: linkLocal(mac),
    })),
    ...pairs,
  ]
}

/** Translation of VM ports. A port becomes a bridge port with the same id, by which nova binds it. */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { hostCidr, isIpv4, type Neutron } from '../../api/neutron-objects/resource.ts'
import { formatIpv6, parseMac } from '../../packet/address.ts'
import { linkLocalOf } from '../../packet/address6.ts'
import type { BridgePort } from '../../topology/model.ts'
import { macSchema } from '../../topology/schema/field.ts'
import { sourcesMax } from '../../topology/schema/neutron.ts'
import { addLeases } from './dhcp.ts'
import { isElsewhere, livePort, vmPort } from './live-port.ts'
import type { Plan } from './plan.ts'
import { addMemberships, joinSecurityGroups } from './security-group.ts'
import { addSubport, parentOf, withSubports } from './trunk.ts'

interface Source {
  readonly mac: string
  readonly cidr: string
}

/** Adds a VM port with its security groups, trunk links and DHCP entries. */
export function translatePort(plan: Plan, cloud: Cloud, given: Neutron['ports']): void {
  const port = vmPort(cloud, livePort(cloud, given))
  if (port === undefined) return
  const isSecure = port.port_security_enabled ?? !port.device_owner.startsWith('network:')
  if (isElsewhere(cloud, port)) {
    if (isSecure) addMemberships(plan, cloud, port)
    return
  }
  const parent = parentOf(cloud, port.id)
  // An unbound port may only reserve an address that other ports use through allowed address pairs.
  const isUsed = parent !== undefined || port['binding:host_id'] !== ''
  const qosPolicy = port.qos_policy_id ?? cloud.get('networks', port.network_id)?.qos_policy_id
  const value: BridgePort = {
    id: port.id,
    kind: 'bridge',
    bridge: port.network_id,
    adminUp: port.admin_state_up,
    stations: [macEntryOf(port.mac_address, isUsed ? port.fixed_ips : [])],
    machine: isSecure ? { sources: plan.atMost(sourcesMax, 'addresses', sourcesOf(port)) } : {},
  }
  if (isSecure) Object.assign(value, joinSecurityGroups(plan, cloud, port))
  if (qosPolicy !== undefined && cloud.has('qos_policies', qosPolicy)) value.qosPolicy = qosPolicy
  if (parent !== undefined && hasBandwidthLimit(cloud, qosPolicy))
    plan.leftOut.push(
      'a subport has no bandwidth limit of its own; set the policy on the parent port',
    )
  if (parent === undefined) plan.add('port', withSubports(plan, cloud, value))
  else addSubport(plan, value, parent)
  addLeases(plan, cloud, port)
}

function hasBandwidthLimit(cloud: Cloud, policy: string | undefined): boolean {
  const rules = policy === undefined ? [] : (cloud.get('qos_policies', policy)?.rules ?? [])
  return rules.some(({ type }) => type === 'bandwidth_limit')
}

// These functions run for each port and use loops on purpose. V8 recompiles a function for each `map` whose
// result it iterates, which in a full sync costs more than running the function.

function macEntryOf(mac: string, fixed: Neutron['ports']['fixed_ips']) {
  const addresses: string[] = []
  const addresses6: string[] = []
  for (const { ip_address: address } of fixed) {
    const own = isIpv4(address) ? addresses : addresses6
    if (own.length < 64) own.push(address)
  }
  return addresses6.length > 0 ? { mac, addresses, addresses6 } : { mac, addresses }
}

function sourcesOf(port: Neutron['ports']): readonly Source[] {
  const own = port.mac_address
  const sources: Source[] = []
  const pairs: Source[] = []
  const macs = new Set([own])
  for (const fixedIp of port.fixed_ips)
    sources.push({ mac: own, cidr: hostCidr(fixedIp.ip_address) })
  for (const { mac_address: mac = own, ip_address: cidr } of port.allowed_address_pairs) {
    if (!macSchema.safeParse(mac).success) continue
    pairs.push({ mac, cidr })
    macs.add(mac)
  }
  for (const mac of macs)
    sources.push({ mac, cidr: hostCidr(formatIpv6(linkLocalOf(parseMac(mac) ?? 0))) })
  return sources.concat(pairs)
}

/**
 * Translation of networks. A network becomes a bridge with the same id. Flat and VLAN networks are linked to
 * a bridge that represents their physical network, whose cable port one gateway host at a time binds:
 *
 *   flat network ── untagged ──┐
 *   vlan network ── VLAN 7 ────┴─ physical network ── cable
 */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { keys } from '../../api/neutron-objects/key.ts'
import type { Neutron } from '../../api/neutron-objects/resource.ts'
import { shortHash } from '../../topology/bgp.ts'
import { nameOf, type Plan } from './plan.ts'

/** Returns the id of a physical network's bridge, which is also the id of its cable port. */
export function cableId(physicalNetwork: string): string {
  return `physical-${/^[\w.-]+$/.test(physicalNetwork) ? physicalNetwork : shortHash(physicalNetwork)}`
}

/** Adds a network's bridge and its link to the physical network, if any. */
export function translateNetwork(plan: Plan, cloud: Cloud, network: Neutron['networks']): void {
  const { id, admin_state_up: adminUp, mtu = 0 } = network
  plan.add('bridge', { id, name: nameOf(network), adminUp, ...(mtu >= 68 && { mtu }) })
  if (network.segments.length > 1)
    plan.leftOut.push('its segments are not connected; create a network for each segment')
  const physical = network['provider:physical_network']
  if (physical === '' || cloud.find('networks', keys.segment(network)).at(-1)?.id !== id) return
  const bridge = plan.add('bridge', { id: cableId(physical), adminUp: true })
  plan.add('port', { id: bridge, kind: 'bridge', bridge, adminUp: true })
  const vlan = network['provider:segmentation_id']
  plan.addLink(
    { id: `${id}:provider`, kind: 'bridge', bridge: id, adminUp: true },
    {
      id: `${id}:segment`,
      kind: 'bridge',
      bridge,
      adminUp: true,
      ...(vlan === undefined ? untaggedOnly(plan) : { vlan }),
    },
  )
}

/** Returns chains that drop tagged frames, because a port without a VLAN would carry all VLANs. */
function untaggedOnly(plan: Plan) {
  const chain = plan.addChain('neutron:untagged', [
    [{ vlan: { is: 'none', not: true } }, { kind: 'drop' }],
  ])
  return { inboundChain: chain, outboundChain: chain }
}

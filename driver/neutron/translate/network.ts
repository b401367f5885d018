/**
 * Translation of networks. A network becomes a bridge with the same id. Flat and VLAN networks are linked to
 * a bridge that represents their physical network, whose cable port one gateway host at a time binds:
 *
 *   flat network ── untagged ──┐
 *   vlan network ── VLAN 7 ────┴─ physical network ── cable
 */
import { shortHash } from '../../../topology/bgp.ts'
import type { Cloud } from '../objects/cloud.ts'
import { keys } from '../objects/key.ts'
import type { Neutron } from '../objects/resource.ts'
import { nameOf, type Plan } from './plan.ts'

/** The id of a physical network's bridge, and of the port that is its cable. */
export function cableId(physicalNetwork: string): string {
  return `physical-${/^[\w.-]+$/.test(physicalNetwork) ? physicalNetwork : shortHash(physicalNetwork)}`
}

export function translateNetwork(plan: Plan, cloud: Cloud, network: Neutron['networks']): void {
  const { id, admin_state_up: adminUp, mtu = 0 } = network
  plan.add('bridge', { id, name: nameOf(network), adminUp, ...(mtu >= 68 && { mtu }) })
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

/** A port without a VLAN would carry all of them. */
function untaggedOnly(plan: Plan) {
  const chain = plan.addChain('neutron:untagged', [
    [{ vlan: { is: 'none', not: true } }, { kind: 'drop' }],
  ])
  return { inboundChain: chain, outboundChain: chain }
}

/**
 * Translation of trunks. The parent port is unchanged, and each subport is an ordinary port of its network.
 * Two redirect rules connect them:
 *
 *   VM ── parent ▷ VLAN 7: pop the tag ── trunk end ══ subport ── subport's network
 *   VM ◀─ parent ◀ push tag 7 ─────────── trunk end ◁
 */

import type { Cloud } from '../../api/neutron-objects/cloud.ts'
import { isForeign, keys } from '../../api/neutron-objects/key.ts'
import type { Neutron } from '../../api/neutron-objects/resource.ts'
import type { Line } from '../../driver/model/policy/security-group.ts'
import type { BridgePort } from '../../topology/model.ts'
import { livePort, vmPort } from './live-port.ts'
import type { Plan } from './plan.ts'

/** The parent port and VLAN that carry a subport's frames. */
export interface Parent {
  readonly port: string
  readonly vlan: number
}

/** Returns the parent of a subport, or undefined if the port is not a subport or either port is missing. */
export function parentOf(cloud: Cloud, port: string): Parent | undefined {
  const trunk = trunkOf(cloud, port)
  const vlan = trunk?.sub_ports.find((subport) => subport.port_id === port)?.segmentation_id
  if (trunk === undefined || vlan === undefined || trunk.port_id === port) return undefined
  if (trunkOf(cloud, trunk.port_id)?.id !== trunk.id) return undefined
  const exists = (id: string) => {
    const found = vmPort(cloud, livePort(cloud, cloud.get('ports', id)))
    return found !== undefined && !isForeign(found)
  }
  return exists(port) && exists(trunk.port_id) ? { port: trunk.port_id, vlan } : undefined
}

/** Adds a subport with its end of the trunk. */
export function addSubport(plan: Plan, subport: BridgePort, { port, vlan }: Parent): void {
  const id = endOf(subport.id)
  const bridge = plan.add('bridge', { id: `${port}:trunk`, adminUp: true })
  const inboundChain = plan.addChain(id, [
    [undefined, { kind: 'redirect', port, direction: 'out', pushVlan: vlan }],
  ])
  plan.addLink(subport, { id, kind: 'bridge', bridge, adminUp: true, inboundChain })
}

/** Returns the parent port with chains that redirect tagged frames to its subports, if it has any. */
export function withSubports(plan: Plan, cloud: Cloud, parent: BridgePort): BridgePort {
  const lines = (trunkOf(cloud, parent.id)?.sub_ports ?? [])
    .filter((subport) => parentOf(cloud, subport.port_id)?.port === parent.id)
    .sort((a, b) => a.segmentation_id - b.segmentation_id)
    .map(
      (subport): Line => [
        { vlan: { is: subport.segmentation_id } },
        { kind: 'redirect', port: endOf(subport.port_id), direction: 'out', popVlan: true },
      ],
    )
  if (lines.length === 0) return parent
  const tagged: Line = [{ vlan: { is: 'none', not: true } }, { kind: 'drop' }]
  const jump = (chain: string | undefined): Line[] =>
    chain === undefined ? [] : [[undefined, { kind: 'jump', chain }]]
  return {
    ...parent,
    inboundChain: plan.addChain(`${parent.id}:trunk`, [
      ...lines,
      tagged,
      ...jump(parent.inboundChain),
    ]),
    // The VM would mistake a tagged frame from the parent's network for a subport's frame.
    outboundChain: plan.addChain(`${parent.id}:untagged`, [tagged, ...jump(parent.outboundChain)]),
  }
}

function trunkOf(cloud: Cloud, port: string): Neutron['trunks'] | undefined {
  return cloud.find('trunks', keys.port(port)).at(-1)
}

function endOf(subport: string): string {
  return `${subport}:subport`
}

/** The objects derived from a VTEP's bindings: a port and a VNI for each bridge. */
import { createHash } from 'node:crypto'
import { TopologyError } from './error.ts'
import { baseFormat, hostsBefore } from './host-format.ts'
import type { Vtep, VtepBinding } from './model.ts'
import type { Draft, Reader } from './store/store.ts'
import { freeTunnelKey, underlayMtu } from './tunnel.ts'

/** IANA's for OVSDB, RFC 7047 section 6. */
export const ovsdbPort = 6640
/** Those below are left to the switches' operators. */
const vniMin = 10_000
/** Outer IPv4, UDP and VXLAN, inner Ethernet. */
const overhead = 50
const ethernetMtu = 1500

/** The id of the port that a switch has on a bridge. */
export function vtepPortId(vtep: string, bridge: string): string {
  return `vtep-${createHash('sha256').update(`${vtep}/${bridge}`).digest('hex').slice(0, 16)}`
}

/** Returns whether an id belongs to a VTEP port, even after the port was deleted. */
export function isVtepPortId(id: string): boolean {
  return /^vtep-[0-9a-f]{16}$/.test(id)
}

/** As people know the switch. */
export function vtepName({ name, managementIp }: Vtep): string {
  return name ?? managementIp
}

/**
 * Gives the switch of a binding its port on the bridge, unless it has one.
 * @throws TopologyError when the bridge's packets do not fit the underlay, or an agent is too old
 */
export function plugVtep(draft: Draft, { vtep, bridge }: VtepBinding): void {
  const late = hostsBefore(draft, baseFormat).join(', ')
  const problem =
    late === ''
      ? findMtuProblem(draft, vtep, bridge)
      : `${late} cannot forward to a switch; upgrade these hosts first`
  if (problem !== undefined) throw new TopologyError('INVALID', problem)
  const id = vtepPortId(vtep, bridge)
  if (draft.get('vtepPort', id) !== undefined) return
  const [vni, tunnelKey] = [vniOf(draft, bridge), freeTunnelKey(draft, id)]
  draft.put('port', { id, kind: 'bridge', bridge, adminUp: true })
  draft.put('vtepPort', { id, vtep, bridge, vni, tunnelKey })
}

/** Removes the ports that no binding asks for any more. */
export function unplugVteps(draft: Draft): void {
  const bound = new Set(draft.list('vtepBinding').map(({ vtep, bridge }) => `${vtep}/${bridge}`))
  for (const { id, vtep, bridge } of draft.list('vtepPort')) {
    if (bound.has(`${vtep}/${bridge}`)) continue
    draft.delete('vtepPort', id)
    draft.delete('port', id)
  }
}

function vniOf(reader: Reader, bridge: string): number {
  const ports = reader.list('vtepPort')
  const own = ports.find((port) => port.bridge === bridge)
  return own?.vni ?? ports.reduce((next, { vni }) => Math.max(next, vni + 1), vniMin)
}

/** Why a bridge's packets do not fit into tunnels to a switch, which reassembles no fragments. */
export function findMtuProblem(reader: Reader, vtep: string, bridge: string): string | undefined {
  const device = reader.get('bridge', bridge)
  if (device === undefined) return undefined
  const { name = bridge, mtu = ethernetMtu } = device
  const zone = reader.get('vtep', vtep)?.zone
  for (const member of reader.list('zoneMember')) {
    const host = member.zone === zone ? reader.get('host', member.host) : undefined
    const carried = underlayMtu(host, member.address)
    if (carried === undefined || carried >= mtu + overhead) continue
    return (
      `bridge ${name} has an MTU of ${mtu}, which needs ${mtu + overhead} in a tunnel to a switch, ` +
      `but the underlay of host ${host?.name} has an MTU of ${carried}; raise that MTU, ` +
      `or give the bridge and its servers an MTU of ${carried - overhead}`
    )
  }
  return undefined
}

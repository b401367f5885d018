/** The objects derived from a VTEP's bindings: a port and a VNI for each bridge. */
import { createHash } from 'node:crypto'
import { TopologyError } from './error.ts'
import type { Vtep, VtepBinding } from './model.ts'
import type { Draft, Reader } from './store/store.ts'
import { freeTunnelKey, underlayMtu } from './tunnel.ts'

/** The IANA port of OVSDB (RFC 7047 section 6). */
export const ovsdbPort = 6640
/** Lower VNIs are left to the operators of the switches. */
const vniMin = 10_000
/** Outer IPv4, UDP and VXLAN, inner Ethernet. */
const overhead = 50
const ethernetMtu = 1500

/** Returns the id of a switch's port on a bridge. */
export function vtepPortId(vtep: string, bridge: string): string {
  return `vtep-${createHash('sha256').update(`${vtep}/${bridge}`).digest('hex').slice(0, 16)}`
}

/** Returns whether an id belongs to a VTEP port, even after the port was deleted. */
export function isVtepPortId(id: string): boolean {
  return /^vtep-[0-9a-f]{16}$/.test(id)
}

/** Returns the display name of a switch. */
export function vtepName({ name, managementIp }: Vtep): string {
  return name ?? managementIp
}

/**
 * Creates the bridge port for a binding's switch, unless it exists.
 * @throws TopologyError if the bridge's MTU does not fit the underlay
 */
export function plugVtep(draft: Draft, { vtep, bridge }: VtepBinding): void {
  const problem = findMtuProblem(draft, vtep, bridge)
  if (problem !== undefined) throw new TopologyError('INVALID', problem)
  const id = vtepPortId(vtep, bridge)
  if (draft.get('vtepPort', id) !== undefined) return
  const vni = vniOf(draft, bridge)
  const tunnelKey = freeTunnelKey(draft, id)
  draft.put('port', { id, kind: 'bridge', bridge, adminUp: true })
  draft.put('vtepPort', { id, vtep, bridge, vni, tunnelKey })
}

/** Removes the VTEP ports that no longer have a binding. */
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
  const existing = ports.find((port) => port.bridge === bridge)
  return existing?.vni ?? ports.reduce((next, { vni }) => Math.max(next, vni + 1), vniMin)
}

/** Returns a message if a bridge's MTU does not fit into tunnels to a switch, which cannot reassemble fragments. */
export function findMtuProblem(reader: Reader, vtep: string, bridge: string): string | undefined {
  const device = reader.get('bridge', bridge)
  if (device === undefined) return undefined
  const { name = bridge, mtu = ethernetMtu } = device
  const zone = reader.get('vtep', vtep)?.zone
  for (const member of reader.list('zoneMember')) {
    const host = member.zone === zone ? reader.get('host', member.host) : undefined
    const available = underlayMtu(host, member.address)
    if (available === undefined || available >= mtu + overhead) continue
    return (
      `bridge ${name} has an MTU of ${mtu}, which needs ${mtu + overhead} in a tunnel to a switch, ` +
      `but the underlay of host ${host?.name} has an MTU of ${available}; raise that MTU, ` +
      `or give the bridge and its servers an MTU of ${available - overhead}`
    )
  }
  return undefined
}

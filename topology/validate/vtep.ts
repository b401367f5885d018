/** Validation of hardware switches and their ports. */

import { TopologyError } from '../error.ts'
import type { Vtep, VtepPort } from '../model.ts'
import type { Reader } from '../store/store.ts'
import { encryptedZone } from '../tunnel.ts'
import { vtepName } from '../vtep.ts'

const vxlanPort = 4789

/** Checks that the zone uses `vxlan_over_ipv4`, the only encapsulation in vtep(5). */
export function checkVtep(vtep: Vtep, outcome: Reader): void {
  const { encapsulation, udpPort = vxlanPort, name } = outcome.get('tunnelZone', vtep.zone) ?? {}
  if (vtep.zone === encryptedZone)
    throw new TopologyError(
      'INVALID',
      `vtep ${vtepName(vtep)}: switches do not support WireGuard; move the switch to another tunnel zone`,
    )
  const isOverIpv6 = outcome
    .list('zoneMember')
    .some(({ zone, address }) => zone === vtep.zone && address.includes(':'))
  if (encapsulation === 'vxlan' && udpPort === vxlanPort && !isOverIpv6) return
  throw new TopologyError(
    'INVALID',
    `vtep ${vtepName(vtep)}: switches support VXLAN over IPv4 on UDP port ${vxlanPort} only, and ` +
      `tunnel zone ${name ?? vtep.zone} does not; move the switch to a matching zone`,
  )
}

/** Checks that a VTEP's port is on its bridge, and is neither linked nor bound. */
export function checkVtepPort({ id, bridge }: VtepPort, outcome: Reader): void {
  const port = outcome.get('port', id)
  const isFree = port?.peer === undefined && outcome.get('binding', id) === undefined
  if (isFree && port?.kind === 'bridge' && port.bridge === bridge) return
  const message = `port ${id} connects to a switch, so it cannot be linked, bound or moved; add another port`
  throw new TopologyError('INVALID', message)
}

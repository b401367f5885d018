/** Validation of tunnel zones and their members. */
import { TopologyError } from '../error.ts'
import type { TunnelZone, ZoneMember } from '../model.ts'
import { referenceMark } from '../references.ts'
import { zoneMemberId } from '../schema/host.ts'
import type { Indexed } from '../store/objects.ts'

/** Checks that a GRE zone has no UDP port and no IPv6 members. */
export function checkTunnelZone(zone: TunnelZone, outcome: Indexed): void {
  const { id, encapsulation, udpPort } = zone
  if (encapsulation !== 'gre') return
  if (udpPort !== undefined)
    throw invalid(`tunnelZone ${id}: udpPort: GRE has no UDP port; omit it`)
  for (const { kind, value } of outcome.holders(referenceMark('tunnelZone', id)))
    if (kind === 'zoneMember' && value.address.includes(':'))
      throw invalid(`tunnelZone ${id}: host ${value.host} is at ${value.address}; ${greFamily}`)
}

const greFamily = 'GRE supports only IPv4, so use vxlan or geneve'

/** Checks a member's id, which makes it unique in the zone, and that the other members can reach its address. */
export function checkZoneMember(member: ZoneMember, outcome: Indexed): void {
  const { id, zone, host, address } = member
  if (id !== zoneMemberId(zone, host))
    throw invalid(`zoneMember ${id}: the id must be ${zoneMemberId(zone, host)}`)
  if (isUnusable(address))
    throw invalid(
      `zoneMember ${id}: address: ${address} is not a valid host address; use an underlay address`,
    )
  if (address.includes(':') && outcome.get('tunnelZone', zone)?.encapsulation === 'gre')
    throw invalid(`zoneMember ${id}: address: ${address}: ${greFamily}`)
  for (const { kind, id: otherId, value } of outcome.holders(referenceMark('tunnelZone', zone))) {
    if (kind !== 'zoneMember' || otherId === id) continue
    if (value.address.includes(':') === address.includes(':')) continue
    const message =
      `zoneMember ${id}: address: ${address} has a different address family than ${value.address} of host ` +
      `${value.host}; use one family in a zone, or create a zone for each family`
    throw invalid(message)
  }
}

/** Returns whether an address is multicast, loopback or unspecified. */
function isUnusable(address: string): boolean {
  if (address.includes(':')) return /^(::1?$|ff)/i.test(address)
  const first = Number(address.slice(0, address.indexOf('.')))
  return first === 0 || first === 127 || first >= 224
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}

/**
 * The route that marks an IPv4 subnet as in use: `throw SUBNET tos 0xfc scope link`. Docker avoids the destination of
 * each route with link scope when it chooses a subnet. The route needs no interface and changes no routing decision,
 * because the kernel clears the upper three bits of a packet's TOS before it compares it with that of a route.
 */
import { parseCidr } from '../../packet/address.ts'
import { LinkError } from '../link.ts'
import { bytesOf } from './host-route.ts'
import {
  destinationOf,
  dumpRoutes,
  hasRouteClass,
  protocolStatic,
  routeHeader,
  routeScopes,
  routeTypes,
  rta,
  tableMain,
} from './kernel-route.ts'
import type { NetlinkSocket } from './netlink.ts'

const reservation = {
  tos: 0xfc,
  table: tableMain,
  protocol: protocolStatic,
  scope: routeScopes.link,
  type: routeTypes.throw,
}

/** Builds the request that adds or removes a reservation. @throws LinkError `EINVAL` */
export function reservationOf(subnet: string): Uint8Array {
  const cidr = parseCidr(subnet)
  if (cidr === undefined) throw new LinkError('EINVAL', `${subnet} is not a valid IPv4 subnet`)
  const payload = routeHeader(4, cidr.prefixLength, reservation)
  return payload.attribute(rta.dst, bytesOf(subnet.split('/')[0] ?? '')).finish()
}

/** Returns whether a route message describes a reservation. */
export function isReservation(payload: Uint8Array): boolean {
  return hasRouteClass(payload, reservation)
}

/** Lists the reserved subnets. @throws NetlinkError */
export function listReservations(socket: NetlinkSocket): readonly string[] {
  return dumpRoutes(socket, 4).filter(isReservation).map(destinationOf)
}

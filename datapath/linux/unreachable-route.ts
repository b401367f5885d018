/**
 * The route `unreachable SUBNET metric 51872`. It lies beneath the route of the WireGuard interface, so that packets
 * for the subnet cannot take the default route while that interface is missing.
 */
import { bytesOf } from './host-route.ts'
import {
  destinationOf,
  dumpRoutes,
  hasRouteClass,
  protocolStatic,
  routeAttributes,
  routeHeader,
  routeTypes,
  rta,
  tableMain,
} from './kernel-route.ts'
import { findAttribute, flag, NetlinkError, payloadU32, withSocket } from './netlink.ts'
import { message, routeProtocol } from './rtnetlink.ts'

/** The metric also distinguishes the route from those of other software. */
const metric = 51_872
const unreachable = { table: tableMain, protocol: protocolStatic, type: routeTypes.unreachable }

/** Adds or removes the route of an IPv4 subnet. Returns whether that changed anything. @throws NetlinkError */
export function setUnreachable(subnet: string, isWanted: boolean): boolean {
  const [address = '', length] = subnet.split('/')
  const payload = routeHeader(4, Number(length), unreachable)
  payload.attribute(rta.dst, bytesOf(address)).attributeU32(rta.priority, metric)
  const type = isWanted ? message.newRoute : message.delRoute
  const flags = isWanted ? flag.create : 0
  try {
    withSocket(routeProtocol, (socket) =>
      socket.change(`change the route to ${subnet}`, type, flags, payload.finish()),
    )
    return true
  } catch (error) {
    if (error instanceof NetlinkError && ['EEXIST', 'ESRCH'].includes(error.code)) return false
    throw error
  }
}

/** Lists the subnets that have such a route. @throws NetlinkError */
export function listUnreachable(): readonly string[] {
  return withSocket(routeProtocol, (socket) => dumpRoutes(socket, 4))
    .filter((payload) => hasRouteClass(payload, unreachable))
    .filter(
      (payload) => payloadU32(findAttribute(routeAttributes(payload), rta.priority)) === metric,
    )
    .map(destinationOf)
}

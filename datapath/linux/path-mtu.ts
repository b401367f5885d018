/** The path MTU according to the kernel's routes. */

import { ip6Bytes } from './ip6-bytes.ts'
import { families, routeAttributes, routeHeader, routeMessages, rta } from './kernel-route.ts'
import {
  decodeAttributes,
  findAttribute,
  NetlinkError,
  type NetlinkSocket,
  PayloadWriter,
  payloadU32,
} from './netlink.ts'

// linux/rtnetlink.h, linux/if_link.h
const getLink = 18
const rtaxMtu = 2
const ifla = { mtu: 4, afSpec: 26 } as const
// linux/if_link.h: IFLA_INET6_CONF; linux/ipv6.h: DEVCONF_MTU6
const inet6Conf = 2
const confMtu = 2

/**
 * Returns the path MTU to an IPv6 address: the discovered value (RFC 8201), or else the MTU of the egress
 * link. Returns 0 if there is no route. The socket must use `routeProtocol`.
 */
export function pathMtu6(socket: NetlinkSocket, address: bigint): number {
  const request = routeHeader(6, 128).attribute(rta.dst, ip6Bytes(address)).finish()
  try {
    const [reply] = socket.query('find the route to a host', routeMessages.getRoute, request)
    if (reply === undefined) return 0
    const route = routeAttributes(reply.payload)
    const metrics = findAttribute(route, rta.metrics)
    const metric = metrics && payloadU32(findAttribute(decodeAttributes(metrics), rtaxMtu))
    if (metric !== undefined) return metric
    return linkMtu(socket, payloadU32(findAttribute(route, rta.outInterface)) ?? 0)
  } catch (error) {
    if (error instanceof NetlinkError) return 0
    throw error
  }
}

/** Returns a link's IPv6 MTU, which a router advertisement can lower below the device's MTU (RFC 4861). */
function linkMtu(socket: NetlinkSocket, index: number): number {
  // struct ifinfomsg: the interface's index after four bytes.
  const request = new PayloadWriter().u32(0).u32(index).u32(0).u32(0).finish()
  const [reply] = socket.query('read link', getLink, request)
  if (reply === undefined) return 0
  const link = decodeAttributes(reply.payload.subarray(16))
  const nested = (attributes: typeof link, type: number) =>
    decodeAttributes(findAttribute(attributes, type) ?? new Uint8Array(0))
  const settings = findAttribute(nested(nested(link, ifla.afSpec), families[6]), inet6Conf)
  const device = payloadU32(findAttribute(link, ifla.mtu)) ?? 0
  const advertised = payloadU32(settings?.subarray(confMtu * 4)) ?? 0
  return advertised === 0 ? device : Math.min(device, advertised)
}

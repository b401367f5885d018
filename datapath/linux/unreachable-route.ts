/**
 * The route `unreachable SUBNET metric 51872`. It lies beneath the route of the WireGuard interface, so that packets
 * for the subnet cannot take the default route while that interface is missing.
 */
import { bytesOf } from './host-route.ts'
import { addressText, families } from './kernel-route.ts'
import {
  decodeAttributes,
  findAttribute,
  flag,
  NetlinkError,
  PayloadWriter,
  payloadU32,
  withSocket,
} from './netlink.ts'
import { message, routeProtocol } from './rtnetlink.ts'

const rta = { dst: 1, priority: 6 } as const
/** The metric also distinguishes the route from those of other software. */
const metric = 51_872
/** Bytes 2 to 7 of struct rtmsg: no source, no TOS, RT_TABLE_MAIN, RTPROT_STATIC, no scope and RTN_UNREACHABLE. */
const signature = Uint8Array.of(0, 0, 254, 4, 0, 7)

/** Adds or removes the route of an IPv4 subnet. Returns whether that changed anything. @throws NetlinkError */
export function setUnreachable(subnet: string, isWanted: boolean): boolean {
  const [address = '', length] = subnet.split('/')
  const payload = new PayloadWriter().u8(families[4]).u8(Number(length)).bytes(signature).u32(0)
  payload.attribute(rta.dst, bytesOf(address)).attributeU32(rta.priority, metric)
  const [type, flags] = isWanted ? [message.newRoute, flag.create] : [message.delRoute, 0]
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
  const request = new PayloadWriter().u8(families[4]).bytes(new Uint8Array(11)).finish()
  const routes = withSocket(routeProtocol, (socket) =>
    socket.dump('list routes', message.getRoute, request),
  )
  return routes.flatMap(({ payload }) => {
    if (!signature.every((byte, at) => payload[2 + at] === byte)) return []
    const attributes = decodeAttributes(payload.subarray(12))
    if (payloadU32(findAttribute(attributes, rta.priority)) !== metric) return []
    return `${addressText(findAttribute(attributes, rta.dst)) ?? '0.0.0.0'}/${payload[1]}`
  })
}

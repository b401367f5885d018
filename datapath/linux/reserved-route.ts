/**
 * The route that marks an IPv4 subnet as in use: `throw SUBNET tos 0xfc scope link`. Docker avoids the destination of
 * each route with link scope when it chooses a subnet. The route needs no interface and changes no routing decision,
 * because the kernel clears the upper three bits of a packet's TOS before it compares it with that of a route.
 */
import { parseCidr } from '../../packet/address.ts'
import { LinkError } from '../link.ts'
import { bytesOf } from './host-route.ts'
import { addressText, families } from './kernel-route.ts'
import { decodeAttributes, findAttribute, type NetlinkSocket, PayloadWriter } from './netlink.ts'

const getRoute = 26
const rtaDst = 1
/** Bytes 2 to 7 of struct rtmsg: no source, the TOS, RT_TABLE_MAIN, RTPROT_STATIC, RT_SCOPE_LINK and RTN_THROW. */
const signature = Uint8Array.of(0, 0xfc, 254, 4, 253, 9)

/** Builds the request that adds or removes a reservation. @throws LinkError `EINVAL` */
export function reservationOf(subnet: string): Uint8Array {
  const cidr = parseCidr(subnet)
  if (cidr === undefined) throw new LinkError('EINVAL', `${subnet} is not a valid IPv4 subnet`)
  const payload = new PayloadWriter().u8(families[4]).u8(cidr.prefixLength).bytes(signature).u32(0)
  return payload.attribute(rtaDst, bytesOf(subnet.split('/')[0] ?? '')).finish()
}

/** Returns whether a route message describes a reservation. */
export function isReservation(payload: Uint8Array): boolean {
  return signature.every((byte, at) => payload[2 + at] === byte)
}

/** Lists the reserved subnets. @throws NetlinkError */
export function listReservations(socket: NetlinkSocket): readonly string[] {
  const request = new PayloadWriter().u8(families[4]).bytes(new Uint8Array(11)).finish()
  return socket.dump('list routes', getRoute, request).flatMap(({ payload }) => {
    if (!isReservation(payload)) return []
    const address = addressText(findAttribute(decodeAttributes(payload.subarray(12)), rtaDst))
    return `${address ?? '0.0.0.0'}/${payload[1]}`
  })
}

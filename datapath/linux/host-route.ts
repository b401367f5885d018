/** rtnetlink requests for IPv4 and IPv6 routes of the main table. */
import { networkOf, parseCidr, parseIp, parseIpv6 } from '../../packet/address.ts'
import { networkOf6, parseCidr6 } from '../../packet/address6.ts'
import { writeU32 } from '../../packet/bytes.ts'
import { type HostRoute, type KernelRoute, LinkError } from '../link.ts'
import { ip6Bytes } from './ip6-bytes.ts'
import {
  decodeKernelRoute,
  dumpRoutes,
  type families,
  protocolStatic,
  routeHeader,
  routeScopes,
  routeTypes,
  rta,
  tableMain,
} from './kernel-route.ts'
import type { NetlinkSocket, PayloadWriter } from './netlink.ts'

/** Builds the request that adds or replaces a route through an interface. @throws LinkError `EINVAL` */
export function routeToSet(route: HostRoute, index: number | undefined): Uint8Array {
  // Link scope applies only to IPv4, because IPv6 routes have no scope.
  const isOnLink = route.gateway === undefined && !route.dst.includes(':')
  const payload = head(route, protocolStatic, isOnLink ? routeScopes.link : routeScopes.universe)
  if (route.source !== undefined) payload.attribute(rta.source, bytesOf(route.source))
  return finish(payload, index)
}

/** Builds the request that removes a route of any protocol and type. @throws LinkError `EINVAL` */
export function routeToRemove(route: HostRoute, index: number | undefined): Uint8Array {
  return finish(head(route, 0, routeScopes.nowhere), index)
}

/** Lists routes, one per next hop. `nameOf` returns the name of an interface index. @throws NetlinkError */
export function listRoutes(
  socket: NetlinkSocket,
  family: keyof typeof families,
  nameOf: (index: number) => string | undefined,
): readonly HostRoute[] {
  return dumpRoutes(socket, family).flatMap((payload) => {
    const route = decodeKernelRoute(payload, family)
    return route === undefined ? [] : hostRoutes(route, nameOf)
  })
}

/** Returns one route for each next hop. */
export function hostRoutes(
  { dst, source, hops }: KernelRoute,
  nameOf: (index: number) => string | undefined,
): readonly HostRoute[] {
  return hops.map(({ gateway, index }) => ({
    dst,
    gateway,
    interface: nameOf(index),
    ...(source !== undefined && { source }),
  }))
}

/** Writes struct rtmsg, the destination and the gateway. */
function head({ dst, gateway }: HostRoute, protocol: number, scope: number): PayloadWriter {
  const ipv4 = parseCidr(dst)
  const ipv6 = parseCidr6(dst)
  const prefixLength = ipv4?.prefixLength ?? ipv6?.prefixLength
  if (prefixLength === undefined) throw new LinkError('EINVAL', `${dst} is not a valid network`)
  const type = protocol === 0 ? 0 : routeTypes.unicast
  const routeClass = { table: tableMain, protocol, scope, type }
  const payload = routeHeader(ipv4 === undefined ? 6 : 4, prefixLength, routeClass)
  const network =
    ipv4 === undefined ? ip6Bytes(ipv6 === undefined ? 0n : networkOf6(ipv6)) : undefined
  payload.attribute(rta.dst, network ?? ipBytes(ipv4 === undefined ? 0 : networkOf(ipv4)))
  if (gateway !== undefined) payload.attribute(rta.gateway, bytesOf(gateway))
  return payload
}

function finish(payload: PayloadWriter, index: number | undefined): Uint8Array {
  if (index !== undefined) payload.attributeU32(rta.outInterface, index)
  return payload.finish()
}

/** Encodes an address of either family. @throws LinkError `EINVAL` */
export function bytesOf(text: string): Uint8Array {
  const ipv4 = parseIp(text)
  const ipv6 = text.includes(':') ? parseIpv6(text) : undefined
  if (ipv4 !== undefined) return ipBytes(ipv4)
  if (ipv6 !== undefined) return ip6Bytes(ipv6)
  throw new LinkError('EINVAL', `${text} is not a valid address`)
}

function ipBytes(address: number): Uint8Array {
  const bytes = new Uint8Array(4)
  writeU32(bytes, 0, address)
  return bytes
}

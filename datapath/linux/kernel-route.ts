/** The codec of rtnetlink route messages: struct rtmsg and its attributes (linux/rtnetlink.h). */
import { formatIp } from '../../packet/address.ts'
import { readU32 } from '../../packet/bytes.ts'
import type { KernelRoute } from '../link.ts'
import { ip6Text } from './ip6-bytes.ts'
import {
  decodeAttributes,
  findAttribute,
  type NetlinkSocket,
  PayloadWriter,
  payloadU32,
} from './netlink.ts'

/** AF_INET, AF_INET6 of linux/socket.h. */
export const families = { 4: 2, 6: 10 } as const
/** RTM_NEWROUTE, RTM_DELROUTE and RTM_GETROUTE. */
export const routeMessages = { newRoute: 24, delRoute: 25, getRoute: 26 } as const
/** RT_TABLE_MAIN. */
export const tableMain = 254
/** RTPROT_STATIC. */
export const protocolStatic = 4
/** RT_SCOPE_*. */
export const routeScopes = { universe: 0, link: 253, nowhere: 255 } as const
/** RTN_*. */
export const routeTypes = { unicast: 1, local: 2, unreachable: 7, throw: 9 } as const
/** RTA_*. */
export const rta = {
  dst: 1,
  src: 2,
  inInterface: 3,
  outInterface: 4,
  gateway: 5,
  priority: 6,
  source: 7,
  metrics: 8,
  multipath: 9,
  table: 15,
} as const
const headerSize = 12
// RTNH_F_DEAD, RTNH_F_LINKDOWN
const hopDown = 0x01 | 0x10

/** The fields of struct rtmsg that classify a route. An absent field is 0. */
export interface RouteClass {
  readonly srcLength?: number
  readonly tos?: number
  readonly table?: number
  readonly protocol?: number
  readonly scope?: number
  readonly type?: number
}

/** Starts a message with struct rtmsg. The caller appends the attributes. */
export function routeHeader(
  family: keyof typeof families,
  dstLength: number,
  routeClass: RouteClass = {},
  flags = 0,
): PayloadWriter {
  return new PayloadWriter()
    .u8(families[family])
    .u8(dstLength)
    .bytes(encodeClass(routeClass))
    .u32(flags)
}

/** Returns whether a route message has exactly these fields. */
export function hasRouteClass(payload: Uint8Array, routeClass: RouteClass): boolean {
  return encodeClass(routeClass).every((byte, at) => payload[2 + at] === byte)
}

function encodeClass(routeClass: RouteClass): Uint8Array {
  const { srcLength = 0, tos = 0, table = 0, protocol = 0, scope = 0, type = 0 } = routeClass
  return Uint8Array.of(srcLength, tos, table, protocol, scope, type)
}

/** Returns the RTN_* type of a route message. */
export function routeTypeOf(payload: Uint8Array): number | undefined {
  return payload[7]
}

/** Decodes the attributes of a route message. */
export function routeAttributes(payload: Uint8Array): ReturnType<typeof decodeAttributes> {
  return decodeAttributes(payload.subarray(headerSize))
}

/** Returns the destination of a route message as a CIDR. */
export function destinationOf(payload: Uint8Array): string {
  const any = new Uint8Array(payload[0] === families[6] ? 16 : 4)
  return `${addressText(findAttribute(routeAttributes(payload), rta.dst) ?? any)}/${payload[1] ?? 0}`
}

/** Returns the messages for the routes of a family in all tables. @throws NetlinkError */
export function dumpRoutes(
  socket: NetlinkSocket,
  family: keyof typeof families,
): readonly Uint8Array[] {
  const request = routeHeader(family, 0).finish()
  return socket.dump('list routes', routeMessages.getRoute, request).map(({ payload }) => payload)
}

/** Decodes a unicast route of the main table. Returns undefined for other routes and truncated messages. */
export function decodeKernelRoute(
  payload: Uint8Array,
  family: keyof typeof families = 4,
): KernelRoute | undefined {
  if (payload.length < headerSize || routeTypeOf(payload) !== routeTypes.unicast) return undefined
  if (payload[0] !== families[family]) return undefined
  const attributes = routeAttributes(payload)
  const table = payloadU32(findAttribute(attributes, rta.table)) ?? payload[4]
  const prefixLength = payload[1] ?? 0
  const size = family === 4 ? 4 : 16
  if (table !== tableMain || prefixLength > 8 * size) return undefined
  const address = findAttribute(attributes, rta.dst) ?? new Uint8Array(size)
  if (address.length !== size) return undefined
  const dst = `${addressText(address)}/${prefixLength}`
  const source = addressText(findAttribute(attributes, rta.source))
  const common = { dst, protocol: payload[5] ?? 0, ...(source !== undefined && { source }) }
  const hops = findAttribute(attributes, rta.multipath)
  if (hops !== undefined) return { ...common, hops: decodeHops(hops) }
  const index = payloadU32(findAttribute(attributes, rta.outInterface)) ?? 0
  const gateway = addressText(findAttribute(attributes, rta.gateway))
  const isDown = ((payload[8] ?? 0) & hopDown) !== 0
  return { ...common, hops: [{ gateway, index, isDown }] }
}

/** struct rtnexthop: u16 length, u8 flags, u8 hops, u32 interface, then attributes. */
function decodeHops(bytes: Uint8Array): KernelRoute['hops'] {
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength)
  const hops: KernelRoute['hops'][number][] = []
  for (let at = 0; at + 8 <= bytes.length; ) {
    const size = view.getUint16(at, true)
    if (size < 8 || at + size > bytes.length) break
    const attributes = decodeAttributes(bytes.subarray(at + 8, at + size))
    const gateway = addressText(findAttribute(attributes, rta.gateway))
    const isDown = (view.getUint8(at + 2) & hopDown) !== 0
    hops.push({ gateway, index: view.getUint32(at + 4, true), isDown })
    at += (size + 3) & ~3
  }
  return hops
}

/** Decodes an address of either family. */
export function addressText(bytes: Uint8Array | undefined): string | undefined {
  if (bytes?.length === 16) return ip6Text(bytes)
  return bytes?.length === 4 ? formatIp(readU32(bytes, 0)) : undefined
}

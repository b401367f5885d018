/** The decoder of rtnetlink route messages: struct rtmsg and its attributes (linux/rtnetlink.h). */
import { formatIp } from '../../packet/address.ts'
import { readU32 } from '../../packet/bytes.ts'
import type { KernelRoute } from '../link.ts'
import { ip6Text } from './ip6-bytes.ts'
import { decodeAttributes, findAttribute, payloadU32 } from './netlink.ts'

/** AF_INET, AF_INET6 of linux/socket.h. */
export const families = { 4: 2, 6: 10 } as const
const tableMain = 254
const routeUnicast = 1
const rta = { dst: 1, outInterface: 4, gateway: 5, source: 7, multipath: 9, table: 15 }
// RTNH_F_DEAD, RTNH_F_LINKDOWN
const hopDown = 0x01 | 0x10

/** Decodes a unicast route of the main table. Returns undefined for other routes and truncated messages. */
export function decodeKernelRoute(
  payload: Uint8Array,
  family: keyof typeof families = 4,
): KernelRoute | undefined {
  if (payload.length < 12 || payload[7] !== routeUnicast) return undefined
  if (payload[0] !== families[family]) return undefined
  const attributes = decodeAttributes(payload.subarray(12))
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

import type { RouteDecision, RouteQuery } from '../link.ts'
import { bytesOf } from './host-route.ts'
import { addressText, families } from './kernel-route.ts'
import {
  decodeAttributes,
  findAttribute,
  NetlinkError,
  NetlinkSocket,
  PayloadWriter,
  payloadU32,
} from './netlink.ts'
import { readLink, routeProtocol } from './rtnetlink.ts'
import { interfaceIndex } from './syscall.ts'

const getRoute = 26
const rta = { dst: 1, src: 2, inInterface: 3, outInterface: 4, source: 7 } as const
const routeTypes = { unicast: 1, local: 2 } as const

/** Looks up a route in the thread's network namespace, with its policy rules and source validation. */
export function lookUpRoute({ dst, src, ingress }: RouteQuery): RouteDecision {
  const [family, bits] = dst.includes(':') ? [families[6], 128] : [families[4], 32]
  const request = new PayloadWriter()
    .u8(family)
    .u8(bits)
    .u8(src === undefined ? 0 : bits)
  request.u8(0).u32(0).u32(0).attribute(rta.dst, bytesOf(dst))
  if (src !== undefined) request.attribute(rta.src, bytesOf(src))
  if (ingress !== undefined) {
    const index = interfaceIndex(ingress)
    if (index < 0) return { kind: 'none', error: 'ENODEV' }
    request.attributeU32(rta.inInterface, index)
  }
  const socket = new NetlinkSocket(routeProtocol)
  try {
    const [reply] = socket.query('look up a route', getRoute, request.finish())
    const attributes = decodeAttributes(reply?.payload.subarray(12) ?? new Uint8Array(0))
    const source = addressText(findAttribute(attributes, rta.source))
    if (reply?.payload[7] === routeTypes.local) return { kind: 'local' }
    const link = readLink(socket, payloadU32(findAttribute(attributes, rta.outInterface)) ?? 0)
    if (reply?.payload[7] !== routeTypes.unicast || link === undefined)
      return { kind: 'none', error: 'ENETUNREACH' }
    return { kind: 'unicast', link, source }
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error
    return { kind: 'none', error: error.code }
  } finally {
    socket.close()
  }
}

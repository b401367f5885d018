/** The kernel's routing decision for one packet, as `ip route get` shows it. */
import type { RouteDecision, RouteQuery } from '../link.ts'
import { bytesOf } from './host-route.ts'
import {
  addressText,
  routeAttributes,
  routeHeader,
  routeMessages,
  routeTypeOf,
  routeTypes,
  rta,
} from './kernel-route.ts'
import { findAttribute, NetlinkError, NetlinkSocket, payloadU32 } from './netlink.ts'
import { readLink, routeProtocol } from './rtnetlink.ts'
import { interfaceIndex } from './syscall.ts'

/** Looks up a route in the thread's network namespace, with its policy rules and source validation. */
export function lookUpRoute({ dst, src, ingress }: RouteQuery): RouteDecision {
  const family = dst.includes(':') ? 6 : 4
  const bits = family === 6 ? 128 : 32
  const request = routeHeader(family, bits, { srcLength: src === undefined ? 0 : bits })
  request.attribute(rta.dst, bytesOf(dst))
  if (src !== undefined) request.attribute(rta.src, bytesOf(src))
  if (ingress !== undefined) {
    const index = interfaceIndex(ingress)
    if (index < 0) return { kind: 'none', error: 'ENODEV' }
    request.attributeU32(rta.inInterface, index)
  }
  const socket = new NetlinkSocket(routeProtocol)
  try {
    const [reply] = socket.query('look up a route', routeMessages.getRoute, request.finish())
    const payload = reply?.payload ?? new Uint8Array(0)
    const attributes = routeAttributes(payload)
    const source = addressText(findAttribute(attributes, rta.source))
    if (routeTypeOf(payload) === routeTypes.local) return { kind: 'local' }
    const link = readLink(socket, payloadU32(findAttribute(attributes, rta.outInterface)) ?? 0)
    if (routeTypeOf(payload) !== routeTypes.unicast || link === undefined)
      return { kind: 'none', error: 'ENETUNREACH' }
    return { kind: 'unicast', link, source }
  } catch (error) {
    if (!(error instanceof NetlinkError)) throw error
    return { kind: 'none', error: error.code }
  } finally {
    socket.close()
  }
}

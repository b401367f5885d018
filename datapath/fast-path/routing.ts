/**
 * Reads the host's IPv4 routing, which the experimental fast path must follow. Constants are from
 * linux/rtnetlink.h.
 */
import { readU32 } from '../../packet/bytes.ts'
import type { HostPolicy, RouteInUse } from '../fast-path.ts'
import { families } from '../linux/kernel-route.ts'
import {
  decodeAttributes,
  findAttribute,
  NetlinkError,
  NetlinkSocket,
  PayloadWriter,
  payloadU32,
} from '../linux/netlink.ts'
import { isReservation } from '../linux/reserved-route.ts'
import { SystemCallError } from '../linux/syscall.ts'

const [getRoute, getRule] = [26, 34]
const tables = { default: 253, main: 254, local: 255 } as const
const routeUnicast = 1
const rta = { dst: 1, outInterface: 4, gateway: 5, table: 15 } as const
/** RTA_METRICS, RTA_MULTIPATH, RTA_VIA, RTA_ENCAP */
const specials: readonly number[] = [8, 9, 18, 22]
/** NETLINK_XFRM, XFRM_MSG_GETPOLICY of linux/xfrm.h. */
const [xfrmProtocol, getPolicy] = [6, 0x15]

/** struct rtmsg and struct fib_rule_hdr have the same size and the same offset of the table field. */
const all = new PayloadWriter().u8(families[4]).bytes(new Uint8Array(11)).finish()

/** Reads the routes of the local and the main table. @throws NetlinkError */
export function readRoutes(socket: NetlinkSocket): readonly RouteInUse[] {
  const found = socket
    .dump('list routes', getRoute, all)
    .flatMap(({ payload }) => (isReservation(payload) ? [] : decode(payload)))
  return [tables.local, tables.main].flatMap((table) =>
    found.flatMap((one) => (one.table === table ? [one.route] : [])),
  )
}

/** Detects policy rules and IPsec. @throws NetlinkError */
export function readPolicy(socket: NetlinkSocket): HostPolicy {
  return { hasRules: hasRules(socket), hasIpsec: hasIpsec() }
}

function decode(payload: Uint8Array): { table: number | undefined; route: RouteInUse } {
  const attributes = decodeAttributes(payload.subarray(12))
  const addressOf = (type: number) => {
    const bytes = findAttribute(attributes, type)
    return bytes?.length === 4 ? readU32(bytes, 0) : undefined
  }
  const [, prefixLength = 0, , tos, table, , , type] = payload
  const isSpecial = specials.some((one) => findAttribute(attributes, one) !== undefined)
  const isPlain = type === routeUnicast && tos === 0 && !isSpecial
  const owner = payloadU32(findAttribute(attributes, rta.outInterface))
  return {
    table: payloadU32(findAttribute(attributes, rta.table)) ?? table,
    route: {
      dst: { address: addressOf(rta.dst) ?? 0, prefixLength },
      device: isPlain ? owner : undefined,
      owner,
      gateway: addressOf(rta.gateway),
    },
  }
}

function hasRules(socket: NetlinkSocket): boolean {
  try {
    const found = socket.dump('list rules', getRule, all).map(({ payload }) => payload[4])
    return found.length > 0 && found.join() !== [tables.local, tables.main, tables.default].join()
  } catch (error) {
    // The kernel does not support policy routing.
    if (error instanceof NetlinkError && error.code === 'EOPNOTSUPP') return false
    throw error
  }
}

function hasIpsec(): boolean {
  let socket: NetlinkSocket
  try {
    socket = new NetlinkSocket(xfrmProtocol)
  } catch (error) {
    // Without XFRM sockets, no policy can have been set.
    if (error instanceof SystemCallError) return false
    throw error
  }
  try {
    return socket.dump('list IPsec policies', getPolicy, new Uint8Array(0)).length > 0
  } finally {
    socket.close()
  }
}

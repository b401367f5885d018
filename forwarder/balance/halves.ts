/**
 * Conversion of balanced connections between flow state and the datapaths. Flow state has one entry for a connection.
 * The datapaths have two halves: the DNAT on the entering host, and the SNAT with the origin on the member's host.
 */
import type { TrackedConnection } from '../../datapath/datapath.ts'
import {
  type ConnectionTuple,
  connectionProtocol,
  isIpv6Connection,
  keyOf,
  reverseTuple,
} from '../../packet/connection.ts'
import { connectionFlags } from '../../packet/connection-life.ts'
import { directOrigin } from '../../packet/ct.ts'
import { isSameAddress } from '../../packet/translate.ts'
import { needsHairpin } from '../../simulator/balancer/hairpin.ts'
import { hasAddress, hasAddress6 } from '../../simulator/device/address.ts'
import { anyPort, isAt } from '../../simulator/device/balancer.ts'
import type {
  VirtualBridgePort,
  VirtualPort,
  VirtualRouter,
} from '../../simulator/device/device.ts'
import { originOfHost, ownOrigin } from '../../simulator/device/origins.ts'
import { keyKinds, type StateEntry } from '../../simulator/state/entry.ts'
import { ctZoneOf } from '../../simulator/state/zones.ts'
import { connectionOf, endsOfKey, entryOf, originOf } from '../offload/convert.ts'
import { isSameEnds } from '../offload/translation.ts'
import { addressOfWords, linkTo, workloadAt } from './location.ts'

/** A half with the ports of its ends. The client is undefined if it has entered through an uplink. */
export interface Half {
  readonly connection: TrackedConnection
  readonly client: VirtualBridgePort | undefined
  readonly member: VirtualBridgePort | undefined
}

/** Returns the halves of an entry that belong on this host. */
export function halvesOf(
  entry: StateEntry,
  router: VirtualRouter,
  nowMs: number,
): readonly TrackedConnection[] {
  const request = endsOfKey(entry.forward)
  const reply = endsOfKey(entry.backward)
  if (request === undefined || reply === undefined) return []
  const zone = ctZoneOf(router.zone, 'balance')
  const half = (mark: number, from: ConnectionTuple, translated: ConnectionTuple) => ({
    ...connectionOf(entry, from, nowMs),
    zone,
    mark,
    translated,
  })
  const portOf = (address: Uint32Array) =>
    workloadAt(router, addressOfWords(address, entry.book !== undefined))
  const arrived = reverseTuple(reply)
  const hasMember = portOf(arrived.dst)?.remote === undefined
  if (isSameAddress(request.dst, arrived.dst))
    return hasMember ? [half(directOrigin, request, arrived)] : []
  const { ingress, egress } = entry.share ?? {}
  const entrance =
    portOf(request.src) ?? [...router.ports].find(({ id }) => id === ingress || id === egress)
  const isHairpin = !isSameAddress(request.src, arrived.src)
  const ports = ((arrived.ports & 0xffff_0000) | (request.ports & 0xffff)) >>> 0
  const afterDnat = isHairpin ? { src: request.src, dst: arrived.dst, ports } : arrived
  const host = entrance?.remote?.host
  if (host !== undefined) return hasMember ? [half(originOfHost(host), afterDnat, arrived)] : []
  return [
    half(0, request, afterDnat),
    ...(hasMember && isHairpin ? [half(ownOrigin, afterDnat, arrived)] : []),
  ]
}

/** Finds the ports of a half. */
export function locate(connection: TrackedConnection, router: VirtualRouter): Half {
  const isIpv6 = isIpv6Connection(connection.key)
  const request = originOf(connection)
  const client = workloadAt(router, addressOfWords(request.src, isIpv6))
  const member = workloadAt(router, addressOfWords((connection.translated ?? request).dst, isIpv6))
  return { connection, client, member }
}

/**
 * Returns the entries that this host can build from its halves, each with the port through which it has entered. With
 * hairpin SNAT, only the member's host knows the reply tuple.
 */
export function* joinHalves(
  halves: readonly Half[],
  router: VirtualRouter,
  nowMs: number,
): Iterable<
  readonly [entry: StateEntry, entrance: VirtualPort | undefined, member: VirtualPort | undefined]
> {
  const nameOf = ({ key }: TrackedConnection, ends: ConnectionTuple | undefined) =>
    `${connectionProtocol(key)} ${ends?.src} ${ends?.dst} ${ends?.ports}`
  const requests = new Map<string, ConnectionTuple>()
  for (const { connection } of halves)
    if (connection.mark === 0)
      requests.set(nameOf(connection, connection.translated), originOf(connection))
  const uplink = [...router.ports].find(({ role, vport }) => role === 'uplink' && vport !== 0)
  for (const half of halves) {
    const { connection, client, member } = half
    const own = originOf(connection)
    const { mark, translated = own } = connection
    const isComplete = mark === 0 ? !isHairpin(half, router) : mark === directOrigin
    if (isComplete ? isSameEnds(own, translated) : isSameAddress(own.src, translated.src)) continue
    const request = isComplete
      ? own
      : (requests.get(nameOf(connection, own)) ?? toVip(connection, router))
    if (request === undefined) continue
    const kinds = [keyKinds.balance, keyKinds.reverseBalance] as const
    yield [
      entryOf(withRequest(connection, request), router.zone, kinds, nowMs),
      client ?? uplink,
      member,
    ]
  }
}

function isHairpin({ connection, member }: Half, router: VirtualRouter): boolean {
  const isIpv6 = isIpv6Connection(connection.key)
  const { src, dst } = connection.translated ?? originOf(connection)
  const client = addressOfWords(src, isIpv6)
  const ingress = linkTo(router, client)
  const egress = linkTo(router, addressOfWords(dst, isIpv6))
  if (ingress === undefined || egress === undefined) return false
  // The host sends from the gateway address, but through its uplink.
  const isHost =
    typeof client === 'number' ? hasAddress(ingress, client) : hasAddress6(ingress, client)
  return !isHost && needsHairpin(ingress, egress, member)
}

/** Returns the request before another host's DNAT. If several VIPs lead to the member's port, it takes the first. */
function toVip(connection: TrackedConnection, router: VirtualRouter): ConnectionTuple | undefined {
  const balancer = isIpv6Connection(connection.key) ? router.balancer6 : router.balancer
  const { src, dst, ports } = originOf(connection)
  const [a = 0, b = 0, c = 0, d = 0] = dst
  const member = balancer?.ipv6?.book.numberOf(a, b, c, d) ?? a
  const protocol = connectionProtocol(connection.key)
  const vip = balancer?.vips.find(
    (vip) =>
      vip.protocol === protocol && vip.members.some((own) => isAt(own, member, ports >>> 16)),
  )
  if (balancer === undefined || vip === undefined) return undefined
  const requested = vip.port === anyPort ? ports : ((vip.port << 16) | (ports & 0xffff)) >>> 0
  return { src, dst: balancer.wordsOf(vip.address), ports: requested }
}

function withRequest(connection: TrackedConnection, request: ConnectionTuple): TrackedConnection {
  const protocol = connectionProtocol(connection.key)
  const { key, isLow } = keyOf(protocol, isIpv6Connection(connection.key), request, undefined)
  const { lowBegan } = connectionFlags
  return { ...connection, key, flags: (connection.flags & ~lowBegan) | (isLow ? lowBegan : 0) }
}

/**
 * Conversion of NAT state between flow state and the datapath. Flow state has one zone per uplink or router,
 * with several kinds of entries. The datapath has a zone for each kind, and translates one address in each.
 */
import { type Connections, passesMax, type TrackedConnection } from '../../datapath/datapath.ts'
import {
  type ConnectionTuple,
  connectionProtocol,
  isIpv6Connection,
  reverseTuple,
} from '../../packet/connection.ts'
import { directOrigin } from '../../packet/ct.ts'
import { word } from '../../packet/flow-key.ts'
import { isSameAddress } from '../../packet/translate.ts'
import { hasAddress, hasAddress6, sharesLink } from '../../simulator/device/address.ts'
import type { VirtualPort } from '../../simulator/device/device.ts'
import { ownOrigin } from '../../simulator/device/origins.ts'
import { type KeyKind, keyKinds, type StateEntry } from '../../simulator/state/entry.ts'
import { isIcmpProtocol } from '../../simulator/state/tuple.ts'
import { type CtZone, ctZoneOf, ctZones, type Zone } from '../../simulator/state/zones.ts'
import { connectionOf, endsOfKey, entryOf, frameOf, originOf } from './convert.ts'

/** Converts an entry to datapath connections. `port` is set if the zone is an uplink. */
export function translationsOf(
  entry: StateEntry,
  zone: Zone,
  port: VirtualPort | undefined,
  nowMs: number,
): readonly TrackedConnection[] {
  const origin = endsOfKey(entry.forward)
  const reply = endsOfKey(entry.backward)
  if (origin === undefined || reply === undefined) return []
  const inZone = (
    which: CtZone,
    from: ConnectionTuple,
    translated: ConnectionTuple,
  ): TrackedConnection => ({
    zone: ctZoneOf(zone, which),
    mark: 0,
    translated,
    ...connectionOf(entry, from, nowMs),
  })
  const afterNat = reverseTuple(reply)
  switch ((entry.zone >>> 8) & 7) {
    case keyKinds.snat:
      return [inZone(isOwn(port, entry, afterNat.src) ? 'out' : 'hairpin', origin, afterNat)]
    case keyKinds.dnat:
      return [inZone('in', origin, afterNat)]
    case keyKinds.track:
      return isNeighbor(port, entry, origin.src) ? [inZone('in', origin, origin)] : []
    default:
      return []
  }
}

/** A datapath connection and its zone. */
export interface Placed {
  readonly connection: TrackedConnection
  readonly zone: Zone
  /** `source` is the hairpin SNAT of a load balancer. */
  readonly which: CtZone | 'source'
}

/** The most tuples that one search follows. A packet is translated at most once in each pass. */
const tuplesMax = 1 + 2 * passesMax

/**
 * Finds the connections that translate a packet. Several may do so one after another, such as a published port and its
 * VIP, and each knows only the tuples on its own two sides. The search begins with the frames `first`.
 */
export function findTranslations(
  connections: Pick<Connections, 'find'>,
  zones: readonly Zone[],
  first: readonly Uint8Array[],
): readonly Placed[] {
  const found = new Map<string, Placed>()
  const frames = [...first]
  // The iteration also visits the frames that are added.
  for (const frame of frames)
    for (const zone of zones)
      for (const [which, number] of zonesToSearch(zone)) {
        const connection = connections.find(frame, number >>> 0)
        if (connection === undefined) continue
        const name = `${connection.zone} ${connection.key}`
        if (found.has(name)) continue
        found.set(name, {
          connection,
          zone,
          which: connection.mark > directOrigin ? 'source' : which,
        })
        if (frames.length < tuplesMax) frames.push(...adjacentFrames(connection))
      }
  return [...found.values()]
}

function zonesToSearch(zone: Zone): readonly (readonly [Placed['which'], number])[] {
  const own = ctZones[zone.kind].map((which) => [which, ctZoneOf(zone, which)] as const)
  return zone.kind === 'router' ? [...own, ['source', ctZoneOf(zone, 'balance') ^ ownOrigin]] : own
}

/** Like `adjacentFrames`, for a translation in flow state. */
export function framesAround({ protocol, book, forward, backward }: StateEntry): Uint8Array[] {
  if (isIcmpProtocol(protocol)) return []
  return [forward, backward]
    .flatMap((key) => endsOfKey(key) ?? [])
    .map((tuple) => frameOf(protocol, book !== undefined, reverseTuple(tuple)))
}

/** Returns the reply that the previous translation gets, and the request that the next one gets. */
function adjacentFrames(connection: TrackedConnection): readonly Uint8Array[] {
  const { key, translated } = connection
  const protocol = connectionProtocol(key)
  if (translated === undefined || isIcmpProtocol(protocol)) return []
  return [reverseTuple(originOf(connection)), translated].map((tuple) =>
    frameOf(protocol, isIpv6Connection(key), tuple),
  )
}

/** Converts datapath connections to entries. */
export function entriesOf(all: readonly Placed[], nowMs: number): readonly StateEntry[] {
  const nameOf = ({ zone, connection }: Placed, { src, dst, ports }: ConnectionTuple) =>
    `${zone.number} ${connectionProtocol(connection.key)} ${src} ${dst} ${ports}`
  const sources = new Map(
    all
      .filter(({ which }) => which === 'source')
      .map((placed) => [nameOf(placed, originOf(placed.connection)), placed.connection.translated]),
  )
  return all.flatMap((placed) => {
    const { connection, zone, which } = placed
    const { translated = originOf(connection) } = connection
    const isUnchanged = isSameEnds(originOf(connection), translated)
    // Flow state has no entry for a direct connection to a pool member that has kept its port.
    if (which === 'source' || (which === 'balance' && isUnchanged)) return []
    const afterNat = which === 'balance' ? sources.get(nameOf(placed, translated)) : undefined
    const kinds = kindsOf(which, isUnchanged)
    return [entryOf(connection, zone, kinds, nowMs, afterNat ?? translated)]
  })
}

function kindsOf(which: CtZone, isUnchanged: boolean): readonly [KeyKind, KeyKind] {
  if (which === 'balance') return [keyKinds.balance, keyKinds.reverseBalance]
  if (which !== 'in') return [keyKinds.snat, keyKinds.reverseSnat]
  return isUnchanged ? [keyKinds.track, keyKinds.track] : [keyKinds.dnat, keyKinds.reverseDnat]
}

/** Returns whether two tuples are equal. */
export function isSameEnds(tuple: ConnectionTuple, other: ConnectionTuple): boolean {
  const { src, dst, ports } = other
  return tuple.ports === ports && isSameAddress(tuple.src, src) && isSameAddress(tuple.dst, dst)
}

function isOwn(port: VirtualPort | undefined, { book }: StateEntry, address: Uint32Array): boolean {
  if (port?.kind !== 'router') return false
  const [a = 0, b = 0, c = 0, d = 0] = address
  return book === undefined ? hasAddress(port, a) : hasAddress6(port, [a, b, c, d])
}

/** Returns whether an address is on the remote side of the link. The rules track its connections to containers. */
function isNeighbor(
  port: VirtualPort | undefined,
  entry: StateEntry,
  address: Uint32Array,
): boolean {
  if (port?.kind !== 'router' || entry.book !== undefined || isOwn(port, entry, address))
    return false
  return sharesLink(port, word(address, 0))
}

/** Reversal of the datapath's NAT on packets that the agent needs in their original form. */

import type { Connections, TrackedConnection } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { addressAt } from '../packet/address6.ts'
import { applyActions } from '../packet/apply.ts'
import { composeFrame } from '../packet/compose.ts'
import {
  type ConnectionTuple,
  connectionOf,
  reverseTuple,
  tupleOfKey,
} from '../packet/connection.ts'
import { etherTypeIpv6, extractKey } from '../packet/extract.ts'
import { createKey, reverseKey } from '../packet/flow-key.ts'
import { etherType, ethSrc, ipSrc, ipSrcWord } from '../packet/key-fields.ts'
import { actionsFor, translateFrame } from '../packet/translate.ts'
import { returnMac } from '../simulator/balancer/balancer-ct.ts'
import type { VirtualRouterPort } from '../simulator/device/device.ts'
import { resolveNextHop, resolveNextHop6 } from '../simulator/device/neighbor.ts'
import { originOf } from './offload/convert.ts'
import { isSameEnds } from './offload/translation.ts'

/** The translation of a packet in one zone. */
interface Translation {
  readonly connection: TrackedConnection
  readonly isIpv6: boolean
  readonly now: ConnectionTuple
  readonly before: ConnectionTuple
}

/** Reverses the NAT of a TCP or UDP packet. `zones` lists the last translation first. */
export function untranslate(
  connections: Connections | undefined,
  packet: Uint8Array,
  zones: readonly number[],
): Uint8Array {
  return zones.reduce((frame, zone) => {
    const found = findTranslation(connections, frame, zone)
    return found ? translateFrame(frame, found.isIpv6, found.now, found.before) : frame
  }, packet)
}

/** Restores the MAC addresses with which a member's reply has reached a router port, so that an error can return. */
export function restoreMacs(packet: Uint8Array, port: VirtualRouterPort): Uint8Array {
  const key = createKey()
  extractKey(packet, 0, key)
  const hop =
    etherType(key) === etherTypeIpv6
      ? resolveNextHop6(port, addressAt(key, ipSrcWord))
      : resolveNextHop(port, ipSrc(key))
  const src = ethSrc(key) === returnMac && hop !== undefined ? hop.action.dst : ethSrc(key)
  const [sent] = applyActions(packet, [
    { kind: 'setEth', dst: port.mac, src },
    { kind: 'output', port: 0 },
  ])
  return sent?.frame ?? packet
}

/**
 * Deletes a translated packet's connection from the datapath. Returns the actions that restore the packet, or
 * undefined if there is no such connection.
 */
export function forgetTranslation(
  connections: Connections | undefined,
  packet: Uint8Array,
  zone: number,
): readonly Action[] | undefined {
  const found = findTranslation(connections, packet, zone)
  if (found === undefined) return undefined
  connections?.remove(found.connection)
  return actionsFor(found.isIpv6, found.now, found.before)
}

/** Looks up a translated packet by its reverse, because only the reply tuple is a key of the connection. */
function findTranslation(
  connections: Connections | undefined,
  packet: Uint8Array,
  zone: number,
): Translation | undefined {
  const key = createKey()
  const own = extractKey(packet, 0, key) ? connectionOf(packet, key) : undefined
  const connection = own && connections?.find(composeFrame(reverseKey(key)), zone)
  if (own === undefined || connection?.translated === undefined) return undefined
  const now = tupleOfKey(own.key, own.isLow)
  const origin = originOf(connection)
  const before = isSameEnds(now, connection.translated)
    ? origin
    : reverseTuple(connection.translated)
  return { connection, isIpv6: etherType(key) === etherTypeIpv6, now, before }
}

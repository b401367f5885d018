/** Packets in hand that the datapath has translated, where the agent needs them as they came. */

import type { Connections, TrackedConnection } from '../datapath/datapath.ts'
import type { Action } from '../packet/action.ts'
import { composeFrame } from '../packet/compose.ts'
import { connectionOf, type Ends, endsOf, turnEnds } from '../packet/connection.ts'
import { etherTypeIpv6, extractKey } from '../packet/extract.ts'
import { createKey, turnKey } from '../packet/flow-key.ts'
import { etherType } from '../packet/key-fields.ts'
import { actionsFor, translateFrame } from '../packet/translate.ts'
import { originOf } from './offload/convert.ts'
import { isSameEnds } from './offload/translation.ts'

/** How a packet was translated in a zone. */
interface Translation {
  readonly connection: TrackedConnection
  readonly isIpv6: boolean
  readonly now: Ends
  readonly before: Ends
}

/** A packet of TCP or UDP as it was before these zones, of which the last to translate it stands first. */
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

/**
 * Has the datapath forget the connection of such a packet. Returns the actions that make the packet what it
 * was before; undefined when there is no such connection.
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

/** A translated packet is no key of its connection, but its answer is. */
function findTranslation(
  connections: Connections | undefined,
  packet: Uint8Array,
  zone: number,
): Translation | undefined {
  const key = createKey()
  const own = extractKey(packet, 0, key) ? connectionOf(packet, key) : undefined
  const connection = own && connections?.find(composeFrame(turnKey(key)), zone)
  if (own === undefined || connection?.translated === undefined) return undefined
  const [now, origin] = [endsOf(own.key, own.isLow), originOf(connection)]
  const before = isSameEnds(now, connection.translated) ? origin : turnEnds(connection.translated)
  return { connection, isIpv6: etherType(key) === etherTypeIpv6, now, before }
}

/**
 * The TCP connections whose peer has vanished. Linux sends neither a FIN nor a reset when its retransmissions time out,
 * so only the unacknowledged data shows it. The agent checks that for idle connections, which costs a packet nothing.
 */
import { connectionFlags, idleMs, lifetimeOf } from '../../../packet/connection-life.ts'
import { protoTcp } from '../../../packet/extract.ts'
import type { BpfMap } from '../bpf.ts'
import { connection, connectionKey, numbers } from '../layout.ts'

/** An entry of `connections`: the words of its key, and the place of its value. */
export interface ConnectionEntry {
  readonly key: Uint32Array
  readonly values: DataView
  readonly at: number
}

/** Returns whether an entry with this much time left has been idle for longer than unacknowledged data may be. */
export function isLongIdle(leftMs: number, flags: number): boolean {
  return leftMs > idleMs.other && leftMs < lifetimeOf(protoTcp, flags) - idleMs.tcpUnacknowledged
}

/** Returns whether a TCP connection has data or a FIN that is not acknowledged. It may look up an entry of `map`. */
export function isUnacknowledged(map: BpfMap, { key, values, at }: ConnectionEntry): boolean {
  const { synced, reset } = connectionFlags
  const kind = key[connectionKey.kind / 4] ?? 0
  const flags = values.getUint16(at + connection.flags, true)
  if ((kind & 0xff) !== protoTcp || (flags & (synced | reset)) !== synced) return false
  const own = numbersAt(values, at + connection.numbers)
  let peer = numbersAt(values, at + connection.other)
  if ((kind & connectionKey.isDirected) !== 0) {
    map.keyWords.set(key)
    map.keyWords[0] = (key[0] ?? 0) ^ values.getUint32(at + connection.mark, true)
    for (let offset = connectionKey.ports; offset < connectionKey.size; offset += 4)
      map.keyWords[offset / 4] = values.getUint32(
        at + connection.other + offset - connectionKey.ports,
        true,
      )
    // The other entry has just been removed for this reason, or was evicted. The connection needs both.
    if (!map.lookup()) return true
    peer = numbersAt(map.valueView, connection.numbers)
  }
  return ((own.next - peer.acknowledged) | 0) > 0 || ((peer.next - own.acknowledged) | 0) > 0
}

function numbersAt(view: DataView, at: number) {
  return {
    next: view.getUint32(at + numbers.next, true),
    acknowledged: view.getUint32(at + numbers.acknowledged, true),
  }
}

/** Migration of connections from a previous agent whose table has another size or format. */
import { connectionFlags, openedBy } from '../../../packet/connection-life.ts'
import type { BpfMap } from '../bpf.ts'
import { connection } from '../layout.ts'

/** The sizes of a value without `ct`, and without sequence numbers (before 0.1.0). */
export const earlierValueSizes = [connection.owner, connection.numbers] as const

/**
 * The flags of those formats and their current equivalents. The old formats did not record the end of the
 * handshake, so a connection that has seen a reply counts as established.
 */
const earlierFlags = [
  [1, connectionFlags.lowBegan],
  [2, connectionFlags.replied | connectionFlags.assured],
  [4, connectionFlags.finOrigin],
  [8, connectionFlags.finReply],
  [16, connectionFlags.reset],
] as const

/** Copies the connections that `to` does not have yet. */
export function copyConnections(from: BpfMap, to: BpfMap): void {
  to.copyFrom(from, from.shape.valueSize === connection.size ? undefined : upgrade)
}

/** The next segment of each direction supplies its numbers, and the next reply the side of the mark. */
function upgrade(value: DataView): void {
  const before = value.getUint16(connection.flags, true)
  const flags = earlierFlags.reduce((all, [old, now]) => all | (before & old ? now : 0), 0)
  value.setUint16(connection.flags, flags, true)
  value.setUint32(connection.mark, value.getUint32(connection.mark, true) & ~openedBy.mask, true)
}

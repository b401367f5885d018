/** The layout of tunnel keys. */

/**
 * The largest tunnel key of a port. A key uses bits 0 to 22 of the 24 on the wire. Bit 23 requests flooding
 * to all ports that the receiving host has on the port's bridge. Zero and all ones (the flow state key) are
 * reserved.
 */
export const tunnelKeyMax = 0x7f_fffe
/**
 * Bits that the sender flips in a tunnel key to indicate the processing that remains for a packet. Keys are
 * allocated so that they are unique without these bits, and so that the other bits are neither all zeros nor
 * all ones.
 */
export const tunnelActions = { again: 0x20_0000, past: 0x40_0000, copy: 0x60_0000 } as const

/** Returns the keys that differ from `key` only in the action bits. */
export function tunnelKeysLike(key: number): readonly number[] {
  return Object.values(tunnelActions).map((action) => key ^ action)
}

/** Returns whether a key is valid for a port. This does not check for collisions. */
export function isTunnelKey(key: number): boolean {
  const rest = key & 0x1f_ffff
  return key <= tunnelKeyMax && rest !== 0 && rest !== 0x1f_ffff
}

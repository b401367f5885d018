/** The layout of the neighbor solicitations that the `advertise` action turns into advertisements (RFC 4861). */

/** Frame offsets in an untagged solicitation whose only option is a link-layer address. */
export const solicitationAt = {
  /** The payload length, the next header and the hop limit. */
  length: 18,
  type: 54,
  checksum: 56,
  flags: 58,
  target: 62,
  option: 78,
  mac: 80,
  end: 86,
} as const

/** The expected 32 bits at `length`, and the expected 16 bits at `type` and at `option`. */
export const solicitationWords = { length: 0x0020_3aff, type: 135 << 8, option: 0x0101 } as const

/** The 16 bits that an advertisement has at `type` and at `option`. */
export const advertisementWords = { type: 136 << 8, option: 0x0201 } as const

/** Returns the first byte of an advertisement's flags: solicited, override, and optionally router. */
export function advertisementFlags(isRouter: boolean): number {
  return isRouter ? 0xe0 : 0x60
}

/**
 * Parsing of IPv6 extension headers (RFC 8200, section 4), to find the transport header.
 *
 * Port-based filters must not be misled about the position of the ports. A header chain that cannot be
 * followed to its end therefore gets a protocol number that no transport has, and filters drop
 * `protoUnreadable`.
 */
import { readU8, readU16 } from './bytes.ts'
import { fragFirst, fragLater, fragNone } from './flow-key.ts'

/** The hop-by-hop options header. */
export const protoHopByHop = 0
/** The routing header. */
export const protoRouting = 43
/** The fragment header. */
export const protoFragment = 44
/** The IPsec authentication header. */
export const protoAuthentication = 51
/** No next header. Also used for a truncated header chain. */
export const protoNone = 59
/** The destination options header. */
export const protoDestination = 60
/** Used for too many headers and for source routing. IANA has reserved this number. */
export const protoUnreadable = 255

/** The maximum number of extension headers that are followed. */
export const extensionsMax = 8

/** The position of the transport header. `start` is 0 if it cannot be read. */
export interface Transport {
  readonly protocol: number
  readonly frag: number
  readonly start: number
}

/** Returns whether a protocol number is that of an extension header. */
export function isExtension(protocol: number): boolean {
  switch (protocol) {
    case protoHopByHop:
    case protoRouting:
    case protoFragment:
    case protoAuthentication:
    case protoDestination:
      return true
    default:
      return false
  }
}

/** Follows the header chain from offset `start`, where the header has protocol number `first`. */
export function walkExtensions(frame: Uint8Array, start: number, first: number): Transport {
  let protocol = first
  let frag = fragNone
  let at = start
  for (let count = 0; isExtension(protocol); count++) {
    if (count === extensionsMax) return { protocol: protoUnreadable, frag, start: 0 }
    if (frame.length < at + 4) return { protocol: protoNone, frag, start: 0 }
    const next = readU8(frame, at)
    const size = readU8(frame, at + 1)
    if (protocol === protoFragment) {
      if ((readU16(frame, at + 2) & 0xfff8) !== 0)
        return { protocol: protoFragment, frag: fragLater, start: 0 }
      frag = fragFirst
      at += 8
    } else if (protocol === protoRouting && readU8(frame, at + 3) !== 0) {
      return { protocol: protoUnreadable, frag, start: 0 }
    } else at += protocol === protoAuthentication ? (size + 2) * 4 : (size + 1) * 8
    protocol = next
  }
  return { protocol, frag, start: at }
}

/** Reading of the TCP segment in a frame whose checksum may still be left to the network card. */
import { readU8, readU16, readU32 } from './bytes.ts'
import { ipStart, transportStart } from './connection.ts'
import type { Tcp } from './tcp.ts'

/** The fields that place a segment in its stream. The byte arrays are views of the frame. */
export type Segment = Pick<Tcp, 'sequence' | 'acknowledgment' | 'flags' | 'options' | 'payload'>

const headerSize = 20
/** The size to which a short Ethernet frame is padded, with a VLAN tag. */
export const paddedSize = 64
/** The kinds of TCP options. */
export const optionKinds = { end: 0, noOperation: 1, multipath: 30 } as const

/**
 * Reads the segment of an unfragmented TCP packet. Returns undefined if the lengths disagree, because segmentation
 * offload goes by the frame's length, and the receiver by that in the IP header.
 */
export function readSegment(frame: Uint8Array, isIpv6: boolean): Segment | undefined {
  const ip = ipStart(frame)
  const end = ip + (isIpv6 ? 40 + readU16(frame, ip + 4) : readU16(frame, ip + 2))
  const start = transportStart(frame, isIpv6)
  if (end > frame.length || (end < frame.length && frame.length > paddedSize)) return undefined
  if (start === 0 || start + headerSize > end) return undefined
  const payloadAt = start + (readU8(frame, start + 12) >>> 4) * 4
  if (payloadAt < start + headerSize || payloadAt > end) return undefined
  return {
    sequence: readU32(frame, start + 4),
    acknowledgment: readU32(frame, start + 8),
    flags: readU8(frame, start + 13),
    options: frame.subarray(start + headerSize, payloadAt),
    payload: frame.subarray(payloadAt, end),
  }
}

/** Returns whether a segment has an option of Multipath TCP (RFC 8684), which can reorder the stream. */
export function isMultipath({ options }: Segment): boolean {
  for (let at = 0; at < options.length && options[at] !== optionKinds.end; ) {
    if (options[at] === optionKinds.multipath) return true
    at += options[at] === optionKinds.noOperation ? 1 : Math.max(1, options[at + 1] ?? 1)
  }
  return false
}

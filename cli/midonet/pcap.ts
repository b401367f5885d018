/** The pcap file format for Ethernet frames (draft-ietf-opsawg-pcap), little-endian and in microseconds. */
import type { CapturedFrame } from '../../datapath/linux/packet-capture.ts'

const magic = 0xa1b2_c3d4
/** Version 2.4, as two 16-bit numbers. */
const version = 2 | (4 << 16)
const linkTypeEthernet = 1

/** Returns the header of a file whose frames are cut to `snapLength` bytes. */
export function pcapHeader(snapLength: number): Uint8Array {
  return withWords([magic, version, 0, 0, snapLength, linkTypeEthernet], new Uint8Array())
}

/** Returns the record of a frame. */
export function pcapRecord({ seconds, microseconds, bytes, length }: CapturedFrame): Uint8Array {
  return withWords([seconds, microseconds, bytes.length, length], bytes)
}

function withWords(words: readonly number[], rest: Uint8Array): Uint8Array {
  const bytes = new Uint8Array(4 * words.length + rest.length)
  const view = new DataView(bytes.buffer)
  for (const [at, word] of words.entries()) view.setUint32(4 * at, word, true)
  bytes.set(rest, 4 * words.length)
  return bytes
}

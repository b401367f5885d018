/**
 * The flow key: the header and metadata fields that a flow can match, as 20 words of 32 bits. key-fields.ts
 * has named accessors.
 *
 * A key and a mask have the same layout, so masking is `key[i] & mask[i]`, and a datapath can pass the words
 * to the kernel unchanged. Values are numbers in host order.
 *
 *   word  0        inPort     the ingress vport
 *         1        tunnelId   24 bits; 0 if the packet did not arrive through a tunnel
 *         2        tunnelSrc  the IPv4 address of the remote tunnel endpoint
 *         3  4     ethDst     high 16 bits | recirculation << 16, low 32 bits
 *         5  6     ethSrc     high 16 bits | ctState << 16 | hash << 24, low 32 bits
 *         7        vlan       TCI with bit 0x1000 set when a tag is present (as Open vSwitch)
 *         8        ethType    of the innermost Ethernet header read; a length (< 0x600) is 0
 *         9        ipProto | ipTos << 8 | ipTtl << 16 | ipFrag << 24
 *        10..13    ipSrc      IPv4 in word 10 (11..13 are 0); IPv6 most significant word first
 *        14..17    ipDst      likewise
 *        18        tpSrc | tpDst << 16   ports; ICMP type and code
 *        19        tcpFlags | arpOp << 16
 *
 * ARP shares words: arpOp in 19, arpSpa in 10, arpTpa in 14, arpSha in 11 12, arpTha in 15 16.
 */

/** One flow key or one mask: `keyWords` words. */
export type FlowKey = Uint32Array

/** Words in a key, and in a mask. */
export const keyWords = 20

/** The position of a field: `bits` bits of `word`, from bit `shift`. Wider fields have the highest word first. */
export interface Field {
  readonly word: number
  readonly shift: number
  readonly bits: number
}

/** The position of every field. */
export const fields = {
  inPort: { word: 0, shift: 0, bits: 32 },
  tunnelId: { word: 1, shift: 0, bits: 32 },
  tunnelSrc: { word: 2, shift: 0, bits: 32 },
  /** The id of the last `recirculate`, or 0 on the first pass. */
  recirculation: { word: 3, shift: 16, bits: 16 },
  /** `ctStates` of the last `ct` before `recirculate`; else 0. */
  ctState: { word: 5, shift: 16, bits: 8 },
  /** The result of a `hash` action before `recirculate`, or 0. */
  hash: { word: 5, shift: 24, bits: 8 },
  ethDst: { word: 3, shift: 0, bits: 48 },
  ethSrc: { word: 5, shift: 0, bits: 48 },
  vlan: { word: 7, shift: 0, bits: 16 },
  ethType: { word: 8, shift: 0, bits: 16 },
  ipProto: { word: 9, shift: 0, bits: 8 },
  ipTos: { word: 9, shift: 8, bits: 8 },
  ipTtl: { word: 9, shift: 16, bits: 8 },
  ipFrag: { word: 9, shift: 24, bits: 8 },
  /** IPv4 address; ARP's sender protocol address. */
  ipSrc: { word: 10, shift: 0, bits: 32 },
  /** IPv4 address; ARP's target protocol address. */
  ipDst: { word: 14, shift: 0, bits: 32 },
  ipv6Src: { word: 10, shift: 0, bits: 128 },
  ipv6Dst: { word: 14, shift: 0, bits: 128 },
  arpSha: { word: 11, shift: 0, bits: 48 },
  arpTha: { word: 15, shift: 0, bits: 48 },
  tpSrc: { word: 18, shift: 0, bits: 16 },
  tpDst: { word: 18, shift: 16, bits: 16 },
  tcpFlags: { word: 19, shift: 0, bits: 16 },
  arpOp: { word: 19, shift: 16, bits: 16 },
} as const satisfies Record<string, Field>

/** The bits of `recirculation` in its word. Every flow matches them. */
export const recirculationBits = 0xffff_0000

/** The name of a key field. */
export type FieldName = keyof typeof fields

/** The `ipFrag` of an unfragmented packet. */
export const fragNone = 0
/** The `ipFrag` of a first fragment. */
export const fragFirst = 1
/** The `ipFrag` of a later fragment, which has no transport header. */
export const fragLater = 2

/** Returns a key of zeros. */
export function createKey(): FlowKey {
  return new Uint32Array(keyWords)
}

/** Whether a packet has been through the flow table before. */
export function isRecirculated(key: FlowKey): boolean {
  return (key[3] ?? 0) > 0xffff
}

let slab = new ArrayBuffer(0)
let slabUsed = 0

/** Returns a copy for short-lived use. Such copies share their buffers, because V8 would call malloc for each. */
export function briefCopyOf(key: FlowKey): FlowKey {
  if (slabUsed === slab.byteLength) {
    slab = new ArrayBuffer(32 * 4 * keyWords)
    slabUsed = 0
  }
  const copy = new Uint32Array(slab, slabUsed, keyWords)
  slabUsed += copy.byteLength
  copyKey(key, copy)
  return copy
}

/** Returns a recirculated key without its tunnel fields, and any other key as it is. */
export function withoutPastTunnel(key: FlowKey): FlowKey {
  return isRecirculated(key)
    ? briefCopyOf(key).fill(0, fields.tunnelId.word, fields.tunnelSrc.word + 1)
    : key
}

/** Word `at` of a key or mask. */
export function word(key: FlowKey, at: number): number {
  return key[at] ?? 0
}

// These functions are unrolled because they run for every upcall. A loop over so few words, or a typed
// array's `set`, takes more than twice as many instructions.

/** Copies `from` to `to`. */
export function copyKey(from: FlowKey, to: FlowKey): void {
  to[0] = from[0] ?? 0
  to[1] = from[1] ?? 0
  to[2] = from[2] ?? 0
  to[3] = from[3] ?? 0
  to[4] = from[4] ?? 0
  to[5] = from[5] ?? 0
  to[6] = from[6] ?? 0
  to[7] = from[7] ?? 0
  to[8] = from[8] ?? 0
  to[9] = from[9] ?? 0
  to[10] = from[10] ?? 0
  to[11] = from[11] ?? 0
  to[12] = from[12] ?? 0
  to[13] = from[13] ?? 0
  to[14] = from[14] ?? 0
  to[15] = from[15] ?? 0
  to[16] = from[16] ?? 0
  to[17] = from[17] ?? 0
  to[18] = from[18] ?? 0
  to[19] = from[19] ?? 0
}

/** Makes all words 0. */
export function clearKey(key: FlowKey): void {
  key[0] = 0
  key[1] = 0
  key[2] = 0
  key[3] = 0
  key[4] = 0
  key[5] = 0
  key[6] = 0
  key[7] = 0
  key[8] = 0
  key[9] = 0
  key[10] = 0
  key[11] = 0
  key[12] = 0
  key[13] = 0
  key[14] = 0
  key[15] = 0
  key[16] = 0
  key[17] = 0
  key[18] = 0
  key[19] = 0
}

/** Sets a prefix of `bits` bits in a mask, starting at word `from`. */
export function addPrefixToMask(mask: FlowKey, from: number, bits: number): void {
  for (let at = from, left = bits; left > 0; at++, left -= 32)
    mask[at] = (mask[at] ?? 0) | (left >= 32 ? 0xffff_ffff : 0xffff_ffff << (32 - left))
}

/** A field of up to 48 bits as an unsigned number. */
export function readField(key: FlowKey, name: Exclude<FieldName, 'ipv6Src' | 'ipv6Dst'>): number {
  const { word, shift, bits } = fields[name]
  const value = key[word] ?? 0
  if (bits === 48) return (value & 0xffff) * 0x1_0000_0000 + (key[word + 1] ?? 0)
  if (bits === 32) return value
  return (value >>> shift) & ((1 << bits) - 1)
}

/** Sets a field of up to 48 bits. The value is truncated to the field's width. */
export function writeField(
  key: FlowKey,
  name: Exclude<FieldName, 'ipv6Src' | 'ipv6Dst'>,
  value: number,
): void {
  const { word, shift, bits } = fields[name]
  if (bits === 48) {
    key[word] = ((key[word] ?? 0) & ~0xffff) | (Math.floor(value / 0x1_0000_0000) & 0xffff)
    key[word + 1] = value >>> 0
    return
  }
  if (bits === 32) {
    key[word] = value
    return
  }
  const ones = (1 << bits) - 1
  key[word] = ((key[word] ?? 0) & ~(ones << shift)) | ((value & ones) << shift)
}

/** Writes `key & mask` to `out`, which may be either of them. */
export function maskKey(key: FlowKey, mask: FlowKey, out: FlowKey): void {
  out[0] = (key[0] ?? 0) & (mask[0] ?? 0)
  out[1] = (key[1] ?? 0) & (mask[1] ?? 0)
  out[2] = (key[2] ?? 0) & (mask[2] ?? 0)
  out[3] = (key[3] ?? 0) & (mask[3] ?? 0)
  out[4] = (key[4] ?? 0) & (mask[4] ?? 0)
  out[5] = (key[5] ?? 0) & (mask[5] ?? 0)
  out[6] = (key[6] ?? 0) & (mask[6] ?? 0)
  out[7] = (key[7] ?? 0) & (mask[7] ?? 0)
  out[8] = (key[8] ?? 0) & (mask[8] ?? 0)
  out[9] = (key[9] ?? 0) & (mask[9] ?? 0)
  out[10] = (key[10] ?? 0) & (mask[10] ?? 0)
  out[11] = (key[11] ?? 0) & (mask[11] ?? 0)
  out[12] = (key[12] ?? 0) & (mask[12] ?? 0)
  out[13] = (key[13] ?? 0) & (mask[13] ?? 0)
  out[14] = (key[14] ?? 0) & (mask[14] ?? 0)
  out[15] = (key[15] ?? 0) & (mask[15] ?? 0)
  out[16] = (key[16] ?? 0) & (mask[16] ?? 0)
  out[17] = (key[17] ?? 0) & (mask[17] ?? 0)
  out[18] = (key[18] ?? 0) & (mask[18] ?? 0)
  out[19] = (key[19] ?? 0) & (mask[19] ?? 0)
}

/** Returns whether two keys are equal. */
export function equalKeys(a: FlowKey, b: FlowKey): boolean {
  return (
    a[0] === b[0] &&
    a[1] === b[1] &&
    a[2] === b[2] &&
    a[3] === b[3] &&
    a[4] === b[4] &&
    a[5] === b[5] &&
    a[6] === b[6] &&
    a[7] === b[7] &&
    a[8] === b[8] &&
    a[9] === b[9] &&
    a[10] === b[10] &&
    a[11] === b[11] &&
    a[12] === b[12] &&
    a[13] === b[13] &&
    a[14] === b[14] &&
    a[15] === b[15] &&
    a[16] === b[16] &&
    a[17] === b[17] &&
    a[18] === b[18] &&
    a[19] === b[19]
  )
}

/** Returns whether a flow with this key and mask matches a packet's key. */
export function matches(packet: FlowKey, flow: FlowKey, mask: FlowKey): boolean {
  // First test the words in which packets of one vport differ most often: MAC addresses and ports.
  if ((((packet[4] ?? 0) ^ (flow[4] ?? 0)) & (mask[4] ?? 0)) !== 0) return false
  if ((((packet[6] ?? 0) ^ (flow[6] ?? 0)) & (mask[6] ?? 0)) !== 0) return false
  if ((((packet[18] ?? 0) ^ (flow[18] ?? 0)) & (mask[18] ?? 0)) !== 0) return false
  for (let word = 0; word < keyWords; word++)
    if ((((packet[word] ?? 0) ^ (flow[word] ?? 0)) & (mask[word] ?? 0)) !== 0) return false
  return true
}

/** Returns the key of the opposite direction, with MAC addresses, IP addresses and ports swapped. */
export function reverseKey(key: FlowKey): FlowKey {
  const reversed = createKey()
  copyKey(key, reversed)
  reversed.set([word(key, 5) & 0xffff, word(key, 6), word(key, 3) & 0xffff, word(key, 4)], 3)
  reversed.set(key.subarray(10, 14), 14)
  reversed.set(key.subarray(14, 18), 10)
  const ports = word(key, 18)
  reversed[18] = (ports >>> 16) | (ports << 16)
  return reversed
}

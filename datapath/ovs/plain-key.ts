/**
 * The fast codec for plain keys: those of untagged, untunneled packets that are not recirculated. Every
 * upcall decodes a key, so this code works on aligned words. `readKey` in key.ts handles all other keys.
 */

import { etherTypeIpv4, protoTcp, protoUdp } from '../../packet/extract.ts'
import { clearKey, type FlowKey, fragLater, word } from '../../packet/flow-key.ts'
import {
  arpShaHighWord,
  arpShaLowWord,
  arpThaHighWord,
  arpThaLowWord,
  ethDstHighWord,
  ethDstLow,
  ethDstLowWord,
  etherTypeWord,
  ethSrcHighWord,
  ethSrcLow,
  ethSrcLowWord,
  flagsWord,
  inPortWord,
  ipDst,
  ipDstWord,
  ipHeaderWord,
  ipProto,
  ipSrc,
  ipSrcWord,
  portsWord,
  tpPorts,
  tunnelId,
  tunnelIdWord,
  tunnelSrc,
  tunnelSrcWord,
  vlanTci,
  vlanWord,
} from '../../packet/key-fields.ts'
import { keyAttr, tagPresent } from './protocol.ts'

/** Returns the header word of an attribute. */
function head(size: number, type: number): number {
  return (4 + size) | (type << 16)
}

const recirculation = head(4, keyAttr.recirculation)
const hash = head(4, keyAttr.hash)
const priority = head(4, keyAttr.priority)
const inPort = head(4, keyAttr.inPort)
const mark = head(4, keyAttr.mark)
const ctState = head(4, keyAttr.ctState)
const ctZone = head(2, keyAttr.ctZone)
const ctMark = head(4, keyAttr.ctMark)
const ctLabels = head(16, keyAttr.ctLabels)
const ethernet = head(12, keyAttr.ethernet)
const etherType = head(2, keyAttr.etherType)
const ipv4 = head(12, keyAttr.ipv4)
const ipv6 = head(40, keyAttr.ipv6)
const extensions = head(2, keyAttr.extensions)
const tcp = head(4, keyAttr.tcp)
const tcpFlags = head(2, keyAttr.tcpFlags)
const udp = head(4, keyAttr.udp)

/** The number of words in the key of an IPv4 UDP packet, in the kernel's usual attribute order. */
const usualWords = 33

/** Decodes the most common key, TCP or UDP over IPv4, from fixed offsets. */
function readUsualKey(words: Uint32Array, at: number, count: number, out: FlowKey): boolean {
  const isUsual =
    words[at] === recirculation &&
    words[at + 2] === hash &&
    words[at + 4] === priority &&
    words[at + 6] === inPort &&
    words[at + 8] === mark &&
    words[at + 10] === ctState &&
    words[at + 12] === ctZone &&
    words[at + 14] === ctMark &&
    words[at + 16] === ctLabels &&
    words[at + 21] === ethernet &&
    words[at + 25] === etherType &&
    words[at + 27] === ipv4 &&
    (count === usualWords
      ? words[at + 31] === udp
      : words[at + 31] === tcp && words[at + 33] === tcpFlags)
  if (!isUsual) return false
  const tracked = (words[at + 11] ?? 0) | (words[at + 13] ?? 0) | (words[at + 15] ?? 0)
  const labels = (words[at + 17] ?? 0) | (words[at + 18] ?? 0) | (words[at + 19] ?? 0)
  if (((words[at + 1] ?? 0) | tracked | labels | (words[at + 20] ?? 0)) !== 0) return false
  const middle = words[at + 23] ?? 0
  const ports = words[at + 32] ?? 0
  out[inPortWord] = words[at + 7] ?? 0
  out[ethSrcHighWord] = swap16(words[at + 22] ?? 0)
  out[ethSrcLowWord] = (swap16((words[at + 22] ?? 0) >>> 16) << 16) | swap16(middle)
  out[ethDstHighWord] = swap16(middle >>> 16)
  out[ethDstLowWord] = swap32(words[at + 24] ?? 0)
  out[etherTypeWord] = swap16(words[at + 26] ?? 0)
  out[ipSrcWord] = swap32(words[at + 28] ?? 0)
  out[ipDstWord] = swap32(words[at + 29] ?? 0)
  out[ipHeaderWord] = words[at + 30] ?? 0
  out[portsWord] = swap16(ports) | (swap16(ports >>> 16) << 16)
  out[flagsWord] = count > usualWords ? ((words[at + 34] ?? 0) >>> 8) & 0xff : 0
  // Such a packet has no tunnel, no tag and no IPv6 addresses.
  out[tunnelIdWord] = 0
  out[tunnelSrcWord] = 0
  out[vlanWord] = 0
  out[arpShaHighWord] = 0
  out[arpShaLowWord] = 0
  out[ipSrcWord + 3] = 0
  out[arpThaHighWord] = 0
  out[arpThaLowWord] = 0
  out[ipDstWord + 3] = 0
  return true
}

/**
 * Decodes the attributes between the aligned byte offsets `start` and `end`. Returns false, and leaves `out`
 * undefined, if an attribute is truncated or does not belong to a plain key.
 */
export function readPlainKey(
  words: Uint32Array,
  start: number,
  end: number,
  out: FlowKey,
): boolean {
  const last = end >>> 2
  let at = start >>> 2
  const count = last - at
  const mayBeUsual = count === usualWords || count === usualWords + 2
  if (mayBeUsual && readUsualKey(words, at, count, out)) return last * 4 === end
  clearKey(out)
  while (at < last) {
    const value = words[at + 1] ?? 0
    switch (words[at]) {
      case hash:
      case priority:
      case mark:
      case extensions:
        at += 2
        break
      case recirculation:
      case ctState:
      case ctZone:
      case ctMark:
        if (value !== 0) return false
        at += 2
        break
      case ctLabels:
        if ((value | (words[at + 2] ?? 0) | (words[at + 3] ?? 0) | (words[at + 4] ?? 0)) !== 0)
          return false
        at += 5
        break
      case inPort:
        out[inPortWord] = value
        at += 2
        break
      case ethernet: {
        const middle = words[at + 2] ?? 0
        out[ethSrcHighWord] = swap16(value)
        out[ethSrcLowWord] = (swap16(value >>> 16) << 16) | swap16(middle)
        out[ethDstHighWord] = swap16(middle >>> 16)
        out[ethDstLowWord] = swap32(words[at + 3] ?? 0)
        at += 4
        break
      }
      case etherType:
        out[etherTypeWord] = swap16(value)
        at += 2
        break
      case ipv4:
        out[ipSrcWord] = swap32(value)
        out[ipDstWord] = swap32(words[at + 2] ?? 0)
        out[ipHeaderWord] = words[at + 3] ?? 0
        at += 4
        break
      case ipv6:
        for (let word = 0; word < 4; word++) {
          out[10 + word] = swap32(words[at + 1 + word] ?? 0)
          out[14 + word] = swap32(words[at + 5 + word] ?? 0)
        }
        out[ipHeaderWord] = words[at + 10] ?? 0
        at += 11
        break
      case tcp:
      case udp:
        out[portsWord] = swap16(value) | (swap16(value >>> 16) << 16)
        at += 2
        break
      case tcpFlags:
        out[flagsWord] = (value >>> 8) & 0xff
        at += 2
        break
      default:
        return false
    }
  }
  return at * 4 === end
}

/** Swaps the bytes of the low 16 bits. */
function swap16(word: number): number {
  return ((word & 0xff) << 8) | ((word >>> 8) & 0xff)
}

function swap32(word: number): number {
  return (swap16(word) << 16) | swap16(word >>> 16)
}

/** The highest layer that `writePlainKey` writes. `none` means that the key is not plain. */
export const layersOf = { none: 0, ethernet: 1, ipv4: 2, udp: 3, tcp: 4 } as const
/** A value of `layersOf`. */
export type PlainLayers = (typeof layersOf)[keyof typeof layersOf]

/** The layers that `writeKey` would write of a key under a canonical mask. */
export function plainLayers(key: FlowKey, mask: FlowKey): PlainLayers {
  const isMarked = (word(key, ethDstHighWord) | word(mask, ethSrcHighWord)) >>> 16 !== 0
  const isTunneled = (tunnelId(key) | tunnelSrc(key)) !== 0
  if (isMarked || isTunneled || mask[inPortWord] === 0 || vlanTci(key) & tagPresent)
    return layersOf.none
  if (mask[etherTypeWord] === 0) return layersOf.ethernet
  if (key[etherTypeWord] !== etherTypeIpv4) return layersOf.none
  const above = word(key, ipHeaderWord)
  if (ipProto(mask) === 0 || above >>> 24 === fragLater) return layersOf.ipv4
  if ((above & 0xff) === protoUdp) return layersOf.udp
  return (above & 0xff) === protoTcp ? layersOf.tcp : layersOf.none
}

/** Writes the same attributes as `writeKey`, starting at word `at`. Returns the end index. */
export function writePlainKey(
  words: Uint32Array,
  at: number,
  key: FlowKey,
  mask: FlowKey,
  layers: PlainLayers,
): number {
  words[at] = recirculation
  words[at + 1] = 0
  words[at + 2] = inPort
  words[at + 3] = word(key, inPortWord)
  words[at + 4] = ethernet
  const source = ethSrcLow(key)
  words[at + 5] = swap16(word(key, ethSrcHighWord)) | (swap16(source >>> 16) << 16)
  words[at + 6] = swap16(source) | (swap16(word(key, ethDstHighWord)) << 16)
  words[at + 7] = swap32(ethDstLow(key))
  if (layers === layersOf.ethernet) return at + 8
  words[at + 8] = etherType
  words[at + 9] = swap16(word(key, etherTypeWord))
  words[at + 10] = ipv4
  words[at + 11] = swap32(ipSrc(key))
  words[at + 12] = swap32(ipDst(key))
  // Omit a protocol that is not matched, or the kernel would require the ports.
  words[at + 13] = word(key, ipHeaderWord) & word(mask, ipHeaderWord)
  if (layers === layersOf.ipv4) return at + 14
  const ports = tpPorts(key)
  words[at + 14] = layers === layersOf.tcp ? tcp : udp
  words[at + 15] = swap16(ports) | (swap16(ports >>> 16) << 16)
  if (layers === layersOf.udp) return at + 16
  words[at + 16] = tcpFlags
  words[at + 17] = (word(key, flagsWord) & 0xff) << 8
  return at + 18
}

/** The encoding of flow keys and masks as Open vSwitch attributes. */

import { readU16, readU32 } from '../../packet/bytes.ts'
import {
  etherTypeArp,
  etherTypeIpv4,
  etherTypeIpv6,
  etherTypeVlan,
  protoSctp,
  protoTcp,
} from '../../packet/extract.ts'
import { clearKey, type FlowKey, fragLater, word } from '../../packet/flow-key.ts'
import {
  arpOp,
  arpShaHighWord,
  arpShaLowWord,
  arpThaHighWord,
  arpThaLowWord,
  ethDstHigh,
  ethDstHighWord,
  ethDstLow,
  ethDstLowWord,
  etherType,
  etherTypeWord,
  ethSrcHigh,
  ethSrcHighWord,
  ethSrcLow,
  ethSrcLowWord,
  flagsWord,
  inPort,
  inPortWord,
  ipDst,
  ipDstWord,
  ipHeaderWord,
  ipProto,
  ipSrc,
  ipSrcWord,
  portsWord,
  recirculationId,
  tpPorts,
  tunnelId,
  tunnelSrc,
  vlanTci,
  vlanWord,
} from '../../packet/key-fields.ts'
import { DatapathError } from '../datapath.ts'
import { readStates, statesToMatch, widenStates } from './ct/state.ts'
import { hasPorts, isIcmp, type KernelMatch } from './match.ts'
import type { Output } from './output.ts'
import { etherTypeServiceTag, keyAttr, tagPresent, vportsMax } from './protocol.ts'
import { readTunnel, writeTunnel } from './tunnel-key.ts'

/** Neighbor solicitation and advertisement. The kernel requires their addresses in a key. */
const neighborTypes: ReadonlySet<number> = new Set([135, 136])

/** Writes the key or the mask of a canonical match. `recirculation` is for ids that do not fit a flow key. */
export function writeKey(
  out: Output,
  match: KernelMatch,
  asMask: boolean,
  recirculation = recirculationId(match.key),
): void {
  const { key, mask } = match
  const words = asMask ? mask : key
  if (!endsInTag(match)) writeRecirculation(out, recirculation, asMask)
  if (word(mask, ethSrcHighWord) >>> 16 !== 0) writeCtAndHash(out, match, asMask)
  if ((tunnelId(mask) | tunnelSrc(mask)) !== 0) writeTunnel(out, match, asMask)
  if (mask[inPortWord] !== 0) {
    if (inPort(key) >= vportsMax)
      throw new DatapathError(
        'EINVAL',
        `vport ${key[inPortWord]} is out of range: vport numbers must be below ${vportsMax}`,
      )
    out.attribute32(keyAttr.inPort, inPort(words))
  }
  const start = out.open(keyAttr.ethernet)
  out.be16(ethSrcHigh(words))
  out.be32(ethSrcLow(words))
  out.be16(ethDstHigh(words))
  out.be32(ethDstLow(words))
  out.close(start)
  if (vlanTci(key) & tagPresent) {
    out.attributeBe16(keyAttr.etherType, asMask ? 0xffff : etherTypeVlan)
    out.attributeBe16(keyAttr.vlan, vlanTci(words))
    const encap = out.nest(keyAttr.encap)
    writeNetworkLayer(out, match, asMask)
    out.close(encap)
  } else if (etherType(key) === etherTypeVlan) {
    throw new DatapathError('EOPNOTSUPP', 'the kernel cannot match a truncated VLAN tag')
  } else {
    writeNetworkLayer(out, match, asMask)
  }
}

/** Returns whether the last matched header is a VLAN tag of which only the type is known. */
function endsInTag({ key, mask }: KernelMatch): boolean {
  return (
    etherType(mask) !== 0 &&
    (etherType(key) === etherTypeVlan || etherType(key) === etherTypeServiceTag)
  )
}

/** Without this attribute, a flow would also match recirculated packets. */
function writeRecirculation(out: Output, recirculation: number, asMask: boolean): void {
  out.attribute32(keyAttr.recirculation, asMask ? 0xffff_ffff : recirculation)
}

/** Writes the results of `ct` and `hash`. The key's hash is the lowest byte of the kernel's. */
function writeCtAndHash(out: Output, { key, mask }: KernelMatch, asMask: boolean): void {
  const found = word(key, ethSrcHighWord) >>> 16
  const requested = word(mask, ethSrcHighWord) >>> 16
  const states = statesToMatch(found & 0xff, requested & 0xff)
  if (states !== 0) out.attribute32(keyAttr.ctState, asMask ? states : found & states)
  if (requested >>> 8 !== 0) out.attribute32(keyAttr.hash, (asMask ? requested : found) >>> 8)
}

/** Writes the inner EtherType and all higher layers. */
function writeNetworkLayer(out: Output, match: KernelMatch, asMask: boolean): void {
  const { key, mask } = match
  if (etherType(mask) === 0) return
  const type = etherType(key)
  const words = asMask ? mask : key
  // EtherType 0 means an 802.3 length. Only the mask has the attribute then.
  if (asMask || type !== 0) out.attributeBe16(keyAttr.etherType, etherType(words))
  if (endsInTag(match)) {
    out.attributeBe16(keyAttr.vlan, tagPresent)
    // The kernel ignores an empty nest, and treats its contents as if they were outside it.
    const encap = out.nest(keyAttr.encap)
    writeRecirculation(out, recirculationId(key), asMask)
    out.close(encap)
  } else if (type === etherTypeArp) {
    if (word(key, flagsWord) >>> 24 !== 0)
      throw new DatapathError('EOPNOTSUPP', 'the kernel cannot match an ARP operation above 255')
    writeArp(out, words)
  } else if (type === etherTypeIpv4 || type === etherTypeIpv6) {
    writeIp(out, words, type === etherTypeIpv6)
    writeTransport(out, match, asMask)
  }
}

function writeArp(out: Output, words: FlowKey): void {
  const start = out.open(keyAttr.arp)
  out.be32(ipSrc(words))
  out.be32(ipDst(words))
  out.be16(arpOp(words) & 0xff)
  out.be16(word(words, arpShaHighWord))
  out.be32(word(words, arpShaLowWord))
  out.be16(word(words, arpThaHighWord))
  out.be32(word(words, arpThaLowWord))
  out.zeros(2)
  out.close(start)
}

function writeIp(out: Output, words: FlowKey, isIpv6: boolean): void {
  const start = out.open(isIpv6 ? keyAttr.ipv6 : keyAttr.ipv4)
  const addressWords = isIpv6 ? 4 : 1
  for (let word = 0; word < addressWords; word++) out.be32(words[10 + word] ?? 0)
  for (let word = 0; word < addressWords; word++) out.be32(words[14 + word] ?? 0)
  if (isIpv6) out.be32(0)
  const rest = word(words, ipHeaderWord)
  out.u8(rest & 0xff)
  out.u8((rest >>> 8) & 0xff)
  out.u8((rest >>> 16) & 0xff)
  out.u8(rest >>> 24)
  out.close(start)
}

/** The kernel requires the transport attribute of an exactly matched protocol, even if it is fully wildcarded. */
function writeTransport(out: Output, { key, mask }: KernelMatch, asMask: boolean): void {
  const protocol = ipProto(key)
  if (ipProto(mask) === 0 || word(key, ipHeaderWord) >>> 24 === fragLater) return
  const isIpv6 = etherType(key) === etherTypeIpv6
  const words = asMask ? mask : key
  const value = tpPorts(words)
  if (hasPorts(protocol)) {
    const start = out.open(portsAttr(protocol))
    out.be16(value & 0xffff)
    out.be16(value >>> 16)
    out.close(start)
    if (protocol === protoTcp) out.attributeBe16(keyAttr.tcpFlags, word(words, flagsWord) & 0xff)
  } else if (isIcmp(protocol, isIpv6)) {
    const start = out.open(isIpv6 ? keyAttr.icmpv6 : keyAttr.icmp)
    out.u8(value & 0xff)
    out.u8((value >>> 16) & 0xff)
    out.close(start)
    if (isIpv6 && !asMask && neighborTypes.has(value & 0xff)) {
      const neighbor = out.open(keyAttr.nd)
      out.zeros(28)
      out.close(neighbor)
    }
  }
}

/** Returns the key attribute for the ports of a transport protocol. */
export function portsAttr(protocol: number): number {
  if (protocol === protoTcp) return keyAttr.tcp
  return protocol === protoSctp ? keyAttr.sctp : keyAttr.udp
}

/** False if the kernel's key has information that a flow key cannot represent. */
type IsComplete = boolean

/**
 * Decodes the attributes from `start` to `end` into `out`. Returns false if some of them cannot be
 * represented in a flow key. All others are still decoded.
 */
export function readKey(
  bytes: Uint8Array,
  start: number,
  end: number,
  asMask: boolean,
  out: FlowKey,
): IsComplete {
  clearKey(out)
  return readAttributes(bytes, start, end, asMask, 0, out)
}

function readAttributes(
  bytes: Uint8Array,
  start: number,
  end: number,
  asMask: boolean,
  depth: number,
  out: FlowKey,
): IsComplete {
  let complete = true
  for (let at = start; at + 4 <= end; ) {
    const size = (bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8)
    if (size < 4 || at + size > end) return false
    const type = ((bytes[at + 2] ?? 0) | ((bytes[at + 3] ?? 0) << 8)) & 0x3fff
    const from = at + 4
    if (type === keyAttr.encap) {
      if (size > 4 && !readEncap(bytes, from, at + size, asMask, depth, out)) complete = false
    } else if (!readAttribute(type, bytes, from, size - 4, asMask, depth, out)) {
      complete = false
    }
    at += (size + 3) & ~3
    if (at < end && at + 4 > end) return false
  }
  return complete
}

/** Decodes the headers inside a VLAN tag. A flow key covers only one tag, of type 0x8100. */
function readEncap(
  bytes: Uint8Array,
  start: number,
  end: number,
  asMask: boolean,
  depth: number,
  out: FlowKey,
): IsComplete {
  if (depth > 0 || out[vlanWord] === 0) return false
  out[etherTypeWord] = 0
  return readAttributes(bytes, start, end, asMask, 1, out)
}

/** Decodes one attribute other than `encap`. Returns false if it is unknown or cannot be represented. */
function readAttribute(
  type: number,
  bytes: Uint8Array,
  at: number,
  size: number,
  asMask: boolean,
  depth: number,
  out: FlowKey,
): IsComplete {
  switch (type) {
    case keyAttr.inPort:
      out[inPortWord] = hostU32(bytes, at)
      return true
    case keyAttr.ethernet:
      out[ethSrcHighWord] = (word(out, ethSrcHighWord) & 0xffff_0000) | readU16(bytes, at)
      out[ethSrcLowWord] = readU32(bytes, at + 2)
      out[ethDstHighWord] = (word(out, ethDstHighWord) & 0xffff_0000) | readU16(bytes, at + 6)
      out[ethDstLowWord] = readU32(bytes, at + 8)
      return true
    case keyAttr.etherType:
      out[etherTypeWord] = readU16(bytes, at)
      return true
    case keyAttr.vlan:
      // A tag inside another tag of any type is treated as a plain EtherType.
      if (depth === 0 && (asMask || etherType(out) === etherTypeVlan))
        out[vlanWord] = readU16(bytes, at)
      return true
    case keyAttr.ipv4:
    case keyAttr.ipv6:
      readIp(bytes, at, type === keyAttr.ipv6, out)
      return true
    case keyAttr.arp:
      readArp(bytes, at, asMask, out)
      return true
    case keyAttr.tcp:
    case keyAttr.udp:
    case keyAttr.sctp:
      out[portsWord] = readU16(bytes, at) | (readU16(bytes, at + 2) << 16)
      return true
    case keyAttr.icmp:
    case keyAttr.icmpv6:
      out[portsWord] = spread(bytes[at] ?? 0, asMask) | (spread(bytes[at + 1] ?? 0, asMask) << 16)
      return true
    case keyAttr.tcpFlags:
      out[flagsWord] = spread(readU16(bytes, at) & 0xff, asMask)
      return true
    case keyAttr.tunnel:
      return readTunnel(bytes, at, at + size, asMask, out)
    // No forwarding decision depends on these, and no mask includes them.
    case keyAttr.priority:
    case keyAttr.mark:
    case keyAttr.nd:
    case keyAttr.extensions:
      return true
    case keyAttr.recirculation:
      out[ethDstHighWord] = ethDstHigh(out) | (hostU32(bytes, at) << 16)
      return asMask || hostU32(bytes, at) <= 0xffff
    case keyAttr.hash:
      if (asMask || isRecirculatedKey(out))
        out[ethSrcHighWord] = word(out, ethSrcHighWord) | (hostU32(bytes, at) << 24)
      return true
    case keyAttr.ctState: {
      const states = hostU32(bytes, at)
      // State that the host's connection tracking left on a packet is not a result of MidoNet's `ct`.
      if (!asMask && !isRecirculatedKey(out)) return states === 0
      out[ethSrcHighWord] =
        word(out, ethSrcHighWord) | ((asMask ? states & 0xff : readStates(states)) << 16)
      return asMask || states <= 0xff
    }
    case keyAttr.ctZone:
    case keyAttr.ctMark:
    case keyAttr.ctLabels:
    case keyAttr.ctTuple4:
    case keyAttr.ctTuple6:
      // The agent's flows do not match these, and a recirculation id already implies its zone.
      return asMask || isRecirculatedKey(out) || isZero(bytes, at, size)
    default:
      return false
  }
}

/** Returns whether the packet is recirculated. The kernel writes that attribute first. */
export function isRecirculatedKey(key: FlowKey): boolean {
  return recirculationId(key) !== 0
}

/** Widens an all-ones 8-bit mask to 16 bits, because the key's field is wider than its value. */
function spread(value: number, asMask: boolean): number {
  return asMask && value === 0xff ? 0xffff : value
}

function readIp(bytes: Uint8Array, at: number, isIpv6: boolean, out: FlowKey): void {
  const addressWords = isIpv6 ? 4 : 1
  const size = addressWords * 4
  for (let word = 0; word < addressWords; word++) {
    out[10 + word] = readU32(bytes, at + word * 4)
    out[14 + word] = readU32(bytes, at + size + word * 4)
  }
  out[ipHeaderWord] = hostU32(bytes, at + size * 2 + (isIpv6 ? 4 : 0))
}

function readArp(bytes: Uint8Array, at: number, asMask: boolean, out: FlowKey): void {
  out[ipSrcWord] = readU32(bytes, at)
  out[ipDstWord] = readU32(bytes, at + 4)
  const op = readU16(bytes, at + 8)
  out[flagsWord] = (asMask && op !== 0 ? 0xffff : op) << 16
  out[arpShaHighWord] = readU16(bytes, at + 10)
  out[arpShaLowWord] = readU32(bytes, at + 12)
  out[arpThaHighWord] = readU16(bytes, at + 16)
  out[arpThaLowWord] = readU32(bytes, at + 18)
}

/** The offsets of a dumped match in `memory`. */
export interface ShownMatch {
  readonly memory: Uint8Array
  readonly key: number
  readonly keyEnd: number
  readonly mask: number
  readonly maskEnd: number
}

/** Restores the parts of a match that the kernel omits from a dump. */
export function finishMatch({ key, mask }: KernelMatch): void {
  // Recirculation id 0 is always matched implicitly.
  if (!isRecirculatedKey(key)) mask[ethDstHighWord] = ethDstHigh(mask)
  mask[ethSrcHighWord] =
    word(mask, ethSrcHighWord) | (widenStates((word(mask, ethSrcHighWord) >>> 16) & 0xff) << 16)
  // The kernel dumps no attribute for an untagged frame, but it does match the absence of a tag.
  if (!vlanTci(key)) mask[vlanWord] = 0xffff
}

/** Reads a 32-bit number in host order. */
export function hostU32(bytes: Uint8Array, at: number): number {
  return (
    ((bytes[at] ?? 0) |
      ((bytes[at + 1] ?? 0) << 8) |
      ((bytes[at + 2] ?? 0) << 16) |
      ((bytes[at + 3] ?? 0) << 24)) >>>
    0
  )
}

function isZero(bytes: Uint8Array, at: number, size: number): boolean {
  for (let index = at; index < at + size; index++) if (bytes[index] !== 0) return false
  return true
}

/** The encoding of tunnel metadata, in a flow key and in the `setTunnel` action. */

import type { Action } from '../../packet/action.ts'
import { type Words6, wordsOf6 } from '../../packet/address6.ts'
import { readU32 } from '../../packet/bytes.ts'
import type { FlowKey } from '../../packet/flow-key.ts'
import { tunnelIdWord, tunnelSrc, tunnelSrcWord } from '../../packet/key-fields.ts'
import { mixWords, type UnderlayAddress } from '../../packet/tunnel-source.ts'
import type { KernelMatch } from './match.ts'
import type { Output } from './output.ts'
import { keyAttr, tunnelAttr } from './protocol.ts'

/** The TTL of the outer header. */
const tunnelTtl = 64
/** The number of IPv6 tunnel sources that are remembered. Flows are only installed for remembered sources. */
const sourcesMax = 4096

/** Maps the 32-bit `tunnelSrc` of a key back to its IPv6 address. */
const sources6 = new Map<number, Words6>()

/** Writes the tunnel of a match's key, or of its mask. */
export function writeTunnel(out: Output, { key, mask }: KernelMatch, asMask: boolean): void {
  const start = out.nest(keyAttr.tunnel)
  const id = out.open(tunnelAttr.id)
  out.be32(0)
  out.be32((asMask ? mask[tunnelIdWord] : key[tunnelIdWord]) ?? 0)
  out.close(id)
  const source = sources6.get(tunnelSrc(key))
  if (source === undefined)
    writeSource4(out, (asMask ? mask[tunnelSrcWord] : key[tunnelSrcWord]) ?? 0, asMask)
  else writeSource6(out, source, mask[tunnelSrcWord] !== 0, asMask)
  // The kernel rejects a tunnel key without a TTL. The mask wildcards it.
  if (!asMask) {
    const ttl = out.open(tunnelAttr.ttl)
    out.u8(0)
    out.close(ttl)
  }
  out.close(start)
}

/** The destination is always this host, but the kernel rejects a tunnel key without one. */
function writeSource4(out: Output, src: number, asMask: boolean): void {
  writeBe32(out, tunnelAttr.src, src)
  if (!asMask) writeBe32(out, tunnelAttr.dst, 0xffff_ffff)
}

function writeSource6(out: Output, source: Words6, isAsked: boolean, asMask: boolean): void {
  const ones = isAsked ? 0xffff_ffff : 0
  writeWords(out, tunnelAttr.ipv6Src, asMask ? [ones, ones, ones, ones] : source)
  if (!asMask) writeWords(out, tunnelAttr.ipv6Dst, anyHost)
}

/** A placeholder. The kernel rejects the unspecified address. */
const anyHost: Words6 = [0xffff_ffff, 0xffff_ffff, 0xffff_ffff, 0xffff_ffff]

/** Decodes a tunnel attribute. Returns whether the key represents all of it. */
export function readTunnel(
  bytes: Uint8Array,
  start: number,
  end: number,
  asMask: boolean,
  out: FlowKey,
): boolean {
  let complete = true
  for (let at = start; at + 4 <= end; ) {
    const size = (bytes[at] ?? 0) | ((bytes[at + 1] ?? 0) << 8)
    if (size < 4 || at + size > end) return false
    const type = ((bytes[at + 2] ?? 0) | ((bytes[at + 3] ?? 0) << 8)) & 0x3fff
    if (type === tunnelAttr.id) {
      if (!asMask && readU32(bytes, at + 4) !== 0) complete = false
      out[tunnelIdWord] = readU32(bytes, at + 8)
    } else if (type === tunnelAttr.src) out[tunnelSrcWord] = readU32(bytes, at + 4)
    else if (type === tunnelAttr.ipv6Src) out[tunnelSrcWord] = readSource6(bytes, at + 4, asMask)
    else if (!ignored.has(type)) complete = false
    at += (size + 3) & ~3
  }
  return complete
}

function readSource6(bytes: Uint8Array, at: number, asMask: boolean): number {
  const words: Words6 = [
    readU32(bytes, at),
    readU32(bytes, at + 4),
    readU32(bytes, at + 8),
    readU32(bytes, at + 12),
  ]
  if (asMask) return words[3]
  const mixed = mixWords(words)
  if (sources6.size < sourcesMax) sources6.set(mixed, words)
  return mixed
}

const ignored: ReadonlySet<number> = new Set([
  tunnelAttr.dst,
  tunnelAttr.ipv6Dst,
  tunnelAttr.tos,
  tunnelAttr.ttl,
  tunnelAttr.dontFragment,
  tunnelAttr.checksum,
  tunnelAttr.tpSrc,
  tunnelAttr.tpDst,
  tunnelAttr.pad,
])

/** Writes the attributes of `setTunnel`. The underlay fragments a packet that is too long. */
export function writeTunnelSet(
  out: Output,
  { id, src, dst }: Extract<Action, { kind: 'setTunnel' }>,
): void {
  const inner = out.nest(keyAttr.tunnel)
  const at = out.open(tunnelAttr.id)
  out.be32(0)
  out.be32(id)
  out.close(at)
  writeAddress(out, tunnelAttr.src, tunnelAttr.ipv6Src, src)
  writeAddress(out, tunnelAttr.dst, tunnelAttr.ipv6Dst, dst)
  const ttl = out.open(tunnelAttr.ttl)
  out.u8(tunnelTtl)
  out.close(ttl)
  out.close(inner)
}

function writeAddress(out: Output, type4: number, type6: number, address: UnderlayAddress): void {
  if (typeof address === 'number') writeBe32(out, type4, address)
  else writeWords(out, type6, wordsOf6(address))
}

function writeWords(out: Output, type: number, words: Words6): void {
  const start = out.open(type)
  for (const word of words) out.be32(word)
  out.close(start)
}

function writeBe32(out: Output, type: number, value: number): void {
  const start = out.open(type)
  out.be32(value)
  out.close(start)
}

/**
 * IPv6 addresses and networks. Per-packet code uses four 32-bit words, as in the flow key. Other code uses
 * bigints.
 */
import { formatIpv6, parseIpv6 } from './address.ts'

/** An IPv6 network. `address` may have host bits set. */
export interface Cidr6 {
  readonly address: bigint
  readonly prefixLength: number
}

/** An address as four unsigned words, most significant first. */
export type Words6 = readonly [number, number, number, number]

/** Parses `fd00::/64`. Returns undefined if the text is not an IPv6 network. */
export function parseCidr6(text: string): Cidr6 | undefined {
  const match = text.match(/^([0-9a-f:.]{2,45})\/(0|[1-9]\d{0,2})$/i)
  const address = parseIpv6(match?.[1] ?? 'none')
  const prefixLength = Number(match?.[2])
  if (address === undefined || prefixLength > 128) return undefined
  return { address, prefixLength }
}

/** Formats an IPv6 network. */
export function formatCidr6({ address, prefixLength }: Cidr6): string {
  return `${formatIpv6(address)}/${prefixLength}`
}

/** First address of the network. */
export function networkOf6({ address, prefixLength }: Cidr6): bigint {
  const hostBits = BigInt(128 - prefixLength)
  return (address >> hostBits) << hostBits
}

/** Returns whether a network contains an address. */
export function contains6(cidr: Cidr6, address: bigint): boolean {
  return networkOf6({ address, prefixLength: cidr.prefixLength }) === networkOf6(cidr)
}

/** Whether two networks share an address. */
export function overlaps6(a: Cidr6, b: Cidr6): boolean {
  return a.prefixLength <= b.prefixLength ? contains6(a, b.address) : contains6(b, a.address)
}

/** Converts a bigint to words. */
export function wordsOf6(address: bigint): Words6 {
  const word = (shift: bigint) => Number((address >> shift) & 0xffff_ffffn)
  return [word(96n), word(64n), word(32n), word(0n)]
}

/** The address whose words begin at `at` in a flow key. */
export function addressAt(key: ArrayLike<number>, at: 10 | 14): Words6 {
  return [key[at] ?? 0, key[at + 1] ?? 0, key[at + 2] ?? 0, key[at + 3] ?? 0]
}

/** Converts words to a bigint. */
export function addressOf6([a, b, c, d]: Words6): bigint {
  return (BigInt(a) << 96n) | (BigInt(b) << 64n) | (BigInt(c) << 32n) | BigInt(d)
}

/** Formats an address that is given as words. */
export function formatWords6(words: Words6): string {
  return formatIpv6(addressOf6(words))
}

/** Returns whether two addresses are equal. */
export function equalWords6(a: Words6, b: Words6): boolean {
  return a[0] === b[0] && a[1] === b[1] && a[2] === b[2] && a[3] === b[3]
}

/** Returns the length of the common prefix of an address and the four words of `key` at `at`. */
export function commonBits(key: ArrayLike<number>, at: number, address: Words6): number {
  for (let index = 0; index < 4; index++) {
    const difference = (key[at + index] ?? 0) ^ (address[index] ?? 0)
    if (difference !== 0) return 32 * index + Math.clz32(difference)
  }
  return 128
}

/** Clears all bits after the first `length`. */
export function maskPrefix6(words: Words6, length: number): Words6 {
  const word = (index: number) => {
    const bits = Math.min(32, Math.max(0, length - 32 * index))
    return bits === 0 ? 0 : ((words[index] ?? 0) & (0xffff_ffff << (32 - bits))) >>> 0
  }
  return [word(0), word(1), word(2), word(3)]
}

/** Returns whether an address with this first word is in fe80::/10. */
export function isLinkLocal6(first: number): boolean {
  return first >>> 22 === 0x3fa
}

/** The link-local address that an interface with this MAC has: RFC 4291 appendix A. */
export function linkLocalOf(mac: number): bigint {
  const high = Math.floor(mac / 0x100_0000) ^ 0x02_0000
  const low = mac % 0x100_0000
  return (0xfe80n << 112n) | (BigInt(high) << 40n) | (0xfffen << 24n) | BigInt(low)
}

/** The multicast MAC address of a group: RFC 2464 section 7. */
export function groupMacOf6(address: bigint): number {
  return 0x3333_0000_0000 + Number(address & 0xffff_ffffn)
}

/** Returns the solicited-node multicast group of an address (RFC 4291, section 2.7.1). */
export function solicitedNodeOf(address: bigint): bigint {
  return 0xff02_0000_0000_0000_0000_0001_ff00_0000n | (address & 0xff_ffffn)
}

/** ff02::1 */
export const allNodes6 = 0xff02_0000_0000_0000_0000_0000_0000_0001n

/** Returns an address of either family in the four-word form of a flow key. */
export function wordsOfAddress(address: number | bigint): Uint32Array {
  return Uint32Array.from(typeof address === 'number' ? [address, 0, 0, 0] : wordsOf6(address))
}

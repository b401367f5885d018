/** IPv4 and IPv6 address blocks, as numeric ranges and as CIDR text. */
import { formatIp, formatIpv6, parseCidr, parseIp, parseIpv6 } from '../packet/address.ts'
import { parseCidr6 } from '../packet/address6.ts'
import { TopologyError } from './error.ts'

/** The width of an IPv4 or IPv6 address. */
export type Bits = 32 | 128

/** A numeric address and its family. */
export interface BlockAddress {
  readonly bits: Bits
  readonly value: bigint
}

/** The addresses from `first` to `last`. `value` is the address as written, including host bits. */
export interface Block extends BlockAddress {
  readonly prefixLength: number
  readonly first: bigint
  readonly last: bigint
}

/** Parses an IPv4 or IPv6 CIDR. Returns undefined for invalid text. */
export function parseBlock(text: string): Block | undefined {
  const cidr = parseCidr(text)
  if (cidr !== undefined) return blockOf(32, BigInt(cidr.address), cidr.prefixLength)
  const cidr6 = parseCidr6(text)
  if (cidr6 !== undefined) return blockOf(128, cidr6.address, cidr6.prefixLength)
  return undefined
}

/** Returns the block of `prefixLength` that contains `value`. */
export function blockOf(bits: Bits, value: bigint, prefixLength: number): Block {
  const hostMask = (1n << BigInt(bits - prefixLength)) - 1n
  const last = value | hostMask
  return { bits, value, prefixLength, first: last - hostMask, last }
}

/** Returns the canonical text of a block, without host bits. */
export function formatBlock({ bits, first, prefixLength }: Block): string {
  return `${formatAddress({ bits, value: first })}/${prefixLength}`
}

/** Parses an IPv4 or IPv6 address. Returns undefined for invalid text. */
export function parseAddress(text: string): BlockAddress | undefined {
  const ip = parseIp(text)
  if (ip !== undefined) return { bits: 32, value: BigInt(ip) }
  const ip6 = parseIpv6(text)
  return ip6 === undefined ? undefined : { bits: 128, value: ip6 }
}

/** Returns the canonical text of an address. */
export function formatAddress({ bits, value }: BlockAddress): string {
  return bits === 32 ? formatIp(Number(value)) : formatIpv6(value)
}

/** Returns the canonical text of an address. Other text is returned unchanged. */
export function canonicalAddress(text: string): string {
  // A valid IPv4 address is already canonical.
  if (!text.includes(':')) return text
  const address = parseAddress(text)
  return address === undefined ? text : formatAddress(address)
}

/** Returns whether two blocks share an address. */
export function blocksOverlap(a: Block, b: Block): boolean {
  return a.bits === b.bits && a.first <= b.last && b.first <= a.last
}

/** Returns whether `outer` contains all of `inner`. */
export function blockCovers(outer: Block, inner: Block): boolean {
  return outer.bits === inner.bits && outer.first <= inner.first && inner.last <= outer.last
}

/** Returns whether a block contains an address. */
export function blockHas(block: Block, { bits, value }: BlockAddress): boolean {
  return block.bits === bits && block.first <= value && value <= block.last
}

/** Planning compares the same subnets many times, so parsed blocks are cached. */
const cache = new Map<string, Block>()
const cacheMax = 10_000

function cachedBlock(text: string): Block | undefined {
  const cached = cache.get(text)
  if (cached !== undefined) return cached
  const block = parseBlock(text)
  if (cache.size >= cacheMax) cache.clear()
  if (block !== undefined) cache.set(text, block)
  return block
}

/** Returns the block of a CIDR. @throws TopologyError code `INVALID` */
export function requireBlock(text: string): Block {
  const block = cachedBlock(text)
  if (block === undefined) throw new TopologyError('INVALID', `${text} is not a valid subnet`)
  return block
}

/** Returns whether an address or subnet in text form is IPv6. */
export function isIpv6(text: string): boolean {
  return text.includes(':')
}

/** Returns a CIDR without its host bits: `10.1.0.0/24` for `10.1.0.1/24`. */
export function subnetOf(cidr: string): string {
  return formatBlock(requireBlock(cidr))
}

/** Returns the address of a CIDR: `10.1.0.5` for `10.1.0.5/24`. */
export function addressOf(cidr: string): string {
  return formatAddress(requireBlock(cidr))
}

/** Returns the CIDR of a single address: `10.1.0.5/32` or `fd00::5/128`. */
export function hostCidr(address: string): string {
  return `${address}/${isIpv6(address) ? 128 : 32}`
}

/** Returns the prefix length of a CIDR. */
export function lengthOf(cidr: string): number {
  return Number(cidr.split('/')[1])
}

/** Returns whether two CIDRs share an address. Invalid text overlaps nothing. */
export function cidrsOverlap(a: string, b: string): boolean {
  const first = cachedBlock(a)
  const second = cachedBlock(b)
  return first !== undefined && second !== undefined && blocksOverlap(first, second)
}

/** Returns whether an address is in a subnet. */
export function isWithin(address: string, subnet: string): boolean {
  return cidrsOverlap(hostCidr(address), subnet)
}

const notUnicast = ['0.0.0.0/8', '127.0.0.0/8', '224.0.0.0/3', '::/32', 'fe80::/10', 'ff00::/8']

/** Returns whether an address can belong to a host and is valid beyond its link. */
export function isRoutableUnicast(address: string): boolean {
  return !notUnicast.some((subnet) => isWithin(address, subnet))
}

/** Returns an address with a port: `10.1.0.5:80` or `[fd00::5]:80`. */
export function withPort(address: string, port: number | string): string {
  return isIpv6(address) ? `[${address}]:${port}` : `${address}:${port}`
}

/** Returns whether a canonical address belongs to the loopback interface. */
export function isLoopback(address: string): boolean {
  return address === '::1' || isWithin(address, '127.0.0.0/8')
}

/**
 * Network addresses. Internally they are numbers (MAC: 48 bits, IPv4: unsigned 32 bits, IPv6: a 128-bit
 * bigint), and they are converted to text at the boundaries.
 */

/** An IPv4 network. `address` may have host bits set. */
export interface Cidr {
  readonly address: number
  readonly prefixLength: number
}

/** ff:ff:ff:ff:ff:ff */
export const broadcastMac = 0xffff_ffff_ffff

/** Returns whether an address is multicast or broadcast. */
export function isGroupMac(mac: number): boolean {
  return (Math.floor(mac / 0x100_0000_0000) & 1) === 1
}

/** Returns the high 16 bits of a MAC address. */
export function macHigh(mac: number): number {
  return Math.floor(mac / 0x1_0000_0000)
}

/** Returns the low 32 bits of a MAC address. */
export function macLow(mac: number): number {
  return mac >>> 0
}

/** The inverse of `macHigh` and `macLow`. */
export function joinMac(high: number, low: number): number {
  return high * 0x1_0000_0000 + low
}

/** Parses `02:00:00:00:00:0a` in upper or lower case. Returns undefined if the text is invalid. */
export function parseMac(text: string): number | undefined {
  if (text.length !== 17) return undefined
  let mac = 0
  for (let at = 0; at < 17; at += 3) {
    const octet = (hexDigitAt(text, at) << 4) | hexDigitAt(text, at + 1)
    if (octet < 0 || (at < 15 && text[at + 2] !== ':')) return undefined
    mac = mac * 256 + octet
  }
  return mac
}

/** Returns a hex digit's value, or -1. This avoids a regex, because each port address is parsed about 20 times. */
function hexDigitAt(text: string, at: number): number {
  const code = at < text.length ? text.charCodeAt(at) : 0
  if (code >= 0x30 && code <= 0x39) return code - 0x30
  const lower = code | 0x20
  return lower >= 0x61 && lower <= 0x66 ? lower - 0x61 + 10 : -1
}

/** The hex digits of every octet. Addresses are formatted for every upcall, to build flow tags. */
const octets = Array.from({ length: 256 }, (_, octet) => octet.toString(16).padStart(2, '0'))

/** Formats a MAC address in lower case. */
export function formatMac(mac: number): string {
  const high = Math.floor(mac / 0x1_0000_0000)
  const low = mac >>> 0
  const vendor = `${octets[(high >>> 8) & 255]}:${octets[high & 255]}:${octets[low >>> 24]}`
  return `${vendor}:${octets[(low >>> 16) & 255]}:${octets[(low >>> 8) & 255]}:${octets[low & 255]}`
}

/** Parses a dotted quad. Returns undefined if it is invalid or has leading zeros, which others read as octal. */
export function parseIp(text: string): number | undefined {
  let address = 0
  let dots = 0
  /** -1 before its first digit. */
  let octet = -1
  for (let at = 0; at < text.length; at++) {
    const digit = text.charCodeAt(at) - 0x30
    if (digit >= 0 && digit <= 9 && octet !== 0) octet = Math.max(octet, 0) * 10 + digit
    else if (text[at] === '.' && octet >= 0 && dots++ < 3) {
      address = address * 256 + octet
      octet = -1
    } else return undefined
    if (octet > 255) return undefined
  }
  return dots === 3 && octet >= 0 ? address * 256 + octet : undefined
}

/** Formats an IPv4 address. */
export function formatIp(address: number): string {
  return `${address >>> 24}.${(address >>> 16) & 255}.${(address >>> 8) & 255}.${address & 255}`
}

/** Parses `10.1.0.0/24`. Returns undefined if the text is not an IPv4 network. */
export function parseCidr(text: string): Cidr | undefined {
  const match = /^([0-9.]+)\/(0|[1-9]\d?)$/.exec(text)
  const address = parseIp(match?.[1] ?? '')
  const prefixLength = Number(match?.[2])
  if (address === undefined || prefixLength > 32) return undefined
  return { address, prefixLength }
}

/** Formats an IPv4 network. */
export function formatCidr({ address, prefixLength }: Cidr): string {
  return `${formatIp(address)}/${prefixLength}`
}

/** The mask of a prefix length as an unsigned number: 24 is 0xffffff00. */
export function prefixMask(prefixLength: number): number {
  return prefixLength === 0 ? 0 : (0xffff_ffff << (32 - prefixLength)) >>> 0
}

/** First address of the network. */
export function networkOf({ address, prefixLength }: Cidr): number {
  return (address & prefixMask(prefixLength)) >>> 0
}

/** Last address of the network: its directed broadcast. */
export function broadcastOf(cidr: Cidr): number {
  return (networkOf(cidr) | ~prefixMask(cidr.prefixLength)) >>> 0
}

/** Returns whether a network contains an address. */
export function contains(cidr: Cidr, address: number): boolean {
  return (address & prefixMask(cidr.prefixLength)) >>> 0 === networkOf(cidr)
}

/** Whether two networks share an address. */
export function overlaps(a: Cidr, b: Cidr): boolean {
  return a.prefixLength <= b.prefixLength ? contains(a, b.address) : contains(b, a.address)
}

/** Parses any form of RFC 4291, section 2.2, without a zone. Returns undefined if the text is invalid. */
export function parseIpv6(text: string): bigint | undefined {
  const gap = text.indexOf('::')
  const head = gap < 0 ? parseGroups(text, true) : parseGroups(text.slice(0, gap), false)
  const tail = gap < 0 ? [] : parseGroups(text.slice(gap + 2), true)
  if (head === undefined || tail === undefined) return undefined
  const missing = 8 - head.length - tail.length
  if (gap < 0 ? missing !== 0 : missing < 1) return undefined
  let address = 0n
  for (const group of head) address = (address << 16n) | BigInt(group)
  address <<= BigInt(16 * missing)
  for (const group of tail) address = (address << 16n) | BigInt(group)
  return address
}

/** Parses 16-bit groups. If `quad` is set, the last two may be a dotted quad. */
function parseGroups(text: string, quad: boolean): number[] | undefined {
  const groups: number[] = []
  if (text === '') return groups
  for (let start = 0, at = 0; ; start = ++at) {
    let group = 0
    for (; at < start + 4 && hexDigitAt(text, at) >= 0; at++)
      group = group * 16 + hexDigitAt(text, at)
    if (at === start) return undefined
    if (at < text.length && text[at] !== ':') {
      const ipv4 = quad ? parseIp(text.slice(start)) : undefined
      return ipv4 === undefined ? undefined : [...groups, ipv4 >>> 16, ipv4 & 0xffff]
    }
    groups.push(group)
    if (at === text.length) return groups
  }
}

/** The canonical form of RFC 5952, always in hex. */
export function formatIpv6(address: bigint): string {
  // Work on a string, because every BigInt shift allocates.
  const digits = BigInt.asUintN(128, address).toString(16).padStart(32, '0')
  const groups: number[] = []
  for (let at = 0; at < 32; at += 4) groups.push(Number.parseInt(digits.slice(at, at + 4), 16))
  const { start, length } = longestZeroRun(groups)
  const hex = groups.map((group) => group.toString(16))
  if (length < 2) return hex.join(':')
  return `${hex.slice(0, start).join(':')}::${hex.slice(start + length).join(':')}`
}

function longestZeroRun(groups: readonly number[]): { start: number; length: number } {
  let best = { start: 0, length: 0 }
  let run = 0
  for (const [at, group] of groups.entries()) {
    run = group === 0 ? run + 1 : 0
    if (run > best.length) best = { start: at - run + 1, length: run }
  }
  return best
}

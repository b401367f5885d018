/**
 * Addresses as numbers in memory (MAC 48 bits, IPv4 32 bits unsigned, IPv6 128 bits as a bigint)
 * and as text at the rim.
 */

/** An IPv4 network: `address` has its host bits as given. */
export interface Cidr {
  readonly address: number
  readonly prefixLength: number
}

export const broadcastMac = 0xffff_ffff_ffff

/** Multicast or broadcast: the group bit of the first octet. */
export function isGroupMac(mac: number): boolean {
  return (Math.floor(mac / 0x100_0000_0000) & 1) === 1
}

export function macHigh(mac: number): number {
  return Math.floor(mac / 0x1_0000_0000)
}

export function macLow(mac: number): number {
  return mac >>> 0
}

/** The 48-bit number of two words. */
export function joinMac(high: number, low: number): number {
  return high * 0x1_0000_0000 + low
}

/** `02:00:00:00:00:0a` in either case; undefined when it is not a MAC address. */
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

/** -1 where there is none. Text is read by hand: a port's addresses are read some twenty times. */
function hexDigitAt(text: string, at: number): number {
  const code = at < text.length ? text.charCodeAt(at) : 0
  if (code >= 0x30 && code <= 0x39) return code - 0x30
  const lower = code | 0x20
  return lower >= 0x61 && lower <= 0x66 ? lower - 0x61 + 10 : -1
}

/** Two hexadecimal digits of each octet: names of facts are made of addresses for every packet. */
const octets = Array.from({ length: 256 }, (_, octet) => octet.toString(16).padStart(2, '0'))

export function formatMac(mac: number): string {
  const high = Math.floor(mac / 0x1_0000_0000)
  const low = mac >>> 0
  const vendor = `${octets[(high >>> 8) & 255]}:${octets[high & 255]}:${octets[low >>> 24]}`
  return `${vendor}:${octets[(low >>> 16) & 255]}:${octets[(low >>> 8) & 255]}:${octets[low & 255]}`
}

/** Dotted quad without leading zeros (they would be octal elsewhere); undefined when it is none. */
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

export function formatIp(address: number): string {
  return `${address >>> 24}.${(address >>> 16) & 255}.${(address >>> 8) & 255}.${address & 255}`
}

/** `10.1.0.0/24`; undefined when it is not an IPv4 network. */
export function parseCidr(text: string): Cidr | undefined {
  const match = /^([0-9.]+)\/(0|[1-9]\d?)$/.exec(text)
  const address = parseIp(match?.[1] ?? '')
  const prefixLength = Number(match?.[2])
  if (address === undefined || prefixLength > 32) return undefined
  return { address, prefixLength }
}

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

export function contains(cidr: Cidr, address: number): boolean {
  return (address & prefixMask(cidr.prefixLength)) >>> 0 === networkOf(cidr)
}

/** Whether two networks share an address. */
export function overlaps(a: Cidr, b: Cidr): boolean {
  return a.prefixLength <= b.prefixLength ? contains(a, b.address) : contains(b, a.address)
}

/** Any form of RFC 4291 section 2.2 without a zone; undefined when it is not an IPv6 address. */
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

/** Groups of 16 bits; the last two may be a dotted quad where `quad` says so. */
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
  // Each shift of a BigInt would make another.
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

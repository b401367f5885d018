/** Frames as a hostile container writes them: built from bytes, without the product's codecs. */
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { checksum } from '../../packet/checksum.ts'

export type Bytes = readonly number[]

export const u16 = (value: number): Bytes => [(value >>> 8) & 0xff, value & 0xff]
export const u32 = (value: number): Bytes => [...u16(value >>> 16), ...u16(value)]
export const macBytes = (mac: string): Bytes =>
  mac.split(':').map((one) => Number.parseInt(one, 16))
export const isIpv6 = (address: string) => address.includes(':')

export function addressBytes(address: string): Bytes {
  if (!isIpv6(address)) return u32(parseIp(address) ?? 0)
  return [...Buffer.from((parseIpv6(address) ?? 0n).toString(16).padStart(32, '0'), 'hex')]
}

/** An EtherType and what follows it. */
export type Payload = readonly [type: number, bytes: Bytes]

/** `tags` are types of tags, each of VLAN 0. */
export function ethernet(src: string, dst: string, [type, bytes]: Payload, tags: Bytes = []) {
  const stack = tags.flatMap((tag) => [...u16(tag), 0, 0])
  return Uint8Array.from([...macBytes(dst), ...macBytes(src), ...stack, ...u16(type), ...bytes])
}

export interface IpOptions {
  /** Makes it a first fragment with this many bytes of the body. */
  readonly cut?: number | undefined
  /** Follows the packet's end. */
  readonly padding?: Bytes | undefined
  /** Destination options headers of IPv6. */
  readonly headers?: number | undefined
}

export function ip(
  src: string,
  dst: string,
  protocol: number,
  body: Bytes,
  options: IpOptions = {},
): Payload {
  const { cut, padding = [], headers = 0 } = options
  const addresses = [...addressBytes(src), ...addressBytes(dst)]
  if (!isIpv6(src)) {
    const data = body.slice(0, cut)
    const fields = [0x45, 0, ...u16(20 + data.length), 0, 7, cut ? 0x20 : 0, 0, 64, protocol]
    const sum = checksum(Uint8Array.from([...fields, 0, 0, ...addresses]))
    return [0x0800, [...fields, ...u16(sum), ...addresses, ...data, ...padding]]
  }
  const chain = Array.from({ length: headers }, (_, at) => [
    at + 1 < headers ? 60 : protocol,
    0,
    1,
    4,
    0,
    0,
    0,
    0,
  ])
  const first = headers > 0 ? 60 : protocol
  const whole = [...chain.flat(), ...body]
  const data = cut ? [first, 0, 0, 1, 0, 0, 0, 7, ...whole.slice(0, cut)] : whole
  const fields = [0x60, 0, 0, 0, ...u16(data.length), cut ? 44 : first, 255]
  return [0x86dd, [...fields, ...addresses, ...data, ...padding]]
}

export function udp(srcPort: number, dstPort: number, data: Bytes = [1, 2, 3, 4]): Bytes {
  return [...u16(srcPort), ...u16(dstPort), ...u16(8 + data.length), 0, 0, ...data]
}

export function tcp(srcPort: number, dstPort: number, flags: number): Bytes {
  return [...u16(srcPort), ...u16(dstPort), ...u32(1), ...u32(2), 0x50, flags, 32, 0, 0, 0, 0, 0]
}

/** ICMP of the family of its addresses, with a valid checksum. */
export function icmp(src: string, dst: string, type: number, rest: Bytes): Payload {
  const pseudo = [...addressBytes(src), ...addressBytes(dst), ...u32(4 + rest.length), 0, 0, 0, 58]
  const sum = checksum(Uint8Array.from([...(isIpv6(src) ? pseudo : []), type, 0, 0, 0, ...rest]))
  return ip(src, dst, isIpv6(src) ? 58 : 1, [type, 0, ...u16(sum), ...rest])
}

/** A "destination unreachable" that quotes a packet. */
export function errorQuoting(src: string, dst: string, [, quoted]: Payload): Payload {
  return icmp(src, dst, isIpv6(src) ? 1 : 3, [0, 0, 0, 0, ...quoted])
}

export function arpReply(
  mac: string,
  address: string,
  toMac: string,
  to: string,
  hardware = 1,
): Payload {
  const ends = [macBytes(mac), addressBytes(address), macBytes(toMac), addressBytes(to)].flat()
  return [0x0806, [...u16(hardware), 8, 0, 6, 4, 0, 2, ...ends]]
}

export function neighborAdvertisement(
  src: string,
  dst: string,
  target: string,
  mac: string,
): Payload {
  return icmp(src, dst, 136, [0x20, 0, 0, 0, ...addressBytes(target), 2, 1, ...macBytes(mac)])
}

export function routerAdvertisement(src: string, dst: string): Payload {
  return icmp(src, dst, 134, [64, 0, ...u16(1800), ...u32(0), ...u32(0)])
}

export function dhcpOffer(src: string, dst: string, clientMac: string): Payload {
  const message = [2, 1, 6, 0, ...new Array(24).fill(0), ...macBytes(clientMac)]
  return ip(src, dst, 17, udp(67, 68, [...message, ...new Array(210).fill(0)]))
}

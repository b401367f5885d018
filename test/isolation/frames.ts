/** Raw frames for the isolation tests. They are built from bytes, independently of the product's codecs. */
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { checksum } from '../../packet/checksum.ts'

/** A byte sequence. */
export type Bytes = readonly number[]

/** Encodes a 16-bit number in network byte order. */
export const u16 = (value: number): Bytes => [(value >>> 8) & 0xff, value & 0xff]
/** Encodes a 32-bit number in network byte order. */
export const u32 = (value: number): Bytes => [...u16(value >>> 16), ...u16(value)]
/** Encodes a MAC address. */
export const macBytes = (mac: string): Bytes =>
  mac.split(':').map((octet) => Number.parseInt(octet, 16))
/** Returns whether an address is an IPv6 address. */
export const isIpv6 = (address: string) => address.includes(':')

/** Encodes an IPv4 or IPv6 address. */
export function addressBytes(address: string): Bytes {
  if (!isIpv6(address)) return u32(parseIp(address) ?? 0)
  return [...Buffer.from((parseIpv6(address) ?? 0n).toString(16).padStart(32, '0'), 'hex')]
}

/** An EtherType and the bytes that follow it. */
export type Payload = readonly [type: number, bytes: Bytes]

/** Builds an Ethernet frame. `tags` lists the TPIDs of its VLAN 0 tags. */
export function ethernet(src: string, dst: string, [type, bytes]: Payload, tags: Bytes = []) {
  const stack = tags.flatMap((tag) => [...u16(tag), 0, 0])
  return Uint8Array.from([...macBytes(dst), ...macBytes(src), ...stack, ...u16(type), ...bytes])
}

/** Variations of an IP packet. */
export interface IpOptions {
  /** The Identification of the datagram. */
  readonly id?: number
  /** Makes the packet a first fragment with this many bytes of the body. */
  readonly fragmentBytes?: number | undefined
  /** Makes the fragment a later one, which has no transport header. */
  readonly isLater?: boolean | undefined
  /** Bytes after the end of the packet. */
  readonly padding?: Bytes | undefined
  readonly ttl?: number | undefined
  /** The number of IPv6 destination options headers. */
  readonly headers?: number | undefined
}

/** Builds an IPv4 or IPv6 packet. */
export function ip(
  src: string,
  dst: string,
  protocol: number,
  body: Bytes,
  options: IpOptions = {},
): Payload {
  const { fragmentBytes, padding = [], headers = 0, id = 7 } = options
  const offset = fragmentBytes && options.isLater ? 4 : 0
  const addresses = [...addressBytes(src), ...addressBytes(dst)]
  if (!isIpv6(src)) {
    const data = body.slice(0, fragmentBytes)
    const fields = [
      0x45,
      0,
      ...u16(20 + data.length),
      ...u16(id),
      fragmentBytes ? 0x20 : 0,
      offset,
      options.ttl ?? 64,
      protocol,
    ]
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
  const fullBody = [...chain.flat(), ...body]
  const data = fragmentBytes
    ? [first, 0, 0, 1 + 8 * offset, 0, 0, ...u16(id), ...fullBody.slice(0, fragmentBytes)]
    : fullBody
  const fields = [
    0x60,
    0,
    0,
    0,
    ...u16(data.length),
    fragmentBytes ? 44 : first,
    options.ttl ?? 255,
  ]
  return [0x86dd, [...fields, ...addresses, ...data, ...padding]]
}

/** Builds a UDP datagram. */
export function udp(srcPort: number, dstPort: number, data: Bytes = [1, 2, 3, 4]): Bytes {
  return [...u16(srcPort), ...u16(dstPort), ...u16(8 + data.length), 0, 0, ...data]
}

/** Builds a TCP header. */
export function tcp(srcPort: number, dstPort: number, flags: number): Bytes {
  return [...u16(srcPort), ...u16(dstPort), ...u32(1), ...u32(2), 0x50, flags, 32, 0, 0, 0, 0, 0]
}

/** Builds an ICMP or ICMPv6 packet with a valid checksum. */
export function icmp(
  src: string,
  dst: string,
  type: number,
  rest: Bytes,
  options?: IpOptions,
): Payload {
  const pseudo = [...addressBytes(src), ...addressBytes(dst), ...u32(4 + rest.length), 0, 0, 0, 58]
  const sum = checksum(Uint8Array.from([...(isIpv6(src) ? pseudo : []), type, 0, 0, 0, ...rest]))
  return ip(src, dst, isIpv6(src) ? 58 : 1, [type, 0, ...u16(sum), ...rest], options)
}

/** Builds a "destination unreachable" error that quotes a packet. */
export function errorQuoting(src: string, dst: string, [, quoted]: Payload): Payload {
  return icmp(src, dst, isIpv6(src) ? 1 : 3, [0, 0, 0, 0, ...quoted])
}

/** Builds an ARP reply. */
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

/** Builds an ARP request. */
export function arpRequest(mac: string, address: string, target: string): Payload {
  const ends = [
    macBytes(mac),
    addressBytes(address),
    [0, 0, 0, 0, 0, 0],
    addressBytes(target),
  ].flat()
  return [0x0806, [0, 1, 8, 0, 6, 4, 0, 1, ...ends]]
}

/** Builds a neighbour solicitation. */
export function neighborSolicitation(
  src: string,
  dst: string,
  target: string,
  mac: string,
): Payload {
  return icmp(src, dst, 135, [0, 0, 0, 0, ...addressBytes(target), 1, 1, ...macBytes(mac)])
}

/** Builds a neighbour advertisement. */
export function neighborAdvertisement(
  src: string,
  dst: string,
  target: string,
  mac: string,
): Payload {
  return icmp(src, dst, 136, [0x20, 0, 0, 0, ...addressBytes(target), 2, 1, ...macBytes(mac)])
}

/** Builds a router advertisement. */
export function routerAdvertisement(src: string, dst: string): Payload {
  return icmp(src, dst, 134, [64, 0, ...u16(1800), ...u32(0), ...u32(0)])
}

/** Builds a DHCP offer. */
export function dhcpOffer(src: string, dst: string, clientMac: string): Payload {
  const message = [2, 1, 6, 0, ...new Array(24).fill(0), ...macBytes(clientMac)]
  return ip(src, dst, 17, udp(67, 68, [...message, ...new Array(210).fill(0)]))
}

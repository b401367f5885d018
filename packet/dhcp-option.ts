/** Values of the DHCP options that a virtual network uses: RFC 2132, and RFC 3442 for routes. */
import { type Cidr, networkOf } from './address.ts'
import { MalformedError, Reader, Writer } from './bytes.ts'
import type { Dhcp, DhcpOption } from './dhcp.ts'

/** Subnet mask. */
export const optionSubnetMask = 1
/** Default routers. */
export const optionRouter = 3
/** DNS servers. */
export const optionNameServer = 6
/** Host name. */
export const optionHostName = 12
/** Interface MTU. */
export const optionMtu = 26
/** Requested IP address. */
export const optionRequestedAddress = 50
/** Lease time in seconds. */
export const optionLeaseTime = 51
/** DHCP message type. */
export const optionMessageType = 53
/** Server identifier. */
export const optionServerId = 54
/** Classless static routes. */
export const optionClasslessRoutes = 121

/** DHCPDISCOVER, a value of `optionMessageType` like the constants below. */
export const dhcpDiscover = 1
/** DHCPOFFER */
export const dhcpOffer = 2
/** DHCPREQUEST */
export const dhcpRequest = 3
/** DHCPACK */
export const dhcpAck = 5
/** DHCPNAK */
export const dhcpNak = 6
/** DHCPRELEASE */
export const dhcpRelease = 7
/** DHCPINFORM */
export const dhcpInform = 8

/** The value of an option, undefined when the message has none. */
export function findOption({ options }: Dhcp, code: number): Uint8Array | undefined {
  return options.find((option) => option.code === code)?.value
}

/** Builds an option with an 8-bit value. */
export function optionOfU8(code: number, value: number): DhcpOption {
  return { code, value: Uint8Array.of(value) }
}

/** Builds an option with a 16-bit value. */
export function optionOfU16(code: number, value: number): DhcpOption {
  return build(code, 2, (writer) => writer.u16(value))
}

/** Builds an option with a 32-bit value. */
export function optionOfU32(code: number, value: number): DhcpOption {
  return build(code, 4, (writer) => writer.u32(value))
}

/** Builds an option with a list of IPv4 addresses. */
export function optionOfAddresses(code: number, addresses: readonly number[]): DhcpOption {
  return build(code, 4 * addresses.length, (writer) => {
    for (const address of addresses) writer.u32(address)
  })
}

/** @throws MalformedError when the value is not a list of addresses */
export function readAddresses(value: Uint8Array): readonly number[] {
  if (value.length % 4 !== 0) throw new MalformedError('dhcp: truncated address list')
  const reader = new Reader(value)
  return Array.from({ length: value.length / 4 }, () => reader.u32())
}

/** A route of option 121: a gateway of 0.0.0.0 means that the network is on the link. */
export interface ClasslessRoute {
  readonly dst: Cidr
  readonly gateway: number
}

/** Each route is a prefix length, as many bytes of the network as that needs, and the gateway. */
export function optionOfRoutes(routes: readonly ClasslessRoute[]): DhcpOption {
  const size = routes.reduce((sum, { dst }) => sum + 5 + networkSize(dst.prefixLength), 0)
  return build(optionClasslessRoutes, size, (writer) => {
    for (const { dst, gateway } of routes) {
      writer.u8(dst.prefixLength)
      for (let at = 0; at < networkSize(dst.prefixLength); at++)
        writer.u8((networkOf(dst) >>> (24 - 8 * at)) & 0xff)
      writer.u32(gateway)
    }
  })
}

/** @throws TruncatedError, MalformedError */
export function readRoutes(value: Uint8Array): readonly ClasslessRoute[] {
  const reader = new Reader(value)
  const routes: ClasslessRoute[] = []
  while (reader.left > 0) {
    const prefixLength = reader.u8()
    if (prefixLength > 32) throw new MalformedError(`dhcp: prefix length ${prefixLength}`)
    let address = 0
    for (let at = 0; at < networkSize(prefixLength); at++)
      address += reader.u8() * 2 ** (24 - 8 * at)
    routes.push({ dst: { address, prefixLength }, gateway: reader.u32() })
  }
  return routes
}

function networkSize(prefixLength: number): number {
  return Math.ceil(prefixLength / 8)
}

function build(code: number, size: number, write: (writer: Writer) => void): DhcpOption {
  const value = new Uint8Array(size)
  write(new Writer(value))
  return { code, value }
}

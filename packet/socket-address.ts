/** The text form of an IP address with a port: `192.0.2.7:51872` or `[2001:db8::7]:51872`. */
import { formatIp, formatIpv6, parseIp, parseIpv6 } from './address.ts'

/** An address of either family, in its canonical form, and a port. */
export interface SocketAddress {
  readonly address: string
  readonly port: number
}

/** Parses an address with a port. The port may be omitted if there is a default. */
export function parseSocketAddress(text: string, defaultPort = 0): SocketAddress | undefined {
  const match = /^\[(.*:.*)\](?::(\d{1,5}))?$/.exec(text) ?? /^([^:]*):(\d{1,5})$/.exec(text)
  const host = match?.[1] ?? text
  const port = Number(match?.[2] ?? defaultPort)
  if (port < 1 || port > 65_535) return undefined
  const ipv4 = parseIp(host)
  const ipv6 = parseIpv6(host)
  if (ipv4 !== undefined) return { address: formatIp(ipv4), port }
  return ipv6 === undefined ? undefined : { address: formatIpv6(ipv6), port }
}

/** Formats an address with its port. */
export function formatSocketAddress({ address, port }: SocketAddress): string {
  return address.includes(':') ? `[${address}]:${port}` : `${address}:${port}`
}

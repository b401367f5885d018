/** The host address of a published port. */
import { formatIpv6, parseIp, parseIpv6 } from '../../../packet/address.ts'
import { DriverError } from '../../error.ts'

/** Returns the canonical form of a host address. @throws DriverError code `INVALID_OPTION` */
export function readHostAddress(text: string): string {
  if (parseIp(text) !== undefined) return text
  const ipv6 = parseIpv6(text)
  if (ipv6 !== undefined) return formatIpv6(ipv6)
  const what = `midonet: a port cannot be published on ${text}`
  throw new DriverError(
    'INVALID_OPTION',
    `${what}; use an address of this host, or omit the address`,
  )
}

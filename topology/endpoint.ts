/** The addresses of endpoints. */
import { addressOf } from './cidr.ts'
import type { Endpoint } from './model.ts'

/** Returns the IPv4 and IPv6 addresses that an endpoint has, in canonical form and without prefix lengths. */
export function addressesOfEndpoint({
  address,
  address6,
}: Pick<Endpoint, 'address' | 'address6'>): string[] {
  return [address, address6].flatMap((cidr) => (cidr === undefined ? [] : addressOf(cidr)))
}

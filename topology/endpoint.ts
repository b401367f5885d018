/** The addresses of endpoints. */
import { addressOf, canonicalAddress } from './cidr.ts'
import type { Endpoint } from './model.ts'

/** Returns the IPv4 and the IPv6 address of an endpoint, as far as it has them, without prefix lengths. */
export function addressesOfEndpoint({
  address,
  address6,
}: Pick<Endpoint, 'address' | 'address6'>): string[] {
  return [address, address6].flatMap((cidr) =>
    cidr === undefined ? [] : canonicalAddress(addressOf(cidr)),
  )
}

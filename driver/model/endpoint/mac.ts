/** MAC addresses derived from IP addresses, so that an endpoint keeps its MAC across restarts. */
import { createHash } from 'node:crypto'
import { formatMac, parseCidr } from '../../../packet/address.ts'

/** Locally administered prefixes. The second octet is "m", "n" or "6", and the last four encode the address. */
const prefixes = { endpoint: 0x026d, gateway: 0x026e, other: 0x0236 } as const

/** Derives an endpoint's MAC address from its IPv4 address, or from `seed` if it has none. */
export function macOfEndpoint(address: string | undefined, seed: string): string {
  const parsed = parseCidr(address ?? '')
  if (parsed !== undefined) return make(prefixes.endpoint, parsed.address)
  return make(prefixes.other, createHash('sha256').update(seed).digest().readUInt32BE())
}

/** Derives the MAC address of a router port from its gateway address. */
export function macOfGateway(gateway: string): string {
  const parsed = parseCidr(gateway)
  if (parsed !== undefined) return make(prefixes.gateway, parsed.address)
  return make(prefixes.gateway, createHash('sha256').update(gateway).digest().readUInt32BE())
}

/** Returns whether a MAC address has a prefix that is reserved for derived addresses. */
export function isDerivedMac(mac: string): boolean {
  return Object.values(prefixes).some((prefix) => mac.startsWith(make(prefix, 0).slice(0, 6)))
}

function make(prefix: number, low: number): string {
  return formatMac(prefix * 0x1_0000_0000 + low)
}

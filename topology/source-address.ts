/** The network options that set the source address of egress traffic. They are stored with the network. */
import { formatIpv6, parseIp, parseIpv6 } from '../packet/address.ts'
import type { Network } from './model.ts'

/** The option of each IP version. */
export const sourceAddressKeys = {
  4: 'com.docker.network.host_ipv4',
  6: 'com.docker.network.host_ipv6',
} as const

/** Returns a network's source address. As on Docker's bridge, the unspecified address selects the default. */
export function sourceAddressOf(
  { options }: Pick<Network, 'options'>,
  family: 4 | 6,
): string | undefined {
  const text = options[sourceAddressKeys[family]] ?? ''
  if (family === 4) return parseIp(text) ? text : undefined
  const address = parseIpv6(text)
  return address ? formatIpv6(address) : undefined
}

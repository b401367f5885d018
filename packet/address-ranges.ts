/** The address ranges that are not part of the internet. Lists and the sensor must agree on them. */

/** The ranges of private networks (RFC 1918, RFC 6598, RFC 2544 and RFC 4193). */
export const privateRanges: readonly string[] = [
  ...['10.0.0.0/8', '172.16.0.0/12', '192.168.0.0/16', '100.64.0.0/10', '198.18.0.0/15'],
  'fc00::/7',
]

/** The ranges that are not ordinary unicast destinations, and those of the metadata services of clouds. */
export const specialRanges: readonly string[] = [
  ...['0.0.0.0/8', '127.0.0.0/8', '169.254.0.0/16', '192.0.0.0/24', '224.0.0.0/3'],
  // Azure's platform services have a public address, and a 6to4 address can embed a private one.
  ...['168.63.129.16/32', '2002::/16'],
]

/** The only IPv6 range that is allocated for global unicast (RFC 3513). */
export const globalRange6 = '2000::/3'

/**
 * The names of the interfaces that the agent creates. An end of a veth pair has a prefix for its role and 11 hex
 * digits, which fits the kernel's limit of 15 characters. The name of a tunnel starts with `mt-`.
 *
 * An agent recognizes the interfaces of its predecessor by these names, so they must not change.
 */

/** The prefixes of veth ends, by role. */
export const vethPrefixes = {
  /** The end that is attached to the datapath, for a container or an uplink. */
  datapath: 'mn',
  /** The container's end, while it is in the host's namespace. */
  container: 'mp',
  /** The host's end of an uplink. */
  uplink: 'mu',
  /** The datapath's end of the link to a BGP daemon. */
  speaker: 'mb',
} as const

/** The role of a veth end. */
export type VethRole = keyof typeof vethPrefixes

/** The wildcard for the host ends of all uplinks, in the syntax of nft and of iptables or firewall-cmd. */
export const uplinkWildcards = {
  nft: `"${vethPrefixes.uplink}*"`,
  iptables: `${vethPrefixes.uplink}+`,
} as const

/** The host's end of the link to the DNS proxy. */
export const dnsProxyLink = 'midonet-dns'

/** The prefix of tunnel interfaces. */
export const tunnelPrefix = 'mt-'
const tunnelPattern = new RegExp(`^${tunnelPrefix}(vxlan|gre|geneve)\\d{0,5}$`)
const vethPattern = new RegExp(`^(${Object.values(vethPrefixes).join('|')})[0-9a-f]{11}$`)

/** The name of the WireGuard interface. A host lists it, so that the MTU of the zone is derived like any other. */
export const wireGuardInterface = `${tunnelPrefix}wg`

/** Returns the name of a veth end. `hex` must have at least 11 digits. */
export function vethName(role: VethRole, hex: string): string {
  return `${vethPrefixes[role]}${hex.slice(0, 11)}`
}

/** Returns whether a name has the form of a veth end with one of the roles, or with any role if none is given. */
export function isVethName(name: string, ...roles: readonly VethRole[]): boolean {
  if (!vethPattern.test(name)) return false
  return roles.length === 0 || roles.some((role) => name.startsWith(vethPrefixes[role]))
}

/** Returns the name of the other end of a veth pair, or undefined if `name` lacks the prefix of `from`. */
export function peerVethName(name: string, from: VethRole, to: VethRole): string | undefined {
  const prefix = vethPrefixes[from]
  return name.startsWith(prefix) ? `${vethPrefixes[to]}${name.slice(prefix.length)}` : undefined
}

/** Returns the name of a tunnel interface, such as `mt-vxlan4789`. */
export function tunnelName(kind: string, port: number | undefined): string {
  return `${tunnelPrefix}${kind}${port ?? ''}`
}

/** Returns the encapsulation in the name of a tunnel interface, or undefined for any other name. */
export function tunnelKindOf(name: string): string | undefined {
  return tunnelPattern.exec(name)?.[1]
}

/** Returns whether a name has the prefix of tunnels. The WireGuard interface has it too. */
export function hasTunnelPrefix(name: string): boolean {
  return name.startsWith(tunnelPrefix)
}

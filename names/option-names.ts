/** The names of the driver options that Docker, Podman and CNI share, by their key in a CNI configuration. */

/** The options that apply to a network as a whole. */
export const networkOptionNames = {
  router: 'org.midonet.router',
  provider: 'org.midonet.provider',
  bridge: 'org.midonet.bridge',
  mtu: 'org.midonet.mtu',
} as const

/** The options that apply to each container. */
export const containerOptionNames = {
  securityGroups: 'org.midonet.security-groups',
  allowedAddresses: 'org.midonet.allowed-addresses',
  ingressRate: 'org.midonet.ingress-rate',
  egressRate: 'org.midonet.egress-rate',
} as const

/** The options of a network policy. On a network, they are the defaults of its containers. */
export const policyOptionNames = {
  ingress: 'org.midonet.ingress',
  egress: 'org.midonet.egress',
  observe: 'org.midonet.observe',
} as const

/** The container label that names the networks on which a container with a list is open on purpose. */
export const unfilteredLabel = 'org.midonet.unfiltered'

/** Returns the networks in a value of that label. */
export function readUnfiltered(text = ''): readonly string[] {
  return text.match(/[\w.-]+/g) ?? []
}

/** The container labels that make it a member of a VIP, and that publish the VIP's ports. */
export const vipLabels = { name: 'org.midonet.vip', publish: 'org.midonet.vip.publish' } as const

/** The network option that refuses containers without their own list. */
export const requirePolicyKey = 'org.midonet.require-policy'

/** Parses a boolean like Go's `strconv.ParseBool`, which Docker uses. */
export function readBoolean(value: string): boolean | undefined {
  if (['1', 't', 'T', 'true', 'TRUE', 'True'].includes(value)) return true
  if (['0', 'f', 'F', 'false', 'FALSE', 'False'].includes(value)) return false
  return undefined
}

/**
 * The ids of the objects that the driver generates for endpoints, networks, security groups and services.
 *
 * An id is the only record of a generated object's owner and role. The ids are stored, so they must not change.
 * Network policies, uplinks and service ports have their ids in policy/ids.ts, uplink.ts and service-port.ts.
 */

const securityGroupPrefix = 'security-group:'

/** The id prefix of the load balancing objects of Swarm services. */
export const swarmPrefix = 'swarm:'

/** The id prefix of the load balancing objects that the VIP label creates. */
export const labelPrefix = 'label:'

/** Returns the id of a generated object's owner. The caller must check that such an object exists. */
export function ownerIdOf(id: string): string | undefined {
  return /^[0-9a-z]{25,64}(?=$|[-:])/.exec(id)?.[0]
}

/** Returns the chains of an endpoint's hold, by the field of the port that refers to them. */
export function holdChains(endpoint: string) {
  return { outboundChain: `${endpoint}-hold`, inboundChain: `${endpoint}-hold-egress` } as const
}

/** Returns whether a chain id is the id of a hold's ingress chain. */
export function isHoldChain(chain: string): boolean {
  return /^[0-9a-f]{64}-hold$/.test(chain)
}

/** Returns whether a chain id is the id of a hold's egress chain. */
export function isHoldEgressChain(chain: string): boolean {
  return /^[0-9a-f]{64}-hold-egress$/.test(chain)
}

/** Returns the chains that filter the traffic to and from a member of security groups. */
export function memberChains(endpoint: string) {
  return { to: `${endpoint}-to`, from: `${endpoint}-from` } as const
}

/** Returns whether a chain id is the id of a member's egress chain. */
export function isMemberEgressChain(chain: string): boolean {
  return /^[0-9a-f]{64}-from$/.test(chain)
}

/** Splits the id of a member's chain. A user's chain can have the same form, so the endpoint may not exist. */
export function parseMemberChain(chain: string) {
  for (const role of ['to', 'from'] as const)
    if (chain.endsWith(`-${role}`)) return { endpoint: chain.slice(0, -role.length - 1), role }
  return undefined
}

/** Returns the id of a security group's generated objects, which distinguishes them from a user's objects. */
export function securityGroupId(name: string): string {
  return `${securityGroupPrefix}${name.replaceAll(' ', ':')}`
}

/** Returns whether an object was generated for a security group. */
export function isOfSecurityGroup(id: string): boolean {
  return id.startsWith(securityGroupPrefix)
}

/** Returns the id of the router end of the link of a network or a Neutron port. */
export function routerEndOf(owner: string): string {
  return `${owner}:router`
}

/** Returns whether a port id has the form of the router end of a network's link. */
export function isNetworkRouterEnd(port: string): boolean {
  return /^[0-9a-z]{25,64}:router$/.test(port)
}

/** Returns the id of the bridge end of the link whose router end is `routerPort`. */
export function bridgeEndOf(routerPort: string): string {
  return routerPort.replace(/:router$/, ':bridge')
}

/** Returns the id of a route that blocks the traffic of an internal network. */
export function internalRouteId(routerPort: string, index: number): string {
  return routerPort.replace(/:router$/, `:internal:${index}`)
}

/** Returns whether a load balancing object belongs to a Swarm service. */
export function isOfSwarm(id: string): boolean {
  return id.startsWith(swarmPrefix)
}

/** Returns whether a load balancing object was generated for a Swarm service or for the VIP label. */
export function isOfService(id: string): boolean {
  return isOfSwarm(id) || id.startsWith(labelPrefix)
}

/**
 * The peer `local-containers`: the containers that connect to a published port of their own host. Hairpin NAT would
 * give them one of the host's addresses, so a server with an ingress list sees them with an address of their own.
 */
import type { Endpoint } from '../model.ts'

/** The source addresses of those connections. No interface has them, and no uplink uses their ranges. */
export const localContainerAddresses = { ip: '169.254.0.100', ip6: 'fd6d:6964:6f::100' } as const

/** Returns whether an address in canonical text is one of `localContainerAddresses`. */
export function isLocalContainerAddress(address: string): boolean {
  return address === localContainerAddresses.ip || address === localContainerAddresses.ip6
}

/** Returns whether a server distinguishes containers from the host. Observe mode must see what a list would see. */
export function judgesClients(endpoint: Endpoint | undefined): boolean {
  return endpoint?.policy?.ingress !== undefined || endpoint?.policy?.observes === true
}

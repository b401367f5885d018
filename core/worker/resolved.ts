/** The addresses that the DNS proxy passes to the forwarding worker. */
import type { OwnServers } from '../../simulator/compile/dns-client.ts'
import type { ResolvedAddress } from '../../simulator/compile/port-policy.ts'

/** What a new worker must know before it adopts flows. */
export interface DnsState {
  readonly resolved: readonly ResolvedAddress[]
  readonly servers: OwnServers
}

/** A stored address with all its groups. */
export interface Releasable {
  readonly port: string
  readonly address: string
  readonly groups: readonly string[]
}

/** Returns the memberships of an address. */
export function membersOf({ port, address, groups }: Releasable): readonly ResolvedAddress[] {
  return groups.map((group) => ({ port, group, address }))
}

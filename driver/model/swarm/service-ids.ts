/** The ids of the load balancing objects of Swarm services (service.ts), and the names of their VIPs. */

import { swarmPrefix } from '../../../topology/generated.ts'
import type { Endpoint, Network, PoolMember } from '../../../topology/model.ts'
import { staticEntryMark } from '../../../topology/references.ts'
import type { Reader } from '../../../topology/store/store.ts'

/** The address of a service on a network, with the names that resolve to it. */
export interface NamedVip {
  readonly network: string
  readonly address: string
  readonly names: readonly string[]
}

/** Returns the id of a service's pool on a network. */
export function poolId(service: string, network: string): string {
  return `${swarmPrefix}${service}:${network}`
}

/** Returns the id of a pool's VIP for one protocol. */
export function vipId(pool: string, protocol: 'tcp' | 'udp'): string {
  return `${pool}:${protocol}`
}

/** Returns the VIP of a service's pool, or undefined if no names are stored for it. */
export function namedVipOf(reader: Reader, pool: string): NamedVip | undefined {
  const names = reader.get('balancerPool', pool)?.peerNames
  const address = reader.get('vip', vipId(pool, 'tcp'))?.address
  const network = pool.split(':')[2]
  return names && address && network ? { network, address, names } : undefined
}

/** Returns the stack of a VIP. `docker stack` names a service `STACK_NAME`, and makes `NAME` its last alias. */
export function stackServiceOf({
  names: [fullName = '', ...aliases],
}: NamedVip): { readonly project: string; readonly name: string } | undefined {
  const name = aliases.findLast((alias) => fullName.endsWith(`_${alias}`))
  return name === undefined ? undefined : { project: fullName.slice(0, -name.length - 1), name }
}

/** Returns the named VIPs on a network. */
export function namedVipsOn(reader: Reader, { id, swarm }: Network): readonly NamedVip[] {
  if (swarm !== true) return []
  return reader
    .list('balancerPool')
    .flatMap((pool) => namedVipOf(reader, pool.id) ?? [])
    .filter(({ network }) => network === id)
}

/** Returns the endpoint that has the address of a service's member. */
export function endpointOfMember(
  reader: Reader,
  { pool, address }: PoolMember,
): Endpoint | undefined {
  const network = reader.get('network', pool.split(':')[2])
  const [port] = network ? reader.holders(staticEntryMark(network.bridge, address)) : []
  return port && reader.get('endpoint', port.id)
}

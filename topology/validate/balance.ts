/** Validation of load balancers, which rejects configurations that no packet could reach. */
import { canonicalAddress, isIpv6, isRoutableUnicast } from '../cidr.ts'
import { TopologyError } from '../error.ts'
import type { PoolMember, Vip } from '../model.ts'
import type { Reader } from '../store/store.ts'

/** @throws TopologyError if the address is not unicast, or the pool belongs to another load balancer */
export function checkVip(
  { id, address, pool, loadBalancer, published = [] }: Vip,
  outcome: Reader,
): void {
  checkUnicast(`vip ${id}`, address)
  if (isIpv6(address) && published.length > 0)
    throw new TopologyError(
      'INVALID',
      `vip ${id}: published: only an IPv4 VIP can be published; add one to the pool, or route to ${address}`,
    )
  const owner = outcome.get('balancerPool', pool)?.loadBalancer
  if (owner === loadBalancer) return
  const problem = `pool ${pool} belongs to loadBalancer ${owner}; use a pool of ${loadBalancer}`
  throw new TopologyError('INVALID', `vip ${id}: ${problem}`)
}

/** @throws TopologyError if the address is not unicast */
export function checkPoolMember({ id, address }: PoolMember): void {
  checkUnicast(`poolMember ${id}`, address)
}

function checkUnicast(owner: string, text: string): void {
  // Addresses are compared as text wherever a load balancer is shown or traced.
  if (canonicalAddress(text) !== text)
    throw new TopologyError(
      'INVALID',
      `${owner}: ${text} is not in canonical form; use ${canonicalAddress(text)}`,
    )
  if (isRoutableUnicast(text)) return
  throw new TopologyError(
    'INVALID',
    `${owner}: ${text} is not a valid host address; use a unicast address`,
  )
}

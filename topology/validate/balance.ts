/** Validation of load balancers, which rejects configurations that no packet could reach. */
import { parseIp } from '../../packet/address.ts'
import { TopologyError } from '../error.ts'
import type { PoolMember, Vip } from '../model.ts'
import type { Reader } from '../store/store.ts'

/** @throws TopologyError if the address is not unicast, or the pool belongs to another load balancer */
export function checkVip({ id, address, pool, loadBalancer }: Vip, outcome: Reader): void {
  checkUnicast(`vip ${id}`, address)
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
  const octet = (parseIp(text) ?? 0) >>> 24
  if (octet !== 0 && octet !== 127 && octet < 224) return
  throw new TopologyError(
    'INVALID',
    `${owner}: ${text} is not a valid host address; use a unicast address`,
  )
}

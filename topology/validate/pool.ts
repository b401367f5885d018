/** Validation of pools and their addresses. */
import {
  type Block,
  blockCovers,
  blockHas,
  canonicalAddress,
  formatBlock,
  parseAddress,
  parseBlock,
} from '../cidr.ts'
import { TopologyError } from '../error.ts'
import type { Address, Pool } from '../model.ts'
import { poolsOverlapping } from '../referrers.ts'
import type { Indexed } from '../store/objects.ts'

/** Returns the id of an address in a pool. The id uses the canonical form, so it prevents duplicates. */
export function addressId(pool: string, address: string): string {
  return `${pool}_${canonicalAddress(address)}`
}

/** Returns a pool's subnet as a block. */
export function subnetOf({ id, subnet }: Pool): Block {
  const block = parseBlock(subnet)
  if (block !== undefined) return block
  throw new TopologyError('INVALID', `pool ${id}: subnet: ${subnet} is not a valid subnet`)
}

/** Checks that a pool's subnet is canonical and contains its range. */
export function checkPool(pool: Pool): void {
  const subnet = subnetOf(pool)
  if (formatBlock(subnet) !== pool.subnet) {
    const message = `pool ${pool.id}: subnet: write ${pool.subnet} as ${formatBlock(subnet)}`
    throw new TopologyError('INVALID', message)
  }
  if (pool.range === undefined) return
  const range = parseBlock(pool.range)
  if (range !== undefined && blockCovers(subnet, range)) return
  throw new TopologyError(
    'INVALID',
    `pool ${pool.id}: range: ${pool.range} is not within ${pool.subnet}; choose a range inside the subnet`,
  )
}

/** Checks that a pool overlaps no other pool of its address space. */
export function checkPoolOverlap(pool: Pool, outcome: Indexed): void {
  for (const { id, space, subnet } of poolsOverlapping(outcome, pool.subnet)) {
    if (id === pool.id || space !== pool.space) continue
    throw new TopologyError(
      'CONFLICT',
      `subnet ${pool.subnet} overlaps with ${subnet} of pool ${id}; choose another subnet`,
    )
  }
}

/** Checks that an address is in its pool's subnet and matches its id. */
export function checkAddress({ id, pool: poolId, address }: Address, outcome: Indexed): void {
  const pool = outcome.get('pool', poolId)
  const number = parseAddress(address)
  if (pool === undefined || number === undefined) return
  if (!blockHas(subnetOf(pool), number)) {
    const message = `address ${id}: ${address} is not in ${pool.subnet}; choose an address in that subnet`
    throw new TopologyError('INVALID', message)
  }
  if (address === canonicalAddress(address) && id === addressId(poolId, address)) return
  throw new TopologyError(
    'INVALID',
    `address ${id}: write ${canonicalAddress(address)}, id ${addressId(poolId, address)}`,
  )
}

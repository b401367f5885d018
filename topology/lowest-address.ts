/** An index of the lowest free address of each pool, so that first fit does not read every allocated address. */
import { cachedByIdentity } from '../values/cache.ts'
import { formatAddress, parseAddress } from './cidr.ts'
import { allocationRange } from './ipam.ts'
import type { Pool } from './model.ts'
import { isReserved } from './reserved-address.ts'
import type { Change, Store } from './store/store.ts'
import { addressId, subnetOf } from './validate/pool.ts'

/** Every address from `low` to before `end` is allocated, except those in `gaps`. */
interface Scanned {
  readonly low: bigint
  end: bigint
  readonly gaps: Set<bigint>
}

/** The index of a store by pool id. It follows the store's commits until the store closes. */
const indexOf = cachedByIdentity((store: Store) => {
  const index = new Map<string, Scanned>()
  store.watch(({ changes }) => {
    try {
      applyChanges(index, changes)
    } catch (error) {
      // An index that has missed a change would hide free addresses. The next search scans the pool again.
      index.clear()
      throw error
    }
  })
  return index
})

function applyChanges(index: Map<string, Scanned>, changes: readonly Change[]): void {
  for (const change of changes) {
    if (change.kind === 'pool' && (!change.value || change.value.range !== change.before?.range))
      index.delete(change.id)
    if (change.kind !== 'address') continue
    const { pool = '', address = '' } = change.value ?? change.before ?? {}
    const scanned = index.get(pool)
    const value = parseAddress(address)?.value
    if (scanned === undefined || value === undefined) continue
    if (change.value !== undefined) scanned.gaps.delete(value)
    else if (scanned.low <= value && value < scanned.end) scanned.gaps.add(value)
  }
}

/** Returns where a first-fit search should start. It ignores uncommitted changes, so the address may be taken. */
export function lowestFree(store: Store, pool: Pool): bigint {
  const index = indexOf(store)
  const { low, high } = allocationRange(pool)
  const { bits } = subnetOf(pool)
  const scanned = index.get(pool.id) ?? { low, end: low, gaps: new Set() }
  index.set(pool.id, scanned)
  const textOf = (value: bigint) => formatAddress({ bits, value })
  // A search that started at a reserved address would read all allocated addresses after it.
  const isKept = (value: bigint) => isReserved(store, pool, textOf(value))
  for (; scanned.end <= high; scanned.end++) {
    if (store.get('address', addressId(pool.id, textOf(scanned.end))) !== undefined) continue
    if (!isKept(scanned.end)) break
    scanned.gaps.add(scanned.end)
  }
  return [...scanned.gaps].reduce(
    (lowest, gap) => (gap < lowest && !isKept(gap) ? gap : lowest),
    scanned.end,
  )
}

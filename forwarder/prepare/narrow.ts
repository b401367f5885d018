/**
 * A lookup takes the subnets of its addresses out of a container's flows for all other external addresses. A narrower
 * guard is always correct, so those flows need no new search, and their traffic never waits for one.
 */
import type { Datapath } from '../../datapath/datapath.ts'
import { guardedAddress, rangeAt } from '../../packet/guard.ts'
import { ipDst, ipSrc } from '../../packet/key-fields.ts'
import type { Growth } from '../../simulator/table/group-table.ts'
import { coarsen } from '../../simulator/table/guard.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { FlowInstaller } from '../flow/installer.ts'

/** Excludes subnets from the flows with a tag. Returns false if some of those flows must be removed instead. */
export function narrowFlows(
  { datapath, flows }: { readonly datapath: Datapath; readonly flows: FlowInstaller },
  tag: Tag,
  subnets: readonly Growth[],
): boolean {
  for (const flow of [...flows.table.with(tag)]) {
    const { key, mask, guard, actions } = datapath.read?.(flow.id) ?? {}
    if (key === undefined || mask === undefined || actions === undefined) return false
    // A flow for one address has the tag of that address.
    if (ipSrc(mask) !== 0 && ipDst(mask) !== 0) continue
    if (guard === undefined || guardedAddress(mask, guard) !== 0n) return false
    const added = subnets.flatMap(({ isIpv6, range }) => {
      const isExcluded = (rangeAt(range.first, guard.addresses)?.last ?? -1n) >= range.last
      return isIpv6 === guard.isIpv6 && !isExcluded ? range : []
    })
    if (added.length === 0) continue
    const addresses = coarsen([...guard.addresses, ...added], Number.POSITIVE_INFINITY)
    const narrowed = { key, mask, guard: { ...guard, addresses }, actions }
    if (!flows.replace(flow, narrowed)) return false
  }
  return true
}

/**
 * A lookup takes the subnets of its addresses out of a container's flows for all other external addresses. A narrower
 * guard is always correct, so those flows need no new search, and their traffic never waits for one.
 */
import type { Datapath, FlowMatch } from '../../datapath/datapath.ts'
import { guardedAddress, rangeAt } from '../../packet/guard.ts'
import { ipDst, ipSrc } from '../../packet/key-fields.ts'
import type { Growth } from '../../simulator/table/group-table.ts'
import { coarsen } from '../../simulator/table/guard.ts'
import type { Tag } from '../../simulator/table/tag.ts'
import type { FlowInstaller } from '../flow/installer.ts'

/** Returns a match without some subnets. That is the match itself if it has none, and undefined if it cannot be. */
export function without<Match extends FlowMatch>(
  match: Match,
  subnets: readonly Growth[],
): Match | undefined {
  const { mask, guard } = match
  // A flow for one address has the tag of that address.
  if (subnets.length === 0 || (ipSrc(mask) !== 0 && ipDst(mask) !== 0)) return match
  if (guard === undefined || guardedAddress(mask, guard) !== 0n) return undefined
  const added = subnets.flatMap(({ isIpv6, range }) => {
    const isExcluded = (rangeAt(range.first, guard.addresses)?.last ?? -1n) >= range.last
    return isIpv6 === guard.isIpv6 && !isExcluded ? range : []
  })
  if (added.length === 0) return match
  const addresses = coarsen([...guard.addresses, ...added], Number.POSITIVE_INFINITY)
  return { ...match, guard: { ...guard, addresses } }
}

/** Excludes subnets from the flows with a tag. Returns false if some of those flows must be removed instead. */
export function narrowFlows(
  { datapath, flows }: { readonly datapath: Datapath; readonly flows: FlowInstaller },
  tag: Tag,
  subnets: readonly Growth[],
): boolean {
  if (subnets.some(({ isCoarser }) => isCoarser)) return false
  return [...flows.table.with(tag)].every((flow) => {
    const installed = datapath.read?.(flow.id)
    const narrowed = installed && without(installed, subnets)
    if (narrowed?.actions === undefined) return false
    return narrowed === installed || flows.replace(flow, { ...narrowed, actions: narrowed.actions })
  })
}

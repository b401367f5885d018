/**
 * Allocation of source ports for addresses that several hosts use for SNAT. Hosts request blocks
 * (forwarder/snat/blocks.ts) and a transaction grants them, so no port belongs to two hosts.
 *
 *   free ──take──▶ in a host's blocks ──close──▶ kept ──no connection has it──▶ free
 *
 * A host allocates from a block until it sees that the block is closed. A request can reach the store long
 * after it was made, so closed blocks are kept before they are freed.
 *
 * Each host also has a small reserve that is valid in every zone. It serves the first connections, and keeps
 * working while the store is unreachable. Only wide port ranges use reserves, because a narrow range could
 * fall entirely within the reserves of hosts that do not need it.
 */
import { createHash } from 'node:crypto'
import type { NatShare } from './model.ts'
import { countPorts, covering, piecesOf, type Span, within, without } from './port-span.ts'
import { natZoneMark } from './references.ts'
import { natShareLimits } from './schema/nat-share.ts'
import type { Draft } from './store/store.ts'

export const limits = {
  /** Ports of a block at most. */
  blockSize: 256,
  /** Ports that make a range wide. */
  wideSize: 16_384,
  /** Where reserves are taken, from the top down; blocks are taken from the bottom up. */
  reserves: { first: 49_152, last: 65_535 },
  /** A reserve has this many ports divided by the number of hosts, between the next two. */
  reserveSum: 2048,
  reserveSizeMin: 8,
  reserveSizeMax: 512,
  /** This part of a range is left to hosts that have less than an equal part of it. */
  sparePart: 8,
} as const

/** A host's request to have `count` ports of a range in its blocks. Requests are idempotent. */
export interface PortWish {
  readonly range: Span
  readonly count: number
  /** What hosts that take no blocks give out. */
  readonly avoided: readonly Span[]
}

/** What a host asks of the store. */
export type NatRequest =
  /** Takes a reserve if the host has none, and says that it still uses its blocks. */
  | { readonly kind: 'renew' }
  | { readonly kind: 'take'; readonly zone: string; readonly wish: PortWish }
  /** Closes blocks, and keeps `kept` instead of `keptBefore`. */
  | {
      readonly kind: 'tidy'
      readonly zone: string
      readonly closed: readonly Span[]
      readonly keptBefore: readonly Span[]
      readonly kept: readonly Span[]
    }
  /** Removes a share, unless its host's reserve has been renewed since it was at `renewals`. */
  | { readonly kind: 'remove'; readonly id: string; readonly renewals: number | undefined }

/** All that bears on the ports of one zone. */
export interface ZoneShares {
  /** Whose view it is. */
  readonly host: string
  readonly hostCount: number
  readonly shares: readonly NatShare[]
  readonly reserves: readonly NatShare[]
}

/** The id of a host's share of a zone, or of its reserve. Both ids together may be too long. */
export function natShareId(host: string, zone: string | undefined): string {
  if (zone === undefined) return host
  return createHash('sha256').update(`${zone} ${host}`).digest('hex').slice(0, 32)
}

/** Whether hosts give out their reserves in a range. */
export function isWide(range: Span): boolean {
  return countPorts([range]) >= limits.wideSize
}

/** How many ports of a range make a block: small ranges are to suffice for all hosts. */
export function blockSizeOf(range: Span, hostCount: number): number {
  const size = Math.floor(countPorts([range]) / (4 * hostCount))
  return Math.max(1, Math.min(size, limits.blockSize))
}

/** Returns the blocks to grant for a request. The list is empty if the host has enough or none are free. */
export function chooseBlocks(zone: ZoneShares, wish: PortWish): readonly Span[] {
  const { range, count, avoided } = wish
  const blocks = zone.shares.find(({ host }) => host === zone.host)?.blocks ?? []
  const held = countPorts(without(within(blocks, range), avoided))
  const { best, all } = freePorts(zone, wish)
  const size = countPorts([range])
  const allowed = Math.max(
    Math.max(1, Math.floor(size / zone.hostCount)) - held,
    countPorts(all) - Math.ceil(size / limits.sparePart),
  )
  const taken = Math.min(count - held, allowed)
  const pieces = piecesOf(best.length > 0 ? best : all, taken, limits.blockSize)
  return pieces.slice(0, natShareLimits.blocks - blocks.length)
}

/**
 * Returns the ports that can be granted. `best` has the ports that no other host has a claim on. `all` adds
 * the ports that this host keeps along with others, because it knows their connections. In a narrow range it
 * also adds the reserves of other hosts, which then stop using these ports.
 */
function freePorts({ host, shares, reserves }: ZoneShares, { range, avoided }: PortWish) {
  const reserved = reserves.flatMap(({ blocks }) => blocks)
  const keptHere = shares.flatMap((one) => (one.host === host ? one.kept : []))
  const keptThere = shares.flatMap((one) => (one.host === host ? [] : one.kept))
  const taken = [...avoided, ...shares.flatMap(({ blocks }) => blocks)]
  const all = without(
    [range],
    [...taken, ...without(keptThere, keptHere), ...(isWide(range) ? reserved : [])],
  )
  return { all, best: without(all, [...keptThere, ...reserved]) }
}

/** Does what `host` asks for, as far as it can be done. */
export function writeNatRequest(draft: Draft, host: string, request: NatRequest): void {
  if (draft.get('host', host) === undefined) return
  switch (request.kind) {
    case 'renew': {
      const reserve = draft.get('natShare', host) ?? newReserve(draft, host)
      draft.put('natShare', { ...reserve, renewals: (reserve.renewals ?? 0) + 1 })
      return
    }
    case 'take': {
      const { zone, wish } = request
      const [shares, reserves] = [sharesOf(draft, zone), sharesOf(draft, undefined)]
      const hostCount = draft.list('host').length
      const taken = chooseBlocks({ host, hostCount, shares, reserves }, wish)
      const share = shareOf(draft, host, zone)
      putShare(draft, share, [...share.blocks, ...taken], without(share.kept, taken))
      return
    }
    case 'tidy': {
      const share = shareOf(draft, host, request.zone)
      const blocks = without(share.blocks, request.closed)
      const closed = without(share.blocks, blocks)
      const kept = [...without(share.kept, request.keptBefore), ...request.kept, ...closed]
      putShare(draft, share, blocks, kept)
      return
    }
    case 'remove': {
      const share = draft.get('natShare', request.id)
      if (share !== undefined && draft.get('natShare', share.host)?.renewals === request.renewals)
        draft.delete('natShare', share.id)
    }
  }
}

/** With no ports when none are left: it also says that the host takes blocks. */
function newReserve(draft: Draft, host: string): NatShare {
  const taken = sharesOf(draft, undefined).flatMap(({ blocks }) => blocks)
  const free = without([limits.reserves], taken).at(-1)
  const part = Math.floor(limits.reserveSum / draft.list('host').length)
  const size = Math.max(limits.reserveSizeMin, Math.min(part, limits.reserveSizeMax))
  const blocks = free ? within([free], { first: free.last - size + 1, last: free.last }) : []
  return { id: natShareId(host, undefined), host, blocks, kept: [] }
}

function sharesOf(draft: Draft, zone: string | undefined): readonly NatShare[] {
  return [...draft.holders(natZoneMark(zone))].flatMap(({ id }) => draft.get('natShare', id) ?? [])
}

function shareOf(draft: Draft, host: string, zone: string): NatShare {
  const id = natShareId(host, zone)
  return draft.get('natShare', id) ?? { id, host, zone, blocks: [], kept: [] }
}

function putShare(draft: Draft, old: NatShare, blocks: Span[], kept: readonly Span[]): void {
  const share = {
    ...old,
    blocks,
    kept: covering(kept, natShareLimits.kept),
  }
  if (JSON.stringify(share) === JSON.stringify(old)) return
  if (share.blocks.length + share.kept.length === 0) draft.delete('natShare', share.id)
  else draft.put('natShare', share)
}

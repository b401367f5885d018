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
import { natShareLimits } from './limits.ts'
import type { NatShare } from './model.ts'
import { countPorts, covering, piecesOf, type Span, within, without } from './port-span.ts'
import { natZoneMark } from './references.ts'
import type { Draft } from './store/store.ts'

/** The sizes of blocks and reserves. */
export const limits = {
  /** The maximum number of ports in a block. */
  blockSize: 256,
  /** The minimum number of ports in a wide range. */
  wideSize: 16_384,
  /** Reserves are allocated downwards from the top of this range. Blocks are allocated upwards. */
  reserves: { first: 49_152, last: 65_535 },
  /** The size of a reserve is this number divided by the number of hosts, within the next two bounds. */
  reserveSum: 2048,
  reserveSizeMin: 8,
  reserveSizeMax: 512,
  /** One part in this many of a range is left for hosts that have less than an equal share. */
  sparePart: 8,
} as const

/** A host's request to have `count` ports of a range in its blocks. Requests are idempotent. */
export interface BlockRequest {
  readonly range: Span
  readonly count: number
  /** The equal parts of the hosts that have no reserve yet. */
  readonly avoided: readonly Span[]
}

/** A host's request to change its share. */
export type NatRequest =
  /** Allocates a reserve if the host has none, and confirms that the host still uses its blocks. */
  | { readonly kind: 'renew' }
  | { readonly kind: 'take'; readonly zone: string; readonly wish: BlockRequest }
  /** Closes blocks, and replaces `keptBefore` with `kept`. */
  | {
      readonly kind: 'tidy'
      readonly zone: string
      readonly closed: readonly Span[]
      readonly keptBefore: readonly Span[]
      readonly kept: readonly Span[]
    }
  /** Removes a share, unless its host's reserve has been renewed since it was at `renewals`. */
  | { readonly kind: 'remove'; readonly id: string; readonly renewals: number | undefined }

/** The shares and reserves that determine which ports of a zone are free. */
export interface ZoneShares {
  /** The requesting host. */
  readonly host: string
  readonly hostCount: number
  readonly shares: readonly NatShare[]
  readonly reserves: readonly NatShare[]
}

/** Returns the id of a host's reserve, or of its share of a zone. The latter is hashed to bound its length. */
export function natShareId(host: string, zone: string | undefined): string {
  if (zone === undefined) return host
  return createHash('sha256').update(`${zone} ${host}`).digest('hex').slice(0, 32)
}

/** Returns whether a range is large enough for hosts to use their reserves in it. */
export function isWide(range: Span): boolean {
  return countPorts([range]) >= limits.wideSize
}

/** Returns the block size for a range. A small range gets small blocks, so that every host can have some. */
export function blockSizeOf(range: Span, hostCount: number): number {
  const size = Math.floor(countPorts([range]) / (4 * hostCount))
  return Math.max(1, Math.min(size, limits.blockSize))
}

/** Returns the blocks to grant for a request. The list is empty if the host has enough or none are free. */
export function chooseBlocks(zone: ZoneShares, wish: BlockRequest): readonly Span[] {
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
function freePorts({ host, shares, reserves }: ZoneShares, { range, avoided }: BlockRequest) {
  const reserved = reserves.flatMap(({ blocks }) => blocks)
  const keptLocally = shares.flatMap((share) => (share.host === host ? share.kept : []))
  const keptRemotely = shares.flatMap((share) => (share.host === host ? [] : share.kept))
  const taken = [...avoided, ...shares.flatMap(({ blocks }) => blocks)]
  const all = without(
    [range],
    [...taken, ...without(keptRemotely, keptLocally), ...(isWide(range) ? reserved : [])],
  )
  return { all, best: without(all, [...keptRemotely, ...reserved]) }
}

/** Applies a host's request as far as possible. */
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
      const shares = sharesOf(draft, zone)
      const reserves = sharesOf(draft, undefined)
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

/** Returns a new reserve. It may be empty, and still signals that the host uses blocks. */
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

/**
 * IP address management: pools and address allocation on a draft.
 *
 * Each allocated address is an object and transactions are serialized, so no address is allocated twice. By
 * default, the search continues after the last allocation (next fit), so a released address is not reused until
 * the pool wraps around. A request can instead ask for the lowest free address (first fit).
 */
import { createHash } from 'node:crypto'
import {
  type Block,
  type BlockAddress,
  blockCovers,
  blockHas,
  blockOf,
  blocksOverlap,
  formatAddress,
  formatBlock,
  parseAddress,
  parseBlock,
} from './cidr.ts'
import { TopologyError } from './error.ts'
import type { Address, Pool } from './model.ts'
import { requireRecovered } from './recovery.ts'
import { networksOverlapping, poolsOverlapping, referrers } from './referrers.ts'
import { isReserved, vipAt } from './reserved-address.ts'
import type { Draft } from './store/store.ts'
import { addressId, subnetOf } from './validate/pool.ts'

/** The parameters of a pool request. */
export interface PoolRequest {
  readonly space: string
  /** If absent, a free subnet is chosen. 0.0.0.0/24 and ::/64 request a free subnet of that size. */
  readonly subnet?: string | undefined
  /** Restricts dynamic allocation to this part of the subnet. */
  readonly range?: string | undefined
  readonly v6?: boolean | undefined
  /** Networks that a chosen subnet must not overlap, such as the host's networks. */
  readonly avoid?: readonly string[] | undefined
  /** The id of the requesting host, which decides where the search for a free subnet starts. */
  readonly host?: string | undefined
}

/** The parameters of an address request. */
export interface AddressRequest {
  /** If absent, the next free address is allocated. */
  readonly address?: string | undefined
  readonly gateway?: boolean | undefined
  /** The id of the requesting host. */
  readonly host?: string | undefined
  /** Selects first fit, starting at this result of `lowestFree`. */
  readonly lowest?: bigint | undefined
}

/** The default address pools in order of preference, with the prefix length of their subnets. */
const defaults = [
  { within: '172.30.0.0/15', prefixLength: 24, v6: false },
  { within: '10.64.0.0/10', prefixLength: 24, v6: false },
  { within: 'fd6d:6964:6f00::/48', prefixLength: 64, v6: true },
] as const

/**
 * The ranges in which each host starts at a place of its own, so that single hosts can later form a cluster without
 * a conflict. 172.31.0.0/16 is left out, because it is the default network of AWS.
 */
const spread = [
  { within: '172.30.0.0/16', prefixLength: 24, v6: false },
  { within: 'fd6d:6964:6f00::/48', prefixLength: 64, v6: true },
] as const

/**
 * Adds a reference to the pool of a subnet, or creates the pool.
 * @throws TopologyError CONFLICT if another pool of the address space overlaps, INVALID if the request is
 * invalid or no subnet is free; StoreError RECOVERING after a restore
 */
export function requestPool(draft: Draft, request: PoolRequest): Pool {
  requireRecovered(draft)
  const requested = request.subnet === undefined ? undefined : parseSubnet(request.subnet, request)
  const subnet = isAnySubnet(request.subnet) ? undefined : requested
  if (subnet === undefined && request.range !== undefined) {
    throw invalid(`range ${request.range}: a range needs a subnet; specify the subnet too`)
  }
  const isInSpace = ({ space }: Pool) => space === request.space
  const block =
    subnet ??
    chooseSubnet(
      request,
      draft.list('pool').filter(isInSpace),
      requested?.prefixLength || undefined,
    )
  const text = formatBlock(block)
  const range = request.range === undefined ? undefined : parseRange(request.range, block)
  const id = `${request.space}_${text.replace('/', '-')}`

  const existing = draft.get('pool', id)
  checkFree(block, id, poolsOverlapping(draft, text).filter(isInSpace))
  if (existing !== undefined && existing.range !== range) {
    throw new TopologyError(
      'CONFLICT',
      `subnet ${text} already allocates from ${existing.range ?? text}; request the same range`,
    )
  }
  const pool: Pool = existing
    ? { ...existing, references: existing.references + 1 }
    : { id, space: request.space, subnet: text, references: 1, ...(range && { range }) }
  draft.put('pool', pool)
  return pool
}

/**
 * Returns whether a request leaves the choice of the subnet to the driver. Docker 29 and later requests a
 * free subnet of a given size as 0.0.0.0/24. Earlier versions send no subnet.
 */
export function isAnySubnet(subnet: string | undefined): boolean {
  return !subnet || parseBlock(subnet)?.value === 0n
}

/**
 * Releases a reference to a pool. The last release deletes the pool and its remaining addresses, unless another host
 * than `host` has an address. The engine of a removed host releases references that the store no longer counts.
 */
export function releasePool(draft: Draft, id: string, host?: string): void {
  const pool = draft.get('pool', id)
  if (pool === undefined) return
  if (pool.references > 1) {
    draft.put('pool', { ...pool, references: pool.references - 1 })
    return
  }
  // Docker may release a pool before it deletes the network. If two hosts do that at once, the gateway can have
  // passed to the host that has already released it.
  const isCounted = networksOverlapping(draft, pool.subnet).some((network) => network.host === host)
  const isOfOther = (address: Address) =>
    host !== undefined && (address.host ?? host) !== host && !(address.gateway && isCounted)
  if (!referrers(draft, 'address', 'pool', id).some(isOfOther)) deletePool(draft, id)
}

/** Deletes a pool and its addresses. */
export function deletePool(draft: Draft, id: string): void {
  for (const address of referrers(draft, 'address', 'pool', id)) draft.delete('address', address.id)
  draft.delete('pool', id)
}

/**
 * Allocates and returns the requested address, or the next free address of the pool.
 * @throws TopologyError MISSING_REFERENCE if the pool does not exist, CONFLICT if the address is in use,
 * INVALID if the address is outside the pool or the pool is exhausted; StoreError RECOVERING after a restore
 */
export function requestAddress(draft: Draft, poolId: string, request: AddressRequest = {}): string {
  requireRecovered(draft)
  const pool = draft.get('pool', poolId)
  if (pool === undefined) {
    const message = `pool ${poolId} does not exist; request the pool first`
    throw new TopologyError('MISSING_REFERENCE', message)
  }
  // Docker on each host requests the gateway address of a shared network.
  const shared = sharedGateway(draft, pool, request)
  if (shared !== undefined) {
    // The last requester becomes the owner. Its network does not exist yet, so nothing else would prevent the
    // previous owner from releasing the address.
    draft.put('address', { ...shared, host: request.host })
    return shared.address
  }
  const allocated =
    request.address === undefined
      ? takeFree(draft, pool, request)
      : formatAddress(checkRequested(draft, pool, request.address))
  const gateway = request.gateway ?? false
  const vip = gateway || request.address === undefined ? undefined : vipAt(draft, pool, allocated)
  if (vip !== undefined) {
    const what = `address ${allocated} belongs to VIP ${vip.name ?? vip.id}`
    throw new TopologyError('CONFLICT', `${what}; choose another address, or delete the VIP`)
  }
  const { host } = request
  const id = addressId(poolId, allocated)
  draft.put('address', { id, pool: poolId, address: allocated, gateway, ...(host && { host }) })
  return allocated
}

/** Returns the gateway address that another host has allocated, if this request can share it. */
function sharedGateway(draft: Draft, pool: Pool, request: AddressRequest): Address | undefined {
  if (request.gateway !== true || request.host === undefined) return undefined
  // Without --gateway, Docker leaves the choice to the driver, which reuses the existing gateway.
  const existing =
    request.address === undefined
      ? referrers(draft, 'address', 'pool', pool.id).find(
          (address) => address.gateway && address.host !== request.host,
        )
      : draft.get('address', addressId(pool.id, request.address))
  const isShared = existing?.gateway === true && existing.host !== request.host
  return isShared ? existing : undefined
}

/**
 * Releases an address, and succeeds if it is not allocated. A host releases only the addresses that it
 * requested. A gateway address that a network still uses passes to that network's host.
 */
export function releaseAddress(draft: Draft, poolId: string, address: string, host?: string): void {
  const existing = draft.get('address', addressId(poolId, address))
  if (existing === undefined || (existing.host ?? host) !== (host ?? existing.host)) return
  const successor =
    existing.gateway && host !== undefined ? successorOf(draft, existing) : undefined
  if (successor === undefined) draft.delete('address', existing.id)
  else draft.put('address', { ...existing, host: successor })
}

function successorOf(draft: Draft, { pool, address, host: owner }: Address): string | undefined {
  const gateway = `${address}/${draft.get('pool', pool)?.subnet.split('/')[1]}`
  const users = networksOverlapping(draft, gateway).filter(
    ({ host, subnets, subnets6 }) =>
      host !== undefined && [...subnets, ...subnets6].some((subnet) => subnet.gateway === gateway),
  )
  // Docker may release the gateway before it deletes its network, so the networks of other hosts come first.
  return (users.find(({ host }) => host !== owner) ?? users[0])?.host
}

function parseSubnet(text: string, { v6 }: PoolRequest): Block {
  const block = parseBlock(text)
  if (block === undefined)
    throw invalid(`subnet ${text} is not a valid subnet; use a form such as 10.1.0.0/24`)
  if (v6 !== undefined && v6 !== (block.bits === 128)) {
    throw invalid(`subnet ${text} is not ${v6 ? 'IPv6' : 'IPv4'}; use a subnet of that family`)
  }
  if (block.value === block.first) return block
  throw invalid(`subnet ${text} has host bits; use ${formatBlock(block)}`)
}

function parseRange(text: string, subnet: Block): string {
  const range = parseBlock(text)
  if (range !== undefined && blockCovers(subnet, range)) return formatBlock(range)
  throw invalid(
    `range ${text} is not within ${formatBlock(subnet)}; choose a range inside the subnet`,
  )
}

function checkFree(block: Block, id: string, overlapping: readonly Pool[]): void {
  const other = overlapping.find((pool) => pool.id !== id)
  if (other === undefined) return
  const message = `subnet ${formatBlock(block)} overlaps with ${other.subnet} of another pool`
  throw new TopologyError('CONFLICT', `${message}; choose another subnet`)
}

function chooseSubnet(
  { v6 = false, avoid = [], host }: PoolRequest,
  others: readonly Pool[],
  size: number | undefined,
): Block {
  const taken = [...others.map(subnetOf), ...avoid.flatMap((text) => parseBlock(text) ?? [])]
  taken.sort((a, b) => (a.first < b.first ? -1 : 1))
  const choices = [
    ...(host === undefined ? [] : spread.map((range) => ({ ...range, host }))),
    ...defaults.map((range) => ({ ...range, host: undefined })),
  ]
  for (const choice of choices) {
    const within = parseBlock(choice.within)
    if (within === undefined || choice.v6 !== v6) continue
    const start = blockOf(within.bits, startOf(within, choice.host), size ?? choice.prefixLength)
    const free = firstGap(within, start, taken)
    if (free !== undefined) return free
  }
  const what = size === undefined ? 'no default subnet' : `no default subnet of size /${size}`
  throw invalid(`${what} is free; specify one with --subnet`)
}

/** Returns the address in a range at which a host starts to search. */
function startOf({ first, last }: Block, host: string | undefined): bigint {
  if (host === undefined) return first
  const hash = BigInt(`0x${createHash('sha256').update(host).digest('hex')}`)
  return first + (hash % (last - first + 1n))
}

/** Returns the first block in `within`, from `start` on, that does not overlap the sorted blocks `taken`. */
function firstGap(within: Block, start: Block, taken: readonly Block[]): Block | undefined {
  let free = start
  for (const block of taken) {
    if (blocksOverlap(free, block)) free = blockAfter(free, block.last)
  }
  return blockCovers(within, free) ? free : undefined
}

/** Returns the first block of the same size that begins after `last`. */
function blockAfter({ bits, prefixLength }: Block, last: bigint): Block {
  const inside = blockOf(bits, last, prefixLength)
  return blockOf(bits, inside.last + 1n, prefixLength)
}

function takeFree(draft: Draft, pool: Pool, { lowest, gateway }: AddressRequest): string {
  const { bits } = subnetOf(pool)
  const next = parseAddress(pool.next ?? '')?.value ?? 0n
  let reserved = 0
  for (const { value, after } of freeOrder(pool, lowest ?? next)) {
    const text = formatAddress({ bits, value })
    // Every step but the last finds an allocated or reserved address, so their number bounds the loop.
    if (draft.get('address', addressId(pool.id, text)) !== undefined) continue
    if (gateway !== true && isReserved(draft, pool, text)) {
      reserved++
      continue
    }
    // First fit never moves the cursor back, so that next fit can take over without reusing an address.
    if (lowest === undefined || value >= next)
      draft.put('pool', { ...pool, next: formatAddress({ bits, value: after }) })
    return text
  }
  const where = pool.range ?? pool.subnet
  const note = reserved > 0 ? ` (${reserved} by VIPs or members of load balancers)` : ''
  throw invalid(
    `pool ${pool.id}: all addresses of ${where} are in use${note}; release some, or use a larger subnet`,
  )
}

/** Returns the first and the last address that a pool allocates dynamically. */
export function allocationRange(pool: Pool): { readonly low: bigint; readonly high: bigint } {
  const { first, last } = hostsOf(subnetOf(pool))
  const range = parseBlock(pool.range ?? pool.subnet)
  const low = range !== undefined && range.first > first ? range.first : first
  const high = range !== undefined && range.last < last ? range.last : last
  return { low, high }
}

/** Yields each address of a pool once, starting at `next` if the pool contains it. */
function* freeOrder(
  pool: Pool,
  next: bigint,
): Generator<{ readonly value: bigint; readonly after: bigint }> {
  const { low, high } = allocationRange(pool)
  const start = next < low || next > high ? low : next
  for (let value = start; value <= high; value += 1n) {
    yield { value, after: value < high ? value + 1n : low }
  }
  for (let value = low; value < start; value += 1n) yield { value, after: value + 1n }
}

/**
 * Returns the host addresses of a subnet. IPv4 excludes the network and broadcast addresses. IPv6 excludes
 * the subnet-router anycast address (RFC 4291 section 2.6.1). Subnets of one or two addresses exclude
 * nothing.
 */
function hostsOf({ bits, first, last, prefixLength }: Block): { first: bigint; last: bigint } {
  if (bits - prefixLength < 2) return { first, last }
  return { first: first + 1n, last: bits === 32 ? last - 1n : last }
}

function checkRequested(draft: Draft, pool: Pool, text: string): BlockAddress {
  const subnet = subnetOf(pool)
  const address = parseAddress(text)
  if (address === undefined || !blockHas(subnet, address)) {
    throw invalid(`address ${text} is not in ${pool.subnet}; choose an address in that subnet`)
  }
  const { first, last } = hostsOf(subnet)
  if (address.value < first || address.value > last) {
    throw invalid(
      `address ${text} is not a valid host address in ${pool.subnet}; choose another address`,
    )
  }
  if (draft.get('address', addressId(pool.id, text)) === undefined) return address
  throw new TopologyError('CONFLICT', `address ${text} is already in use; choose another address`)
}

function invalid(message: string): TopologyError {
  return new TopologyError('INVALID', message)
}

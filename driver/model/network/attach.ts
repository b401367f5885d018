/**
 * Multi-host networks by name (`org.midonet.network`). The first host creates the network on a bridge of that name.
 * A later host gets its subnets, bridge, router and options, so the result is that of `org.midonet.bridge`.
 *
 * Docker requests the subnets before it creates a network, and passes IPAM options and network options to different
 * calls. A `poolClaim` connects the calls: it gives hosts that create the network at the same time the same subnet,
 * and carries the name to CreateNetwork.
 */
import { addressOf, cidrsOverlap, isIpv6 } from '../../../topology/cidr.ts'
import { hostOnlySubnets } from '../../../topology/host-access.ts'
import { type PoolRequest, requestPool } from '../../../topology/ipam.ts'
import type { Network, Pool } from '../../../topology/model.ts'
import {
  composeFormOf,
  networkNameKey,
  networksNamed,
  subnetsOf,
} from '../../../topology/named-network.ts'
import { poolsOverlapping, referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { addressId } from '../../../topology/validate/pool.ts'
import type { DriverContext } from '../../context.ts'
import { DriverError } from '../../error.ts'
import { dockerKeys } from '../options/docker-option.ts'
import { readNetworkOptions } from '../options/options.ts'
import type { NetworkPlan } from './network.ts'

type Context = Pick<DriverContext, 'host' | 'recent' | 'pending'>

/** The options that name an address of one host, and are therefore neither inherited nor compared. */
const hostKeys: readonly string[] = [dockerKeys.binding, dockerKeys.source, dockerKeys.source6]
const bridgeKey = 'org.midonet.bridge'

/** A request for a pool of a named network. */
export interface NamedPoolRequest extends PoolRequest {
  readonly name: string
  /** Whether Docker has left the choice of the subnet to the driver. */
  readonly isChosen: boolean
}

/** Adds a reference to the pool that a named network has or is about to get, or creates one. @throws DriverError */
export function requestNamedPool(draft: Draft, context: Context, request: NamedPoolRequest): Pool {
  const { name, isChosen } = request
  const members = membersOf(draft, context, name)
  if (isChosen) checkNotAttached(members, context.host, name)
  const known = [...poolsOf(draft, name, members, 0), ...claimedPools(draft, context, name)].find(
    ({ subnet }) => (isChosen ? isIpv6(subnet) === request.v6 : subnet === request.subnet),
  )
  // Docker asks again, without end, while the subnet that it gets overlaps a route of the host.
  const claim = known && draft.get('poolClaim', claimId(context.host, known.id))
  if (isChosen && claim !== undefined && context.recent.has(claim.id))
    throw new DriverError(
      'OVERLAP',
      `midonet: subnet ${known?.subnet} of network ${name} overlaps a route or DNS server of this host; ` +
        `remove that route, or run: midonet network attach ${name}`,
    )
  const pool = requestPool(
    draft,
    known === undefined
      ? request
      : { space: known.space, subnet: known.subnet, range: request.range ?? known.range },
  )
  if (known !== undefined && request.space.includes('.') && request.space !== known.space)
    throw differs(name, 'is in another address space', 'omit org.midonet.space')
  const id = claimId(context.host, pool.id)
  draft.put('poolClaim', { id, host: context.host, pool: pool.id, network: name })
  return pool
}

/** Returns the id of a host's claim on a pool. */
export function claimId(host: string, pool: string): string {
  return `${host}_${pool}`
}

/** Deletes a host's claim on a pool, if it has one. */
export function dropClaim(draft: Draft, host: string, pool: string): void {
  const claim = draft.get('poolClaim', claimId(host, pool))
  if (claim !== undefined) draft.delete('poolClaim', claim.id)
}

/** Deletes the claims whose pool is gone, because a new pool could get the same id. */
export function clearClaims(draft: Draft): void {
  for (const { id, pool } of draft.list('poolClaim'))
    if (draft.get('pool', pool) === undefined) draft.delete('poolClaim', id)
}

function claimedPools(reader: Reader, { host }: Context, name: string): readonly Pool[] {
  return reader
    .list('poolClaim')
    .filter((claim) => claim.network === name && claim.host !== host)
    .flatMap(({ pool }) => reader.get('pool', pool) ?? [])
}

/**
 * Completes the plan of a local network that has a name. `hasStoreIpam` is whether MidoNet's IPAM driver has
 * allocated its subnets. @throws DriverError if the plan differs from the network of that name
 */
export function resolveName(
  draft: Draft,
  context: Context,
  plan: NetworkPlan,
  hasStoreIpam: boolean,
): NetworkPlan {
  const name = takeName(draft, context.host, plan, hasStoreIpam)
  if (name === undefined) return plan
  if (!hasStoreIpam)
    throw new DriverError(
      'INVALID_OPTION',
      `midonet: ${networkNameKey} needs MidoNet's IPAM driver, so that no two hosts allocate the same address; ` +
        `add --ipam-driver midonet --ipam-opt ${networkNameKey}=${name}, or run "midonet network create ${name}". ` +
        `In Compose, then declare the network as: ${composeFormOf(name)}`,
    )
  const given = { ...plan.options.given, [networkNameKey]: name }
  // Docker may repeat the call.
  const existing = draft.get('network', plan.id)
  if (existing !== undefined) return inherit(plan, given, existing)
  const members = membersOf(draft, context, name)
  const [first] = members
  if (first === undefined) {
    if (plan.options.given[bridgeKey] === undefined)
      return { ...plan, options: { ...plan.options, bridge: name, given } }
    const what = `midonet: ${networkNameKey} also names the bridge`
    throw new DriverError('INVALID_OPTION', `${what}; remove ${bridgeKey}`)
  }
  checkNotAttached(members, context.host, name)
  // An unsuitable network is reported first, because no change to the request would help.
  poolsOf(draft, name, members, 0)
  checkSettings(name, plan, first)
  poolsOf(draft, name, members, 1)
  return inherit(plan, given, first)
}

/** Returns the name from the network's options or from its pool requests, and deletes their claims. */
function takeName(
  draft: Draft,
  host: string,
  plan: NetworkPlan,
  hasStoreIpam: boolean,
): string | undefined {
  const claims = (hasStoreIpam ? subnetsOf(plan) : [])
    .flatMap(({ subnet }) => poolsOverlapping(draft, subnet))
    .flatMap(({ id }) => draft.get('poolClaim', claimId(host, id)) ?? [])
  for (const { id } of claims) draft.delete('poolClaim', id)
  const options = [plan.options.given, draft.get('network', plan.id)?.options]
  const names = new Set([
    ...options.flatMap((option) => option?.[networkNameKey] ?? []),
    ...claims.map(({ network }) => network),
  ])
  if (names.size <= 1) return [...names][0]
  const what = `midonet: ${networkNameKey} is both ${[...names].join(' and ')}`
  throw new DriverError('INVALID_OPTION', `${what}; use the same name in -o and --ipam-opt`)
}

function inherit(
  plan: NetworkPlan,
  own: Readonly<Record<string, string>>,
  member: Network,
): NetworkPlan {
  const shared = Object.entries(member.options).filter(([key]) => !hostKeys.includes(key))
  const options = {
    ...readNetworkOptions({ ...Object.fromEntries(shared), ...own }),
    internal: plan.options.internal,
    // The devices may have been renamed. The bridge leads to the router.
    bridge: member.bridge,
    router: undefined,
  }
  return { ...plan, options, subnets: member.subnets, subnets6: member.subnets6 }
}

/** Returns the network objects of the hosts that have a named network. @throws DriverError if it is unsuitable */
function membersOf(reader: Reader, { pending }: Context, name: string): readonly Network[] {
  const members = networksNamed(
    {
      networks: reader.list('network').filter(({ id }) => !pending.has('network', id)),
      bridges: reader.list('bridge'),
      names: reader.list('dockerName'),
    },
    name,
  )
  if (members.some(({ swarm }) => swarm === true))
    throw differs(name, 'belongs to a Swarm', 'use it through the Swarm, or choose another name')
  if (new Set(members.map((member) => `${member.bridge} ${addressingOf(member)}`)).size > 1) {
    const all = members
      .map((member) => `${subnetList(member)} on ${hostOf(reader, member)}`)
      .join('; ')
    throw differs(name, `is ambiguous (${all})`, 'remove all but one, or choose another name')
  }
  const local = members.find((member) => hostOnlySubnets(member).length > 0)
  if (local !== undefined) throw unsuitable(reader, name, local, 'its host has its gateway address')
  return members
}

/**
 * Returns the pools from which all members allocate, and `more` other networks. A network with Docker's IPAM driver
 * holds no reference to a pool, and its containers have no address objects. @throws DriverError code `CONFLICT`
 */
function poolsOf(
  reader: Reader,
  name: string,
  members: readonly Network[],
  more: number,
): readonly Pool[] {
  const [first] = members
  if (first === undefined) return []
  const addresses = members
    .flatMap(({ id }) => referrers(reader, 'endpoint', 'network', id))
    .flatMap(({ address, address6 }) => [address ?? [], address6 ?? []].flat())
  const isUsed = ({ id, subnet, references }: Pool) =>
    references >= members.length + more &&
    addresses
      .filter((address) => cidrsOverlap(address, subnet))
      .every((address) => reader.get('address', addressId(id, addressOf(address))) !== undefined)
  return subnetsOf(first).map(({ subnet }) => {
    const pool = poolsOverlapping(reader, subnet).find(
      (pool) => pool.subnet === subnet && isUsed(pool),
    )
    if (pool !== undefined) return pool
    const reason = "it uses Docker's IPAM driver or another address space"
    throw unsuitable(reader, name, first, `${reason}, so two hosts could allocate the same address`)
  })
}

function checkNotAttached(members: readonly Network[], host: string, name: string): void {
  const own = members.find((member) => member.host === host && member.cni === undefined)
  if (own === undefined) return
  const what = `is already on this host, as Docker network ${own.id.slice(0, 12)}`
  throw differs(name, what, 'use that network (in Compose, with "external: true")')
}

function checkSettings(name: string, plan: NetworkPlan, member: Network): void {
  const attach = `or run: midonet network attach ${name}`
  if (addressingOf(plan) !== addressingOf(member)) {
    const flags = [
      ...(member.subnets.length === 0 ? ['--ipv4=false'] : []),
      ...(member.subnets6.length > 0 ? ['--ipv6'] : []),
      ...subnetsOf(member).map(
        ({ subnet, gateway }) =>
          `--subnet ${subnet}${gateway === undefined ? '' : ` --gateway ${addressOf(gateway)}`}`,
      ),
    ]
    const remedy = `specify ${flags.join(' ')}, ${attach}. In Compose, then declare it as: ${composeFormOf(name)}`
    throw differs(name, `has other addresses (${subnetList(member)})`, remedy)
  }
  // Docker forwards the DNS queries of a network that it does not know to be internal.
  if (plan.options.internal !== member.internal)
    throw member.internal
      ? differs(name, 'is internal', `add --internal, ${attach}`)
      : differs(name, 'is not internal', 'remove --internal')
  for (const [key, value] of Object.entries(plan.options.given)) {
    const stored = member.options[key]
    if (stored === value || key === networkNameKey || hostKeys.includes(key)) continue
    const what = stored === undefined ? `has no option ${key}` : `has ${key}=${stored}`
    throw differs(name, what, 'omit that option, or first remove the network on all hosts')
  }
}

function addressingOf(network: Pick<Network, 'subnets' | 'subnets6'>): string {
  const parts = subnetsOf(network).map(({ subnet, gateway }) => `${subnet} ${gateway}`)
  return parts.sort().join()
}

function subnetList(network: Network): string {
  const subnets = subnetsOf(network).map(({ subnet }) => subnet)
  return subnets.join(', ')
}

function hostOf(reader: Reader, { host = '' }: Network): string {
  return reader.get('host', host)?.name ?? host
}

function unsuitable(reader: Reader, name: string, member: Network, reason: string): DriverError {
  return differs(
    name,
    `on host ${hostOf(reader, member)} cannot span hosts: ${reason}`,
    `remove it there, and create it again with: midonet network create ${name}`,
  )
}

function differs(name: string, what: string, remedy: string): DriverError {
  return new DriverError('CONFLICT', `midonet: network ${name} ${what}; ${remedy}`)
}

/**
 * Security groups of endpoints. A group NAME consists of:
 *
 *   chain NAME          ingress rules; the user creates it
 *   chain NAME-out      egress rules; created if missing, and then allows everything
 *   port group NAME     the ports of the members
 *   address group NAME  the addresses of the members, for use in other groups' rules
 *
 * Each member's port has two chains. They accept ARP, neighbour discovery and replies, jump to the chains of
 * the groups, and drop the rest. For egress, the deny of any group wins (simulator/chain/chain.ts). Source addresses
 * are validated earlier, in simulator/port/port-security.ts.
 */

import { isDeepStrictEqual } from 'node:util'
import { etherTypeArp, etherTypeIpv4, etherTypeIpv6, protoIcmpv6 } from '../../../packet/extract.ts'
import { updateMembers } from '../../../topology/address-group.ts'
import { memberChains, securityGroupId } from '../../../topology/generated.ts'
import type { Chain, Condition, Endpoint, Rule, RuleAction } from '../../../topology/model.ts'
import { memberMark, referenceMark } from '../../../topology/references.ts'
import { byName, referrers } from '../../../topology/referrers.ts'
import { releaseChains } from '../../../topology/release.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { contains } from '../../../values/lookup.ts'
import { DriverError } from '../../error.ts'

/** The fields that make a port a member of its groups. */
export interface MemberPortFields {
  readonly inboundChain: string
  readonly outboundChain: string
  readonly portGroups: string[]
}

type Member = Pick<Endpoint, 'id' | 'address' | 'address6'>

/** The EtherTypes that rules match on. */
export const etherTypes = {
  ipv4: etherTypeIpv4,
  arp: etherTypeArp,
  ipv6: etherTypeIpv6,
} as const
/** The ICMPv6 types of neighbour discovery (RFC 4861). Rules match an ICMP type as the source port. */
const discovery = { first: 133, last: 137 } as const

/** Adds an endpoint to groups and creates its chains. @throws DriverError code `NOT_FOUND` */
export function joinGroups(
  draft: Draft,
  member: Member,
  names: readonly string[],
): MemberPortFields {
  const groups = names.map((name) => ({
    to: requireChain(draft, name),
    from: outChain(draft, name),
    ports: portGroup(draft, name),
  }))
  for (const name of names) changeAddresses(draft, name, verbatimAddressesOf(member), [])
  const chains = memberChains(member.id)
  for (const id of Object.values(chains)) draft.put('chain', { id })
  const rules = (['to', 'from'] as const).flatMap((direction) =>
    memberRules(
      chains[direction],
      groups.map((group) => group[direction]),
    ),
  )
  for (const rule of rules) draft.put('rule', rule)
  return {
    inboundChain: chains.from,
    outboundChain: chains.to,
    portGroups: groups.map(({ ports }) => ports),
  }
}

/** Removes an endpoint from its groups and deletes its chains. Its port must no longer refer to them. */
export function leaveGroups(draft: Draft, endpoint: Endpoint): void {
  const names = endpoint.securityGroups ?? []
  if (names.length === 0 && endpoint.groupsLabel === undefined) return
  releaseChains(draft, Object.values(memberChains(endpoint.id)))
  const isHeldByOther = (mark: string) => {
    for (const { id } of draft.holders(mark)) if (id !== endpoint.id) return true
    return false
  }
  for (const name of names) {
    const gone = verbatimAddressesOf(endpoint).filter(
      (address) => !isHeldByOther(memberMark(name, address)),
    )
    changeAddresses(draft, name, [], gone)
    if (!isHeldByOther(memberMark(name))) removeUnused(draft, name)
  }
}

/** Updates a member's groups after its addresses have changed. */
export function renewGroups(draft: Draft, before: Endpoint, now: Endpoint): void {
  const port = draft.get('port', now.id)
  const isMember = now.securityGroups !== undefined || now.groupsLabel !== undefined
  if (port?.kind !== 'bridge' || !isMember) return
  const { inboundChain: _, outboundChain: __, portGroups: ___, ...bare } = port
  draft.put('port', bare)
  leaveGroups(draft, before)
  draft.put('port', { ...bare, ...joinExistingGroups(draft, now) })
}

/** Adds an endpoint to those of its groups that exist. A missing group allows no traffic. */
export function joinExistingGroups(draft: Draft, endpoint: Endpoint): MemberPortFields {
  const names = endpoint.securityGroups?.filter((name) => findChain(draft, name) !== undefined)
  return joinGroups(draft, endpoint, names ?? [])
}

/** Returns the groups of an endpoint that did not exist when its chains were created, as after a restore. */
export function lostGroups(
  reader: Reader,
  { id, securityGroups = [] }: Endpoint,
): readonly string[] {
  if (securityGroups.length === 0) return []
  const targets = referrers(reader, 'rule', 'chain', memberChains(id).to).flatMap(({ action }) =>
    action.kind === 'jump' ? action.chain : [],
  )
  // A group that was renamed still applies.
  if (targets.length >= securityGroups.length) return []
  return securityGroups.filter((name) => !contains(targets, findChain(reader, name)?.id))
}

/** Returns the names for which no group exists. */
export function missingGroups(reader: Reader, names: readonly string[]): readonly string[] {
  return names.filter((name) => findChain(reader, name) === undefined)
}

function outName(name: string): string {
  return `${name}-out`
}

/** Returns the id of a group's ingress chain. @throws DriverError code `NOT_FOUND` */
export function requireChain(reader: Reader, name: string): string {
  const chain = findChain(reader, name)
  if (chain !== undefined) return chain.id
  const remedy = `create it with: midonet cli -e 'chain create name ${name}'`
  throw new DriverError('NOT_FOUND', `midonet: security group ${name} does not exist; ${remedy}`)
}

function findChain(reader: Reader, name: string): Chain | undefined {
  return byName(reader, 'chain', name)
}

function outChain(draft: Draft, name: string): string {
  const known = findChain(draft, outName(name))
  if (known !== undefined) return known.id
  const id = securityGroupId(name)
  draft.put('chain', { id, name: outName(name) })
  draft.put('rule', defaultRule(id))
  return id
}

function defaultRule(chain: string): Rule {
  return { id: chain, chain, position: 1, action: { kind: 'accept' } }
}

function portGroup(draft: Draft, name: string): string {
  const known = byName(draft, 'portGroup', name)
  if (known !== undefined) return known.id
  const id = securityGroupId(name)
  draft.put('portGroup', { id, name })
  return id
}

function changeAddresses(
  draft: Draft,
  name: string,
  come: readonly string[],
  gone: readonly string[],
): void {
  const known = byName(draft, 'addressGroup', name)
  const group = known ?? { id: securityGroupId(name), name, addresses: [] }
  if (known === undefined) draft.put('addressGroup', group)
  updateMembers(draft, group, { come, gone })
}

/** Deletes the generated objects of a group without members, unless they are in use or were modified. */
function removeUnused(draft: Draft, name: string): void {
  const id = securityGroupId(name)
  const isFree = (kind: 'portGroup' | 'addressGroup') => !draft.isClaimed(referenceMark(kind, id))
  if (isFree('portGroup')) draft.delete('portGroup', id)
  if (draft.get('addressGroup', id)?.addresses.length === 0 && isFree('addressGroup'))
    draft.delete('addressGroup', id)
  // The next member would get a chain that allows everything, so any edit must keep this one.
  const isUnmodified =
    isDeepStrictEqual(draft.get('chain', id), { id, name: outName(name) }) &&
    isDeepStrictEqual(draft.get('rule', id), defaultRule(id)) &&
    [...draft.holders(referenceMark('chain', id))].length === 1
  if (!isUnmodified) return
  draft.delete('rule', id)
  draft.delete('chain', id)
}

/** Unlike `addressesOfEndpoint`, this keeps the spelling, which the stored members of a group have. */
function verbatimAddressesOf({
  address,
  address6,
}: Pick<Endpoint, 'address' | 'address6'>): string[] {
  return [address, address6].flatMap((cidr) => cidr?.split('/')[0] ?? [])
}

/** Returns the rules of a member's ingress or egress chain. `groups` are the chains to jump to. */
function memberRules(chain: string, groups: readonly string[]): readonly Rule[] {
  return numbered(chain, [
    [{ flow: { is: 'return' } }, { kind: 'accept' }],
    [{ ethType: { is: etherTypes.arp } }, { kind: 'accept' }],
    [ofDiscovery, { kind: 'accept' }],
    ...jumps(groups),
    [undefined, { kind: 'drop' }],
  ])
}

/** The condition and action of a rule that has no id or position yet. */
export type Line = readonly [condition: Condition | undefined, action: RuleAction]

/** Matches IPv6 neighbour discovery. */
export const ofDiscovery: Condition = {
  ethType: { is: etherTypes.ipv6 },
  protocol: { is: protoIcmpv6 },
  srcPorts: { is: discovery },
}

function jumps(chains: readonly string[]): readonly Line[] {
  return chains.map((chain) => [undefined, { kind: 'jump', chain }])
}

/** Converts conditions and actions to the rules of a chain, numbered in order. */
export function numbered(chain: string, lines: readonly Line[]): readonly Rule[] {
  return lines.map(([condition, action], position) => ({
    id: `${chain}-${position}`,
    chain,
    position,
    ...(condition !== undefined && { condition }),
    action,
  }))
}

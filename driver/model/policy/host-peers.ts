/**
 * The peers of network policies that depend on the host. `host` is an address group of its addresses. `internet` is
 * a chain that accepts public addresses, except those on the host's links and those of virtual networks.
 */
import { isDeepStrictEqual } from 'node:util'
import type { Links } from '../../../datapath/link.ts'
import { completeGroup, putGroup } from '../../../topology/address-group.ts'
import { addressOf, subnetOf } from '../../../topology/cidr.ts'
import type { Condition, Rule } from '../../../topology/model.ts'
import { type Direction, directions } from '../../../topology/policy/entry.ts'
import { hostGroupId, internetChainId } from '../../../topology/policy/ids.ts'
import {
  globalRange6,
  isPublic,
  nat64Range,
  privateRanges,
  specialRanges,
  throughNat64,
} from '../../../topology/policy/ranges.ts'
import { referrers } from '../../../topology/referrers.ts'
import type { Draft, Reader } from '../../../topology/store/store.ts'
import { type Line, numbered } from './security-group.ts'

/** Reads the addresses of the host's interfaces in CIDR notation. It is called only if a policy needs them. */
export type HostAddresses = () => readonly string[]

/** Returns a reader of this host's addresses, without those that containers cannot reach. */
export function hostAddressesOf(links: Pick<Links, 'addresses' | 'addresses6'>): HostAddresses {
  return () =>
    [...links.addresses(), ...links.addresses6()]
      .map(({ cidr }) => cidr)
      .filter((cidr) => !/^(127\.|::1\/|fe80:)/.test(cidr))
}

/** Creates the group of a host's addresses, unless it exists. */
export function ensureHostGroup(draft: Draft, host: string, addresses: HostAddresses): void {
  const id = hostGroupId(host)
  if (draft.get('addressGroup', id) === undefined)
    draft.put('addressGroup', { id, addresses: membersOf(addresses()) })
}

/** Creates the `internet` chain of a host, unless it exists. */
export function ensureInternetChain(
  draft: Draft,
  host: string,
  direction: Direction,
  addresses: HostAddresses,
): void {
  if (draft.get('chain', internetChainId(host, direction)) !== undefined) return
  draft.put('chain', { id: internetChainId(host, direction) })
  for (const rule of internetRules(draft, host, direction, addresses())) draft.put('rule', rule)
}

/** Returns whether any policy on a host names `host` or `internet`. */
export function hasHostPeers(reader: Reader, host: string): boolean {
  return (
    reader.get('addressGroup', hostGroupId(host)) !== undefined ||
    directions.some(
      (direction) => reader.get('chain', internetChainId(host, direction)) !== undefined,
    )
  )
}

/** Returns the writes that bring the existing peers of a host up to date. */
export function planHostPeers(
  reader: Reader,
  host: string,
  cidrs: readonly string[],
): readonly ((draft: Draft) => void)[] {
  const writes: ((draft: Draft) => void)[] = []
  const group = reader.get('addressGroup', hostGroupId(host))
  const addresses = membersOf(cidrs)
  if (group && !isDeepStrictEqual(completeGroup(reader, group).addresses.toSorted(), addresses))
    writes.push((draft) => putGroup(draft, { ...group, addresses }))
  for (const direction of directions) {
    const chain = internetChainId(host, direction)
    if (reader.get('chain', chain) === undefined) continue
    const wanted = internetRules(reader, host, direction, cidrs)
    const present = referrers(reader, 'rule', 'chain', chain).filter((rule) => rule.chain === chain)
    present.sort((a, b) => a.position - b.position)
    if (isDeepStrictEqual(present, wanted)) continue
    writes.push((draft) => {
      for (const { id } of present) draft.delete('rule', id)
      for (const rule of wanted) draft.put('rule', rule)
    })
  }
  return writes
}

function membersOf(cidrs: readonly string[]): string[] {
  return [...new Set(cidrs.map(addressOf))].sort()
}

function internetRules(
  reader: Reader,
  host: string,
  direction: Direction,
  cidrs: readonly string[],
): readonly Rule[] {
  const within = (is: string): Condition =>
    direction === 'egress' ? { dst: { is } } : { src: { is } }
  const virtual = reader
    .list('network')
    .flatMap(({ subnets, subnets6 }) => [...subnets, ...subnets6].map(({ subnet }) => subnet))
  const local = new Set([...cidrs, ...virtual].map(subnetOf).filter(isPublic))
  const excluded = [...privateRanges, ...specialRanges, ...[...local].sort()]
  const translated =
    direction === 'egress' ? excluded.flatMap((subnet) => throughNat64(subnet) ?? []) : []
  const accepted = ['0.0.0.0/0', globalRange6, ...(direction === 'egress' ? [nat64Range] : [])]
  return numbered(internetChainId(host, direction), [
    ...[...excluded, ...translated].map((range): Line => [within(range), { kind: 'return' }]),
    ...accepted.map((range): Line => [within(range), { kind: 'accept' }]),
  ])
}

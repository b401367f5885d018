/**
 * Indexing of long chains by their most selective field: the source, the destination or the destination port.
 * Addresses, prefixes and address groups are indexed alike. The cost of a chain then depends on the rules
 * that a packet can match, not on its length.
 */
import { networkOf } from '../../packet/address.ts'
import { maskPrefix6, type Words6 } from '../../packet/address6.ts'
import { AddressTable } from '../table/address-table.ts'
import { NamedPorts } from '../table/port-bits.ts'
import { type IndexField, indexFields, type RuleIndex, type VirtualRule } from './device.ts'
import type { Check } from './rule.ts'

/** The thresholds of indexing. */
export const limits = {
  /** Chains with fewer rules are evaluated linearly. */
  rules: 12,
  /** Rules whose ranges cover more ports are not indexed by port. */
  portsInRange: 16,
} as const

/** Returns the best index for the rules, or undefined if no index is worthwhile. */
export function indexRules(rules: readonly VirtualRule[]): RuleIndex | undefined {
  if (rules.length < limits.rules) return undefined
  let best: RuleIndex | undefined
  let least = rules.length
  for (const field of indexFields) {
    const index = place(rules, field)
    const cost = costOf(index)
    if (cost >= least) continue
    least = cost
    best = index
  }
  return least * 2 <= rules.length ? best : undefined
}

function place(rules: readonly VirtualRule[], field: IndexField): RuleIndex {
  const index: RuleIndex = {
    field,
    networks: new Map(),
    networks6: new Map(),
    groups: new Map(),
    ports: new Map(),
    named: new NamedPorts(),
    later: [],
    rest: [],
  }
  for (const rule of rules) if (!placeOne(rule, field, index)) index.rest.push(rule)
  return index
}

/** Indexes a rule under a value if packets with other values cannot match it. Returns whether it did. */
function placeOne(rule: VirtualRule, field: IndexField, index: RuleIndex): boolean {
  if (rule.invert) return false
  const checks = rule.checks.filter(({ not }) => !not)
  const own = checks.find(({ kind }) => kind === field)
  if (own?.subnets !== undefined) return false
  if (own !== undefined) return placeUnder(rule, field, own, index)
  const group = checks.find(({ kind }) => kind === `${field}Group`)
  if (group === undefined) return false
  push(index.groups, group.id, rule)
  return true
}

function placeUnder(
  rule: VirtualRule,
  field: IndexField,
  { a, b, words, ranges }: Check,
  index: RuleIndex,
): boolean {
  if (field === 'dstPorts') {
    const count = ranges.reduce((sum, { first, last }) => sum + last - first + 1, 0)
    if (count > Math.max(limits.portsInRange, ranges.length)) return false
    for (const { first, last } of ranges) {
      // The ranges of a list may overlap, but a rule must be listed only once per port.
      for (let port = first; port <= last; port++) {
        if (index.ports.get(port)?.at(-1) !== rule) push(index.ports, port, rule)
        index.named.add(port)
      }
    }
    if (rule.laterChecks !== undefined) index.later.push(rule)
    return true
  }
  if (words !== undefined) {
    placeUnder6(rule, maskPrefix6(words, b), b, index)
    return true
  }
  const networks = index.networks.get(b) ?? new Map<number, VirtualRule[]>()
  index.networks.set(b, networks)
  push(networks, networkOf({ address: a, prefixLength: b }) | 0, rule)
  return true
}

function placeUnder6(
  rule: VirtualRule,
  network: Words6,
  length: number,
  { networks6 }: RuleIndex,
): void {
  const networks = networks6.get(length) ?? new AddressTable<VirtualRule[]>()
  networks6.set(length, networks)
  const list = networks.get(network)
  if (list === undefined) networks.set(network, [rule])
  else list.push(rule)
}

function push<K>(map: Map<K, VirtualRule[]>, key: K, rule: VirtualRule): void {
  const list = map.get(key)
  if (list === undefined) map.set(key, [rule])
  else list.push(rule)
}

/** Estimates the number of rules that a packet is checked against in the worst case. */
function costOf({ networks, networks6, groups, ports, rest }: RuleIndex): number {
  const longest = (lists: Iterable<readonly VirtualRule[]>) => {
    let most = 0
    for (const { length } of lists) most = Math.max(most, length)
    return most
  }
  let cost = rest.length + longest(groups.values()) + longest(ports.values())
  for (const network of networks.values()) cost += longest(network.values())
  for (const networks of networks6.values()) cost += longest(networks.values())
  return cost
}

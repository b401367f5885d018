/** Conversion of the listing of an iptables filter table to the model of a forward chain. */

import { parseBlock } from '../../../topology/cidr.ts'
import type { FilterTable } from '../iptables.ts'
import { type IptablesMatch, tokenize } from '../iptables-listing.ts'
import type { Action, Condition, ForwardChain, Rule } from './chain.ts'

const actions: Readonly<Record<string, Action>> = {
  ACCEPT: { kind: 'accept' },
  DROP: { kind: 'drop' },
  REJECT: { kind: 'drop' },
  RETURN: { kind: 'return' },
  QUEUE: { kind: 'unknown' },
  NFQUEUE: { kind: 'unknown' },
}

/** The match modules that do nothing without further options. */
const plainModules = ['comment', 'conntrack', 'state', 'tcp', 'udp', 'sctp', 'multiport']

/** Returns the FORWARD chain of a table. */
export function parseFilterTable({ command, lines }: FilterTable): ForwardChain {
  const rules = new Map<string, Rule[]>([['FORWARD', []]])
  for (const line of lines) if (line.startsWith('-N ')) rules.set(line.slice(3), [])
  for (const line of lines) {
    const { verb, chain, matches, target } = tokenize(line)
    if (verb !== '-A' || target === undefined) continue
    const { kind, name } = target
    // Other targets, such as LOG, continue with the next rule.
    const action = rules.has(name) ? { kind, chain: name } : actions[name]
    if (action !== undefined) rules.get(chain)?.push({ conditions: conditionsOf(matches), action })
  }
  const policy = lines.includes('-P FORWARD DROP') ? 'drop' : 'accept'
  return { command, table: 'filter', name: 'FORWARD', policy, rules }
}

function conditionsOf(matches: readonly IptablesMatch[]): readonly Condition[] {
  return matches.flatMap(({ option, value, isNegated }) => {
    if (option === '--comment' || (option === '-m' && plainModules.includes(value))) return []
    return [{ ...parseMatch(option, value), isNegated }]
  })
}

function parseMatch(option: string, value: string): Condition {
  switch (option) {
    case '-i':
    case '-o':
      return { field: option === '-i' ? 'in' : 'out', names: [value.replace(/\+$/, '*')] }
    case '-s':
    case '-d': {
      const block = parseBlock(value)
      if (block === undefined) return { field: 'unknown' }
      return { field: option === '-s' ? 'source' : 'destination', blocks: [block] }
    }
    case '-p':
      return /^\d/.test(value) ? { field: 'unknown' } : { field: 'protocol', names: [value] }
    case '--ctstate':
    case '--state':
      if (value.includes('SNAT')) return { field: 'unknown' }
      return { field: 'state', names: value.toLowerCase().split(',') }
    case '--dport':
    case '--dports': {
      if (!/^\d+([,:]\d+)*$/.test(value)) return { field: 'unknown' }
      const ranges = value.split(',').map((range) => {
        const [first = 0n, last = first] = range.split(':').map(BigInt)
        return { first, last }
      })
      return { field: 'port', ranges }
    }
    default:
      return { field: 'unknown' }
  }
}

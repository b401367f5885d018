/** The forward chains of other nftables tables, read from the output of `nft --json` (libnftables-json(5)). */

import { type Block, hostCidr, parseBlock } from '../../../topology/cidr.ts'
import { fieldsOf } from '../../../values/fields.ts'
import { GatewayError } from '../../error.ts'
import { type Run, runToResult } from '../exec.ts'
import type { Family } from '../iptables.ts'
import type { Action, Condition, ForwardChain, Range, Rule } from './chain.ts'

/** An object of nft's output. Its members are checked where they are used. */
type Node = Readonly<Record<string, unknown>>

/** The elements of a table's named sets and maps of interfaces, by `@NAME`. */
type Sets = ReadonlyMap<unknown, readonly unknown[]>

/** Docker's table filters only Docker's bridges. */
const skippedTables: readonly unknown[] = ['midonet', 'docker-bridges']

const unknown: Condition = { field: 'unknown' }

/**
 * Returns the forward chains that packets of a family traverse. That of the filter table is left out if iptables has
 * listed it.
 * @throws GatewayError
 */
export async function readNftChains(
  run: Run,
  family: Family,
  isFilterListed: boolean,
): Promise<readonly ForwardChain[]> {
  const families: readonly unknown[] = ['inet', family === 4 ? 'ip' : 'ip6']
  const bases = objectsOf(await list(run, ['chains']), 'chain').filter(
    ({ family: kind, table, name, hook }) =>
      hook === 'forward' &&
      families.includes(kind) &&
      !skippedTables.includes(table) &&
      !(isFilterListed && kind !== 'inet' && table === 'filter' && name === 'FORWARD'),
  )
  const chains: ForwardChain[] = []
  for (const table of new Set(bases.map(tableOf))) {
    const rules = await readRules(run, table.split(' '))
    if (rules === undefined) continue
    for (const { name, policy } of bases.filter((base) => tableOf(base) === table)) {
      const verdict = policy === 'drop' ? 'drop' : 'accept'
      chains.push({ command: 'nft', table, name: String(name), policy: verdict, rules })
    }
  }
  return chains
}

function tableOf({ family, table }: Node): string {
  return `${family} ${table}`
}

/** Returns the rules of a table by chain, or undefined if the table is dormant or gone. */
async function readRules(
  run: Run,
  table: readonly string[],
): Promise<ForwardChain['rules'] | undefined> {
  // Sets of addresses can be huge, so the listing is terse, and only sets of interfaces are read.
  const listing = await list(run, ['table', ...table], ['-t'])
  const [header] = objectsOf(listing, 'table')
  if (header === undefined) return undefined
  // nft 1.0.6 garbles the flags of a table in JSON.
  if (header.flags !== undefined) {
    const { stdout } = await runToResult(run, 'nft', ['-t', 'list', 'table', ...table])
    if (/^\tflags .*dormant/m.test(stdout)) return undefined
  }
  const sets = new Map<unknown, readonly unknown[]>()
  for (const kind of ['set', 'map'])
    for (const { name, type } of objectsOf(listing, kind)) {
      if (type !== 'ifname') continue
      const [set] = objectsOf(await list(run, [kind, ...table, String(name)]), kind)
      if (set !== undefined) sets.set(`@${name}`, arrayOf(set.elem ?? []))
    }
  const rules = new Map<string, Rule[]>()
  for (const { chain, expr } of objectsOf(listing, 'rule')) {
    const others = rules.get(String(chain)) ?? []
    others.push(...parseRule(arrayOf(expr).map(fieldsOf), sets))
    rules.set(String(chain), others)
  }
  return rules
}

/** Runs `nft list`. Returns nothing if the object was just deleted. */
async function list(
  run: Run,
  words: readonly string[],
  options: readonly string[] = [],
): Promise<readonly unknown[]> {
  const { code, stdout } = await runToResult(run, 'nft', ['-j', ...options, 'list', ...words])
  try {
    return code === 0 ? arrayOf(fieldsOf(JSON.parse(stdout)).nftables) : []
  } catch {
    throw new GatewayError('COMMAND_FAILED', `nft -j list ${words.join(' ')} printed invalid JSON`)
  }
}

function objectsOf(listing: readonly unknown[], kind: string): readonly Node[] {
  return listing.map(fieldsOf).flatMap((entry) => (kind in entry ? [fieldsOf(entry[kind])] : []))
}

function arrayOf(value: unknown): readonly unknown[] {
  return Array.isArray(value) ? value : [value]
}

/** Converts a rule. A verdict map becomes one rule for each element. */
function parseRule(statements: readonly Node[], sets: Sets): readonly Rule[] {
  const conditions: Condition[] = []
  for (const statement of statements) {
    const action = actionOf(statement)
    if (action !== undefined) return [{ conditions, action }]
    if ('vmap' in statement) {
      const { key, data } = fieldsOf(statement.vmap)
      const elements = elementsOf(data, sets)
      if (elements === undefined) return [{ conditions, action: { kind: 'unknown' } }]
      return elements.map(arrayOf).flatMap(([value, verdict]) => {
        const chosen = actionOf(fieldsOf(verdict))
        const match = parseMatch({ op: '==', left: key, right: value }, sets)
        return chosen === undefined ? [] : { conditions: [...conditions, ...match], action: chosen }
      })
    }
    if ('match' in statement) conditions.push(...parseMatch(fieldsOf(statement.match), sets))
    else if (!('counter' in statement || 'log' in statement)) conditions.push(unknown)
  }
  return []
}

function actionOf(statement: Node): Action | undefined {
  for (const kind of ['accept', 'drop', 'return'] as const) if (kind in statement) return { kind }
  for (const kind of ['jump', 'goto'] as const)
    if (kind in statement) return { kind, chain: String(fieldsOf(statement[kind]).target) }
  if ('reject' in statement) return { kind: 'drop' }
  return 'queue' in statement ? { kind: 'unknown' } : undefined
}

/** Returns the values of an operand, or undefined for a named set that was not read. */
function elementsOf(operand: unknown, sets: Sets): readonly unknown[] | undefined {
  if (typeof operand === 'string' && operand.startsWith('@')) return sets.get(operand)
  return arrayOf(fieldsOf(operand).set ?? operand)
}

/** Converts a match. A match on a header also implies that header's protocol. */
function parseMatch({ op, left, right }: Node, sets: Sets): readonly Condition[] {
  const { meta, ct, payload } = fieldsOf(left)
  const { protocol, field } = fieldsOf(payload)
  const implied: Condition[] = []
  if (protocol === 'ip' || protocol === 'ip6')
    implied.push({ field: 'family', family: protocol === 'ip' ? 4 : 6 })
  else if (typeof protocol === 'string' && protocol !== 'th')
    implied.push({ field: 'protocol', names: [protocol] })
  const values = elementsOf(right, sets)?.map(
    (element) => fieldsOf(fieldsOf(element).elem).val ?? element,
  )
  if (values === undefined || !['==', '!=', 'in'].includes(String(op))) return [...implied, unknown]
  const key = ct === undefined ? (fieldsOf(meta).key ?? field) : `ct ${fieldsOf(ct).key}`
  return [...implied, { ...conditionOf(key, values), isNegated: op === '!=' }]
}

function conditionOf(key: unknown, values: readonly unknown[]): Condition {
  const names = values.every((value) => typeof value === 'string') ? values : undefined
  switch (key) {
    case 'iif':
    case 'iifname':
      return names ? { field: 'in', names } : unknown
    case 'oif':
    case 'oifname':
      return names ? { field: 'out', names } : unknown
    case 'l4proto':
    case 'nexthdr':
    case 'protocol':
      // `meta protocol` has the values ip and ip6.
      return names?.every((name) => !/^ip6?$/.test(name)) ? { field: 'protocol', names } : unknown
    case 'nfproto':
      return names?.length === 1
        ? { field: 'family', family: names[0] === 'ipv4' ? 4 : 6 }
        : unknown
    case 'ct state':
      return names ? { field: 'state', names } : unknown
    case 'ct status':
      return names?.join() === 'dnat' ? { field: 'state', names } : unknown
    case 'saddr':
    case 'daddr': {
      const blocks = values.map(blockOf)
      if (!blocks.every((block) => block !== undefined)) return unknown
      return { field: key === 'saddr' ? 'source' : 'destination', blocks }
    }
    case 'dport': {
      const ranges = values.map(rangeOf)
      return ranges.every((range) => range !== undefined) ? { field: 'port', ranges } : unknown
    }
    default:
      return unknown
  }
}

function blockOf(value: unknown): Block | undefined {
  if (typeof value === 'string') return parseBlock(hostCidr(value))
  const { addr, len } = fieldsOf(fieldsOf(value).prefix)
  return parseBlock(`${addr}/${len}`)
}

function rangeOf(value: unknown): Range | undefined {
  const [first, last = first] = arrayOf(fieldsOf(value).range ?? value)
  if (typeof first !== 'number' || typeof last !== 'number') return undefined
  return { first: BigInt(first), last: BigInt(last) }
}

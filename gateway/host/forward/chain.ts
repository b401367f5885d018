/**
 * A model of another firewall's forward chain, and its evaluation for a class of packets. The model covers
 * interfaces, addresses, protocols, destination ports and connection states. Any other match may be true or
 * false, so a chain counts as dropping only if it drops in both cases.
 */

import { isVethName } from '../../../names/interface-name.ts'
import { type Block, blockCovers, blocksOverlap, parseBlock } from '../../../topology/cidr.ts'

/** A range of addresses or ports, with both ends included. */
export type Range = Pick<Block, 'first' | 'last'>

/** A match of a rule. It is true if the field has one of the values, unless it is negated. */
export type Condition = { readonly isNegated?: boolean } & (
  | { readonly field: 'in' | 'out'; readonly names: readonly string[] }
  | { readonly field: 'protocol' | 'state'; readonly names: readonly string[] }
  | { readonly field: 'source' | 'destination'; readonly blocks: readonly Block[] }
  | { readonly field: 'port'; readonly ranges: readonly Range[] }
  | { readonly field: 'family'; readonly family: 4 | 6 }
  | { readonly field: 'unknown' }
)

/** The action of a rule. `unknown` may accept the packet, as a queue to a program does. */
export type Action =
  | { readonly kind: 'accept' | 'drop' | 'return' | 'unknown' }
  | { readonly kind: 'jump' | 'goto'; readonly chain: string }

/** A rule that can end or redirect the evaluation. */
export interface Rule {
  readonly conditions: readonly Condition[]
  readonly action: Action
}

/** A base chain on the forward hook. */
export interface ForwardChain {
  /** `nft`, or the iptables command that lists the chain. */
  readonly command: string
  /** The family and name of an nftables table, or `filter`. */
  readonly table: string
  readonly name: string
  readonly policy: 'accept' | 'drop'
  /** The rules of all chains of the table, by chain name. */
  readonly rules: ReadonlyMap<string, readonly Rule[]>
}

/** Packets that the host forwards to or from an uplink, after DNAT. An undefined field can have any value. */
export interface Forwarded {
  readonly family: 4 | 6
  readonly in: string
  readonly out: string
  /** A subnet, or an address with its prefix length. */
  readonly source?: string | undefined
  readonly destination?: string | undefined
  readonly protocol: string
  readonly port?: number | undefined
  /** `new` or `established`, and `dnat` for a connection to a published port. */
  readonly states: readonly string[]
}

/** The decision of a chain. `unknown` means that it depends on something that the model lacks. */
export type Decision =
  | { readonly verdict: 'accept' | 'unknown' }
  | {
      readonly verdict: 'drop'
      /** The chain whose rule or policy drops the packets. */
      readonly by: string
    }

/** `some` means that the result differs among the packets. */
type Truth = 'yes' | 'no' | 'some' | 'unknown'

/** The possible ends of the evaluation of a chain. */
interface Ends {
  accepts: boolean
  returns: boolean
  droppedBy: string | undefined
}

/**
 * Evaluates a chain. An exception for a few ports or external addresses does not make a chain accept, unless it
 * names the uplink or the containers. An administrator who wrote such a rule filters on purpose.
 */
export function decide(base: ForwardChain, packets: Forwarded): Decision {
  const known = new Map<string, Ends>()
  const walk = (name: string, isSelected: boolean): Ends => {
    const key = `${isSelected} ${name}`
    const cached = known.get(key)
    if (cached !== undefined) return cached
    const ends: Ends = { accepts: false, returns: false, droppedBy: undefined }
    known.set(key, ends)
    for (const { conditions, action } of base.rules.get(name) ?? []) {
      const truths = conditions.map((condition) => truthOf(condition, packets))
      if (truths.includes('no')) continue
      const selects =
        isSelected || conditions.some((condition) => selectsUplink(condition, packets))
      const isException = truths.includes('some') && !selects && action.kind !== 'drop'
      if (isException) continue
      const isCertain = truths.every((truth) => truth === 'yes')
      const next = 'chain' in action ? walk(action.chain, selects) : endsOf(action.kind, name)
      ends.accepts ||= next.accepts
      ends.droppedBy = next.droppedBy ?? ends.droppedBy
      const continues = action.kind === 'jump' && next.returns
      ends.returns ||= next.returns && !continues
      if (isCertain && !continues) return ends
    }
    ends.returns = true
    return ends
  }
  const { accepts, returns, droppedBy } = walk(base.name, false)
  const by = returns && base.policy === 'drop' ? base.name : droppedBy
  if (by === undefined) return { verdict: 'accept' }
  const mayAccept = accepts || (returns && base.policy === 'accept')
  return mayAccept ? { verdict: 'unknown' } : { verdict: 'drop', by }
}

function endsOf(kind: Action['kind'], chain: string): Ends {
  return {
    accepts: kind === 'accept' || kind === 'unknown',
    returns: kind === 'return',
    droppedBy: kind === 'drop' || kind === 'unknown' ? chain : undefined,
  }
}

/** Returns whether a condition names the uplink or the addresses behind it. */
function selectsUplink({ field, isNegated }: Condition, packets: Forwarded): boolean {
  if (isNegated === true) return false
  const isOutbound = isVethName(packets.in, 'uplink')
  return (isOutbound ? ['in', 'source'] : ['out', 'destination']).includes(field)
}

function truthOf(condition: Condition, packets: Forwarded): Truth {
  const truth = plainTruthOf(condition, packets)
  if (condition.isNegated !== true) return truth
  // All but a few addresses or ports are no longer a mere exception.
  return ({ yes: 'no', no: 'yes', some: 'unknown', unknown: 'unknown' } as const)[truth]
}

function plainTruthOf(condition: Condition, packets: Forwarded): Truth {
  const truth = (isTrue: boolean) => (isTrue ? 'yes' : 'no')
  switch (condition.field) {
    case 'in':
    case 'out': {
      const name = packets[condition.field]
      return truth(condition.names.some((pattern) => isNamed(name, pattern)))
    }
    case 'protocol':
      return truth(condition.names.includes(packets.protocol))
    case 'state':
      return truth(condition.names.some((name) => packets.states.includes(name)))
    case 'family':
      return truth(condition.family === packets.family)
    case 'source':
    case 'destination': {
      const all = packets.family === 4 ? '0.0.0.0/0' : '::/0'
      const block = parseBlock(packets[condition.field] ?? all)
      if (block === undefined) return 'unknown'
      if (condition.blocks.some((listed) => blockCovers(listed, block))) return 'yes'
      return condition.blocks.some((listed) => blocksOverlap(listed, block)) ? 'some' : 'no'
    }
    case 'port': {
      if (packets.port === undefined) return 'some'
      const port = BigInt(packets.port)
      return truth(condition.ranges.some(({ first, last }) => first <= port && port <= last))
    }
    case 'unknown':
      return 'unknown'
  }
}

/** Matches an interface name against a pattern that may end with `*`. */
function isNamed(name: string, pattern: string): boolean {
  return pattern.endsWith('*') ? name.startsWith(pattern.slice(0, -1)) : name === pattern
}

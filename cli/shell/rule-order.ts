/** Detection of rules that their order in a chain makes useless. */
import type { Item } from '../client.ts'
import { at } from '../resource/field.ts'
import { covers, isDisjoint, isEverything, type PacketSet, packetSetOf } from './packet-set.ts'

/** The actions that end a chain for every packet that matches. */
const verdicts: ReadonlySet<string> = new Set(['accept', 'drop', 'reject', 'return'])

interface Line {
  readonly rule: Item
  readonly action: string
  readonly packets: PacketSet
}

/** The rules of one chain. Each method takes the index of a rule in `rules`. */
export class RuleOrder {
  readonly rules: readonly Item[]
  readonly #lines: readonly Line[]
  readonly #reach: number
  /** The index of the first rule that ends the chain for all packets, or -1. */
  readonly #end: number

  /** A rule is compared with at most `reach` neighbors in each direction. */
  constructor(rules: readonly Item[], reach = Infinity) {
    this.rules = rules.toSorted((a, b) => Number(a.position) - Number(b.position))
    this.#lines = this.rules.map((rule) => ({
      rule,
      action: String(at(rule, 'action.kind')),
      packets: packetSetOf(rule.condition),
    }))
    this.#reach = reach
    this.#end = this.#lines.findIndex(
      (line) => verdicts.has(line.action) && isEverything(line.packets),
    )
  }

  /** Returns an earlier rule that decides all packets of this rule. */
  hiddenBy(index: number): Item | undefined {
    const own = this.#lines[index]
    if (this.#end >= 0 && this.#end < index) return this.rules[this.#end]
    for (const other of this.#lines.slice(Math.max(0, index - this.#reach), index).reverse()) {
      if (own === undefined || mayRewrite(other)) break
      if (verdicts.has(other.action) && covers(other.packets, own.packets)) return other.rule
    }
    return undefined
  }

  /** Returns the later rules whose packets this rule all decides. */
  hides(index: number): readonly Item[] {
    const own = this.#lines[index]
    if (own === undefined || !verdicts.has(own.action)) return []
    if (isEverything(own.packets)) return this.rules.slice(index + 1)
    const hidden: Item[] = []
    for (const other of this.#after(index)) {
      if (covers(own.packets, other.packets)) hidden.push(other.rule)
      if (mayRewrite(other)) break
    }
    return hidden
  }

  /** Returns a later, wider rule that would give all packets of this rule the same verdict. */
  repeatedBy(index: number): Item | undefined {
    const own = this.#lines[index]
    // A match on the direction has an effect of its own, because it starts connection tracking.
    if (own === undefined || !verdicts.has(own.action)) return undefined
    if (at(own.rule, 'condition.flow') !== undefined) return undefined
    for (const { rule, action, packets } of this.#after(index)) {
      if (action === own.action && covers(packets, own.packets))
        return covers(own.packets, packets) ? undefined : rule
      const isHarmless = action === own.action || action === 'continue'
      if (!isHarmless && !isDisjoint(packets, own.packets)) break
    }
    return undefined
  }

  #after(index: number): readonly Line[] {
    return this.#lines.slice(index + 1, index + 1 + this.#reach)
  }
}

/** NAT can change a packet so that it matches a later rule although it passed an earlier one. */
function mayRewrite({ action }: Line): boolean {
  return !verdicts.has(action) && action !== 'continue'
}

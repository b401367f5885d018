/**
 * Compilation of chains, rules and address groups. Rules are sorted, and long chains are indexed. Devices
 * hold a stable reference to a chain, whose rules are updated in place.
 */
import { isMemberEgressChain } from '../../topology/generated.ts'
import type { Chain, Rule } from '../../topology/model.ts'
import type { Change } from '../../topology/store/store.ts'
import type { VirtualChain, VirtualPort } from '../device/device.ts'
import { indexRules } from '../device/rule-index.ts'
import { Memberships } from '../table/group-table.ts'
import { chainTag, type Tag } from '../table/tag.ts'
import { followGroups } from './group.ts'
import { compileRule } from './rule.ts'

/** All compiled chains and address groups. */
export class Policies {
  readonly memberships = new Memberships()
  readonly #port: (id: string) => VirtualPort | undefined
  readonly #chains = new Map<string, VirtualChain>()
  readonly #rules = new Map<string, Rule>()
  readonly #revision = { count: 0 }
  /** Rules of each chain by id. */
  readonly #byChain = new Map<string, Map<string, Rule>>()

  /** `port` looks up the targets of redirect rules. */
  constructor(port: (id: string) => VirtualPort | undefined) {
    this.#port = port
  }

  /** Returns the chain with an id, creating it if necessary. A device may refer to it before its rules exist. */
  chain(id: string): VirtualChain {
    const known = this.#chains.get(id)
    if (known !== undefined) return known
    const tag = chainTag(id)
    const chain: VirtualChain = {
      id,
      name: id,
      tag,
      rules: [],
      index: undefined,
      isRunning: false,
      observes: false,
      asksAllGroups: isMemberEgressChain(id),
      revision: this.#revision,
      summary: undefined,
    }
    this.#chains.set(id, chain)
    return chain
  }

  /** Applies the changes to chains, rules and groups, and pushes their tags. */
  apply(changes: readonly Change[], tags: Tag[]): void {
    const touched = new Set<string>()
    followGroups(this.memberships, changes, tags)
    for (const change of changes) {
      if (change.kind === 'chain') this.#changeChain(change.id, change.value, tags)
      if (change.kind === 'rule') this.#changeRule(change.id, change.value, touched)
    }
    if (touched.size > 0) this.#revision.count++
    for (const id of touched) {
      this.#compile(this.chain(id))
      tags.push(chainTag(id))
    }
    for (const change of changes)
      if (change.kind === 'chain' && change.value === undefined) this.#chains.delete(change.id)
  }

  #changeChain(id: string, value: Chain | undefined, tags: Tag[]): void {
    const known = this.#chains.has(id)
    const chain = this.chain(id)
    const observes = value?.observes === true
    chain.name = value?.name ?? id
    if (known && chain.observes === observes) return
    chain.observes = observes
    this.#revision.count++
    tags.push(chainTag(id))
  }

  #changeRule(id: string, value: Rule | undefined, touched: Set<string>): void {
    const old = this.#rules.get(id)
    if (old !== undefined) {
      this.#byChain.get(old.chain)?.delete(id)
      touched.add(old.chain)
    }
    if (value === undefined) {
      this.#rules.delete(id)
      return
    }
    this.#rules.set(id, value)
    const rules = this.#byChain.get(value.chain) ?? new Map<string, Rule>()
    this.#byChain.set(value.chain, rules)
    rules.set(id, value)
    touched.add(value.chain)
  }

  #compile(chain: VirtualChain): void {
    const rules = [...(this.#byChain.get(chain.id)?.values() ?? [])]
    if (rules.length === 0) this.#byChain.delete(chain.id)
    chain.rules = rules
      .sort((a, b) => a.position - b.position)
      .map((rule) => compileRule(rule, (id) => this.chain(id), this.#port))
    chain.index = indexRules(chain.rules)
  }
}

/** The policy in force on a port or network. It is read from the chains that packets traverse. */

import type { Bandwidth, EndpointDetails, PolicyRule } from '../../api/inspect-view.ts'
import type { Names } from '../../names/names.ts'
import { chainOf, listDirectionOf } from '../../policy/decision.ts'
import { isHoldChain, isHoldEgressChain, parseMemberChain } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import { isolationChain } from '../../topology/icc.ts'
import type { BridgePort, Rule } from '../../topology/model.ts'
import type { Direction } from '../../topology/policy/entry.ts'
import { openChainId } from '../../topology/policy/ids.ts'
import { policyInForce } from '../../topology/policy/in-force.ts'
import { storedListOf } from '../../topology/policy/stored.ts'
import type { Reader } from '../../topology/store/store.ts'
import { memberOfChain } from '../../trace/deny-reason.ts'
import { describeRule, isCatchAll, isUnconditional } from './rule-text.ts'

/** The simulator drops a packet whose jumps are nested more deeply. */
const nestingMax = 32

/** Lists rules in the order of evaluation, with jumps replaced by the rules of their targets. */
export class PolicyDescriber {
  readonly #reader: Reader
  readonly #names: Names
  readonly #rules: ReadonlyMap<string, readonly Rule[]>

  constructor(reader: Reader, names: Names) {
    this.#reader = reader
    this.#names = names
    this.#rules = rulesByChain(reader)
  }

  /** Returns the rules of a port from its container's point of view, which is the opposite of the bridge's. */
  ofPort(port: BridgePort): Omit<EndpointDetails['policy'], 'network'> {
    return {
      inbound: this.#ofList(port, 'ingress') ?? this.#ofPortChain(port.outboundChain),
      outbound: this.#ofList(port, 'egress') ?? this.#ofPortChain(port.inboundChain),
    }
  }

  /** Returns the entries of a list as rules, or undefined if the port's chain is not that of its network policy. */
  #ofList({ id }: BridgePort, direction: Direction): readonly PolicyRule[] | undefined {
    const endpoint = this.#reader.get('endpoint', id)
    const policy = policyInForce(this.#reader, endpoint)
    const chain = chainOf(this.#reader, id, direction) ?? ''
    if (chain === openChainId) return []
    const list = listDirectionOf(chain) === direction ? policy?.[direction] : undefined
    if (endpoint === undefined || list === undefined) return undefined
    const storedList = storedListOf(this.#reader, endpoint, direction)
    const sourceOf = (name?: string) => `${direction} list${name ? `, from @${name}` : ''}`
    const side = direction === 'ingress' ? 'from' : 'to'
    return [
      builtIn('accept replies', 'default'),
      ...list.map((entry) => builtIn(`accept ${side} ${entry}`, sourceOf(storedList(entry)))),
      {
        ...builtIn(`${direction === 'egress' ? 'reject' : 'drop'} everything else`, 'default'),
        isEnforced: policy?.observes !== true,
      },
    ]
  }

  /** Returns the rules of a bridge and its routers. */
  ofNetwork(bridge: string, routers: readonly { readonly id: string }[]): readonly PolicyRule[] {
    const devices = [
      { where: 'the network', device: this.#reader.get('bridge', bridge) },
      ...routers.map(({ id }) => {
        const device = this.#reader.get('router', id)
        return { where: `router ${device?.name ?? id}`, device }
      }),
    ]
    return devices.flatMap(({ where, device }) =>
      (['inbound', 'outbound'] as const).flatMap((direction) => {
        const chain = device?.[`${direction}Chain`]
        if (chain === isolationChain(bridge))
          return builtIn('drop traffic between containers of this network', 'enable_icc=false')
        return this.#expand(chain, (name) => `chain ${name}, ${direction} on ${where}`)
      }),
    )
  }

  #ofPortChain(chain: string | undefined): readonly PolicyRule[] {
    if (chain === undefined) return []
    const replies = builtIn('accept replies', 'default')
    if (isHoldChain(chain) || isHoldEgressChain(chain))
      return [replies, builtIn('drop everything else', 'the labels are not applied yet')]
    if (memberOfChain(this.#reader, chain) === undefined)
      return this.#expand(chain, (name) => `chain ${name}`)
    const groups = (this.#rules.get(chain) ?? []).flatMap(({ action }) =>
      action.kind === 'jump' ? (this.#reader.get('chain', action.chain) ?? []) : [],
    )
    const rules = [replies]
    for (const { id, name = id } of groups) {
      const group = parseMemberChain(chain)?.role === 'from' ? name.replace(/-out$/, '') : name
      rules.push(
        ...this.#expand(id, (chainName) =>
          chainName === name ? `group ${group}` : `chain ${chainName}`,
        ),
      )
      if (this.#reachable(id).some(isCatchAll)) return rules
    }
    const isEnforced = groups.length === 0 || groups.some(({ observes }) => !observes)
    return [...rules, { ...builtIn('drop everything else', 'default'), isEnforced }]
  }

  /** Lists a chain and the chains that it jumps to. Each chain is listed once, which bounds the result. */
  #expand(first: string | undefined, sourceOf: (chain: string) => string): readonly PolicyRule[] {
    const listed = new Set<string>()
    const lines = [] as PolicyRule[]
    const visit = (id: string, depth: number, nesting: number) => {
      listed.add(id)
      const { name = id, observes = false } = this.#reader.get('chain', id) ?? {}
      for (const rule of this.#reachable(id)) {
        const { action } = rule
        const isExpanded =
          action.kind === 'jump' && !listed.has(action.chain) && nesting < nestingMax
        const isShown = !(isExpanded && isUnconditional(rule))
        if (isShown)
          lines.push({
            text: describeRule(this.#reader, this.#names, rule),
            source: sourceOf(name),
            depth,
            isEnforced: !(observes && ['drop', 'reject'].includes(action.kind)),
          })
        if (isExpanded) visit(action.chain, depth + Number(isShown), nesting + 1)
      }
    }
    if (first !== undefined) visit(first, 0, 0)
    return lines
  }

  /** Returns a chain's rules up to the first one that every packet matches and that ends the chain. */
  #reachable(chain: string): readonly Rule[] {
    const rules = this.#rules.get(chain) ?? []
    const last = rules.findIndex(
      (rule) => isCatchAll(rule) || (isUnconditional(rule) && rule.action.kind === 'return'),
    )
    return last === -1 ? rules : rules.slice(0, last + 1)
  }
}

function builtIn(text: string, source: string): PolicyRule {
  return { text, source, depth: 0, isEnforced: true }
}

/** Returns the rules of each chain in order. */
export function rulesByChain(reader: Reader): ReadonlyMap<string, readonly Rule[]> {
  const rules = reader.list('rule').toSorted((a, b) => a.position - b.position)
  return groupBy(rules, ({ chain }) => chain)
}

/** Returns the bandwidth limits of a port, or the default of a bridge's ports. */
export function bandwidthOf(reader: Reader, bridge: string, port?: BridgePort): Bandwidth {
  const policy = port?.qosPolicy ?? reader.get('bridge', bridge)?.qosPolicy ?? ''
  const { bandwidth, outboundBandwidth } = reader.get('qosPolicy', policy) ?? {}
  return { egressKbps: bandwidth?.kbps, ingressKbps: outboundBandwidth?.kbps }
}

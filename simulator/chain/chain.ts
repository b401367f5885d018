/**
 * Chain evaluation. The first matching rule applies, and a packet that reaches the end is accepted. A jump
 * evaluates another chain and then continues, unless that chain returns a verdict. A jump to a chain that is
 * already running is skipped, which prevents loops.
 *
 * The egress chain of a member is the exception: it jumps to all of its security groups, so that their order does
 * not matter. Any group can deny a packet, and the chain's own final drop applies only if none has accepted it.
 */

import type { RuleIndex, VirtualChain, VirtualRule } from '../device/device.ts'
import { ref, type TraceStep } from '../explain/step.ts'
import type { Simulation } from '../walk/simulation.ts'
import { matchesCondition } from './condition.ts'
import { findDnsName } from './dns-names.ts'
import { mergedRules } from './merged-rules.ts'
import { translate } from './nat.ts'
import { isFollowing } from './nat-fragment.ts'
import { redirect } from './redirect.ts'
import { RuleSearch } from './rule-search.ts'

/** The limits of chain evaluation. */
export const limits = {
  /** The maximum nesting of jumps. */
  depth: 32,
  /** The number of rules that are evaluated for one packet on its whole path. */
  rules: 100_000,
} as const

/** One reusable search for each nesting level. */
const searches: readonly RuleSearch[] = Array.from({ length: limits.depth }, () => new RuleSearch())

/** The decision of a chain. */
export type ChainVerdict = 'accept' | 'drop' | 'reject' | 'redirect'
type Result = ChainVerdict | 'return' | undefined

/** Evaluates a chain and returns its verdict. */
export function runChain(sim: Simulation, chain: VirtualChain): ChainVerdict {
  sim.context.hasObserver = false
  sim.context.hasEnforcer = false
  sim.context.isAcceptedByGroup = false
  const result = runRules(sim, chain, 0)
  return result === undefined || result === 'return' ? 'accept' : result
}

function runRules(sim: Simulation, chain: VirtualChain, depth: number): Result {
  sim.tag(chain.tag)
  if (depth >= limits.depth) {
    sim.drop('jump-depth')
    return 'drop'
  }
  chain.isRunning = true
  const { rules, index } = sim.guard === undefined ? chain : mergedRules(chain)
  const result =
    index === undefined ? runAll(sim, chain, rules, depth) : runIndexed(sim, chain, index, depth)
  chain.isRunning = false
  return result
}

function runAll(
  sim: Simulation,
  chain: VirtualChain,
  rules: readonly VirtualRule[],
  depth: number,
): Result {
  for (const rule of rules) {
    const result = runRule(sim, chain, rule, depth)
    if (result !== undefined) return result
  }
  return undefined
}

function runIndexed(sim: Simulation, chain: VirtualChain, index: RuleIndex, depth: number): Result {
  const search = searches[depth]
  search?.start(sim, index, 0)
  let rule = search?.next(sim, index, undefined)
  while (rule !== undefined) {
    const result = runRule(sim, chain, rule, depth)
    if (result !== undefined) return result
    rule = search?.next(sim, index, rule)
  }
  return undefined
}

function stepOf(
  sim: Simulation,
  chain: VirtualChain,
  { id, action, checks }: VirtualRule,
): TraceStep {
  const named = checks.find(({ kind }) => kind === 'dnsNames')
  const dnsName = named && findDnsName(sim, named)
  return {
    code: 'rule-match',
    chain: ref(chain),
    rule: id,
    action: action.kind,
    ...(dnsName && { dnsName }),
  }
}

function runRule(sim: Simulation, chain: VirtualChain, rule: VirtualRule, depth: number): Result {
  if (++sim.context.rules > limits.rules) {
    sim.drop('rule-limit')
    return 'drop'
  }
  if (chain.asksAllGroups && sim.context.isAcceptedByGroup && rule.action.kind === 'drop')
    return 'accept'
  if (!matchesCondition(sim, rule) && (sim.context.plan !== undefined || !isFollowing(sim, rule)))
    return undefined
  const { action } = rule
  sim.steps?.push(stepOf(sim, chain, rule))
  switch (action.kind) {
    case 'accept':
    case 'return':
      return action.kind
    case 'reject':
    case 'drop':
      sim.deniedBy = rule
      if (isOnlyObserved(sim, chain, rule, depth)) return 'accept'
      if (action.kind === 'drop') sim.drop('rule-drop')
      return action.kind
    case 'continue':
      return undefined
    case 'jump': {
      if (action.chain.isRunning) return undefined
      const result = runRules(sim, action.chain, depth + 1)
      if (depth === 0 && result === undefined)
        if (action.chain.observes) sim.context.hasObserver = true
        else sim.context.hasEnforcer = true
      if (result !== 'accept' || !chain.asksAllGroups)
        return result === 'return' ? undefined : result
      sim.context.isAcceptedByGroup = true
      return undefined
    }
    case 'redirect':
      return redirect(sim, action)
    default: {
      const { plan } = sim.context
      if (plan !== undefined) return plan.takes(sim, action) ? 'accept' : undefined
      const outcome = translate(sim, rule, action)
      if (outcome === 'skip') return undefined
      if (outcome === 'drop') return 'drop'
      return action.verdict === 'continue' ? undefined : action.verdict
    }
  }
}

/**
 * Returns whether a deny rule is only observed. That is the case if its chain is in observe mode, or if it is
 * the default deny after jumps to chains that are all in observe mode. Deny rules in other groups still
 * apply.
 */
function isOnlyObserved(
  sim: Simulation,
  chain: VirtualChain,
  rule: VirtualRule,
  depth: number,
): boolean {
  const { hasObserver, hasEnforcer } = sim.context
  const isForRest = depth === 0 && rule.checks.length === 0 && !rule.invert
  const observes = chain.observes || chain === sim.observedChain
  if (!observes && !(isForRest && hasObserver && !hasEnforcer)) return false
  sim.observedBy = rule
  sim.steps?.push({ code: 'observe-only', chain: ref(chain) })
  return true
}

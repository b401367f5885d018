/**
 * Runs a packet through a chain. The first rule whose condition it meets acts; its end lets pass.
 * A jump runs another chain and goes on behind it, unless that one decides; a jump to a chain that
 * is running already is passed over, so that loops end.
 */

import type { RuleIndex, VirtualChain, VirtualRule } from '../device/device.ts'
import { ref } from '../explain/step.ts'
import type { Simulation } from '../walk/simulation.ts'
import { meets } from './condition.ts'
import { translate } from './nat.ts'
import { isFollowing } from './nat-fragment.ts'
import { redirect } from './redirect.ts'
import { RuleSearch } from './rule-search.ts'

export const limits = {
  /** Chains that have jumped to each other and run at once. */
  depth: 32,
  /** Rules that one packet is compared with, on its whole walk. */
  rules: 100_000,
} as const

/** One for each chain that can run at once. */
const searches: readonly RuleSearch[] = Array.from({ length: limits.depth }, () => new RuleSearch())

export type ChainVerdict = 'accept' | 'drop' | 'reject' | 'redirect'
type Result = ChainVerdict | 'return' | undefined

/** What a chain decides. */
export function runChain(sim: Simulation, chain: VirtualChain): ChainVerdict {
  sim.context.hasObserver = false
  sim.context.hasEnforcer = false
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
  const { index } = chain
  const result =
    index === undefined ? runAll(sim, chain, depth) : runIndexed(sim, chain, index, depth)
  chain.isRunning = false
  return result
}

function runAll(sim: Simulation, chain: VirtualChain, depth: number): Result {
  for (const rule of chain.rules) {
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

function runRule(sim: Simulation, chain: VirtualChain, rule: VirtualRule, depth: number): Result {
  if (++sim.context.rules > limits.rules) {
    sim.drop('rule-limit')
    return 'drop'
  }
  if (!meets(sim, rule) && (sim.context.plan !== undefined || !isFollowing(sim, rule)))
    return undefined
  const { action } = rule
  sim.steps?.push({ code: 'rule-match', chain: ref(chain), rule: rule.id, action: action.kind })
  switch (action.kind) {
    case 'accept':
    case 'return':
      return action.kind
    case 'reject':
    case 'drop':
      sim.refusedBy = rule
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
      return result === 'return' ? undefined : result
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
 * Whether a rule refuses only in name: its chain observes, or it stands for all that the chains which its own
 * has jumped to have not let pass, and these observe. Another group's own rules refuse as ever.
 */
function isOnlyObserved(
  sim: Simulation,
  chain: VirtualChain,
  rule: VirtualRule,
  depth: number,
): boolean {
  const { hasObserver, hasEnforcer } = sim.context
  const isForRest = depth === 0 && rule.checks.length === 0 && !rule.invert
  if (!chain.observes && !(isForRest && hasObserver && !hasEnforcer)) return false
  sim.isObserved = true
  sim.steps?.push({ code: 'observe-only', chain: ref(chain) })
  return true
}

/**
 * The form of a chain for prepared flows. Rules that differ only in a subnet become one rule, so that a list of subnets
 * costs as many simulations and flows as a single entry. The order of consecutive rules with the same verdict does not
 * matter, because no trace asks which of them has matched.
 */
import type { VirtualChain, VirtualRule } from '../device/device.ts'
import type { Check, CheckKind, FamilySubnets } from '../device/rule.ts'
import { indexRules } from '../device/rule-index.ts'
import { coarsen, complementOf, highest, rangeOfSubnet } from '../table/guard.ts'

type Rules = Pick<VirtualChain, 'rules' | 'index'>

/** The checks whose evaluation has no other effect than its result. */
const plainKinds: ReadonlySet<CheckKind> = new Set<CheckKind>([
  'ethType',
  'protocol',
  'src',
  'dst',
  'srcPorts',
  'dstPorts',
  'srcGroup',
  'dstGroup',
])

/** A rule that denies keeps its identity, because it is reported. */
const verdicts: ReadonlySet<string> = new Set(['accept', 'return'])

/** A change of a chain replaces its array of rules. */
const known = new WeakMap<readonly VirtualRule[], Rules>()

/** Returns the merged rules of a chain. */
export function mergedRules({ rules, index }: Rules): Rules {
  let merged = known.get(rules)
  if (merged === undefined) {
    const fewer = groupsOf(rules).flatMap(merge)
    merged =
      fewer.length === rules.length ? { rules, index } : { rules: fewer, index: indexRules(fewer) }
    known.set(rules, merged)
  }
  return merged
}

function subnetOf({ checks }: VirtualRule): Check | undefined {
  return checks.find(({ kind, not }) => !not && (kind === 'src' || kind === 'dst'))
}

/** Groups the rules that can be merged. A group takes the place of its first rule. */
function groupsOf(rules: readonly VirtualRule[]): readonly (readonly VirtualRule[])[] {
  const groups: VirtualRule[][] = []
  const open = new Map<string, VirtualRule[]>()
  for (const [at, rule] of rules.entries()) {
    const { action, invert, checks, fragments } = rule
    const isPlain =
      verdicts.has(action.kind) && !invert && checks.every(({ kind }) => plainKinds.has(kind))
    if (!isPlain || action.kind !== rules[at - 1]?.action.kind) open.clear()
    const subnet = isPlain ? subnetOf(rule) : undefined
    const rest =
      subnet &&
      JSON.stringify([fragments, checks.map((check) => (check === subnet ? check.kind : check))])
    const group = (rest && open.get(rest)) || []
    if (group.length === 0) groups.push(group)
    if (rest !== undefined) open.set(rest, group)
    group.push(rule)
  }
  return groups
}

function merge(group: readonly VirtualRule[]): readonly VirtualRule[] {
  const [first] = group
  if (first === undefined || group.length === 1) return group
  const all = group.flatMap((rule) => subnetOf(rule) ?? [])
  const familyOf = (isIpv6: boolean): FamilySubnets => {
    const named = all
      .filter(({ words }) => (words !== undefined) === isIpv6)
      .map(({ words, a, b }) => rangeOfSubnet(words ?? a, b))
    const inside = coarsen(named, Number.POSITIVE_INFINITY)
    return { named, inside, outside: complementOf(inside, isIpv6 ? highest.ipv6 : highest.ipv4) }
  }
  const subnets = { ipv4: familyOf(false), ipv6: familyOf(true) }
  return [
    {
      ...first,
      checks: first.checks.map((check) => (check === all[0] ? { ...check, subnets } : check)),
    },
  ]
}

/** Compilation of rules. Conditions become numeric checks in evaluation order. */
import { macHigh, macLow, parseCidr, parseIp, parseIpv6, parseMac } from '../../packet/address.ts'
import { parseCidr6, wordsOf6 } from '../../packet/address6.ts'
import type { PrefixTranslation } from '../../packet/prefix-translation.ts'
import { portRanges } from '../../text/port-list.ts'
import type { Condition, Rule, RuleAction } from '../../topology/model.ts'
import { dnsGroupId } from '../../topology/policy/ids.ts'
import type {
  CompiledAction,
  RedirectAction,
  VirtualChain,
  VirtualPort,
  VirtualRule,
} from '../device/device.ts'
import { type Check, type CheckKind, fragmentKindOf, noVlan } from '../device/rule.ts'
import type { AnyAddress } from '../table/tag.ts'
import { hashText } from '../table/text-hash.ts'

/** Compiles a rule. `chain` resolves jump targets, and `port` resolves redirect targets at evaluation time. */
export function compileRule(
  rule: Rule,
  chain: (id: string) => VirtualChain,
  port: (id: string) => VirtualPort | undefined,
): VirtualRule {
  const { id, position, condition, action } = rule
  const invert = condition?.invert === true
  const fragments = fragmentsOf({ condition })
  const checks = compileChecks(condition ?? {})
  const isFollowed = !invert && matchesPorts(condition) && condition?.fragments === undefined
  return {
    id,
    position,
    invert,
    fragments,
    checks,
    laterChecks:
      isFollowed && fragmentKindOf(action.kind) !== undefined
        ? checks.filter(({ kind }) => kind !== 'srcPorts' && kind !== 'dstPorts')
        : undefined,
    action: compileAction(action, chain, port),
    digest: hashText(JSON.stringify([condition, action])),
  }
}

function compileAction(
  action: RuleAction,
  chain: (id: string) => VirtualChain,
  port: (id: string) => VirtualPort | undefined,
): CompiledAction {
  switch (action.kind) {
    case 'accept':
    case 'drop':
    case 'reject':
    case 'return':
    case 'continue':
      return { kind: action.kind }
    case 'jump':
      return { kind: 'jump', chain: chain(action.chain) }
    case 'redirect':
      return compileRedirect(action, port)
    case 'staticSnat':
    case 'staticDnat':
      return { ...action, address: addressOf(action.address) }
    case 'prefixSnat':
    case 'prefixDnat': {
      const { kind, verdict } = action
      return { kind, prefix: prefixOf(action.from, action.to), verdict }
    }
    case 'masquerade': {
      const { first: firstPort, last: lastPort } = action.ports
      const targets = [{ base: undefined, firstAddress: 0, lastAddress: 0, firstPort, lastPort }]
      return { kind: 'masquerade', targets, verdict: action.verdict }
    }
    case 'snat':
    case 'dnat': {
      const targets = action.targets.map(({ first, last, ports }) => ({
        ...rangeOf(first, last),
        firstPort: ports?.first ?? 0,
        lastPort: ports?.last ?? 0,
      }))
      return { kind: action.kind, targets, verdict: action.verdict }
    }
    case 'reverseSnat':
    case 'reverseDnat':
      return action
  }
}

function rangeOf(first: string, last: string) {
  const base = parseIpv6(first)
  if (base === undefined)
    return { base, firstAddress: parseIp(first) ?? 0, lastAddress: parseIp(last) ?? 0 }
  return { base, firstAddress: 0, lastAddress: Number((parseIpv6(last) ?? base) - base) }
}

function addressOf(text: string): AnyAddress {
  const address = parseIpv6(text)
  return address === undefined ? (parseIp(text) ?? 0) : wordsOf6(address)
}

function prefixOf(from: string, to: string): PrefixTranslation {
  const inner = parseCidr6(from)
  const outer = parseCidr6(to)
  return {
    from: wordsOf6(inner?.address ?? 0n),
    to: wordsOf6(outer?.address ?? 0n),
    length: inner?.prefixLength ?? 0,
  }
}

/** The kinds of checks in evaluation order. */
const order: readonly CheckKind[] = [
  'inPorts',
  'outPorts',
  'inPortGroup',
  'outPortGroup',
  'portGroup',
  'traversed',
  'dstRewritten',
  'vlan',
  'ethType',
  'ethSrc',
  'ethDst',
  'protocol',
  'tos',
  'dst',
  'src',
  'dstPorts',
  'srcPorts',
  'dstGroup',
  'srcGroup',
  'isEstablished',
  'flow',
  'icmpDataSrc',
  'icmpDataDst',
  'serverName',
  'dnsNames',
]

/** Compiles a condition into its checks. */
export function compileChecks(condition: Condition): Check[] {
  return order.flatMap((kind) => compileCheck(kind, condition) ?? [])
}

function compileCheck(kind: CheckKind, condition: Condition): Check | undefined {
  if (kind === 'dstRewritten') {
    if (condition.dstRewritten === undefined) return undefined
    return check(kind, !condition.dstRewritten)
  }
  if (kind === 'isEstablished') return condition.isEstablished && check(kind, false)
  if (kind === 'serverName')
    return condition.serverName === undefined
      ? undefined
      : { ...check(kind, false), id: condition.serverName }
  if (kind === 'dnsNames') {
    const { names, isTls } = condition.dnsNames ?? {}
    return names && { ...check(kind, false), nameOf: namesByGroup(names), a: Number(isTls) }
  }
  const field = condition[kind]
  if (field === undefined) return undefined
  return { ...check(kind, field.not === true), ...compileValue(kind, field.is) }
}

/** The table is built at its first use, because only the container's own host needs it. */
function namesByGroup(names: readonly string[]): Check['nameOf'] {
  let table: ReadonlyMap<string, string> | undefined
  return (group) => {
    table ??= new Map(names.map((name) => [dnsGroupId(name), name]))
    return table.get(group)
  }
}

function check(kind: CheckKind, not: boolean): Check {
  return {
    kind,
    not,
    a: 0,
    b: 0,
    c: 0,
    d: 0,
    words: undefined,
    id: '',
    ids: [],
    ranges: [],
    subnets: undefined,
    nameOf: undefined,
  }
}

type Values = Extract<Condition[CheckKind], { is: unknown }>['is']

function compileValue(kind: CheckKind, is: Values): Partial<Check> {
  if (typeof is === 'number') return { a: is }
  if (Array.isArray(is)) return { ids: is }
  if (typeof is === 'string') {
    if (kind === 'flow') return { a: is === 'return' ? 1 : 0 }
    if (kind === 'vlan') return { a: noVlan }
    const cidr = parseCidr(is)
    const isAddress = kind === 'src' || kind === 'dst' || kind.startsWith('icmpData')
    if (!isAddress) return { id: is }
    if (cidr !== undefined) return { a: cidr.address, b: cidr.prefixLength }
    const cidr6 = parseCidr6(is)
    return cidr6 === undefined ? {} : { words: wordsOf6(cidr6.address), b: cidr6.prefixLength }
  }
  if ('first' in is) return { ranges: portRanges(is) }
  if ('address' in is) {
    const mac = parseMac(is.address) ?? 0
    const mask = parseMac(is.mask ?? 'ff:ff:ff:ff:ff:ff') ?? 0
    return { a: macHigh(mac), b: macLow(mac), c: macHigh(mask), d: macLow(mask) }
  }
  return { id: is.id, ids: [is.kind] }
}

/** Returns the fragments that a condition matches. A condition on ports needs the transport header by default. */
export function fragmentsOf({
  condition,
}: {
  readonly condition?: Condition | undefined
}): VirtualRule['fragments'] {
  if (condition?.fragments !== undefined) return condition.fragments
  return matchesPorts(condition) ? 'header' : 'any'
}

function matchesPorts(condition: Condition | undefined): boolean {
  return condition?.srcPorts !== undefined || condition?.dstPorts !== undefined
}

/** Compiles a redirect action. */
export function compileRedirect(
  action: Extract<RuleAction, { kind: 'redirect' }>,
  find: RedirectAction['find'],
): RedirectAction {
  const { port, direction, failOpen, popVlan, pushVlan, pushPriority = 0 } = action
  return {
    kind: 'redirect',
    id: port,
    find,
    isInward: direction === 'in',
    failsOpen: failOpen === true,
    pops: popVlan === true,
    pushed: pushVlan === undefined ? 0 : (pushPriority << 13) | 0x1000 | pushVlan,
  }
}

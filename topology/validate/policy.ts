/** Validation of chains and rules. */
import { parseIp, parseIpv6 } from '../../packet/address.ts'
import { formatCidr6, networkOf6, parseCidr6 } from '../../packet/address6.ts'
import { portRanges } from '../../text/port-list.ts'
import { TopologyError } from '../error.ts'
import type { Condition, Rule, RuleAction } from '../model.ts'

/** Checks a rule's condition and action. @throws TopologyError */
export function checkRule({ id, condition = {}, action }: Rule): void {
  const { isEstablished: _established, ...ofIngress } = condition
  const { serverName: _, dnsNames: _names, ...ofEgress } = ofIngress
  const ofList = id.startsWith('policy:egress:') ? ofEgress : ofIngress
  checkCondition(`rule ${id}`, id.startsWith('policy:') ? ofList : condition)
  checkFragments(id, condition, action)
  checkTargets(id, action)
  checkRedirection(id, action)
}

/** Checks a condition. `owner` names its object in messages. @throws TopologyError */
export function checkCondition(owner: string, condition: Condition): void {
  if (condition.serverName !== undefined)
    throw invalidField(
      owner,
      'condition.serverName: only egress lists can match the server name; use an entry such as NAME:443',
    )
  if (condition.isEstablished !== undefined)
    throw invalidField(
      owner,
      'condition.isEstablished: only ingress and egress lists can match it; use condition.flow',
    )
  if (condition.dnsNames !== undefined)
    throw invalidField(
      owner,
      'condition.dnsNames: only egress lists can match DNS names; use an entry such as NAME:443',
    )
  for (const field of ['srcPorts', 'dstPorts'] as const) {
    const list = condition[field]?.is
    if (list === undefined) continue
    const range = portRanges(list).find(({ first, last }) => first > last)
    if (range !== undefined)
      throw invalidField(
        owner,
        `condition.${field}: last is before first; write ${range.last} first`,
      )
  }
  // Only the first fragment has ports, so a port match cannot include later fragments.
  const { fragments } = condition
  const matchesPorts = condition.srcPorts !== undefined || condition.dstPorts !== undefined
  if (!matchesPorts || (fragments !== 'any' && fragments !== 'nonHeader')) return
  const problem = `${fragments} have no ports; use header, or omit it`
  throw invalidField(owner, `condition.fragments: ${problem}`)
}

function checkFragments(id: string, { fragments }: Condition, action: RuleAction): void {
  if (fragments === undefined) return
  const isDynamic = action.kind === 'snat' || action.kind === 'dnat' || action.kind === 'masquerade'
  if (!isDynamic || fragments !== 'header') return
  const problem = `${action.kind} of first fragments would lose the later ones; omit it`
  throw invalid(id, `condition.fragments: ${problem}`)
}

function checkTargets(id: string, action: RuleAction): void {
  if (action.kind === 'prefixSnat' || action.kind === 'prefixDnat') checkPrefixes(id, action)
  if (action.kind === 'masquerade') checkRange(id, 'action.ports', action.ports)
  if (action.kind !== 'snat' && action.kind !== 'dnat') return
  const families = new Set(action.targets.map(({ first }) => parseIp(first) === undefined))
  if (families.size > 1)
    throw invalid(id, 'action.targets: the targets mix IPv4 and IPv6; write a rule for each')
  for (const [at, { first, last, ports }] of action.targets.entries()) {
    const field = `action.targets.${at}`
    const low = numberOf(first)
    const high = numberOf(last)
    if ((parseIp(first) === undefined) !== (parseIp(last) === undefined))
      throw invalid(id, `${field}: ${first} and ${last} mix IPv4 and IPv6; use one address family`)
    if (low > high) throw invalid(id, `${field}: last is before first; write ${last} first`)
    if (parseIp(first) === undefined && high - low >= rangeMax6)
      throw invalid(id, `${field}: more than ${rangeMax6} addresses; use a smaller range`)
    if (ports !== undefined) checkRange(id, `${field}.ports`, ports)
    else if (action.kind === 'snat')
      throw invalid(
        id,
        `${field}: snat needs ports to distinguish connections, such as 1024 to 65535; ` +
          'for one-to-one NAT, use staticSnat',
      )
  }
}

function checkRedirection(id: string, action: RuleAction): void {
  if (action.kind !== 'redirect' || action.pushPriority === undefined) return
  if (action.pushVlan !== undefined) return
  throw invalid(id, 'action.pushPriority: a priority needs a VLAN tag; set pushVlan too')
}

/** The maximum number of addresses in an IPv6 target. A larger range would only prolong the search. */
const rangeMax6 = 65_536n

function numberOf(address: string): bigint {
  return BigInt(parseIp(address) ?? parseIpv6(address) ?? 0)
}

type PrefixAction = Extract<RuleAction, { kind: 'prefixSnat' | 'prefixDnat' }>

/** Prefixes are limited to 64 bits, so that a word remains for the checksum adjustment. */
function checkPrefixes(id: string, action: PrefixAction): void {
  const from = parseCidr6(action.from)
  const to = parseCidr6(action.to)
  if (from?.prefixLength !== to?.prefixLength)
    throw invalid(
      id,
      `action: ${action.from} and ${action.to} differ in length; use equal prefix lengths`,
    )
  if ((from?.prefixLength ?? 0) > 64)
    throw invalid(id, `action.from: ${action.from} is longer than 64 bits; use at most 64`)
  for (const [field, cidr] of [
    ['from', from],
    ['to', to],
  ] as const)
    if (cidr !== undefined && cidr.address !== networkOf6(cidr)) {
      const network = formatCidr6({ ...cidr, address: networkOf6(cidr) })
      throw invalid(id, `action.${field}: ${action[field]} has host bits; use ${network}`)
    }
}

function checkRange(id: string, field: string, ports: { first: number; last: number }): void {
  if (ports.first > ports.last)
    throw invalid(id, `${field}: last is before first; write ${ports.last} first`)
  if (ports.first === 0) throw invalid(id, `${field}: port 0 cannot be used; start at 1`)
}

function invalid(rule: string, problem: string): TopologyError {
  return invalidField(`rule ${rule}`, problem)
}

function invalidField(owner: string, problem: string): TopologyError {
  return new TopologyError('INVALID', `${owner}: ${problem}`)
}

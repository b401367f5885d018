/** Rules in words, with every field of their conditions. */

import { displayName, type Names } from '../../names/names.ts'
import { protoIcmp, protoIcmpv6 } from '../../packet/extract.ts'
import { formatPortList } from '../../text/port-list.ts'
import type { Condition, Rule, RuleAction } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'
import { describeCondition } from '../../trace/deny-reason.ts'

const etherTypeNames: Readonly<Record<number, string>> = {
  2048: 'IPv4',
  2054: 'ARP',
  34525: 'IPv6',
}

const fragmentTexts = {
  any: 'including fragments',
  header: 'except later fragments',
  nonHeader: 'in later fragments',
  unfragmented: 'unless fragmented',
} as const

/** Describes a rule, as in `accept tcp 5432 from group web`. */
export function describeRule(reader: Reader, names: Names, { action, condition }: Rule): string {
  const traffic = describeTraffic(reader, names, condition ?? {})
  const isVerb = ['accept', 'drop', 'reject'].includes(action.kind)
  return `${describeAction(reader, names, action)} ${isVerb ? '' : 'for '}${traffic}`
}

/** Returns whether a rule has no condition. */
export function isUnconditional({ condition = {} }: Rule): boolean {
  return Object.entries(condition).every(([field, value]) => field === 'invert' && !value)
}

/** Returns whether a rule decides every packet, so that no later rule applies. */
export function isCatchAll(rule: Rule): boolean {
  return isUnconditional(rule) && ['accept', 'drop', 'reject'].includes(rule.action.kind)
}

function describeAction(reader: Reader, names: Names, action: RuleAction): string {
  switch (action.kind) {
    case 'jump':
      return `jump to chain ${reader.get('chain', action.chain)?.name ?? action.chain}`
    case 'redirect':
      return `redirect to port ${displayName(action.port, names)}`
    case 'staticSnat':
    case 'staticDnat':
      return `${natName(action)} to ${action.address}`
    case 'prefixSnat':
    case 'prefixDnat':
      return `${natName(action)} from ${action.from} to ${action.to}`
    case 'snat':
    case 'dnat': {
      const targets = action.targets.map(
        (target) => `${rangeText(target)}${target.ports ? ` port ${rangeText(target.ports)}` : ''}`,
      )
      return `${natName(action)} to ${targets.join(', ')}`
    }
    case 'reverseSnat':
    case 'reverseDnat':
      return `reverse ${natName(action)}`
    default:
      return action.kind
  }
}

function natName({ kind }: RuleAction): string {
  return kind.slice(-4).toUpperCase()
}

function rangeText<T>({ first, last }: { readonly first: T; readonly last: T }): string {
  return first === last ? `${first}` : `${first}-${last}`
}

function describeTraffic(reader: Reader, names: Names, condition: Condition): string {
  const { invert, fragments, ...fields } = condition
  const { protocol, dstPorts, srcPorts, ethType, flow } = fields
  // For ICMP, the source and destination ports of a condition are the type and the code.
  const isIcmp = !protocol?.not && [protoIcmp, protoIcmpv6].includes(protocol?.is ?? 0)
  const common = describeCondition(reader, { ...fields, ...(isIcmp && { dstPorts: undefined }) })
  const subject = [
    flow && ((flow.is === 'return') === !flow.not ? 'replies' : 'requests'),
    ethType &&
      `${ethType.not ? 'non-' : ''}${etherTypeNames[ethType.is] ?? `EtherType 0x${ethType.is.toString(16)}`}`,
  ].filter((word) => word !== undefined)
  const parts = [
    ...(subject.length === 0 && !protocol && !dstPorts ? ['traffic'] : subject),
    !protocol && dstPorts && !dstPorts.not ? `port ${common}` : common,
    phrase(srcPorts, (is) => `${isIcmp ? 'of type' : 'from port'} ${formatPortList(is)}`),
    isIcmp ? phrase(dstPorts, (is) => `with code ${formatPortList(is)}`) : '',
    ...rarePhrases(reader, names, fields),
  ]
  const text = parts.filter(Boolean).join(' ')
  const all = text === 'traffic' ? 'everything' : text
  const none = `everything except ${text}`
  const matched = !invert ? all : text === 'traffic' ? 'nothing' : none
  return fragments === undefined ? matched : `${matched}, ${fragmentTexts[fragments]}`
}

function rarePhrases(reader: Reader, names: Names, condition: Condition): readonly string[] {
  const ports = (ids: readonly string[]) => ids.map((id) => displayName(id, names)).join(', ')
  const group = (id: string) => `port group ${reader.get('portGroup', id)?.name ?? id}`
  const mac = (is: { address: string; mask?: string | undefined }) =>
    `MAC ${is.address}${is.mask === undefined ? '' : `/${is.mask}`}`
  const { dstRewritten } = condition
  return [
    phrase(condition.ethSrc, (is) => `from ${mac(is)}`),
    phrase(condition.ethDst, (is) => `to ${mac(is)}`),
    phrase(condition.inPorts, (is) => `entering at ${ports(is)}`),
    phrase(condition.outPorts, (is) => `leaving at ${ports(is)}`),
    phrase(condition.inPortGroup, (is) => `entering at ${group(is)}`),
    phrase(condition.outPortGroup, (is) => `leaving at ${group(is)}`),
    phrase(condition.portGroup, (is) => `at ${group(is)}`),
    phrase(condition.traversed, ({ kind, id }) => {
      const name = kind === 'port' ? undefined : reader.get(kind, id)?.name
      return `through ${kind} ${name ?? displayName(id, names)}`
    }),
    phrase(condition.vlan, (is) => (is === 'none' ? 'untagged' : `in VLAN ${is}`)),
    phrase(condition.tos, (is) => `with TOS ${is}`),
    phrase(condition.icmpDataSrc, (is) => `quoting a packet from ${is}`),
    phrase(condition.icmpDataDst, (is) => `quoting a packet to ${is}`),
    dstRewritten === undefined ? '' : `${dstRewritten ? 'after' : 'without'} DNAT`,
    condition.isEstablished ? 'in an established connection' : '',
    condition.dnsNames === undefined
      ? ''
      : `to one of ${condition.dnsNames.names.length} DNS names`,
    condition.dnsNames?.isTls === true ? 'with that TLS server name' : '',
    condition.serverName === undefined ? '' : `with TLS server name ${condition.serverName}`,
  ]
}

function phrase<T>(
  match: { readonly is: T; readonly not?: boolean | undefined } | undefined,
  text: (is: T) => string,
): string {
  return match === undefined ? '' : `${match.not ? 'not ' : ''}${text(match.is)}`
}

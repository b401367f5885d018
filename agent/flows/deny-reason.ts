/** What refuses traffic, in words: a security group and what it accepts, a rule, a route. */
import { isHoldChain } from '../../driver/model/label-hold.ts'
import { protoIcmp, protoIcmpv6, protoSctp, protoTcp, protoUdp } from '../../packet/extract.ts'
import type { Condition, Endpoint, Rule } from '../../topology/model.ts'
import type { Reader } from '../../topology/store/store.ts'

/** What is named of the rules that let pass; more are counted. */
const acceptsMax = 4

const protocolNames: ReadonlyMap<number, string> = new Map([
  [protoIcmp, 'icmp'],
  [protoTcp, 'tcp'],
  [protoUdp, 'udp'],
  [protoSctp, 'sctp'],
  [protoIcmpv6, 'icmpv6'],
])

/** A protocol of IP as people call it. */
export function protocolName(protocol: number): string {
  return protocolNames.get(protocol) ?? `protocol ${protocol}`
}

/** `by` is the id of the rule or route that has refused, empty for neither. */
export function causeOf(reader: Reader, reason: string, by: string): string {
  // Copies of the packet may have met others before.
  if (!/\b(?:rule|route|tracked)\b/.test(reason)) return reason
  const rule = reader.get('rule', by)
  if (rule !== undefined) return ruleCause(reader, rule)
  const route = reader.get('route', by)
  if (route === undefined) return reason
  const router = reader.get('router', route.router)
  return `${reason} to ${route.dst} of router ${router?.name ?? route.router}`
}

/** The member of security groups that a chain was made for, if it was. */
export function memberOfChain(reader: Reader, chain: string): Endpoint | undefined {
  return reader.get('endpoint', /^(.+)-(?:to|from|source6)$/.exec(chain)?.[1] ?? '')
}

function ruleCause(reader: Reader, rule: Rule): string {
  if (isHoldChain(rule.chain))
    return 'the container is starting, and its labels have not been read yet'
  const endpoint = memberOfChain(reader, rule.chain)
  if (endpoint === undefined) {
    const chain = reader.get('chain', rule.chain)
    const what = describeCondition(reader, rule.condition)
    return `rule ${rule.position} of chain ${chain?.name ?? rule.chain} refuses ${what || 'all the rest'}`
  }
  const groups = endpoint.securityGroups ?? []
  const isLast = rule.condition === undefined && !rule.chain.endsWith('-source6')
  if (!isLast) return `a member of a security group sends under its own addresses only`
  if (groups.length === 0) return 'the security group that its label names is not there'
  const isTo = rule.chain.endsWith('-to')
  const chains = groups.map((name) => (isTo ? name : `${name}-out`))
  const accepts = chains.flatMap((name) => acceptsOf(reader, name))
  const shown = accepts.slice(0, acceptsMax)
  const more = accepts.length - shown.length
  const list = [...shown, ...(more > 0 ? [`${more} more`] : [])].join(', ')
  const who = `security group ${groups.join(' and ')}`
  const verb = isTo ? 'accepts' : 'lets its members send'
  return `${who} ${verb} ${list === '' ? 'nothing' : `only ${list}`}`
}

/** What a group's chain lets pass, rule by rule. */
function acceptsOf(reader: Reader, name: string): readonly string[] {
  const chain = reader.list('chain').find((one) => one.name === name)
  return reader
    .list('rule')
    .filter((rule) => rule.chain === chain?.id && rule.action.kind === 'accept')
    .sort((a, b) => a.position - b.position)
    .map(({ condition }) => describeCondition(reader, condition) || 'everything')
}

/** The fields that people think in; empty when the rule asks for none of them. */
export function describeCondition(reader: Reader, condition: Condition | undefined): string {
  if (condition === undefined) return ''
  const { protocol, dstPorts, src, dst, srcGroup, dstGroup } = condition
  const nameOf = (id: string) => reader.get('addressGroup', id)?.name ?? id
  const words = [
    protocol && not(protocol, protocolName(protocol.is)),
    dstPorts && not(dstPorts, rangeOf(dstPorts.is)),
    src && `from ${not(src, src.is)}`,
    srcGroup && `from ${not(srcGroup, `group ${nameOf(srcGroup.is)}`)}`,
    dst && `to ${not(dst, dst.is)}`,
    dstGroup && `to ${not(dstGroup, `group ${nameOf(dstGroup.is)}`)}`,
  ].filter((word) => word !== undefined)
  return `${condition.invert === true ? 'all but ' : ''}${words.join(' ')}`
}

function not({ not: isOther }: { readonly not?: boolean | undefined }, text: string): string {
  return isOther === true ? `not ${text}` : text
}

function rangeOf({ first, last }: { readonly first: number; readonly last: number }): string {
  return first === last ? `${first}` : `${first}-${last}`
}

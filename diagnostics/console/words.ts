/** The objects of a change in the words of the console's pages, which show no ids. */
import type { Preview, RuleFields } from '../../api/console-view.ts'
import { ApiError } from '../../api/error.ts'
import type { Names } from '../../names/names.ts'
import { formatPortList } from '../../text/port-list.ts'
import { lengthOf, withPort } from '../../topology/cidr.ts'
import { TopologyError } from '../../topology/error.ts'
import { type Kind, kinds, type Rule } from '../../topology/model.ts'
import { byName } from '../../topology/referrers.ts'
import type { Change, Reader } from '../../topology/store/store.ts'
import { protocolName } from '../../trace/deny-reason.ts'
import { describeRule, isCatchAll } from '../inspect/rule-text.ts'

const nouns: Partial<Record<Kind, string>> = {
  chain: 'group',
  addressGroup: 'address group',
  loadBalancer: 'load balancer',
  balancerPool: 'pool',
  poolMember: 'member',
  healthMonitor: 'health check',
  vip: 'VIP',
}

/** Returns the group and the direction of a chain. */
export function placeOf(reader: Reader, chain: string) {
  const { name = '' } = reader.get('chain', chain) ?? {}
  const group = /^(.+)-out$/.exec(name)?.[1]
  return group !== undefined && byName(reader, 'chain', group) !== undefined
    ? ({ group, direction: 'outbound' } as const)
    : ({ group: name, direction: 'inbound' } as const)
}

/** Returns a phrase such as `pool site`, or undefined if the object does not exist. */
function phraseOf(reader: Reader, names: Names, kind: Kind, id: string): string | undefined {
  const value = reader.get(kind, id)
  if (value === undefined) return undefined
  const noun = nouns[kind] ?? kind
  if ('position' in value && 'chain' in value) {
    const { group, direction } = placeOf(reader, value.chain)
    return `${direction} rule “${describeRule(reader, names, value)}”${group && ` of ${group}`}`
  }
  if ('persistence' in value) {
    const ports = value.published?.map(({ hostPort }) => hostPort).join(', ')
    const place = `${value.protocol} ${withPort(value.address, value.port)}`
    return `${noun} ${place}${ports ? `, published on host port ${ports}` : ''}`
  }
  if ('weight' in value && 'pool' in value)
    return `${noun} ${withPort(value.container ?? value.address, value.port)}`
  if (kind === 'chain' && placeOf(reader, id).direction === 'outbound')
    return `the outbound rules of group ${placeOf(reader, id).group}`
  const name = ('name' in value && value.name) || names.get(id)
  if (kind === 'endpoint' && name) return `container ${name}`
  return name ? `${noun} ${name}` : `the ${noun}`
}

/** Describes the new groups, and the new and changed rules. */
export function additionsOf(
  before: Reader,
  after: Reader,
  names: Names,
  changes: readonly Change[],
): Preview['additions'] {
  const isNew = (group: string) => byName(before, 'chain', group) === undefined
  return changes.flatMap((change) => {
    if (change.kind === 'chain' && change.before === undefined) {
      const { group, direction } = placeOf(after, change.id)
      const text = `Group ${group} denies all inbound traffic, and allows all outbound traffic.`
      return direction === 'inbound' ? { text, isOpen: false } : []
    }
    if (change.kind !== 'rule' || change.value === undefined) return []
    const { group, direction } = placeOf(after, change.value.chain)
    const text = describeRule(after, names, change.value)
    const former = change.before && describeRule(before, names, change.before)
    if (former === text || (isNew(group) && direction === 'outbound' && isCatchAll(change.value)))
      return []
    const rule = `${direction} rule of ${group}: ${text}`
    return {
      text: former ? `Changed ${rule}, instead of ${former}.` : `New ${rule}.`,
      isOpen: opensEverything(change.value),
    }
  })
}

function opensEverything({ action, condition = {} }: Rule): boolean {
  const { protocol, src, dst, dstPorts, ...narrowing } = condition
  const { first = 1, last = 65_535 } = dstPorts?.is ?? {}
  return (
    action.kind === 'accept' &&
    (protocol === undefined || ['tcp', 'udp'].includes(protocolName(protocol.is))) &&
    [src, dst].every((subnet) => subnet === undefined || lengthOf(subnet.is) === 0) &&
    first <= 1 &&
    last === 65_535 &&
    Object.keys(narrowing).length === 0
  )
}

/** Describes the deleted objects. A replica goes with the member that follows its service. */
export function deletionsOf(before: Reader, names: Names, changes: readonly Change[]): string[] {
  return changes
    .filter((change) => change.value === undefined)
    .filter((change) => change.kind !== 'poolMember' || change.before?.copyOf === undefined)
    .flatMap(({ kind, id }) => phraseOf(before, names, kind, id) ?? [])
}

/** An id of any kind, with the word before it. */
const idPattern = /(?:(\w+) )?([\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}|[\da-f]{64}|[\da-f]{32})\b/g

/** Returns the error of a change with phrases instead of ids. `readers` are searched in order. */
export function withPhrases(error: unknown, readers: readonly Reader[], names: Names): unknown {
  if (!(error instanceof TopologyError || error instanceof ApiError)) return error
  if (error.code === 'NOT_FOUND' || error.code === 'MISSING_REFERENCE')
    return new ApiError(
      'NOT_FOUND',
      'another tab or command has deleted what this change refers to',
    )
  // The dialog names the subject, and a duplicate has the same phrase as the object that it repeats.
  const problem = error.message.replace(/^\w+ [\da-f-]{36}: | \(used by \w+ [\da-f-]{36}\)$/g, '')
  const message = problem.replace(idPattern, (_, word: string | undefined, id: string) => {
    const named = kinds.find((kind) => kind === (word === 'pool' ? 'balancerPool' : word))
    const [phrase = 'an object'] = readers.flatMap((reader) =>
      (named ? [named] : kinds).flatMap((kind) => phraseOf(reader, names, kind, id) ?? []),
    )
    return named || word === undefined ? phrase : `${word} ${phrase}`
  })
  return error instanceof ApiError
    ? new ApiError(error.code, message, { cause: error })
    : new TopologyError(error.code, message, { cause: error })
}

/** Returns the texts of a rule's form, unless the form would lose a part of the rule. */
export function ruleFieldsOf(
  reader: Reader,
  { action: { kind: action }, condition = {} }: Rule,
  end: 'src' | 'dst',
): RuleFields | undefined {
  const { protocol, dstPorts, [end]: subnet, [`${end}Group` as const]: group } = condition
  const shown = [protocol, dstPorts, subnet ?? group].filter((match) => match && !match.not)
  const name = protocol === undefined ? 'any' : protocolName(protocol.is)
  const hasPorts = name === 'tcp' || name === 'udp'
  const icmp = subnet?.is.includes(':') ? 'icmpv6' : 'icmp'
  const groupName = reader.get('addressGroup', group?.is)?.name
  if (action !== 'accept' && action !== 'drop' && action !== 'reject') return undefined
  if (shown.length !== Object.keys(condition).length || (group && !groupName)) return undefined
  if (!hasPorts && (dstPorts !== undefined || (name !== 'any' && name !== icmp))) return undefined
  return {
    action,
    protocol: name === icmp ? 'icmp' : name,
    ports: dstPorts ? formatPortList(dstPorts.is) : hasPorts ? 'all' : '',
    peer: subnet?.is ?? (group ? `group ${groupName}` : 'anywhere'),
  }
}

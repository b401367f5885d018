/** The translation of the form of a rule into the operations of a transaction. */
import type { TopologyView } from '../api/console-view.ts'
import type { ChainSummary } from '../api/inspect-view.ts'
import { type Fields, InputError } from './parts.tsx'

/** The protocols that the form offers, with their numbers. */
export const protocols: Readonly<Record<string, number | undefined>> = {
  tcp: 6,
  udp: 17,
  icmp: 1,
  any: undefined,
}
const icmpv6 = 58

/** The label of the field for the other side of a connection. */
export type Side = 'From' | 'To'

/** Returns the suggestions for the other side of a connection. */
export function peerChoices({ groups, addressGroups, networks }: TopologyView): readonly string[] {
  const names = new Set([...groups, ...addressGroups].map(({ name }) => name))
  return [
    'anywhere',
    ...[...names].map((name) => `group ${name}`),
    ...networks.map(({ name }) => `network ${name}`),
  ]
}

/**
 * Returns the operations that add rules to a chain, one for each subnet of a network. They take the place of the rule
 * `replaced`, or else accept and come last. @throws InputError
 */
export function putRules(
  fields: Fields,
  side: Side,
  { id, rules }: Pick<ChainSummary, 'id' | 'rules'>,
  topology: TopologyView,
  replaced?: ChainSummary['rules'][number],
): readonly object[] {
  const protocol = fields('Protocol')
  const ports = readPorts(fields('Ports'), protocol)
  const { peers, operations = [] } = readPeer(fields(side), topology)
  const end = side === 'From' ? 'src' : 'dst'
  const conditions = peers.map(({ group, subnet }) => {
    const is = protocol === 'icmp' && subnet?.includes(':') ? icmpv6 : protocols[protocol]
    return {
      ...(is !== undefined && { protocol: { is } }),
      ...(ports && { dstPorts: { is: ports } }),
      ...(group && { [`${end}Group`]: { is: group } }),
      ...(subnet && { [end]: { is: subnet } }),
    }
  })
  const kind = replaced ? topology.ruleFields[replaced.id]?.action : 'accept'
  if (kind === undefined)
    throw new InputError('This rule now has further conditions. Change it with midonet cli.')
  // No packet reaches a rule after a catch-all rule, so that rule and the following ones make room.
  const stop = replaced ? rules.indexOf(replaced) : rules.findIndex(({ isCatchAll }) => isCatchAll)
  const first = rules[stop]?.position ?? (rules.at(-1)?.position ?? 0) + 1
  const added = conditions.length - (replaced ? 1 : 0)
  const moved = stop === -1 || added === 0 ? [] : rules.slice(stop)
  return [
    ...operations,
    ...moved
      .filter((rule) => rule !== replaced)
      .map((rule) => ({
        op: 'patch',
        kind: 'rule',
        id: rule.id,
        value: { position: rule.position + added },
      })),
    ...conditions.map((condition, at) => ({
      op: 'put',
      kind: 'rule',
      id: replaced && at === 0 ? replaced.id : crypto.randomUUID(),
      value: {
        chain: id,
        position: first + at,
        ...(Object.keys(condition).length > 0 && { condition }),
        action: { kind },
      },
    })),
  ]
}

/** Returns the ports in their stored form, or undefined for all ports. */
function readPorts(text: string, protocol: string) {
  const isAll = text.toLowerCase() === 'all'
  if (protocol !== 'tcp' && protocol !== 'udp') {
    if (text === '' || isAll) return undefined
    throw new InputError(
      'Ports apply only to tcp and udp. Clear the field, or change the protocol.',
    )
  }
  if (isAll) return undefined
  const [range, ...more] = text.split(',').map((part) => {
    const [, low, high = low] = /^\s*(\d+)(?:\s*-\s*(\d+))?\s*$/.exec(part) ?? []
    const first = Number(low)
    const last = Number(high)
    if (first >= 1 && first <= last && last <= 65_535) return { first, last }
    throw new InputError('Enter ports from 1 to 65535, such as 80,443 or 8000-8080, or “all”.')
  })
  return { ...range, ...(more.length > 0 && { more }) }
}

interface Peers {
  readonly peers: readonly { readonly group?: string; readonly subnet?: string }[]
  /** The operations that create what the rules refer to. */
  readonly operations?: readonly object[]
}

function readPeer(text: string, topology: TopologyView): Peers {
  const [, type, name = text] = /^(group|network) (.+)$/.exec(text) ?? []
  const isNamed = (object: { name: string }) => object.name === name
  const addressGroup = topology.addressGroups.find(isNamed)
  const isGroup =
    type !== 'network' && (addressGroup !== undefined || topology.groups.some(isNamed))
  const networks = type === 'group' ? [] : topology.networks.filter(isNamed)
  if (text.toLowerCase() === 'anywhere') return { peers: [{}] }
  if (isGroup && networks.length > 0)
    throw new InputError(`${name} is ambiguous. Enter “group ${name}” or “network ${name}”.`)
  if (isGroup) {
    const id = addressGroup?.id ?? crypto.randomUUID()
    const value = { id, name, addresses: [] }
    const operations = addressGroup ? [] : [{ op: 'create', kind: 'addressGroup', value }]
    return { peers: [{ group: id }], operations }
  }
  if (networks.length > 1)
    throw new InputError(`Several networks are named ${name}. Enter the subnet instead.`)
  const subnets = networks.flatMap((network) => network.subnets)
  if (subnets.length > 0) return { peers: subnets.map((subnet) => ({ subnet })) }
  if (networks.length > 0) throw new InputError(`Network ${name} has no subnet. Enter an address.`)
  return { peers: [{ subnet: readSubnet(text, topology) }] }
}

function readSubnet(text: string, { containers }: TopologyView): string {
  const [address = '', length] = text.split('/')
  const isIpv4 =
    /^\d+(\.\d+){3}$/.test(address) && address.split('.').every((octet) => +octet < 256)
  if (isIpv4 || (address.includes(':') && URL.canParse(`http://[${address}]`)))
    return `${address}/${length ?? (isIpv4 ? 32 : 128)}`
  const problem = containers.some(({ name }) => name === text)
    ? `${text} is a container, and its address can change.`
    : `“${text}” is not a known group or network, or a valid address.`
  throw new InputError(`${problem} Enter a group, a network, an address, a subnet, or “anywhere”.`)
}

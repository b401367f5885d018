/** The matches and tree keys that the rules of MidoNet's tables share. */
import { formatIp, parseIp, parseIpv6 } from '../../packet/address.ts'
import { addressOf, isIpv6, lengthOf, subnetOf } from '../../topology/cidr.ts'
import type { DesiredPortMapping } from './desired.ts'

/** Returns the key of a port: the first letter of its protocol, and four hexadecimal digits. */
export function portKey({
  protocol,
  hostPort,
}: Pick<DesiredPortMapping, 'protocol' | 'hostPort'>): string {
  return `${protocol[0]}${hostPort.toString(16).padStart(4, '0')}`
}

/** Returns the match for the keys of `portKey` that have a prefix. */
export function portMatch(prefix: string): string {
  const protocol = ['tcp', 'udp', 'sctp'].find((name) => name[0] === prefix[0])
  if (prefix.length === 1) return `meta l4proto ${protocol}`
  const [low, high] = ['0', 'f'].map((digit) =>
    Number.parseInt(prefix.slice(1).padEnd(4, digit), 16),
  )
  return `${protocol} dport ${low === high ? low : `${low}-${high}`}`
}

/** Returns the key of a subnet: its IP version, and the hexadecimal digits that all of its addresses share. */
export function sourceKey(subnet: string): string {
  const address = addressOf(subnet)
  const digits = isIpv6(subnet)
    ? `6${parseIpv6(address)?.toString(16).padStart(32, '0')}`
    : `4${parseIp(address)?.toString(16).padStart(8, '0')}`
  return digits.slice(0, 1 + (lengthOf(subnet) >> 2))
}

/** Returns the match for the keys of `sourceKey` that have a prefix. */
export function sourceMatch(prefix: string): string {
  const digits = prefix.slice(1)
  if (digits === '') return `meta nfproto ipv${prefix}`
  const address =
    prefix[0] === '4'
      ? formatIp(Number.parseInt(digits.padEnd(8, '0'), 16))
      : digits.padEnd(32, '0').replace(/(.{4})(?=.)/g, '$1:')
  return sourceIn(subnetOf(`${address}/${4 * digits.length}`))
}

/** Returns the match for a source subnet. */
export function sourceIn(subnet: string): string {
  return `${isIpv6(subnet) ? 'ip6' : 'ip'} saddr ${anyOf([subnet])}`
}

/** Returns a value or an anonymous set, as nft lists it. Every nft can read anonymous sets without data. */
export function anyOf(values: readonly string[]): string {
  const text = values.map((value) => value.replace(/(\.\d+)\/32$|\/128$/, '$1')).join(', ')
  return values.length === 1 ? text : `{ ${text} }`
}

/** The name prefix of the bridges that Docker creates for user-defined networks. */
export const dockerBridgePrefix = 'br-'

/** Returns `anyOf` for the names of interfaces. */
export function setOf(names: readonly string[]): string {
  return anyOf(names.map((name) => `"${name}"`))
}

/** Also matches a bridge that Docker has just created, which is not in `closed` until the next check. */
export function newBridges(match: 'iifname' | 'oifname', lookalikes: readonly string[]): string {
  const exception = lookalikes.length === 0 ? '' : ` ${match} != ${setOf(lookalikes)}`
  return `${match} "${dockerBridgePrefix}*"${exception}`
}

/** Splits subnets into IPv4 and IPv6, and removes duplicate and nested subnets, which an nftables set rejects. */
export function byFamily(all: readonly string[]): readonly [readonly string[], readonly string[]] {
  const networks = new Set(all.map(subnetOf))
  // There may be thousands of subnets, but they have few distinct prefix lengths.
  const lengths = [...new Set(all.map(lengthOf))]
  const isInner = (cidr: string): boolean =>
    lengths.some(
      (length) => length < lengthOf(cidr) && networks.has(subnetOf(`${addressOf(cidr)}/${length}`)),
    )
  const outermost = [...networks].filter((cidr) => !isInner(cidr))
  return [outermost.filter((cidr) => !isIpv6(cidr)), outermost.filter(isIpv6)]
}

/** Returns a comment clause, without quotes in the text and within the 128 characters that nft allows. */
export function comment(text: string): string {
  return `comment "${text.replace(/[^\w .:-]/g, '').slice(0, 120)}"`
}

/** Action `ct` as text: `ct(commit,zone=5,mark=0x1/0xff,nat(src=10.0.0.1:1024-65535))`. */
import { formatIp, formatIpv6, parseIp, parseIpv6 } from './address.ts'
import type { CtAction, NatRange } from './ct.ts'
import { formatValue, parseNumber, type Scanner } from './text-value.ts'

/** Formats a `ct` action. Without arguments it is just `ct`. */
export function formatCt(action: CtAction): string {
  const { commit, needsSyn, zone, mark, owner, nat, pool, origin } = action
  const hex = (value: number) => formatValue('hex', BigInt(value))
  const parts = commit ? ['commit'] : []
  if (needsSyn) parts.push('needs_syn')
  if (zone !== 0) parts.push(`zone=${zone}`)
  if (mark !== undefined) parts.push(`mark=${hex(mark.value)}/${hex(mark.mask)}`)
  if (owner !== undefined) parts.push(`owner=${owner}`)
  if (nat !== undefined) parts.push(nat === 'known' ? 'nat' : `nat(${formatRange(nat)})`)
  if (pool !== undefined) parts.push(`${pool.isSticky ? 'sticky' : 'pool'}=${pool.id}/${pool.bits}`)
  if (origin !== undefined) parts.push(`origin=${origin}`)
  return parts.length === 0 ? 'ct' : `ct(${parts.join(',')})`
}

function formatRange({ side, firstAddress, lastAddress, firstPort, lastPort }: NatRange): string {
  const span = (first: string, last: string) => (first === last ? first : `${first}-${last}`)
  const text = (address: number | bigint) =>
    typeof address === 'number' ? formatIp(address) : `[${formatIpv6(address)}]`
  const ports = lastPort === 0 ? '' : `:${span(`${firstPort}`, `${lastPort}`)}`
  return `${side}=${span(text(firstAddress), text(lastAddress))}${ports}`
}

/** Parses the arguments after `ct`. A mark without a mask sets all bits. @throws TextError */
export function parseCt(scanner: Scanner): CtAction {
  let action: CtAction = { kind: 'ct', zone: 0, commit: false }
  if (!scanner.takes('(')) return action
  do action = { ...action, ...parsePart(scanner) }
  while (scanner.takes(','))
  scanner.expect(')')
  return action
}

function parsePart(scanner: Scanner): Partial<CtAction> {
  const { position } = scanner
  const number = () => {
    scanner.expect('=')
    return parseNumber(scanner, 'hex', 32)
  }
  const name = scanner.word()
  switch (name) {
    case 'origin':
      return { origin: number() }
    case 'pool':
    case 'sticky': {
      const id = number()
      scanner.expect('/')
      return { pool: { id, bits: parseNumber(scanner, 'hex', 5), isSticky: name === 'sticky' } }
    }
    case 'commit':
      return { commit: true }
    case 'needs_syn':
      return { needsSyn: true }
    case 'zone':
      return { zone: number() }
    case 'owner':
      return { owner: number() }
    case 'mark': {
      const value = number()
      const mask = scanner.takes('/') ? parseNumber(scanner, 'hex', 32) : 0xffff_ffff
      return { mark: { value, mask } }
    }
    case 'nat':
      return { nat: scanner.takes('(') ? parseRange(scanner) : 'known' }
    default:
      return scanner.fail('commit, zone=, mark=, owner= or nat', position)
  }
}

const rangeText = /^([\d.]+|\[[^\]]+\])(?:-([\d.]+|\[[^\]]+\]))?(?::(\d{1,5})(?:-(\d{1,5}))?)?$/

function parseRange(scanner: Scanner): NatRange {
  const side = scanner.takes('src=') ? 'src' : 'dst'
  if (side === 'dst') scanner.expect('dst=')
  const { position } = scanner
  const [, first = '', last = first, low = '0', high = low] = rangeText.exec(scanner.word()) ?? []
  const firstAddress = addressOf(first)
  const lastAddress = addressOf(last)
  const firstPort = Number(low)
  const lastPort = Number(high)
  const arePorts = firstPort <= lastPort && lastPort <= 0xffff && (firstPort > 0 || lastPort === 0)
  if (firstAddress === undefined || lastAddress === undefined || !arePorts)
    return scanner.fail('addresses and ports such as 10.0.0.1-10.0.0.9:1024-65535', position)
  const hasSamePrefix = BigInt(firstAddress) >> 32n === BigInt(lastAddress) >> 32n
  if (typeof firstAddress !== typeof lastAddress || firstAddress > lastAddress || !hasSamePrefix)
    return scanner.fail('the lower address first, both within one network of 32 bits', position)
  scanner.expect(')')
  return { side, firstAddress, lastAddress, firstPort, lastPort }
}

function addressOf(text: string): number | bigint | undefined {
  return text.startsWith('[') ? parseIpv6(text.slice(1, -1)) : parseIp(text)
}

/**
 * The entries of a container's ingress and egress lists:
 *
 *   PEER[:PORT[-PORT]][/PROTOCOL]
 *   DNS-NAME:PORT[-PORT]/tls
 *   PROJECT/NAME, followed by a port or a protocol
 *
 * A DNS name checks the TLS server name on TCP port 443, unless `/tcp` is written (name-check.ts).
 * Endpoints store each entry in its canonical text, which is also the text that diagnostics quote.
 */
import { blockOf, formatAddress, formatBlock, parseAddress, parseBlock } from '../cidr.ts'

/** The direction of a list, as seen from the container. */
export type Direction = 'ingress' | 'egress'

/** Both directions, in the order in which they are shown. */
export const directions: readonly Direction[] = ['ingress', 'egress']

/** The other end of the connections that an entry allows. */
export type Peer =
  | { readonly kind: 'any' | 'internet' | 'host' | 'local-containers' }
  /** `network` is undefined for the container's own network. With `project`, only its containers count. */
  | {
      readonly kind: 'container'
      readonly name: string
      readonly network: string | undefined
      readonly project?: string
    }
  | { readonly kind: 'cidr'; readonly cidr: string }
  /** `name` may start with `*.`, which matches any depth but not the domain itself. */
  | { readonly kind: 'dns'; readonly name: string }

/** A peer that names containers. */
export type ContainerPeer = Extract<Peer, { kind: 'container' }>

const protocols = ['tcp', 'udp', 'sctp', 'icmp'] as const

/** A parsed entry. */
export interface PolicyEntry {
  readonly peer: Peer
  /** Undefined for all protocols. */
  readonly protocol: (typeof protocols)[number] | undefined
  /** The server's ports, or undefined for all ports. */
  readonly ports: { readonly first: number; readonly last: number } | undefined
  /** Set by `/tls`. The peer is then a DNS name, and the protocol is TCP. */
  readonly isTls?: true
  /** Set by `/tcp`, if the entry would check the TLS server name without it. */
  readonly isUnchecked?: true
}

/** The port on which a DNS name checks the TLS server name by default. */
export const httpsPort = 443

/** Returns whether an entry is a DNS name that includes TCP port 443. */
export function isHttpsName({ peer, protocol = 'tcp', ports }: PolicyEntry): boolean {
  const { first = httpsPort, last = httpsPort } = ports ?? {}
  return peer.kind === 'dns' && protocol === 'tcp' && first <= httpsPort && httpsPort <= last
}

/** Returns an entry as `/tcp` makes it, so that it allows every server name. */
export function asUnchecked({ peer, ports }: PolicyEntry): PolicyEntry {
  const entry = { peer, protocol: 'tcp', ports } as const
  return isHttpsName(entry) ? { ...entry, isUnchecked: true } : entry
}

/** An entry that cannot be parsed. The message says what to write instead. */
export class EntryError extends Error {
  override readonly name = 'EntryError'
  readonly code = 'INVALID_ENTRY'
}

/** The ports of common URL schemes and service names, for suggestions. */
const knownPorts: ReadonlyMap<string, number> = new Map(
  Object.entries({
    http: 80,
    https: 443,
    ws: 80,
    wss: 443,
    ssh: 22,
    git: 9418,
    ftp: 21,
    smtp: 25,
    postgres: 5432,
    postgresql: 5432,
    mysql: 3306,
    redis: 6379,
    rediss: 6379,
    amqp: 5672,
    amqps: 5671,
    mongodb: 27_017,
    ldap: 389,
    ldaps: 636,
  }),
)

/** Names that a container resolves without DNS, so that no lookup would ever open them. */
const hostAliases: readonly string[] = [
  ...['host-gateway', 'host.docker.internal', 'gateway.docker.internal'],
  'host.containers.internal',
]

/** Explains why no entry reaches a server on the host's loopback address. `rest` is the port and the protocol. */
export function describeLoopback(rest: string): string {
  return (
    "a container cannot reach the host's loopback address; " +
    `let the server listen on another address of the host, and write host${rest}`
  )
}

const containerName = /^[0-9a-z_][0-9a-z_.-]{0,252}$/
/** Without a port or a protocol after the name, a misspelled protocol would pass for a service. */
const projectPrefix = /^\w[\w-]{0,252}\/(?!(tcp|udp|sctp|icmp|tls|\d+)[@:/])(?=\w[^:/]*[:/])/
const dnsLabel = /^[0-9a-z_]([0-9a-z_-]{0,61}[0-9a-z_])?$/

/** The start of a container reads each entry dozens of times, and a list can have thousands. */
const parsed: Record<Direction, Map<string, PolicyEntry>> = {
  ingress: new Map(),
  egress: new Map(),
}
const parsedMax = 8_192

/** Parses an entry. Case and a trailing dot are ignored. @throws EntryError */
export function parseEntry(typed: string, direction: Direction): PolicyEntry {
  const known = parsed[direction]
  let entry = known.get(typed)
  if (entry === undefined) {
    entry = readEntry(typed.toLowerCase(), direction)
    if (known.size >= parsedMax) known.clear()
    known.set(typed, entry)
  }
  return entry
}

function readEntry(text: string, direction: Direction): PolicyEntry {
  if (text.includes('://')) throw new EntryError(describeUrl(text))
  const [prefix = ''] = projectPrefix.exec(text) ?? []
  const [, unprefixed, suffix] = /^(.*)\/([a-z].*|)$/.exec(text.slice(prefix.length)) ?? []
  const address = unprefixed === undefined ? text : prefix + unprefixed
  const [peerText, portText] = splitPort(address)
  const protocol = protocols.find((protocol) => protocol === suffix)
  if (suffix === 'tls') return parseTlsEntry(peerText, portText, direction)
  if (suffix !== undefined && protocol === undefined)
    throw new EntryError(
      describeSuffix(prefix + address.slice(prefix.length).replace(/\/[a-z].*/, ''), suffix),
    )
  if (protocols.some((protocol) => protocol === peerText) && portText === undefined)
    throw new EntryError(`the peer is missing; to allow every peer, write any/${peerText}`)
  const rest = text.slice(address.length - (portText === undefined ? 0 : portText.length + 1))
  const peer = parsePeer(peerText, rest, direction)
  if (protocol === 'icmp' && portText !== undefined)
    throw new EntryError(`ICMP has no ports; write ${peerText}/icmp`)
  const ports = portText === undefined ? undefined : parsePorts(portText, formatPeer(peer, true))
  const entry = { peer, protocol: protocol ?? (ports && 'tcp'), ports }
  return protocol === 'tcp' ? asUnchecked(entry) : entry
}

function parseTlsEntry(
  peerText: string,
  portText: string | undefined,
  direction: Direction,
): PolicyEntry {
  const port = portText ?? '443'
  const isName = /[a-z].*\.|\..*[a-z]/.test(peerText) && !hostAliases.includes(peerText)
  const peer = parsePeer(peerText, `:${port}${isName ? '/tls' : ''}`, 'egress')
  const ports = parsePorts(port, formatPeer(peer, true), '/tls')
  const entry = { peer, protocol: 'tcp', ports } as const
  if (direction === 'egress' && peer.kind === 'dns' && portText !== undefined)
    return { ...entry, isTls: true }
  const unchecked = `to allow every server name, write ${formatEntry(entry)}`
  if (direction === 'ingress')
    throw new EntryError(`/tls checks only the servers in an egress list; ${unchecked}`)
  if (peer.kind !== 'dns')
    throw new EntryError(`/tls compares the server name with a DNS name; ${unchecked}`)
  throw new EntryError(`/tls needs a port; write ${formatEntry(entry)}`)
}

function describeSuffix(address: string, suffix: string): string {
  const rule = 'an entry has no path, and the protocol must be tcp, tls, udp, sctp or icmp'
  const withPort = splitPort(address)[1] === undefined ? `${address}:443` : address
  if (/^(tsl|ssl|https)$/.test(suffix))
    return `${rule}; write ${withPort}${withPort.endsWith(`:${httpsPort}`) ? '' : '/tls'}`
  if (projectPrefix.test(`${address}/${suffix}:`) && !/[:/]/.test(address + suffix))
    return `${rule}; the service of a project needs a port, as in ${address}/${suffix}:443`
  return /\w/.test(address) ? `${rule}; to allow the whole server, write ${withPort}` : rule
}

/** Returns the canonical text of an entry. */
export function formatEntry({ peer, protocol, ports, isTls, isUnchecked }: PolicyEntry): string {
  if (ports === undefined) return `${formatPeer(peer)}${protocol ? `/${protocol}` : ''}`
  const range = ports.first === ports.last ? ports.first : `${ports.first}-${ports.last}`
  const suffix = isTls ? '/tls' : protocol === 'tcp' && !isUnchecked ? '' : `/${protocol}`
  return `${formatPeer(peer, true)}:${range}${suffix}`
}

/** Returns the canonical text of a peer. An IPv6 peer needs brackets if a port follows. */
export function formatPeer(peer: Peer, hasPort = false): string {
  switch (peer.kind) {
    case 'container':
      return `${qualifiedNameOf(peer)}${peer.network === undefined ? '' : `@${peer.network}`}`
    case 'dns':
      return peer.name
    case 'cidr': {
      const isIpv6 = peer.cidr.includes(':')
      const text = peer.cidr.replace(isIpv6 ? /\/128$/ : /\/32$/, '')
      return isIpv6 && hasPort ? `[${text}]` : text
    }
    default:
      return peer.kind
  }
}

/** Returns the name of some containers, with their project if it is given. */
export function qualifiedNameOf({
  name,
  project,
}: Pick<ContainerPeer, 'name' | 'project'>): string {
  return project === undefined ? name : `${project}/${name}`
}

/** Returns the containers that a peer names. Docker answers an alias with dots itself, so a DNS name can be one. */
export function containerPeerOf(peer: Peer): ContainerPeer | undefined {
  if (peer.kind === 'container') return peer
  if (peer.kind !== 'dns' || peer.name.startsWith('*.')) return undefined
  return { kind: 'container', name: peer.name, network: undefined }
}

/** Returns whether a lower-case name without a trailing dot matches the name of a DNS entry. */
export function matchesName(pattern: string, name: string): boolean {
  if (!pattern.startsWith('*.')) return name === pattern
  return name.length >= pattern.length && name.endsWith(pattern.slice(1))
}

function describeUrl(text: string): string {
  const url = URL.canParse(text) ? new URL(text) : undefined
  const scheme = url?.protocol.slice(0, -1) ?? ''
  const port = url?.port || (knownPorts.get(scheme) ?? 'PORT')
  const host = url?.hostname.replace('%2a', '*') || 'NAME'
  const wider = (url?.pathname.length ?? 0) > 1 ? 'to allow the whole server, ' : ''
  return `an entry is a peer and a port, not a URL; ${wider}write ${host}:${port}${scheme === 'udp' ? '/udp' : ''}`
}

function splitPort(text: string): readonly [peer: string, port: string | undefined] {
  const parts = /^\[([^\]]*)\](\/\d+)?(?::(.*))?$/.exec(text)
  if (parts !== null) return [`${parts[1]}${parts[2] ?? ''}`, parts[3]]
  if (parseAddress(text) !== undefined || parseBlock(text) !== undefined) return [text, undefined]
  const at = text.lastIndexOf(':')
  return at < 0 ? [text, undefined] : [text.slice(0, at), text.slice(at + 1)]
}

function parsePorts(text: string, peer: string, suffix = ''): NonNullable<PolicyEntry['ports']> {
  const [, from, to = from] = /^(\d{1,5})(?:-(\d{1,5}))?$/.exec(text) ?? []
  const first = Number(from)
  const last = Number(to)
  if (first >= 1 && first <= last && last <= 65_535) return { first, last }
  if (last >= 1 && last < first && first <= 65_535)
    throw new EntryError(
      `a range starts with its lowest port; write ${peer}:${last}-${first}${suffix}`,
    )
  if (text === '')
    throw new EntryError(`the port must follow the colon directly, as in ${peer}:443${suffix}`)
  if (text === '*')
    throw new EntryError(`to allow all ports, write ${peer}${suffix && `:1-65535${suffix}`}`)
  const example = knownPorts.get(text) ?? 443
  throw new EntryError(`a port is a number from 1 to 65535, as in ${peer}:${example}${suffix}`)
}

/** `rest` is the port and protocol as typed, which suggestions repeat. */
function parsePeer(text: string, rest: string, direction: Direction): Peer {
  if (text === 'any' || text === 'internet' || text === 'host' || text === 'local-containers')
    return { kind: text }
  if (text === 'none') throw new EntryError('none takes no port; write none')
  if (text === '' || text === '*')
    throw new EntryError(`the peer is missing; to allow every peer, write any${rest}`)
  if (/^\d+(-\d+)?$/.test(text))
    throw new EntryError(
      "an entry is a peer and the server's own port; to allow every peer, write " +
        `any${rest.startsWith(':') ? '' : `:${text}`}${rest}`,
    )
  if (/^localhost\.?$/.test(text))
    throw new EntryError(
      direction === 'egress' ? describeLoopback(rest) : `for the Docker host, write host${rest}`,
    )
  if (hostAliases.includes(text.replace(/\.$/, '')))
    throw new EntryError(`for the Docker host, write host${rest}`)
  const project = projectPrefix.exec(text + rest)?.[0].slice(0, -1)
  if (project !== undefined && /^[^:/]+\/[^:/]+$/.test(text))
    return { ...parseContainerPeer(text.slice(project.length + 1)), project }
  if (/^[\d.*]+(\/.*)?$/.test(text) || /[:/]/.test(text)) return parseCidrPeer(text, rest)
  const isDns = !text.includes('@') && /[.*]/.test(text)
  return isDns ? parseDnsPeer(text, rest, direction) : parseContainerPeer(text)
}

function parseContainerPeer(text: string): ContainerPeer {
  const [name = '', network, ...others] = text.split('@')
  const names = network === undefined ? [name] : [name, network]
  if (others.length === 0 && names.every((name) => containerName.test(name)))
    return { kind: 'container', name, network }
  throw new EntryError(
    'a container is written as NAME or NAME@NETWORK, with letters, digits and _ . -',
  )
}

function parseCidrPeer(text: string, rest: string): Peer {
  const address = parseAddress(text)
  const block = address ? blockOf(address.bits, address.value, address.bits) : parseBlock(text)
  if (block === undefined) {
    const mapping = /^([^:]+):(\d+)$/.exec(text)
    throw new EntryError(
      mapping === null
        ? 'it is not a valid address or subnet; write it like 10.1.0.5:443, 10.1.0.0/24:443 or [fd00::/64]:443'
        : `an entry has one port, which is the server's own, as in ${mapping[1]}${rest}`,
    )
  }
  const peer = { kind: 'cidr', cidr: formatBlock(block) } as const
  if (block.value === block.first) return peer
  const single = { ...peer, cidr: `${formatAddress(block)}/${block.bits}` }
  const [subnet, one] = [peer, single].map((it) => `${formatPeer(it, rest[0] === ':')}${rest}`)
  throw new EntryError(`write ${subnet} for the subnet, or ${one} for the address`)
}

/** Returns an empty text for an invalid name. The console imports this file, so `node:url` is not available. */
function toPunycode(domain: string): string {
  const url = `http://${domain}`
  return !/[#?\\]/.test(domain) && URL.canParse(url) ? new URL(url).hostname : ''
}

function parseDnsPeer(typed: string, rest: string, direction: Direction): Peer {
  const text = typed.replace(/\.$/, '')
  const isWildcard = text.startsWith('*.')
  const domain = isWildcard ? text.slice(2) : text
  const ascii = /^[ -~]*$/.test(domain) ? domain : toPunycode(domain)
  const isValid = ascii.length <= 253 && ascii.split('.').every((label) => dnsLabel.test(label))
  if (direction === 'ingress')
    throw new EntryError(
      'DNS names are valid only in an egress list; write an address or subnet' +
        (isValid && !isWildcard ? `, or ${text}@NETWORK${rest} for a container` : ''),
    )
  if (isValid && (isWildcard || ascii.includes('.')))
    return { kind: 'dns', name: `${isWildcard ? '*.' : ''}${ascii}` }
  if (isValid) throw new EntryError(`a container name has no trailing dot; write ${text}${rest}`)
  const suffix = /^(?:.*\*[^.]*\.(?=[^.]+\.)|\*\.?|\.)([^*]+)$/.exec(text)?.[1]
  if (text.includes('*') || suffix !== undefined)
    throw new EntryError(
      'a wildcard is the whole first label of a DNS name; list the exact names, ' +
        `or allow every name in the domain with *.${suffix ?? 'example.com'}${rest}`,
    )
  throw new EntryError('a DNS name has labels of 1 to 63 letters, digits and - _ between its dots')
}

/** The oracle: what the reference manual says about an application. It shares no code with the product. */
import { BlockList } from 'node:net'
import { hostAddress } from '../engine.ts'
import { type Application, type Direction, networkOf, type Options } from './application.ts'

export interface Port {
  readonly number: number
  readonly protocol: 'tcp' | 'udp'
}

/** A service on one of its networks. */
export interface Side {
  readonly service: string
  readonly network: string
}

/** The other end of a connection. */
export interface Peer {
  readonly address: string
  /** The names of a container on the same network. Other peers have none. */
  readonly names?: readonly string[] | undefined
  /** The DNS name by which the client has found the address. */
  readonly domain?: string | undefined
}

interface Entry {
  readonly peer: string
  readonly kind: 'any' | 'host' | 'internet' | 'subnet' | 'domain' | 'container'
  readonly isPlainAny: boolean
  readonly hasPort: (port: Port) => boolean
  readonly hasAddress: (address: string) => boolean
}

const grammar = /^(?:\[(.+)\]|([^:/]+(?:\/\d+)?))(?::(\d+)(?:-(\d+))?)?(?:\/([a-z]+))?$/
const familyOf = (address: string) => (address.includes(':') ? 'ipv6' : 'ipv4')
const parsed = new Map<string, Entry>()

function kindOf(peer: string): Entry['kind'] {
  if (peer === 'any' || peer === 'host' || peer === 'internet') return peer
  if (/^[\d./]+$|:/.test(peer)) return 'subnet'
  return peer.includes('.') ? 'domain' : 'container'
}

function parse(text: string): Entry {
  const known = parsed.get(text)
  if (known !== undefined) return known
  const [, six, other = '', first, last = first, given] = grammar.exec(text.toLowerCase()) ?? []
  const peer = six ?? other.replace(/\.$|@.*/, '')
  const protocol = given ?? (first && 'tcp')
  const subnet = new BlockList()
  const [base = '', length = 32] = peer.split('/')
  if (kindOf(peer) === 'subnet') subnet.addSubnet(base, Number(length), familyOf(base))
  const entry: Entry = {
    peer,
    kind: kindOf(peer),
    isPlainAny: text === 'any',
    hasPort: (port) =>
      (protocol ?? port.protocol) === port.protocol &&
      (first === undefined || (port.number >= Number(first) && port.number <= Number(last))),
    hasAddress: (address) => subnet.check(address, familyOf(address)),
  }
  parsed.set(text, entry)
  return entry
}

function hasDomain({ kind, peer }: Entry, domain: string | undefined): boolean {
  if (kind !== 'domain' || domain === undefined) return false
  return peer.startsWith('*.') ? domain.endsWith(peer.slice(1)) : domain === peer
}

function hasPeer(entry: Entry, { address, names, domain }: Peer): boolean {
  switch (entry.kind) {
    case 'any':
      return true
    case 'host':
      return address === hostAddress
    case 'internet':
      // These are the lab's only public addresses.
      return address.startsWith('44.')
    case 'subnet':
      return entry.hasAddress(address)
    case 'domain':
      return hasDomain(entry, domain)
    case 'container':
      return names?.includes(entry.peer) ?? false
  }
}

/** Returns the options of a service on each of its networks, with its labels and the defaults of the network. */
function attachmentsOf({ services, networks, storedLists }: Application, service: string) {
  const expand = (list: readonly string[] | undefined) =>
    list?.flatMap((word) => (word.startsWith('@') ? (storedLists?.[word.slice(1)] ?? []) : word))
  const { networks: own = {}, labels } = services.find(({ name }) => name === service) ?? {}
  return networks
    .filter(({ name }) => name in own)
    .map((network) => ({
      ...network,
      ingress: expand(own[network.name]?.ingress ?? labels?.ingress ?? network.ingress),
      egress: expand(own[network.name]?.egress ?? labels?.egress ?? network.egress),
      isObserved: own[network.name]?.isObserved || labels?.isObserved || network.isObserved,
    }))
}

function isCarried(
  { kind, peer, isPlainAny }: Entry,
  from: { name: string; isInternal?: boolean },
) {
  if (kind === 'domain' || kind === 'internet') return true
  if (from.isInternal || isPlainAny || kind === 'container') return false
  return kind !== 'subnet' || networkOf(peer) !== from.name
}

/** Returns the entries that decide about a container on the same network, or about any other peer. */
function entriesOf(
  application: Application,
  { service, network }: Side,
  direction: Direction,
  isExternal: boolean,
): readonly Entry[] {
  const all = attachmentsOf(application, service)
  const here = all.find(({ name }) => name === network)
  if (here === undefined || (isExternal && here.isInternal)) return []
  const list = here.isObserved ? undefined : here[direction]
  const carried = all
    .filter((other) => isExternal && other !== here)
    .flatMap((other) =>
      (other[direction] ?? []).map(parse).filter((entry) => isCarried(entry, other)),
    )
  return [...(list ?? ['any']).map(parse), ...carried]
}

/** Returns whether one side lets a connection pass. */
export function passes(
  application: Application,
  side: Side,
  direction: Direction,
  peer: Peer,
  port: Port,
): boolean {
  return entriesOf(application, side, direction, peer.names === undefined).some(
    (entry) => entry.hasPort(port) && hasPeer(entry, peer),
  )
}

/** Returns whether a service may look up an external name, if this side has its default route. */
export function resolves(application: Application, side: Side, domain: string): boolean {
  return entriesOf(application, side, 'egress', true).some(
    (entry) => entry.kind === 'any' || entry.kind === 'internet' || hasDomain(entry, domain),
  )
}

/** Returns whether a DNS entry allows a service to connect to a name, by default on any port. */
export function allowsByName(
  application: Application,
  side: Side,
  domain: string,
  port?: Port,
): boolean {
  return entriesOf(application, side, 'egress', true).some(
    (entry) => hasDomain(entry, domain) && (port === undefined || entry.hasPort(port)),
  )
}

/** Returns whether a network without an egress list lets a service bypass its list on another network. */
export function isPartial(application: Application, service: string): boolean {
  const all = attachmentsOf(application, service)
  return (
    all.some(({ egress, isObserved }) => egress && !egress.includes('any') && !isObserved) &&
    all.some(({ egress, isInternal }) => egress === undefined && !isInternal)
  )
}

/** Returns whether an entry can match at all. `names` are those of the other containers on the network. */
export function canMatch(
  application: Application,
  { service, network }: Side,
  text: string,
  names: readonly string[],
): boolean {
  const entry = parse(text)
  const all = attachmentsOf(application, service)
  const here = all.find(({ name }) => name === network)
  if (here === undefined) return false
  if (entry.kind === 'container') return names.includes(entry.peer)
  if (entry.kind === 'subnet' && entry.peer.includes(':')) return here.isDualStack === true
  if (entry.kind === 'any' || networkOf(entry.peer) === network) return true
  return (
    !here.isInternal || (isCarried(entry, here) && all.some((settings) => !settings.isInternal))
  )
}

/** Returns the application with all of its lists enforced. */
export function enforced(application: Application): Application {
  const enforce = <T extends Options>(options: T): T => ({ ...options, isObserved: false })
  const services = application.services.map((service) => ({
    ...service,
    labels: service.labels && enforce(service.labels),
    networks: Object.fromEntries(
      Object.entries(service.networks).map(([name, options]) => [name, enforce(options)]),
    ),
  }))
  return { ...application, services, networks: application.networks.map(enforce) }
}

/** Returns whether a list has the entry `host`, and an address is in the same /24 as the host's. */
export function isNearHostEntry(application: Application, side: Side, address: string): boolean {
  const hasHost = (direction: Direction) =>
    entriesOf(application, side, direction, true).some(({ kind }) => kind === 'host')
  const isNear = address.startsWith(hostAddress.replace(/\d+$/, ''))
  return isNear && (hasHost('ingress') || hasHost('egress'))
}

/** The oracle: what the reference manual says about an application. It shares no code with the product. */
import { BlockList } from 'node:net'
import { hostAddress } from '../engine.ts'
import {
  type Application,
  type Direction,
  networkKeyOf,
  networkOf,
  type Options,
} from './application.ts'

export interface Port {
  readonly number: number
  readonly protocol: 'tcp' | 'udp'
}

/** A service on one of its networks. */
export interface Side {
  readonly service: string
  readonly network: string
  /** Whether the container has run since before the upgrade. Only its own lists restrict it then. */
  readonly isExempt?: boolean
}

/** The other end of a connection. */
export interface Peer {
  readonly address: string
  /** The names of a container on the same network. Other peers have none. */
  readonly names?: readonly string[] | undefined
  /** The DNS name by which the client has found the address. */
  readonly domain?: string | undefined
  /** The name of the address even without a lookup, because the proxy resolves exact names by itself. */
  readonly unaskedDomain?: string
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

const directions = ['ingress', 'egress'] as const
const serviceOf = ({ services }: Application, service: string) =>
  services.find(({ name }) => name === service)

/** A stored list always counts, because its entries can change. */
const restricts = (list: readonly string[] | undefined) =>
  list !== undefined && !list.includes('any')

/**
 * Returns the options of a service on each of its MidoNet networks, with its labels and the defaults of the network.
 * `asked` has the directions in which the service asks for that list.
 */
function attachmentsOf(application: Application, service: string) {
  const { networks, storedLists } = application
  const expand = (list: readonly string[] | undefined) =>
    list?.flatMap((word) => (word.startsWith('@') ? (storedLists?.[word.slice(1)] ?? []) : word))
  const { networks: own = {}, labels, createdOn } = serviceOf(application, service) ?? {}
  return networks
    .filter(({ name }) => name in own)
    .map((network) => {
      // The label `unfiltered` leaves a network only its options and its defaults.
      const here = isUnfiltered(application, { service, network: network.name }) ? {} : labels
      const given = (direction: Direction) => own[network.name]?.[direction] ?? here?.[direction]
      const isObserved = own[network.name]?.isObserved || labels?.isObserved || network.isObserved
      // The default of another project's network applies on that network alone.
      const defaults: Options = (createdOn ?? network.name) === network.name ? network : {}
      return {
        ...network,
        ingress: expand(given('ingress') ?? network.ingress),
        egress: expand(given('egress') ?? network.egress),
        isObserved,
        asked: directions.filter(
          (direction) => !isObserved && restricts(given(direction) ?? defaults[direction]),
        ),
      }
    })
}

/** Returns whether a service asks for a list, by default in any direction. */
export function asksForList(
  application: Application,
  service: string,
  among: readonly Direction[] = directions,
): boolean {
  const all = attachmentsOf(application, service)
  const { labels = {} } = serviceOf(application, service) ?? {}
  const isObserved = all.length > 0 ? all.every((one) => one.isObserved) : labels.isObserved
  return (
    all.some(({ asked }) => among.some((direction) => asked.includes(direction))) ||
    (!isObserved && among.some((direction) => restricts(labels[direction])))
  )
}

function isUnfiltered(application: Application, { service, network }: Side): boolean {
  return serviceOf(application, service)?.unfiltered?.map(networkKeyOf).includes(network) ?? false
}

/** Returns the bridge networks on which a service passes nothing. */
export function closedNetworksOf(application: Application, service: string): readonly string[] {
  if (!asksForList(application, service)) return []
  const { bridges = [] } = serviceOf(application, service) ?? {}
  return bridges.filter((network) => !isUnfiltered(application, { service, network }))
}

/** Returns whether the start of a service must fail. Docker asks the driver only about its own networks. */
export function isRefused(application: Application, service: string): boolean {
  const isMisspelled = serviceOf(application, service)?.misspelling !== undefined
  return (
    attachmentsOf(application, service).length > 0 &&
    (isMisspelled || closedNetworksOf(application, service).length > 0)
  )
}

/** Returns the application with the label `unfiltered` for each network that would be closed. */
export function withoutClosures(application: Application): Application {
  const services = application.services.map((service) => {
    const closed = closedNetworksOf(application, service.name)
    return { ...service, unfiltered: [...(service.unfiltered ?? []), ...closed] }
  })
  return { ...application, services }
}

/** Returns the entries of a service on a MidoNet network without a list, if it asks for lists on its other networks. */
function inheritedBy(application: Application, side: Side, direction: Direction) {
  const lists = attachmentsOf(application, side.service)
    .filter(({ asked }) => asked.includes(direction))
    .map((other) => other[direction] ?? [])
  if (lists.length === 0 || side.isExempt || isUnfiltered(application, side)) return undefined
  // `NAME@NETWORK` names an address on the network of the original list.
  return lists.flat().filter((text) => !text.includes('@'))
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
  side: Side,
  direction: Direction,
  isExternal: boolean,
): readonly Entry[] {
  const { service, network } = side
  if (serviceOf(application, service)?.bridges?.includes(network)) {
    const isClosed = !side.isExempt && closedNetworksOf(application, service).includes(network)
    return isClosed ? [] : [parse('any')]
  }
  const all = attachmentsOf(application, service)
  const here = all.find(({ name }) => name === network)
  if (here === undefined || (isExternal && here.isInternal)) return []
  const list = here.isObserved
    ? undefined
    : (here[direction] ?? inheritedBy(application, side, direction))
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
  const entries = entriesOf(application, side, direction, peer.names === undefined)
  // The proxy's own lookup of an exact name counts for each entry that has the name, also for a wildcard.
  const isPrefetched = entries.some((entry) => entry.peer === peer.unaskedDomain)
  const asked = isPrefetched ? { ...peer, domain: peer.unaskedDomain } : peer
  return entries.some((entry) => entry.hasPort(port) && hasPeer(entry, asked))
}

/** Returns whether a service may look up an external name, if this side has its default route. */
export function resolves(application: Application, side: Side, domain: string): boolean {
  // Docker 28 sends the queries from the host, so a closed interface stops them only together with an egress list.
  if (
    closedNetworksOf(application, side.service).includes(side.network) &&
    !asksForList(application, side.service, ['egress'])
  )
    return true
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

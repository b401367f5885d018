/** The recorded denials that the lists would repeat, and the entries that would end them. */

import type { Flow, FlowContainer } from '../../api/inspect-view.ts'
import type { Denial } from '../../api/plan.ts'
import { findOtherServer } from '../../policy/decision.ts'
import { compare } from '../../text/order.ts'
import { addressOf, hostCidr, isWithin } from '../../topology/cidr.ts'
import { isOfSwarm } from '../../topology/generated.ts'
import { groupBy } from '../../topology/group-by.ts'
import type { Endpoint, Network } from '../../topology/model.ts'
import { namedVipsOn } from '../../topology/named-vip.ts'
import {
  type Direction,
  formatEntry,
  type PolicyEntry,
  parseEntry,
} from '../../topology/policy/entry.ts'
import { dnsProxyAddress, dnsProxyAddress6, dockerResolver } from '../../topology/policy/list.ts'
import { isPublic } from '../../topology/policy/ranges.ts'
import { endpointOfMember } from '../../topology/pool-member.ts'
import { referrers } from '../../topology/referrers.ts'
import { vipsAt } from '../../trace/packet.ts'
import { entriesOf, isListable, isListableName } from '../entries.ts'
import type { Neighbor } from '../neighbor-spelling.ts'
import { limits as observationLimits } from '../observation/observation.ts'
import {
  allows,
  findWidening,
  locate,
  lookupNeed,
  type Need,
  neighborOf,
  type Other,
  parseAll,
} from './need.ts'
import { type Attachment, keyOf, type Service, type ServiceSources, Services } from './services.ts'

/** A line of the history. */
export type Line = Flow & { readonly first?: string | undefined }

/** The part of a denial for which one list is responsible. */
export interface Lack {
  readonly line: Line
  readonly owner: Service
  readonly direction: Direction
  /** The network of that list, if it is known. */
  readonly attachment: Attachment | undefined
  /** The service at the other end. */
  readonly other: Other | undefined
  /** The entries to offer. An address can have several names. */
  readonly needs: readonly Need[]
  readonly obstacle?: Obstacle | undefined
}

/** A reason for which no entry is offered. */
export type Obstacle = 'other-dns-server' | 'internal-address' | 'unlisted-name'

/** The note for the one obstacle that the user can remove. */
export const otherServerNote = {
  code: 'other-dns-server',
  message: `It uses another DNS server, whose answers allow nothing. Point it at ${dockerResolver}.`,
} as const

const protocols = ['tcp', 'udp', 'sctp', 'icmp'] as const
const proxyAddresses: readonly string[] = [dnsProxyAddress, dnsProxyAddress6]

/**
 * Returns a test of whether the current lists would repeat the denial in a line of the history, be it a connection or
 * a lookup. A denial that no list has caused, or whose lists are unknown, always applies. Create a test for each
 * listing, because it reads each service only once.
 */
export function denialTest(sources: ServiceSources): (line: Line) => boolean {
  let services: Services | undefined
  return (line) => {
    if (line.verdict === 'passed') return false
    if (line.deniedBy === undefined) return true
    services ??= new Services(sources)
    const known = services
    return line.deniedBy.some((direction) => findLack(known, line, direction) !== 'allowed')
  }
}

/** Returns false if a line has only the containers of other projects, so that its lists need not be read. */
export function mayConcern(
  { fromContainer, toContainer, deniedBy }: Line,
  project: string,
): boolean {
  const isHidden = toContainer === undefined && deniedBy?.includes('ingress') === true
  const ends = [fromContainer, toContainer].filter((end) => end !== undefined)
  return isHidden || ends.length === 0 || ends.some((end) => (end.project ?? '') === project)
}

/** Returns what the lists still lack for some lines. */
export function findLacks(services: Services, lines: readonly Line[]): readonly Lack[] {
  return lines.flatMap((line) =>
    (line.verdict === 'passed' ? [] : (line.deniedBy ?? [])).flatMap((direction) => {
      const lack = findLack(services, line, direction)
      return typeof lack === 'string' ? [] : lack
    }),
  )
}

function findLack(
  services: Services,
  line: Line,
  direction: Direction,
): Lack | 'allowed' | 'unknown' {
  const client = () => endOf(services, line.from, line.src, line.fromContainer)
  // A container chooses the name of a lookup, which must not pass for that of a service.
  const server = () =>
    line.protocol === 'dns' ? undefined : endOf(services, line.to, line.dst, line.toContainer)
  const own = direction === 'egress' ? client() : (server() ?? findHidden(services, line))
  if (own === undefined) return 'unknown'
  const { service: owner, attachment } = own
  const policy = (attachment?.lists ?? owner.lists)?.policy
  const list = policy?.[direction]
  if (policy && (list === undefined || (policy.observes === true && line.verdict === 'refused')))
    return 'allowed'
  const other = direction === 'egress' ? server() : client()
  const lack = { line, owner, direction, attachment, other, needs: [] }
  const needs = line.protocol === 'dns' ? lookupNeeds(lack) : connectionNeeds(services, lack)
  const entries = parseAll(list ?? [], direction)
  if (list?.includes('any') || needs.some((need) => allows(services, entries, need)))
    return 'allowed'
  // The entry of the name allows the address again after the next lookup.
  if (line.isExpired === true) return lack
  const obstacle = needs.map((need) => findObstacle(services, entries, need)).find(Boolean)
  return obstacle === undefined ? { ...lack, needs } : { ...lack, obstacle }
}

/** Returns the reason for which an entry must not be offered for a list, if there is one. */
export function findObstacle(
  services: Services,
  listed: readonly PolicyEntry[],
  { owner, direction, entry, isLookup }: Need,
): Obstacle | undefined {
  const { peer, protocol = '', ports } = entry
  if (peer.kind === 'dns')
    return isLookup && !isListableName(peer.name) ? 'unlisted-name' : undefined
  if (peer.kind !== 'cidr') return undefined
  const address = addressOf(peer.cidr)
  if (mayBeOfContainer(services, address) || proxyAddresses.includes(address))
    return 'internal-address'
  const isOfOtherServer =
    direction === 'egress' &&
    locate(services, owner, address) === 'remote' &&
    findOtherServer(listed, protocol, ports?.first ?? 0) !== undefined
  return isOfOtherServer ? 'other-dns-server' : undefined
}

function endOf(
  services: Services,
  name: string,
  address: string,
  recorded: FlowContainer | undefined,
): Other | undefined {
  const { store, names } = services.sources
  const { project = '', service: serviceName = name } = recorded ?? {}
  const isKnown = recorded !== undefined && services.has(project, serviceName)
  // The lines that version 0.3.0 has stored have only the name, and a peer that is not a container has its address.
  const byName = isKnown || name === address ? undefined : services.ofContainer(name)
  const service = byName ?? (recorded && services.get(project, serviceName))
  if (service === undefined) return undefined
  const attachment = service.attachments.find(({ network }) => hasAddress(network, address))
  if (attachment !== undefined || recorded === undefined)
    return { service, container: name, attachment }
  const networkName = recorded.network
  const network = store
    .list('network')
    .find((one) => names.get(one.id) === networkName && hasAddress(one, address))
  const former = network && { network, networkName, names: [], lists: undefined }
  return { service, container: name, attachment: former }
}

/** Finds the server behind a published port or a service's VIP, which a denied request has not reached. */
function findHidden(services: Services, line: Line): Other | undefined {
  const { store, hostId } = services.sources
  const { dst, port, protocol, ingressEntry } = line
  const vip = findVip(services, dst)
  const host = endOf(services, line.from, line.src, line.fromContainer)?.service.host ?? hostId
  const isServer = ({ publications, host: own }: Endpoint) =>
    own === host &&
    publications.some(
      (one) => one.hostPort === port && one.protocol === protocol && isAt(one.hostAddress, dst),
    )
  const endpoint = vip
    ? referrers(store, 'poolMember', 'balancerPool', vip.pool)
        .map((member) => endpointOfMember(store, member))
        .find(Boolean)
    : ingressEntry && store.list('endpoint').find(isServer)
  const service = endpoint && services.ofEndpoint(endpoint.id)
  return service ? { service } : undefined
}

function isAt(bound: string, address: string): boolean {
  return ['', '0.0.0.0', '::', address].includes(bound)
}

function hasAddress({ subnets, subnets6 }: Network, address: string): boolean {
  return [...subnets, ...subnets6].some(({ subnet }) => isWithin(address, subnet))
}

/** The next container may get any address of a virtual network, except that of a load balancer. */
function mayBeOfContainer({ sources: { store } }: Services, address: string): boolean {
  if (vipsAt(store.list('vip'), address).length > 0) return false
  return store.list('network').some((network) => hasAddress(network, address))
}

function lookupNeeds({ line, owner }: Lack): readonly Need[] {
  return (line.dnsNames ?? []).slice(0, 1).map((name) => lookupNeed(owner, name))
}

function connectionNeeds(services: Services, lack: Lack): readonly Need[] {
  const { line, owner, direction } = lack
  const { port, causeCode, ingressEntry } = line
  const isEgress = direction === 'egress'
  if (!isEgress && ingressEntry !== undefined && isListable(ingressEntry, direction))
    return [{ owner, direction, entry: parseEntry(ingressEntry, direction) }]
  const protocol = protocols.find((known) => line.protocol.startsWith(known))
  if (protocol === undefined || (protocol !== 'icmp' && port === 0)) return []
  const [name, address] = isEgress ? [line.to, line.dst] : [line.from, line.src]
  if (address === '' && name !== 'internet') return []
  const isHost = address !== '' && locate(services, owner, address) === 'host'
  // A name does not match the address of a published port.
  const other = isHost || ingressEntry !== undefined ? undefined : lack.other
  const neighbor = other ? neighborOf(services, owner, other) : nameVip(services, owner, address)
  if (other !== undefined && neighbor === undefined) return []
  const isByName = causeCode === 'server-name'
  const entries = entriesOf({
    direction,
    protocol,
    ports: protocol === 'icmp' ? undefined : { first: port, last: port },
    address,
    keyword: address === '' ? 'internet' : isHost || name === 'host' ? 'host' : undefined,
    neighbor,
    dnsNames: isEgress ? line.dnsNames : [],
    serverName: line.serverName ?? (isByName && line.connections !== undefined ? '' : undefined),
  })
  const mayPassCheck = !isByName && line.serverName === undefined
  const need = { owner, direction, address: address || undefined, other, mayPassCheck }
  return entries.map((entry) => ({ ...need, entry }))
}

/** The hosts have their own objects for a network, so those of `owner` come first. */
function findVip({ sources: { store } }: Services, address: string, owner?: Service) {
  if (vipsAt(store.list('vip'), address).length === 0) return undefined
  const own = owner?.attachments.map(({ network }) => network) ?? []
  for (const network of [...own, ...store.list('network')]) {
    const vip = namedVipsOn(store, network).find((one) => one.address === address)
    if (vip !== undefined) return { ...vip, network }
  }
  return undefined
}

/** Names the VIP of a service. See neighbor.ts. */
function nameVip(services: Services, owner: Service, address: string): Neighbor | undefined {
  const { names, selector } = services.sources
  const vip = findVip(services, address, owner)
  if (vip === undefined) return undefined
  const { name, project, network } = vip
  const place = {
    network: names.get(network.id) ?? '',
    needsNetwork: owner.attachments.every((own) => own.network.bridge !== network.bridge),
  }
  if (isOfSwarm(vip.pool)) return { ...place, name: vip.names[0] ?? name }
  if (project === undefined)
    return {
      ...place,
      name,
      needsNetwork: place.needsNetwork || services.hides(owner.project, name),
    }
  const isOwn = project === owner.project && selector.isNetworkOf(project, network.id)
  return { ...place, name, ...(!isOwn && { project }) }
}

/** An entry that a list lacks, with all lines that need it. */
export interface Offer {
  readonly need: Need
  readonly denial: Denial
  readonly lacks: readonly Lack[]
}

/** Combines the lacks by entry, in the order of the services. */
export function offersOf(services: Services, lacks: readonly Lack[]): readonly Offer[] {
  return [...groupByEntry(lacks)]
    .sort(([a], [b]) => compare(a, b))
    .flatMap(([, same]) =>
      same.slice(0, 1).map(({ need }) => {
        const ofNeed = same.map(({ lack }) => lack)
        return { need, lacks: ofNeed, denial: denialOf(services, need, ofNeed) }
      }),
    )
}

/** Returns the number of a project's offers. */
export function countOffers(lacks: readonly Lack[]): number {
  return groupByEntry(withoutMirrors(lacks)).size
}

function groupByEntry(lacks: readonly Lack[]) {
  const all = lacks.flatMap((lack) => lack.needs.map((need) => ({ lack, need })))
  const listOf = ({ owner, direction }: Need) => `${keyOf(owner)} ${direction}`
  const nameOf = (need: Need) =>
    need.entry.peer.kind === 'dns' ? `${listOf(need)} ${need.entry.peer.name}` : ''
  // The entry of a connection also allows its lookup.
  const connected = new Set(all.flatMap(({ need }) => (need.isLookup ? [] : nameOf(need))))
  const needed = withMergedClients(
    all.filter(({ need }) => !need.isLookup || !connected.has(nameOf(need))),
  )
  return groupBy(needed, ({ need }) => `${listOf(need)} ${formatEntry(need.entry)}`)
}

/** Lists the offers of one project. */
export function projectOffers(services: Services, lacks: readonly Lack[]): readonly Offer[] {
  return offersOf(services, withoutMirrors(lacks))
}

/** The allowance of a client also adds the entry of its server. */
function withoutMirrors(lacks: readonly Lack[]): readonly Lack[] {
  const mirrored = new Set(
    lacks.flatMap(({ line, direction, needs }) =>
      direction === 'egress' && needs.some(({ other }) => other) ? [line] : [],
    ),
  )
  return lacks.filter(({ line, direction }) => direction === 'egress' || !mirrored.has(line))
}

/** A public server has too many clients to list, as in an observation. */
function withMergedClients<Item extends { readonly need: Need }>(items: readonly Item[]): Item[] {
  const merged = ({ entry }: Need): PolicyEntry => ({ ...entry, peer: { kind: 'internet' } })
  const groups = groupBy(items, ({ need }) => {
    const { owner, direction, entry, address = '' } = need
    const isClient = direction === 'ingress' && entry.peer.kind === 'cidr'
    return isClient && isPublic(hostCidr(address))
      ? `${keyOf(owner)} ${formatEntry(merged(need))}`
      : ''
  })
  return [...groups].flatMap(([key, same]) =>
    key === '' || new Set(same.map(({ need }) => need.address)).size <= observationLimits.clients
      ? same
      : same.map((item) => ({
          ...item,
          need: { ...item.need, entry: merged(item.need), address: undefined },
        })),
  )
}

/** Returns the entry to offer for a need. */
export function wordingOf(
  services: Services,
  need: Need,
): Pick<Denial, 'entry' | 'lacksPort' | 'warning'> {
  const { owner, direction, entry, isLookup } = need
  // No connection follows a denied lookup. The name of an SRV record has no server.
  if (isLookup === true && entry.peer.kind === 'dns' && !entry.peer.name.startsWith('_'))
    return { entry: entry.peer.name, lacksPort: true }
  const listed = parseAll(owner.lists?.policy[direction] ?? [], direction)
  const warning = findWidening(services, listed, need)
  return { entry: formatEntry(entry), ...(warning !== undefined && { warning }) }
}

function denialOf(services: Services, need: Need, lacks: readonly Lack[]): Denial {
  const { owner, direction, isLookup } = need
  const lines = lacks.map(({ line }) => line)
  return {
    service: owner.name,
    direction,
    ...wordingOf(services, need),
    count: lines.reduce((sum, { packets }) => sum + packets, 0),
    unit: isLookup ? 'lookups' : 'packets',
    first: lines.map(({ first, last }) => first ?? last).reduce((a, b) => (a < b ? a : b)),
    last: lines.map(({ last }) => last).reduce((a, b) => (a > b ? a : b)),
  }
}

/** The traffic for which a list needs an entry, and the test of whether a list allows it already. */
import { addressOf, blockCovers, hostCidr, requireBlock } from '../../topology/cidr.ts'
import {
  type ContainerPeer,
  containerPeerOf,
  type Direction,
  formatEntry,
  matchesName,
  type Peer,
  type PolicyEntry,
  parseEntry,
} from '../../topology/policy/entry.ts'
import { checkedPortsOf, checksPort, currentMeaning } from '../../topology/policy/name-check.ts'
import {
  hostCidrsOf,
  type Locality,
  localityOf,
  mayOpen,
  patternsFor,
  resolvesAnyName,
} from '../../topology/policy/names.ts'
import { isPublic } from '../../topology/policy/ranges.ts'
import { cachedByIdentity } from '../../values/cache.ts'
import { canNameProjects } from '../neighbor.ts'
import type { Neighbor } from '../neighbor-spelling.ts'
import type { Attachment, Service, Services } from './services.ts'

/** A service at the other end of a connection. */
export interface Other {
  readonly service: Service
  /** The container and its network, if the connection is known. */
  readonly container?: string | undefined
  readonly attachment?: Attachment | undefined
}

/** Traffic of a service in one direction. */
export interface Need {
  readonly owner: Service
  readonly direction: Direction
  /** The narrowest entry that allows it. */
  readonly entry: PolicyEntry
  /** The address of the other end. Without it, a DNS name is taken to be public. */
  readonly address?: string | undefined
  readonly other?: Other | undefined
  /** Set if only the lookup of the entry's name is needed. */
  readonly isLookup?: boolean | undefined
  /** Set if the connection has ended before its TLS server name, so that nothing shows that a check would fail. */
  readonly mayPassCheck?: boolean | undefined
}

const parsed = {
  ingress: cachedByIdentity((list: readonly string[]) =>
    list.map((text) => parseEntry(text, 'ingress')),
  ),
  egress: cachedByIdentity((list: readonly string[]) =>
    list.map((text) => parseEntry(text, 'egress')),
  ),
}

/** Returns the entries of an expanded list. */
export function parseAll(list: readonly string[], direction: Direction): readonly PolicyEntry[] {
  return parsed[direction](list)
}

/** Returns the need for the lookup of a name. */
export function lookupNeed(owner: Service, name: string): Need {
  const entry = { peer: { kind: 'dns', name }, protocol: 'icmp', ports: undefined } as const
  return { owner, direction: 'egress', entry, isLookup: true }
}

/** Returns whether some entries allow the traffic. */
export function allows(services: Services, entries: readonly PolicyEntry[], need: Need): boolean {
  const { peer } = need.entry
  if (need.isLookup === true && peer.kind === 'dns')
    return (
      resolvesAnyName(entries) ||
      patternsFor(entries, peer.name).length > 0 ||
      entries.some((listed) => listed.peer.kind === 'container' && listed.peer.name === peer.name)
    )
  return entries.some(
    (listed) =>
      hasService(listed, need.entry) && hasPeer(services, listed, need) && passes(listed, need),
  )
}

/** Returns whether an entry has the protocol and all ports of another. */
export function hasService(wide: PolicyEntry, { protocol, ports }: PolicyEntry): boolean {
  if ((wide.protocol ?? protocol) !== protocol) return false
  if (wide.ports === undefined) return true
  return ports !== undefined && wide.ports.first <= ports.first && ports.last <= wide.ports.last
}

/** Returns the TCP ports of some traffic on which a listed entry checks the TLS server name. */
function checkedPartOf(listed: PolicyEntry, { protocol = 'tcp', ports }: PolicyEntry) {
  const checked = checkedPortsOf(listed, currentMeaning)
  if (checked === undefined || protocol !== 'tcp') return undefined
  const first = Math.max(checked.first, ports?.first ?? 1)
  const last = Math.min(checked.last, ports?.last ?? checked.last)
  return first <= last ? { first, last } : undefined
}

/** Returns whether the traffic passes an entry's check of the TLS server name, if it has one. */
function passes(listed: PolicyEntry, { entry, mayPassCheck }: Need): boolean {
  const part = mayPassCheck === true ? undefined : checkedPartOf(listed, entry)
  return Object.values(part ?? {}).every((port) => checksPort(entry, currentMeaning, port))
}

/** Returns a warning if an entry would end the check of the TLS server name that a listed entry makes. */
export function findWidening(
  services: Services,
  entries: readonly PolicyEntry[],
  need: Need,
): string | undefined {
  const { entry } = need
  const { peer } = entry
  if (peer.kind !== 'dns' || need.isLookup) return undefined
  const narrow = entries.find(
    (one) =>
      one.peer.kind === 'dns' &&
      matchesName(one.peer.name, peer.name) &&
      !passes(one, { ...need, mayPassCheck: false }) &&
      hasPeer(services, one, need),
  )
  return narrow && `${formatEntry(entry)} ends the TLS server name check of ${formatEntry(narrow)}.`
}

function hasPeer(services: Services, listed: PolicyEntry, need: Need): boolean {
  const { peer } = listed
  const { owner, other, address, entry } = need
  const named = other && !listed.isTls ? containerPeerOf(peer) : undefined
  if (other && named && isNamed(services, owner, named, other)) return true
  const cidr = address ? hostCidr(address) : entry.peer.kind === 'cidr' ? entry.peer.cidr : ''
  const locality = () => locate(services, owner, addressOf(cidr))
  switch (peer.kind) {
    case 'any':
      return true
    case 'internet':
      if (cidr === '') return entry.peer.kind === 'internet' || entry.peer.kind === 'dns'
      return entry.peer.kind !== 'any' && isPublic(cidr) && locality() === 'remote'
    case 'cidr':
      return (
        cidr !== '' &&
        entry.peer.kind !== 'any' &&
        blockCovers(requireBlock(peer.cidr), requireBlock(cidr))
      )
    case 'dns':
      if (entry.peer.kind !== 'dns' || !matchesName(peer.name, entry.peer.name)) return false
      return !address || mayOpen(peer.name, address, locality())
    case 'container':
      return other === undefined && isSameContainer(services, owner, peer, entry.peer)
    default:
      return peer.kind === entry.peer.kind
  }
}

function isSameContainer(
  services: Services,
  owner: Service,
  listed: ContainerPeer,
  peer: Peer,
): boolean {
  if (peer.kind !== 'container' || listed.name !== peer.name || listed.network !== peer.network)
    return false
  return [undefined, projectOf(services, owner, peer)].includes(projectOf(services, owner, listed))
}

/** Returns the project to which a name in a list of `owner` is limited. See topology/policy/name-scope.ts. */
function projectOf(
  services: Services,
  { project }: Service,
  peer: ContainerPeer,
): string | undefined {
  if (peer.project !== undefined || peer.network !== undefined) return peer.project
  return services.hides(project, peer.name) ? project.toLowerCase() : undefined
}

/** Returns where an address is for the host of a service. */
export function locate({ sources }: Services, { host }: Service, address: string): Locality {
  return localityOf(sources.store, hostCidrsOf(sources.store, host), address)
}

/** Returns whether a name in a list of `owner` matches a service. */
export function isNamed(
  services: Services,
  owner: Service,
  peer: ContainerPeer,
  { service, container, attachment }: Other,
): boolean {
  const isOwn = service.project === owner.project
  const isByService = [service.name, container].some((name) => name?.toLowerCase() === peer.name)
  const project = projectOf(services, owner, peer)
  if (project !== undefined && project !== service.project.toLowerCase()) return false
  // The networks of a service without a container are unknown.
  const candidates = attachment ? [attachment] : service.attachments
  if (candidates.length === 0 || owner.attachments.length === 0)
    return isByService && (isOwn || (project ?? peer.network) !== undefined)
  return candidates.some(
    (one) =>
      (isByService || one.names.includes(peer.name) || one.vipNames?.includes(peer.name)) &&
      (peer.network === undefined
        ? isOnBridge(owner, one)
        : one.networkName.toLowerCase() === peer.network && isAround(owner, one)),
  )
}

function isOnBridge({ attachments }: Service, { network }: Attachment): boolean {
  return attachments.some((own) => own.network.bridge === network.bridge)
}

/** Returns whether the lists of a service can name the containers on a network. */
export function isAround({ attachments }: Service, { network }: Attachment): boolean {
  return attachments.some(
    ({ network: { bridge, router } }) =>
      bridge === network.bridge || (router !== undefined && router === network.router),
  )
}

/** Returns the name of a service in the lists of `owner`, or undefined if they cannot name it. See neighbor.ts. */
export function neighborOf(services: Services, owner: Service, other: Other): Neighbor | undefined {
  const { store, selector } = services.sources
  const { service, attachment } = other
  const { name, project } = service
  const candidates = attachment ? [attachment] : service.attachments
  const shared = candidates.filter((one) => isOnBridge(owner, one))
  const reached = shared[0] ?? candidates.find((one) => isAround(owner, one))
  if (reached === undefined && candidates.length > 0 && owner.attachments.length > 0)
    return undefined
  const isOwn = project === owner.project
  const place = {
    network: reached?.networkName ?? '',
    needsNetwork: reached !== undefined && shared.length === 0,
  }
  const isExternal = ({ network }: Attachment) => !selector.isNetworkOf(project, network.id)
  const isPlain =
    isOwn &&
    (project === '' ||
      reached === undefined ||
      !(shared.length > 0 ? shared : [reached]).every(isExternal))
  if (isPlain) return { ...place, name }
  const container = other.container ?? reached?.names[0]
  if (project !== '' && canNameProjects(store)) return { ...place, name, project, container }
  if (reached === undefined) return undefined
  const hasNamesake = services
    .list()
    .some((one) => one !== service && one.name === name && isOnBridge(one, reached))
  if (hasNamesake && container !== undefined && project !== '') return { ...place, name: container }
  const isAmbiguous = project === '' ? services.hides(owner.project, name.toLowerCase()) : !isOwn
  return { ...place, name, needsNetwork: place.needsNetwork || isAmbiguous }
}

/**
 * The one conversion of connections to list entries, for the planner and the reports of jobs. It has two steps, because
 * observations and reports store the result of the first.
 *
 *   connection ─ entriesOf ─ entries ─┬─ listFor ─ the smallest list, with notes
 *   lookups ──────────────────────────┘
 */

import type { PolicyNote } from '../api/policy.ts'
import { compare } from '../text/order.ts'
import { addressOf, hostCidr, isWithin } from '../topology/cidr.ts'
import { groupBy } from '../topology/group-by.ts'
import { dnsPort } from '../topology/policy/dns-proxy.ts'
import {
  asUnchecked,
  type Direction,
  formatEntry,
  type Peer,
  type PolicyEntry,
  parseEntry,
} from '../topology/policy/entry.ts'
import { dockerResolver, isCanonicalEntry, limits as listLimits } from '../topology/policy/list.ts'
import { isLocalContainerAddress } from '../topology/policy/local-containers.ts'
import { checksAll, currentMeaning } from '../topology/policy/name-check.ts'
import { mayOpen } from '../topology/policy/names.ts'
import { type Neighbor, spellingsOf } from './neighbor-spelling.ts'

const limits = {
  /** The number of names below one domain for which a note shows the wildcard. */
  siblings: 3,
  /** The number of entries that a note quotes. */
  quoted: 4,
} as const

/** A connection as one of its ends sees it, with all names of the other end. */
export interface NamedConnection extends Pick<PolicyEntry, 'protocol' | 'ports'> {
  readonly direction: Direction
  /** Empty if only a name is known. */
  readonly address: string
  readonly keyword?: 'any' | 'host' | 'internet' | undefined
  readonly neighbor?: Neighbor | undefined
  /** The names that the client has resolved to the address. */
  readonly dnsNames?: readonly string[] | undefined
  /** The TLS server name that it has sent. Empty if it has sent anything else, and undefined if that is unknown. */
  readonly serverName?: string | undefined
}

/** What a container has used in one direction. The entries are results of `entriesOf` in canonical text. */
export interface Usage {
  readonly entries: readonly string[]
  /** The entries of connections whose client has sent nothing. */
  readonly silent?: readonly string[]
  readonly lookups?: readonly string[]
  /** The container's search domains. */
  readonly search?: readonly string[] | undefined
}

/** A list, with remarks on everything that the user should check. */
export interface AllowingList {
  readonly entries: readonly string[]
  readonly notes: readonly PolicyNote[]
}

/** The note of a list that lacks entries. */
export const fullNote: PolicyNote = {
  code: 'full',
  message:
    'Some entries are missing, because a list would be too long. Use subnets, port ranges or wildcards.',
}

/** The note of a list that lacks a name. */
export const unlistedNote: PolicyNote = {
  code: 'unlisted-name',
  message:
    'It used a DNS name that a list cannot have, such as one without a dot. That lookup will be denied.',
}

/** The order of the entries. If a list is too long, the last ones are left out. */
const order: readonly Peer['kind'][] = [
  'any',
  'internet',
  'host',
  'local-containers',
  'container',
  'dns',
  'cidr',
]

/** Returns the narrowest entries that allow a connection and that survive a change of addresses. */
export function entriesOf(connection: NamedConnection): readonly PolicyEntry[] {
  const {
    direction,
    protocol,
    ports,
    address,
    keyword,
    neighbor,
    dnsNames = [],
    serverName,
  } = connection
  const exact = (peers: readonly Peer[]) =>
    peers.map((peer) => ({ peer, protocol, ports })).filter((entry) => isExact(entry, direction))
  if (direction === 'ingress' && isLocalContainerAddress(address))
    return exact([{ kind: 'local-containers' }])
  const named = neighbor ? spellingsOf(neighbor).flatMap((peers) => exact(peers).slice(0, 1)) : []
  if (named.length > 0) return named
  if (keyword !== undefined) return exact([{ kind: keyword }])
  const peers = dnsNames
    .filter((name) => address === '' || mayOpen(name, address, 'remote'))
    .map((name) => ({ kind: 'dns', name }) as const)
  // The entry of the server name would not open an address that the client has from elsewhere.
  const [sent] = exact(peers.filter(({ name }) => name === serverName))
  if (sent !== undefined) return [asChecked(sent)]
  // Other packets do not show which of the names of an address the client has used.
  const resolved = serverName === undefined ? exact(peers) : exact(peers).map(asUnchecked)
  return resolved.length > 0 || address === ''
    ? resolved
    : exact([{ kind: 'cidr', cidr: hostCidr(address) }])
}

/** Returns the shortest form of a DNS name's TCP entry that checks the server name on all its ports. */
export function asChecked({ peer, protocol, ports }: PolicyEntry): PolicyEntry {
  const plain = { peer, protocol, ports }
  return checksAll(plain, currentMeaning) ? plain : { ...plain, isTls: true }
}

/** Returns the smallest list that allows a usage. */
export function listFor(direction: Direction, usage: Usage): AllowingList {
  const used =
    direction === 'egress' ? serversOf(usage) : withoutCovered(sorted(usage.entries, direction))
  const resolvers = direction === 'egress' ? used.filter(isDnsServer) : []
  const unnamed = resolvers.length > 0 ? used.filter(isPublicServer) : []
  const peers = used.filter((entry) => !unnamed.includes(entry))
  const lookups = lookupsOf(usage, peers)
  const list = fitting([...peers, ...lookups])
  const ofKind = (...kinds: readonly Peer['kind'][]) =>
    list.filter(({ peer }) => kinds.includes(peer.kind))
  const opened = ofKind('cidr', 'host').map(
    (entry): PolicyEntry => ({ ...entry, peer: { kind: 'any' } }),
  )
  const notes = [
    list.length < peers.length + lookups.length ? [fullNote] : [],
    noteOn(
      'other-dns-server',
      `It asks ${quote(resolvers)} itself, whose answers allow nothing. Point it at Docker's DNS server, ` +
        `${dockerResolver}, and record it again. These addresses may change, so they are left out`,
      unnamed,
    ),
    (usage.lookups ?? []).every(isListableName) ? [] : [unlistedNote],
    direction === 'ingress'
      ? noteOn('client-address', 'To allow all clients instead of only the observed ones', opened)
      : noteOn(
          'server-address',
          'No DNS name is known for these addresses',
          ofKind('cidr').filter(isServer),
        ),
    noteOn(
      'many-clients',
      'Many client addresses were merged, or IPv6 clients were proxied',
      ofKind('any', 'internet'),
    ),
    noteOn(
      'lookup-only',
      'These names need only their lookup; /icmp allows that and ping',
      lookups.filter((entry) => list.includes(entry)),
    ),
    noteOn(
      'other-protocol',
      'A protocol other than TCP, UDP, SCTP and ICMP needs an entry that allows all protocols',
      list.filter(({ protocol }) => protocol === undefined),
    ),
    noteOn(
      'no-server-name',
      'No TLS server name was seen for these entries, so /tcp allows all sites on their addresses',
      list.filter(({ isUnchecked }) => isUnchecked),
    ),
    noteOn('wildcard', 'A wildcard would also allow similar names', wildcardsFor(peers)),
  ]
  return { entries: list.map(formatEntry), notes: notes.flat() }
}

/** Returns whether the C library has made a name by appending a search domain. A short name may need that domain. */
export function isSearchName(
  name: string,
  asked: ReadonlySet<string>,
  search: readonly string[],
): boolean {
  return search.some((domain) => {
    const stem = name.endsWith(`.${domain}`) ? name.slice(0, -domain.length - 1) : ''
    return stem.includes('.') && asked.has(stem)
  })
}

/**
 * Returns whether the text of an entry means that entry and has no wildcard. A container chooses the names that it
 * looks up, and a service may have a name such as `any`.
 */
function isExact(entry: PolicyEntry, direction: Direction): boolean {
  const text = formatEntry(entry)
  if (!isListable(text, direction)) return false
  const { peer, protocol, ports } = parseEntry(text, direction)
  const isSameService = protocol === entry.protocol && ports?.first === entry.ports?.first
  return isSameService && peer.kind === entry.peer.kind
}

/** Returns whether an egress list can name exactly this DNS name. */
export function isListableName(name: string): boolean {
  return isExact({ peer: { kind: 'dns', name }, protocol: undefined, ports: undefined }, 'egress')
}

/** Returns whether a text is one canonical entry without a wildcard. */
export function isListable(text: string, direction: Direction): boolean {
  return /^[\w.:@/[\]-]+$/.test(text) && isCanonicalEntry(text, direction)
}

function isDnsServer({ protocol, ports }: PolicyEntry): boolean {
  return protocol === 'udp' && ports?.first === dnsPort
}

/** The entries of a multicast group and of a reverse lookup have their own notes. */
function isServer({ peer, protocol }: PolicyEntry): boolean {
  return peer.kind === 'cidr' && protocol !== 'icmp' && !isGroup(addressOf(peer.cidr))
}

function isGroup(address: string): boolean {
  return ['224.0.0.0/4', '255.255.255.255/32', 'ff00::/8'].some((range) => isWithin(address, range))
}

/** A wildcard opens exactly the public addresses. */
function isPublicServer(entry: PolicyEntry): boolean {
  const { peer } = entry
  return (
    peer.kind === 'cidr' &&
    entry.ports?.first !== dnsPort &&
    mayOpen('*.', addressOf(peer.cidr), 'remote')
  )
}

function noteOn(
  code: string,
  text: string,
  entries: readonly PolicyEntry[],
): readonly PolicyNote[] {
  return entries.length > 0 ? [{ code, message: `${text}: ${quote(entries)}` }] : []
}

function quote(entries: readonly PolicyEntry[]): string {
  const texts = [...new Set(entries.map(formatEntry))]
  const more = texts.length > limits.quoted ? ` and ${texts.length - limits.quoted} more` : ''
  return `${texts.slice(0, limits.quoted).join(' ')}${more}`
}

function sorted(texts: Iterable<string>, direction: Direction): readonly PolicyEntry[] {
  return [...new Set(texts)]
    .filter((text) => isListable(text, direction))
    .sort(compare)
    .map((text) => parseEntry(text, direction))
    .sort((a, b) => order.indexOf(a.peer.kind) - order.indexOf(b.peer.kind))
}

/** Removes the clients of the ports that are open to `any`. */
function withoutCovered(entries: readonly PolicyEntry[]): readonly PolicyEntry[] {
  const texts = new Set(entries.map(formatEntry))
  return entries.filter(
    (entry) =>
      entry.peer.kind === 'any' || !texts.has(formatEntry({ ...entry, peer: { kind: 'any' } })),
  )
}

/** An entry without a check covers the same entry with one, and that in turn allows silent connections. */
function serversOf({ entries, silent = [] }: Usage): readonly PolicyEntry[] {
  const needed = new Set(entries)
  const unmatched = silent.filter((text) => !needed.has(`${text}/tls`))
  return sorted([...needed, ...unmatched], 'egress').filter(
    (entry) => !checksAll(entry, currentMeaning) || !needed.has(formatEntry(asUnchecked(entry))),
  )
}

/** Returns the entries for the names that no server's entry has, such as SRV records and names of the host. */
function lookupsOf(
  { lookups = [], search = [] }: Usage,
  servers: readonly PolicyEntry[],
): readonly PolicyEntry[] {
  const asked = new Set(lookups)
  const connected = new Set(servers.flatMap(({ peer }) => (peer.kind === 'dns' ? peer.name : [])))
  return [...asked]
    .filter(
      (name) => !connected.has(name) && isListableName(name) && !isSearchName(name, asked, search),
    )
    .sort(compare)
    .map((name) => ({ peer: { kind: 'dns', name }, protocol: 'icmp', ports: undefined }))
}

function wildcardsFor(servers: readonly PolicyEntry[]): readonly PolicyEntry[] {
  const wildcards = servers.flatMap((entry): PolicyEntry[] => {
    const domain = entry.peer.kind === 'dns' && /^[^.]+\.(.+\..+)$/.exec(entry.peer.name)?.[1]
    return domain ? [{ ...entry, peer: { kind: 'dns', name: `*.${domain}` } }] : []
  })
  return [...groupBy(wildcards, formatEntry).values()].flatMap((same) =>
    same.length >= limits.siblings ? same.slice(0, 1) : [],
  )
}

/** Returns the first entries, as many as an option can have. */
function fitting(entries: readonly PolicyEntry[]): readonly PolicyEntry[] {
  let length = -1
  return entries.slice(0, listLimits.entries).filter((entry) => {
    length += formatEntry(entry).length + 1
    return length <= listLimits.characters
  })
}

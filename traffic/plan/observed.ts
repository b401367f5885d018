/** The entries that an observation adds to the lists of a service. */
import { allowCommand, type DeclaredService } from '../../api/plan.ts'
import { isWithin } from '../../topology/cidr.ts'
import { groupBy } from '../../topology/group-by.ts'
import {
  type Direction,
  directions,
  formatEntry,
  type PolicyEntry,
  parseEntry,
} from '../../topology/policy/entry.ts'
import { portsBehindVips } from '../../topology/vip-port.ts'
import { fullNote, listFor } from '../entries.ts'
import { egressOf, type Observation, type ServiceRecord } from '../observation/observation.ts'
import { remarksOn } from '../observation/remarks.ts'
import { latestSettings } from '../observation/suggest.ts'
import { mirrorOf, type NeedFinder } from './allow.ts'
import type { Lack } from './denials.ts'
import type { DraftService } from './draft.ts'
import { allows, hasService, lookupNeed, type Need } from './need.ts'
import { keyOf, type Service, type Services } from './services.ts'

/** The number of unrelated domains on one port for which a note offers `internet`. */
const manyDomains = 10

const protocols = ['tcp', 'udp', 'sctp'] as const

/** What is known about an observed service. */
export interface Observed {
  readonly records: readonly ServiceRecord[]
  readonly published: DeclaredService['published']
  /** The result of `deniedClients`. */
  readonly denied: ReadonlyMap<string, readonly Need[]>
  readonly needOf: NeedFinder
}

/** Returns the connections that their clients' lists have denied during some observations, by the key of the server. */
export function deniedClients(
  observations: readonly Observation[],
  lacks: readonly Lack[],
): Observed['denied'] {
  const startMs = Math.min(...observations.map(({ firstMs }) => firstMs))
  const needs = lacks
    .filter(
      ({ line, direction, other }) => other && direction === 'egress' && line.verdict === 'refused',
    )
    .filter(({ line }) => Date.parse(line.last) >= startMs)
    .flatMap((lack) => lack.needs)
  return groupBy(needs, ({ other }) => (other ? keyOf(other.service) : ''))
}

/** Returns the ports that a service publishes. An observation outlives the containers. */
export function publishedOf(
  services: Services,
  service: Service,
  records: readonly ServiceRecord[],
): DeclaredService['published'] {
  return (
    service.container?.config?.bindings ??
    latestSettings(records)?.published ??
    services.endpointsOf(service).flatMap(({ publications }) => publications)
  )
}

function withVipPorts({ services, service }: DraftService, { published, records }: Observed) {
  const running = services.endpointsOf(service)
  const ports = running.flatMap(({ id }) => portsBehindVips(services.sources.store, id))
  return [...published, ...(running.length > 0 ? ports : (latestSettings(records)?.vipPorts ?? []))]
}

/** Gives a service both lists, with the entries that allow what it has done. */
export function addObserved(own: DraftService, observed: Observed): void {
  const { records, needOf } = observed
  const owner = own.open({ ingress: [], egress: [] }).service
  const all = (set: 'ingress' | 'lookups') => records.flatMap((record) => [...record[set]])
  const servers = records.flatMap(egressOf)
  for (const { code, message } of remarksOn(records)) own.note(code, message)
  addPublished(own, withVipPorts(own, observed), all('ingress'))
  const isResolved = (name: string) => own.lists.egress?.allows(lookupNeed(owner, name))
  const add = (direction: Direction, used: readonly string[], lookups: readonly string[] = []) => {
    const isMissing = (text: string) =>
      !own.lists[direction]?.allows(needOf(owner, direction, text))
    const { entries, notes } = listFor(direction, { entries: used.filter(isMissing), lookups })
    for (const { code, message } of notes) own.note(code, message)
    for (const text of entries) {
      const reason = used.includes(text) ? 'observed' : 'observed lookup'
      if (own.add(needOf(owner, direction, text), reason) !== undefined)
        own.note(fullNote.code, fullNote.message)
    }
  }
  add('ingress', all('ingress'))
  add(
    'egress',
    servers,
    all('lookups').filter((name) => !isResolved(name)),
  )
  addDeniedClients(own, observed.denied.get(keyOf(owner)) ?? [])
  noteManyDomains(own, servers)
  for (const direction of directions)
    if (own.lists[direction]?.kept.includes('any'))
      own.note('open-list', `Its ${direction} list has the entry any, which allows everything.`)
}

/** Returns the words that a list had, and that neither the observation nor a published port needs. */
export function findUnobserved(
  own: DraftService,
  direction: Direction,
  observed: Observed,
): readonly string[] {
  const { records, needOf } = observed
  const { service: owner, services } = own
  const list = own.lists[direction]
  if (list === undefined || list.kept.length === 0 || records.length === 0) return []
  const isEgress = direction === 'egress'
  const needs = [
    ...records
      .flatMap((record) => (isEgress ? egressOf(record) : [...record.ingress]))
      .map((text) => ({ ...needOf(owner, direction, text), mayPassCheck: true })),
    ...records
      .flatMap(({ lookups }) => (isEgress ? [...lookups] : []))
      .map((name) => lookupNeed(owner, name)),
  ]
  const ports = isEgress ? [] : publishedEntries(withVipPorts(own, observed))
  return list.kept.filter((word) => {
    const entries = list.expand(word).map((text) => parseEntry(text, direction))
    const isPublished = (port: PolicyEntry) =>
      entries.some((entry) => isOutside(entry) && hasService(entry, port))
    return !ports.some(isPublished) && !needs.some((need: Need) => allows(services, entries, need))
  })
}

function isOutside({ peer }: PolicyEntry): boolean {
  return peer.kind !== 'container'
}

function publishedEntries(published: DeclaredService['published']): readonly PolicyEntry[] {
  return published.flatMap(({ port, protocol: typed, hostAddress }): PolicyEntry | [] => {
    const protocol = protocols.find((known) => known === typed.toLowerCase())
    const isLocal = /^\[?::1\]?$/.test(hostAddress) || isWithin(hostAddress, '127.0.0.0/8')
    const peer = { kind: isLocal ? 'host' : 'any' } as const
    return protocol === undefined ? [] : { peer, protocol, ports: { first: port, last: port } }
  })
}

/** A published port stays open, unless the user's list already decides about its clients. */
function addPublished(
  own: DraftService,
  published: DeclaredService['published'],
  clients: readonly string[],
): void {
  const listed = (own.lists.ingress?.entries ?? []).filter(isOutside)
  const used = clients.map((text) => parseEntry(text, 'ingress'))
  const ports = publishedEntries(published).filter(
    (entry) => !listed.some((one) => hasService(one, entry)),
  )
  const idle: string[] = []
  for (const entry of asRanges(ports)) {
    const need = { owner: own.service, direction: 'ingress', entry } as const
    if (own.lists.ingress?.allows(need)) continue
    const reason = entry.peer.kind === 'any' ? 'published port' : 'port published on loopback'
    if (own.add(need, reason) !== undefined) own.note(fullNote.code, fullNote.message)
    else if (entry.peer.kind === 'any' && !used.some((client) => hasService(entry, client)))
      idle.push(formatEntry(entry).replace('any:', ''))
  }
  const text =
    idle.length === 1
      ? `Port ${idle[0]} had no client. It stays open, because you publish it.`
      : `Ports ${idle.join(', ')} had no client. They stay open, because you publish them.`
  if (idle.length > 0) own.note('published-port', text)
}

/** Joins three or more consecutive ports. Entries for `any` come first, because they cover those for `host`. */
function asRanges(entries: readonly PolicyEntry[]): readonly PolicyEntry[] {
  return [...groupBy(entries, ({ peer, protocol }) => `${peer.kind} ${protocol}`)]
    .sort(([a], [b]) => (a < b ? -1 : 1))
    .flatMap(([, same]) => {
      const byPort = new Map(same.map((entry) => [entry.ports?.first ?? 0, entry]))
      const sorted = [...byPort].sort(([a], [b]) => a - b)
      const runs = groupBy([...sorted.entries()], ([at, [port]]) => String(port - at))
      return [...runs.values()].flatMap((run) => {
        const members = run.map(([, [, entry]]) => entry)
        const [start] = members
        if (start?.ports === undefined || members.length < 3) return members
        return { ...start, ports: { ...start.ports, last: start.ports.first + members.length - 1 } }
      })
    })
}

/** A client whose own list denies it never arrives, so the observation lacks it. */
function addDeniedClients(own: DraftService, needs: readonly Need[]): void {
  for (const need of needs) {
    const { owner: client, direction, other } = need
    const mirror = other && mirrorOf(own.services, need, other)
    if (mirror === undefined) continue
    if (own.add(mirror, 'denied by its own list') !== undefined)
      own.note(fullNote.code, fullNote.message)
    const entry = formatEntry(need.entry)
    const project = client.project === own.service.project ? undefined : client.project
    const remedy =
      client.project === ''
        ? `Add ${entry} to that list.`
        : `Run: ${allowCommand({ service: client.name, direction, entry }, project)}`
    own.note('denied-client', `The egress list of ${client.name} denies it. ${remedy}`)
  }
}

/** A mail server or a feed reader contacts another domain next time. */
function noteManyDomains(own: DraftService, servers: readonly string[]): void {
  const { service } = own
  const named = servers.flatMap((text) => {
    const { peer, protocol, ports } = parseEntry(text, 'egress')
    if (peer.kind !== 'dns' || ports === undefined) return []
    const entry = { peer: { kind: 'internet' }, protocol, ports } as const
    return { entry, domain: peer.name.split('.').slice(-2).join('.') }
  })
  for (const [text, same] of groupBy(named, ({ entry }) => formatEntry(entry))) {
    const { size } = new Set(same.map(({ domain }) => domain))
    const need = { owner: service, direction: 'egress', entry: parseEntry(text, 'egress') } as const
    if (size < manyDomains || own.lists.egress?.allows(need)) continue
    const remedy =
      service.project === ''
        ? `add ${text}`
        : `run: ${allowCommand({ service: service.name, direction: 'egress', entry: text })}`
    own.note('many-domains', `It reached ${size} unrelated domains. To allow any, ${remedy}`)
  }
}

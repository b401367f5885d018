/** The data of the console's policy page. */

import type {
  Decision,
  DenialRow,
  PolicyPage,
  ServicePolicy,
  UnusedEntries,
} from '../../api/console-view.ts'
import { serviceText } from '../../api/inspect-text.ts'
import { allowCommand, withUsualPort } from '../../api/plan.ts'
import { jobOfNetwork } from '../../names/job.ts'
import { displayName } from '../../names/names.ts'
import { compare } from '../../text/order.ts'
import { groupBy } from '../../topology/group-by.ts'
import { hostNamer } from '../../topology/host-name.ts'
import {
  type Direction,
  directions,
  EntryError,
  formatPeer,
  parseEntry,
} from '../../topology/policy/entry.ts'
import { isReference, referencesIn } from '../../topology/policy/list.ts'
import {
  findLacks,
  type Lack,
  type Line,
  type Offer,
  offersOf,
  otherServerNote,
  projectOffers,
} from './denials.ts'
import { Draft } from './draft.ts'
import { keyOf, type Service, type Services } from './services.ts'
import type { Use } from './usage.ts'

/** The number of entries of a list that a page receives. */
const entriesMax = 100

/** Returns the page for the lines of a period. */
export function makeOverview(
  services: Services,
  lines: readonly Line[],
  without: ReadonlySet<string>,
  useOf: (service: Service) => Use,
): PolicyPage {
  // A removed container without a project has no file that could get an entry.
  const isLasting = ({ project, state }: Service) => project !== '' || state !== 'absent'
  const lacks = findLacks(services, lines).filter(({ owner }) => isLasting(owner))
  const byLine = groupBy(lacks, ({ line }) => line)
  const decisions = [...groupBy(lacks, ({ owner }) => owner.project || keyOf(owner)).values()]
    .flatMap((same) => decide(services, same, without, (line) => byLine.get(line) ?? []))
    .sort((a, b) => compare(a.name, b.name))
  const all = services
    .list()
    .filter((service) => isLasting(service) && Object.keys(service.lists?.policy ?? {}).length > 0)
    .sort((a, b) => compare(keyOf(a), keyOf(b)))
  const uses = new Map(all.map((service) => [service, useOf(service)]))
  const running = [...uses].filter(([{ state }]) => state === 'running')
  return {
    decisions,
    services: running.map(([service, use]) => describe(services, service, use)),
    unused: [
      ...running.flatMap(([service, use]) => unusedOf(service, use)),
      ...unusedOfStored(services, uses),
    ],
    incomplete: running.filter(([, { isComplete }]) => !isComplete).length,
  }
}

function nameOf({ project, name }: Service): string {
  return project || name
}

function decide(
  services: Services,
  lacks: readonly Lack[],
  without: ReadonlySet<string>,
  lacksOf: (line: Line) => readonly Lack[],
): Decision | [] {
  const owner = lacks[0]?.owner
  if (owner === undefined) return []
  const refused = lacks.filter(({ line }) => line.verdict === 'refused')
  const observed = lacks.filter(({ line }) => line.verdict !== 'refused')
  const offers = [...projectOffers(services, refused), ...projectOffers(services, observed)]
  const denials = offers.map((offer) => rowOf(offer, lacksOf))
  const declined = new Set(
    offers.flatMap((offer) =>
      without.has(idOf(offer)) ? offer.lacks.map(({ line }) => line) : [],
    ),
  )
  // An address can have several names, of which the user may want only some.
  const chosen = new Set(
    offers.flatMap((offer) =>
      without.has(idOf(offer)) ? [] : offer.lacks.map(({ line }) => line),
    ),
  )
  const wanted = offersOf(
    services,
    refused.filter(({ line }) => chosen.has(line) || !declined.has(line)),
  )
  const { lists, notes } = listsFor(
    services,
    wanted.filter((offer) => !without.has(idOf(offer))),
  )
  const obstacles = refused.flatMap(({ owner: { name }, obstacle }) =>
    obstacle === otherServerNote.code ? `${name}: ${otherServerNote.message}` : [],
  )
  if (denials.length + obstacles.length === 0) return []
  const isProject = owner.project !== ''
  return {
    name: nameOf(owner),
    isProject,
    denials,
    lists,
    notes: [...new Set([...obstacles, ...notes])],
  }
}

function listsFor(services: Services, offers: readonly Offer[]): Pick<Decision, 'lists' | 'notes'> {
  const draft = new Draft(services)
  const notes: string[] = []
  for (const { need, denial, lacks } of offers) {
    const { owner, direction } = need
    const written = (lacks[0]?.attachment?.lists ?? owner.lists)?.written
    if (written === undefined) {
      notes.push(
        `${owner.name}: It has no container. Add ${withUsualPort(denial)} to its ${direction} list.`,
      )
      continue
    }
    const entry = parseEntry(withUsualPort(denial), direction)
    try {
      const own = draft.of(owner, written)
      const excess = own.add(
        { ...need, entry, isLookup: need.isLookup && !denial.lacksPort },
        'denied',
      )
      if (excess !== undefined)
        notes.push(`${owner.name}: Its ${direction} list is full: ${excess}.`)
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      notes.push(error.message)
    }
  }
  const lists = draft.list().flatMap(({ service, lists: own }) =>
    directions.flatMap((direction) => {
      const { kept = [], added = [] } = own[direction] ?? {}
      const entries = added.map(({ entry }) => entry)
      return added.length === 0 ? [] : { service: service.name, direction, kept, added: entries }
    }),
  )
  const warnings = draft
    .list()
    .flatMap(({ service, notes: own }) => own.map(({ message }) => `${service.name}: ${message}`))
  return { lists, notes: [...notes, ...warnings] }
}

function idOf({ need, denial, lacks }: Offer): string {
  return `${keyOf(need.owner)} ${denial.direction} ${denial.entry} ${lacks[0]?.line.verdict}`
}

function rowOf(offer: Offer, lacksOf: (line: Line) => readonly Lack[]): DenialRow {
  const { need, denial, lacks } = offer
  const { owner, direction, entry, other, isLookup } = need
  const line = lacks[0]?.line
  const all = lacks.flatMap((lack) => lacksOf(lack.line))
  const isObserved = line?.verdict !== 'refused'
  const foreign = other && other.service.project !== owner.project ? other.service.project : ''
  const peer = other
    ? [foreign, other.service.name].filter(Boolean).join('-')
    : formatPeer(entry.peer)
  const [from, server] = direction === 'egress' ? [owner.name, peer] : [peer, owner.name]
  const service = isLookup
    ? 'lookup'
    : line && serviceText({ ...line, port: entry.ports?.first ?? 0 })
  const command = allowCommand({ ...denial, entry: withUsualPort(denial) }, owner.project)
  return {
    ...denial,
    id: idOf(offer),
    from,
    to: `${server}, ${service}`,
    isObserved,
    isByBothLists: all.some((lack) => lack.direction !== direction),
    alsoIn: all.map((lack) => nameOf(lack.owner)).find((name) => name !== nameOf(owner)),
    command: !isObserved && isOfCompose(owner) ? command : undefined,
  }
}

function isOfCompose({ project, container, attachments }: Service): boolean {
  if (container !== undefined) return project !== '' && container.swarmService === undefined
  return project !== '' && attachments.every(({ network }) => network.swarm !== true)
}

function describe(services: Services, service: Service, use: Use): ServicePolicy {
  const { store, names } = services.sources
  const { name, project, attachments, lists } = service
  const hostName = hostNamer(store)
  const containers = services
    .endpointsOf(service)
    .map(({ id, host }) => ({ name: displayName(id, names), host: hostName(host) }))
  const listOf = (direction: Direction) => {
    const list = lists?.policy[direction]
    const written = lists?.written[direction] ?? []
    const entries = list?.slice(0, entriesMax).map((entry) => {
      const lastMs = use.lastMs(direction, entry)
      const has = (id: string) =>
        !jobOfNetwork(id) && store.get('policyList', id)?.entries.includes(entry)
      return {
        entry,
        storedList: written.includes(entry) ? undefined : referencesIn(written).find(has),
        lastUse: lastMs === undefined ? undefined : new Date(lastMs).toISOString(),
      }
    })
    return list && entries ? { direction, count: list.length, entries } : []
  }
  return {
    name,
    project,
    networks: attachments.map(({ networkName }) => networkName),
    containers: [...new Map(containers.map((one) => [`${one.host}/${one.name}`, one])).values()],
    observes: lists?.policy.observes === true,
    lists: directions.flatMap(listOf),
  }
}

function bounded(
  owner: Pick<UnusedEntries, 'project' | 'name' | 'direction'>,
  entries: readonly string[],
): UnusedEntries | [] {
  return entries.length === 0
    ? []
    : { ...owner, count: entries.length, entries: entries.slice(0, entriesMax) }
}

/** A default list belongs to other services too. */
function unusedOf({ project, name, lists }: Service, use: Use): readonly UnusedEntries[] {
  return directions.flatMap((direction) =>
    bounded(
      { project, name, direction },
      lists?.own[direction]?.filter(
        (word) => !isReference(word) && use.isUnused(direction, word),
      ) ?? [],
    ),
  )
}

/** An entry of a stored list is unused only if none of the services that refer to the list has used it. */
function unusedOfStored(
  { sources }: Services,
  uses: ReadonlyMap<Service, Use>,
): readonly UnusedEntries[] {
  const users = [...uses].flatMap(([{ lists }, use]) =>
    directions.flatMap((direction) =>
      referencesIn(lists?.written[direction]).map((id) => ({ id, direction, use })),
    ),
  )
  return [...groupBy(users, ({ id }) => id)]
    .filter(([id]) => jobOfNetwork(id) === undefined)
    .sort(([a], [b]) => compare(a, b))
    .flatMap(([id, same]) => {
      const entries = sources.store.get('policyList', id)?.entries ?? []
      return bounded(
        { project: '', name: `@${id}`, direction: undefined },
        entries.filter((entry) =>
          same.every(({ direction, use }) => use.isUnused(direction, entry)),
        ),
      )
    })
}

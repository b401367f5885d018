/**
 * The one planner of lists. The commands and the console only render its results.
 *
 *   services.ts: the services and their lists ─┐                ┌─ planner.ts: observe, enforce, allow
 *   denials.ts: what those lists still lack ───┼─ draft.ts ─────┼─ suggested.ts: policy suggest
 *   observed.ts, allow.ts: the additions ──────┤                ├─ overview.ts: the console
 *   usage.ts: the unused entries ──────────────┘                └─ job-offer.ts, status.ts: run and status
 */

import { ApiError } from '../../api/error.ts'
import {
  allowCommand,
  type DeclaredService,
  type Plan,
  type PlannedList,
  type PlannedService,
  type PlanRequest,
  type WrittenLists,
} from '../../api/plan.ts'
import type { PolicyNote } from '../../api/policy.ts'
import { escapeControls } from '../../text/escape.ts'
import { compare } from '../../text/order.ts'
import { closest } from '../../text/typing.ts'
import { groupBy } from '../../topology/group-by.ts'
import { type Direction, directions, EntryError } from '../../topology/policy/entry.ts'
import type { Coverage } from '../observation/coverage.ts'
import type { ServiceRecord } from '../observation/observation.ts'
import { findObstacles } from '../observation/project.ts'
import { describeObservation, hasGaps, latestSettings } from '../observation/suggest.ts'
import { addAllowance, needFinder } from './allow.ts'
import {
  findLacks,
  type Lack,
  type Line,
  mayConcern,
  offersOf,
  otherServerNote,
  projectOffers,
} from './denials.ts'
import { Draft, type DraftService } from './draft.ts'
import {
  addObserved,
  deniedClients,
  findUnobserved,
  type Observed,
  publishedOf,
} from './observed.ts'
import { type Service, type ServiceSources, Services } from './services.ts'
import type { Use } from './usage.ts'

/** What the hosts have recorded about a project. */
export interface Records {
  readonly lines: readonly Line[]
  readonly coverage: Coverage
  readonly useOf: (services: Services, service: Service) => Use
}

/** The drafts of a project's services by name. */
type Drafts = ReadonlyMap<string, DraftService>

/** The notes that explain an entry instead of asking for a decision. Only a suggestion has room for them. */
const explanations = ['client-address', 'many-clients', 'lookup-only', 'wildcard', 'one-host']

/** The number of services that an error lists. */
const listedMax = 10

/** Makes the plan of a project. @throws ApiError */
export function makePlan(sources: ServiceSources, request: PlanRequest, records: Records): Plan {
  try {
    return planOf(sources, request, records)
  } catch (error) {
    if (error instanceof EntryError) throw new ApiError('INVALID_REQUEST', error.message)
    throw error
  }
}

function planOf(sources: ServiceSources, request: PlanRequest, records: Records): Plan {
  const { project, observed: isObserved = false, allow = [] } = request
  const { missing, around } = records.coverage
  const observations = records.coverage.observations.filter(
    (one) => one.servicesOf(project).length > 0,
  )
  const seen = groupBy(
    observations.flatMap((one) => one.servicesOf(project)),
    ({ name }) => name,
  )
  const services = new Services(sources, project, request.services)
  const lacks = findLacks(
    services,
    records.lines.filter((line) => mayConcern(line, project)),
  )
  const known = { needOf: needFinder(lacks), denied: deniedClients(observations, lacks) }
  const draft = new Draft(services)
  const own = new Map<string, DraftService>()
  const observed = new Map<DraftService, Observed>()
  for (const declared of request.services ?? describeServices(services, project, seen, lacks)) {
    const { name, published } = declared
    const service = services.get(project, name)
    const one = draft.of(service, isObserved ? declared : withDefaults(service, declared))
    own.set(name, one)
    if (isObserved) observed.set(one, { ...known, published, records: seen.get(name) ?? [] })
  }
  for (const [one, facts] of observed) {
    addObserved(one, facts)
    const settings = latestSettings(facts.records)
    const networks = observations.flatMap(({ network, services: all }) =>
      [...all.values()].some((record) => facts.records.includes(record)) ? network : [],
    )
    for (const { code, message } of settings ? findObstacles(settings, networks) : [])
      one.note(code, message)
  }
  for (const allowance of allow)
    addAllowance(draft, requireService(own, project, allowance.service), allowance, known.needOf)
  const refused = lacks.filter(({ line }) => line.verdict === 'refused')
  if (!isObserved && allow.length === 0) noteObstacles(services, own, project, refused)
  const headers = (isObserved ? observations : []).map((one) =>
    describeObservation(one, around(one.network)),
  )
  const isComplete =
    missing.length === 0 && headers.every((one) => one.isComplete) && !draft.list().some(hasGaps)
  const notes = [...missing, ...headers.flatMap((one) => one.notes)]
  const planned = draft.list().flatMap((one): PlannedService | [] => {
    const { project: owner, name } = one.service
    const isOwn = own.get(name) === one
    if (!isOwn && directions.every((side) => !one.lists[side]?.added.length)) return []
    const use = isOwn && isComplete ? records.useOf(services, one.service) : undefined
    const lists = directions.flatMap((side) => listOf(one, side, use, observed.get(one)))
    const hasRun = isOwn && seen.has(name)
    return {
      project: owner,
      name,
      hasRun,
      ...Object.fromEntries(lists),
      notes: decisive(one.notes),
    }
  })
  const isListed = ({ owner }: Lack) => owner.project === project && own.has(owner.name)
  return {
    project,
    isComplete,
    notes: decisive([...new Map(notes.map((note) => [note.message, note])).values()]),
    services: planned,
    denials: projectOffers(services, refused.filter(isListed)).map(({ denial }) => denial),
  }
}

function decisive(notes: readonly PolicyNote[]): readonly PolicyNote[] {
  return notes.filter(({ code }) => !explanations.includes(code))
}

/** Describes the services of a project by their containers, their observation and their denials. */
function describeServices(
  services: Services,
  project: string,
  seen: ReadonlyMap<string, readonly ServiceRecord[]>,
  lacks: readonly Lack[],
): readonly DeclaredService[] {
  const denied = lacks.flatMap(({ owner }) => (owner.project === project ? owner : []))
  const names = new Set([
    ...[...services.list(project), ...denied].map(({ name }) => name),
    ...seen.keys(),
  ])
  return [...names].sort(compare).map((name) => {
    const service = services.get(project, name)
    const published = publishedOf(services, service, seen.get(name) ?? [])
    return { name, ...service.lists?.own, published }
  })
}

/** A label replaces the default list of the host or the network, so it must repeat its entries. */
function withDefaults({ lists }: Service, declared: WrittenLists): WrittenLists {
  const defaults = directions.flatMap((direction) => {
    const list = lists?.written[direction]
    return list && lists.own[direction] === undefined ? [[direction, list]] : []
  })
  return { ...Object.fromEntries(defaults), ...declared }
}

/** @throws ApiError code `NOT_FOUND` */
function requireService(own: Drafts, project: string, name: string): DraftService {
  const found = own.get(name)
  if (found !== undefined) return found
  const names = [...own.keys()]
  const similar = closest(name, names)
  const choices = names.length === 0 ? '' : `; it has ${names.slice(0, listedMax).join(', ')}`
  const hint = similar ? `; did you mean ${similar}?` : choices
  throw new ApiError(
    'NOT_FOUND',
    `project ${project} has no service ${escapeControls(name)}${hint}`,
  )
}

/** Explains the denials of a project's services that no entry of that project would end. */
function noteObstacles(
  services: Services,
  own: Drafts,
  project: string,
  lacks: readonly Lack[],
): void {
  const draftOf = (service: Service | undefined) =>
    service?.project === project ? own.get(service.name) : undefined
  for (const { owner, obstacle } of lacks)
    if (obstacle === otherServerNote.code) draftOf(owner)?.note(obstacle, otherServerNote.message)
  const elsewhere = lacks.filter(
    ({ line, owner, other }) =>
      ![project, ''].includes(owner.project) &&
      line.deniedBy?.length === 1 &&
      draftOf(other?.service),
  )
  for (const { need, denial } of offersOf(services, elsewhere)) {
    const command = allowCommand(denial, need.owner.project)
    draftOf(need.other?.service)?.note(
      'denied-elsewhere',
      `The ${need.direction} list of ${need.owner.name} denies it. Run: ${command}`,
    )
  }
}

/** A list need not have been in force during an observation, so an entry must be unused by both records. */
function listOf(
  own: DraftService,
  direction: Direction,
  use: Use | undefined,
  observed: Observed | undefined,
): readonly (readonly [Direction, PlannedList])[] {
  const list = own.lists[direction]
  if (list === undefined) return []
  const candidates =
    use?.isComplete === true
      ? observed
        ? findUnobserved(own, direction, observed)
        : list.kept
      : []
  const unused = candidates.filter((word) =>
    list.expand(word).every((entry) => use?.isUnused(direction, entry)),
  )
  return [[direction, { entries: list.words, added: list.added, unused }]]
}

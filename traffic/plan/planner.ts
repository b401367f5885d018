/**
 * The one planner of lists. The commands and the console only render its results.
 *
 *   services.ts: the services and their lists ─┐
 *   denials.ts: what those lists still lack ───┼─ draft.ts ─ plan
 *   observed.ts, allow.ts: the additions ──────┘
 */
import { ApiError } from '../../api/error.ts'
import {
  allowCommand,
  type DeclaredService,
  type Denial,
  type Plan,
  type PlannedService,
  type PlanRequest,
} from '../../api/plan.ts'
import type { PolicyNote } from '../../api/policy.ts'
import { escapeControls } from '../../text/escape.ts'
import { closest } from '../../text/typing.ts'
import { directions, EntryError } from '../../topology/policy/entry.ts'
import { dockerResolver } from '../../topology/policy/list.ts'
import { compare } from '../entries.ts'
import type { Coverage } from '../observation/coverage.ts'
import { findObstacles } from '../observation/project.ts'
import { hasGaps, latestSettings, suggestionOf } from '../observation/suggest.ts'
import { addAllowance, needFinder } from './allow.ts'
import { findLacks, type Lack, type Line, type Offer, offersOf } from './denials.ts'
import { canonicalList, Draft, type DraftService, findWidening } from './draft.ts'
import { parseAll } from './need.ts'
import { addObserved } from './observed.ts'
import { type Service, type ServiceSources, Services } from './services.ts'

/** What the hosts have recorded about a project. */
export interface Records {
  readonly lines: readonly Line[]
  readonly coverage: Coverage
}

/** The notes that explain an entry instead of asking for a decision. Only a suggestion has room for them. */
const explanations = ['client-address', 'many-clients', 'lookup-only', 'wildcard', 'one-host']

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
  const { project, observed = false, allow = [] } = request
  const { observations, around } = records.coverage
  const services = new Services(sources, project, request.services?.map(canonical))
  const lacks = findLacks(services, records.lines)
  const needOf = needFinder(offersOf(lacks))
  const recordsOf = (name: string) =>
    observations.flatMap((one) => one.servicesOf(project).filter((record) => record.name === name))
  const draft = new Draft(services)
  const declared = request.services ?? runningServices(services, project, records.coverage)
  const own = new Map(
    declared.map((one) => [one.name, draft.of(services.get(project, one.name), one)]),
  )
  const start = new Date(
    Math.min(Date.now(), ...observations.map(({ firstMs }) => firstMs)),
  ).toISOString()
  const recent = lacks.filter(({ line }) => line.last >= start)
  for (const { name, published } of observed ? declared : []) {
    const service = requireService(own, project, name)
    const ofService = recordsOf(name)
    addObserved(service, { records: ofService, published, lacks: recent, needOf })
    const settings = latestSettings(ofService)
    const networks = observations
      .filter((one) => one.servicesOf(project).some((record) => record.name === name))
      .map(({ network }) => network)
    for (const { code, message } of settings ? findObstacles(settings, networks) : [])
      service.note(code, message)
  }
  for (const allowance of allow)
    addAllowance(draft, requireService(own, project, allowance.service), allowance, needOf)
  const refused = lacks.filter(({ line }) => line.verdict === 'refused')
  if (!observed && allow.length === 0) noteObstacles(own, project, refused)
  const suggestions = observed
    ? observations
        .filter((one) => one.servicesOf(project).length > 0)
        .map((one) => suggestionOf(one, around(one.network), project))
    : []
  const planned = draft
    .list()
    .filter((one) => isOwn(own, one) || directions.some((side) => one.lists[side]?.added.length))
    .map((one) => plannedOf(one, isOwn(own, one) && recordsOf(one.service.name).length > 0))
  const notes = [...records.coverage.missing, ...suggestions.flatMap((one) => one.notes)]
  return {
    project,
    isComplete:
      records.coverage.missing.length === 0 &&
      suggestions.every(({ isComplete }) => isComplete) &&
      !planned.some(hasGaps),
    notes: decisive([...new Map(notes.map((note) => [note.message, note])).values()]),
    services: planned,
    denials: denialsOf(
      services,
      refused.filter(({ owner }) => owner.project === project && own.has(owner.name)),
    ),
  }
}

function isOwn(own: ReadonlyMap<string, DraftService>, draft: DraftService): boolean {
  return own.get(draft.service.name) === draft
}

function decisive(notes: readonly PolicyNote[]): readonly PolicyNote[] {
  return notes.filter(({ code }) => !explanations.includes(code))
}

/** @throws EntryError */
function canonical(service: DeclaredService): DeclaredService {
  const lists = directions.flatMap((direction) => {
    const list = service[direction]
    try {
      return list === undefined ? [] : [[direction, canonicalList(list, direction)]]
    } catch (error) {
      if (!(error instanceof EntryError)) throw error
      const name = escapeControls(service.name)
      throw new EntryError(`the ${direction} list of ${name}: ${error.message}`)
    }
  })
  return { ...service, ...Object.fromEntries(lists) }
}

/** Describes the services of a project by their containers and their observation. */
function runningServices(
  services: Services,
  project: string,
  { observations }: Coverage,
): readonly DeclaredService[] {
  const records = observations.flatMap((one) => one.servicesOf(project))
  const names = new Set([...services.list(project), ...records].map(({ name }) => name))
  return [...names].sort(compare).map((name) => {
    const service = services.get(project, name)
    return { name, ...service.lists?.written, published: publishedOf(services, service) }
  })
}

function publishedOf(services: Services, service: Service): DeclaredService['published'] {
  const ofEndpoints = services.endpointsOf(service).flatMap(({ publications }) => publications)
  return service.container?.config?.bindings ?? ofEndpoints
}

/** @throws ApiError code `NOT_FOUND` */
function requireService(
  own: ReadonlyMap<string, DraftService>,
  project: string,
  name: string,
): DraftService {
  const found = own.get(name)
  if (found !== undefined) return found
  const names = [...own.keys()]
  const similar = closest(name, names)
  const hint = similar
    ? `; did you mean ${similar}?`
    : names.length > 0
      ? `; it has ${names.slice(0, 10).join(', ')}`
      : ''
  throw new ApiError(
    'NOT_FOUND',
    `project ${project} has no service ${escapeControls(name)}${hint}`,
  )
}

/** Explains the denials of a project's services that no entry of that project would end. */
function noteObstacles(
  own: ReadonlyMap<string, DraftService>,
  project: string,
  lacks: readonly Lack[],
): void {
  const draftOf = (service: Service | undefined) =>
    service?.project === project ? own.get(service.name) : undefined
  for (const { line, owner, direction, other, obstacle, needs } of lacks) {
    if (obstacle === 'other-dns-server')
      draftOf(owner)?.note(
        obstacle,
        `It uses another DNS server, whose answers allow nothing. Point it at ${dockerResolver}.`,
      )
    const isElsewhere = ![project, ''].includes(owner.project) && line.deniedBy?.length === 1
    for (const need of isElsewhere
      ? offersOf([{ line, owner, direction, other, needs, attachment: undefined }])
      : [])
      draftOf(other?.service)?.note(
        'denied-elsewhere',
        `The ${direction} list of ${owner.name} denies it. Run: ${allowCommand(need.denial, owner.project)}`,
      )
  }
}

/** Lists the denials of one project. The allowance of a client also adds the entry of its server. */
export function denialsOf(services: Services, lacks: readonly Lack[]): readonly Denial[] {
  const mirrored = new Set(
    lacks.flatMap(({ line, direction, needs }) =>
      direction === 'egress' && needs.some(({ other }) => other) ? [line] : [],
    ),
  )
  const offers = offersOf(
    lacks.filter(({ line, direction }) => direction === 'egress' || !mirrored.has(line)),
  )
  return offers.map((offer) => withWarning(services, offer))
}

function withWarning(services: Services, { need, denial }: Offer): Denial {
  const list = need.owner.lists?.policy[need.direction] ?? []
  const warning = findWidening(services, parseAll(list, need.direction), need)
  return { ...denial, ...(warning !== undefined && { warning }) }
}

function plannedOf({ service, lists, notes }: DraftService, hasRun: boolean): PlannedService {
  return {
    project: service.project,
    name: service.name,
    hasRun,
    ...(lists.ingress && { ingress: lists.ingress.planned([]) }),
    ...(lists.egress && { egress: lists.egress.planned([]) }),
    notes: decisive(notes),
  }
}

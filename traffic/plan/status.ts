/** The notes of `midonet status` about the projects that need a decision. */
import { compare } from '../../text/order.ts'
import { groupBy } from '../../topology/group-by.ts'
import { countOffers, findLacks, type Line, otherServerNote } from './denials.ts'
import { type ServiceSources, Services } from './services.ts'

/** The time for which a denial is new. */
const newMs = 24 * 3_600_000

/** Returns a line for each project with new denials, and for each that is observed on this host. */
export function describeProjects(
  sources: ServiceSources,
  lines: readonly Line[],
  nowMs = Date.now(),
): readonly string[] {
  const since = new Date(nowMs - newMs).toISOString()
  const recent = lines.filter(({ verdict, last }) => verdict === 'refused' && last >= since)
  return [...describeDenied(sources, recent), ...describeObserved(sources, since)]
}

function describeDenied(sources: ServiceSources, lines: readonly Line[]): readonly string[] {
  if (lines.length === 0) return []
  const services = new Services(sources)
  return [...groupBy(findLacks(services, lines), ({ owner }) => owner.project)]
    .sort(([a], [b]) => compare(a, b))
    .flatMap(([project, lacks]) => {
      const others = lacks.filter(({ obstacle }) => obstacle === otherServerNote.code)
      const count = countOffers(lacks) + new Set(others.map(({ owner }) => owner)).size
      if (project === '' || count === 0) return []
      if (services.list(project).every(({ state }) => state === 'absent')) return []
      const denials = count === 1 ? '1 new denial' : `${count} new denials`
      return `${project} has ${denials}; run: midonet allow -p ${project}`
    })
}

/** Labels never change, so a container has been observed since its creation. */
function describeObserved(
  { store, hostId, selector, containers }: ServiceSources,
  dayAgo: string,
): readonly string[] {
  const observed = store.list('endpoint').flatMap((endpoint) => {
    if (endpoint.host !== hostId || endpoint.policy?.observes !== true) return []
    const project = selector.serviceOf(endpoint)?.project
    const createdMs = containers.records.ofEndpoint(endpoint.id)?.createdMs
    return project === undefined || !createdMs ? [] : { project, createdMs }
  })
  return [...groupBy(observed, ({ project }) => project)]
    .sort(([a], [b]) => compare(a, b))
    .map(([project, all]) => {
      const first = new Date(Math.min(...all.map(({ createdMs }) => createdMs))).toISOString()
      const time = first > dayAgo ? `${first.slice(11, 16)} UTC` : first.slice(0, 10)
      return `${project} is observed since ${time}; run: midonet enforce -p ${project}`
    })
}

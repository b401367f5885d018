/** The lists that `midonet policy suggest` prints: those of the containers, with what the observation adds. */
import { directions } from '../../topology/policy/entry.ts'
import type { Observation } from '../observation/observation.ts'
import { type ListPlanner, latestSettings } from '../observation/suggest.ts'
import { needFinder } from './allow.ts'
import { findLacks, type Line, mayConcern } from './denials.ts'
import { DraftService } from './draft.ts'
import { addObserved, deniedClients, findUnobserved, publishedOf } from './observed.ts'
import { type ServiceSources, Services } from './services.ts'

/** Returns the planner of the lists in some observations. */
export function listPlanner(
  sources: ServiceSources,
  observations: readonly Observation[],
  lines: readonly Line[],
): ListPlanner {
  const services = new Services(sources)
  const projects = [
    ...new Set(
      observations.flatMap((one) => [...one.services.values()].map(({ project }) => project)),
    ),
  ]
  const all = findLacks(
    services,
    lines.filter((line) => projects.some((project) => mayConcern(line, project))),
  )
  const needOf = needFinder(all)
  const denied = deniedClients(observations, all)
  const isComplete = observations.every(({ losses }) => losses.size === 0)
  return (name, records, network) => {
    const service = services.get(records[0]?.project ?? '', name)
    const attachment = service.attachments.find(({ networkName }) => networkName === network)
    const own = new DraftService(services, service)
    own.open((network === undefined ? service : attachment)?.lists?.own)
    // Docker publishes the ports on one of a container's networks.
    const isPublishedHere =
      network === undefined ||
      latestSettings(records)?.networks.length === 1 ||
      services
        .endpointsOf(service)
        .some((one) => one.network === attachment?.network.id && one.publications.length > 0)
    const published = isPublishedHere ? publishedOf(services, service, records) : []
    const observed = { records, published, denied, needOf }
    addObserved(own, observed)
    const idle = directions.flatMap((direction) => findUnobserved(own, direction, observed))
    if (isComplete && idle.length > 0)
      own.note(
        'unobserved-entry',
        `These entries of its lists were not observed: ${idle.join(' ')}`,
      )
    const { ingress, egress } = own.lists
    return { ingress: ingress?.words ?? [], egress: egress?.words ?? [], notes: own.notes }
  }
}

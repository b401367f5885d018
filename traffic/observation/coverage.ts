/** The observations from which a suggestion is made: those of this host, or those of all hosts. */
import { z } from 'zod'
import { ApiError } from '../../api/error.ts'
import type { PolicyNote } from '../../api/policy.ts'
import type { ShowDependencies } from '../../policy/show.ts'
import { hostNamer } from '../../topology/host-name.ts'
import type { HostQueries } from '../../topology/host-queries.ts'
import { otherHostsOf } from '../other-hosts.ts'
import { Observation } from './observation.ts'
import type { Observer } from './observer.ts'
import type { Circumstances } from './suggest.ts'

/** The sources of observations. */
export interface CoverageDependencies
  extends Pick<ShowDependencies, 'reader' | 'hostId' | 'names' | 'selector'> {
  readonly observer: Observer
  readonly queries: HostQueries
}

/** What is known about a name, which is that of a network or of a project. */
export interface Coverage {
  /** Sorted by the name of the network. */
  readonly observations: readonly Observation[]
  /** The notes about the hosts that have not answered. */
  readonly missing: readonly PolicyNote[]
  around(network: string): Circumstances
}

type Kind = 'network' | 'project'

const topic = {
  name: 'observations',
  query: z.object({ name: z.string(), kind: z.enum(['network', 'project']) }),
  answer: z.array(
    z.object({
      observation: z.unknown().transform(Observation.from).pipe(z.instanceof(Observation)),
      isWaiting: z.boolean(),
    }),
  ),
}

/** Answers the other hosts, and returns the function that collects the observations of a name. */
export function coverageReader(
  dependencies: CoverageDependencies,
): (name: string, kind: Kind, isAll: boolean) => Promise<Coverage> {
  const { reader, hostId, observer, queries } = dependencies
  const ask = queries.register(topic, ({ name, kind }) => exportOwn(dependencies, name, kind))
  return async (name, kind, isAll) => {
    const host = hostNamer(reader)(hostId)
    const elsewhere = otherHostsOf(dependencies, name, kind)
    if (!isAll) {
      const hasOtherHosts = reader.list('host').length > 1
      return {
        observations: await findOwn(observer, name, kind),
        missing: [],
        around: (network) => ({
          host,
          hasOtherHosts,
          elsewhere,
          isWaiting: observer.isWaiting(network),
        }),
      }
    }
    const own = topic.answer.parse(await exportOwn(dependencies, name, kind))
    const { answers, missing } = await ask({ name, kind })
    const parts = [{ host, answer: own }, ...answers].flatMap((record) =>
      record.answer.map((part) => ({ ...part, host: record.host })),
    )
    const isHere = dependencies.selector
      .find(name, [kind])
      ?.endpoints.some((found) => found.host === hostId)
    const unobserved = [...(isHere ? [host] : []), ...elsewhere]
      .filter((running) => ![...parts, ...missing].some((known) => known.host === running))
      .map((running) => ({ host: running, reason: 'its containers have not run in observe mode' }))
    return {
      observations: combine(parts.map(({ observation }) => observation)),
      missing: missing.map(noteOf),
      around(network) {
        const ofNetwork = parts.filter(({ observation }) => observation.network === network)
        return {
          host,
          hasOtherHosts: false,
          hosts: ofNetwork.map((part) => part.host).sort(),
          missing: [...missing, ...unobserved].map(noteOf),
          isWaiting: ofNetwork.some(({ isWaiting }) => isWaiting),
        }
      },
    }
  }
}

function noteOf({ host, reason }: { readonly host: string; readonly reason: string }): PolicyNote {
  return {
    code: 'host-missing',
    message: `The record of host ${host} is missing, because ${reason}.`,
  }
}

/** Returns the observation of a network of that name, and those of a project. @throws ApiError code `BUSY` */
async function findOwn(
  observer: Observer,
  name: string,
  kind: Kind,
): Promise<readonly Observation[]> {
  const { observations } = observer
  if (kind === 'project') observer.refreshSettings()
  await observer.update()
  // An observation outlives its containers and its network, so the selector cannot find its project.
  const isOfProject = (observation: Observation) =>
    kind === 'project' && observation.servicesOf(name).length > 0
  const named = observations.get(name)
  // A suggestion without the earlier records would deny connections that the services need.
  if (observations.isUnread(name))
    throw new ApiError('BUSY', `the observation of ${name} cannot be read; see midonet status`)
  if (kind === 'project' && !observations.isLoaded && (named === undefined || isOfProject(named)))
    throw new ApiError('BUSY', 'some observations cannot be read; see midonet status')
  return sorted(observations.list().filter((found) => found === named || isOfProject(found)))
}

async function exportOwn(
  { reader, hostId, names, observer }: CoverageDependencies,
  name: string,
  kind: Kind,
): Promise<readonly object[]> {
  // A multi-host network can have another name on each host.
  const networks = kind === 'network' ? reader.list('network') : []
  const named = networks.filter(({ id }) => names.get(id) === name)
  const attached = [...named, ...networks].find(
    ({ host, bridge }) => host === hostId && named.some((other) => other.bridge === bridge),
  )
  const found = await findOwn(observer, (attached && names.get(attached.id)) ?? name, kind)
  return found.map((observation) => ({
    // In a stored observation, `isRunning` means that its agent was killed.
    observation: { ...observation.toJSON(), ...(attached && { network: name }), isRunning: false },
    isWaiting: observer.isWaiting(observation.network),
  }))
}

/** Combines copies of observations by network. */
function combine(copies: readonly Observation[]): readonly Observation[] {
  const byNetwork = new Map<string, Observation>()
  for (const copy of copies) {
    const first = byNetwork.get(copy.network)
    if (first === undefined) byNetwork.set(copy.network, copy)
    else first.combine(copy)
  }
  return sorted([...byNetwork.values()])
}

function sorted(observations: readonly Observation[]): readonly Observation[] {
  return observations.toSorted((a, b) => (a.network < b.network ? -1 : 1))
}

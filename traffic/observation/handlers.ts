/** The API handlers behind `midonet policy suggest` and `reset`. */
import { ApiError } from '../../api/error.ts'
import type { ObservationSource } from '../../api/policy.ts'
import type { ShowDependencies } from '../../policy/show.ts'
import { policyOptionNames } from '../../text/option-names.ts'
import { closest } from '../../text/typing.ts'
import { hostNamer } from '../../topology/host-name.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import type { Observation } from './observation.ts'
import { observationsMax } from './observations.ts'
import type { Observer } from './observer.ts'
import { suggestProject } from './project.ts'
import { suggestionOf } from './suggest.ts'

/** The dependencies of the handlers. */
export interface ObservationDependencies
  extends Pick<ShowDependencies, 'reader' | 'hostId' | 'names' | 'selector'> {
  readonly observer: Observer
  /** Updates `names` from Docker. */
  readonly refreshNames: () => Promise<void>
}

/** Creates the handlers. */
export function observationHandlers(dependencies: ObservationDependencies): ObservationSource {
  const { reader, hostId, observer, refreshNames } = dependencies
  const { observations } = observer
  const find = async (network: string): Promise<Observation> => {
    await observer.update()
    // A suggestion without the earlier records would deny connections that the services need.
    if (observations.isUnread(network))
      throw new ApiError('BUSY', `the observation of ${network} cannot be read; see midonet status`)
    const observation = observations.get(network)
    if (observation !== undefined) return observation
    await refreshNames()
    throw new ApiError('NOT_FOUND', describeMissing(dependencies, network))
  }
  const around = (network: string) => ({
    host: hostNamer(reader)(hostId),
    hasOtherHosts: reader.list('host').length > 1,
    isWaiting: observer.isWaiting(network),
  })
  // An observation outlives its containers and its network, so the selector cannot find its project.
  const ofProject = (project: string) =>
    observations
      .list()
      .filter((observation) => observation.servicesOf(project).length > 0)
      .sort((a, b) => (a.network < b.network ? -1 : 1))
  return {
    suggest: async (network) => suggestionOf(await find(network), around(network)),
    async suggestProject(project) {
      observer.refreshSettings()
      await observer.update()
      const own = ofProject(project)
      const network = observations.get(project)
      if (network !== undefined && !own.includes(network))
        throw new ApiError(
          'NOT_FOUND',
          `${project} is a network, and no project of that name uses it`,
        )
      if (!observations.isLoaded)
        throw new ApiError('BUSY', 'some observations cannot be read; see midonet status')
      if (own.length === 0)
        throw new ApiError('NOT_FOUND', `project ${project} has not been observed on this host`)
      return suggestProject(project, own, around)
    },
    async reset(network, project) {
      if (project !== undefined || !observations.isUnread(network)) await find(network)
      observer.reset(network, project)
    },
    async observed(project) {
      if (project === undefined) return observations.list().map(({ network }) => network)
      await observer.update()
      return observations.get(project) === undefined
        ? ofProject(project).map(({ network }) => network)
        : []
    },
  }
}

/** Explains why a network has no observation. */
function describeMissing(dependencies: ObservationDependencies, name: string): string {
  const { reader, hostId, observer, names } = dependencies
  const networks = reader.list('network')
  const bridges = networks.flatMap(({ id, bridge }) => (names.get(id) === name ? bridge : []))
  if (bridges.length === 0) return describeOtherName(dependencies, name)
  const hosts = reader
    .list('endpoint')
    .filter(({ policy }) => policy?.observes === true)
    .filter((one) => bridges.includes(reader.get('network', one.network)?.bridge ?? ''))
    .map(({ host }) => host)
  if (hosts.includes(hostId))
    return observer.isWaiting(name)
      ? `Docker has not reported the names of the containers on ${name} yet; try again`
      : `network ${name} is not recorded, because ${observationsMax} others are; end observe mode on one of them`
  if (hosts.length > 0)
    return (
      `no container on ${name} has been observed on this host; run the command on ` +
      [...new Set(hosts.map(hostNamer(reader)))].join(', ')
    )
  return (
    `no container on ${name} has run in observe mode; set the label ${policyOptionNames.observe}=true ` +
    `and "dns: ${dnsProxyAddress}" on each service, and recreate them`
  )
}

/** Explains what to do about a name that no network has. */
function describeOtherName(dependencies: ObservationDependencies, name: string): string {
  const { reader, observer, names, selector } = dependencies
  const observed = observer.observations.list().map(({ network }) => network)
  const existing = reader.list('network').flatMap(({ id }) => names.get(id) ?? [])
  const selection = selector.find(name)
  const attached = new Set(selection?.endpoints.map(({ network }) => names.get(network)))
  const own = [...new Set(existing)].filter((one) => attached.has(one)).sort()
  const [first] = own
  if (selection !== undefined && first !== undefined)
    return selection.kind === 'project' && !own.some((one) => observed.includes(one))
      ? describeMissing(dependencies, first)
      : `${name} is a ${selection.kind}; specify a network: ${own.join(', ')}`
  const known = [...observed, ...existing]
  // Compose puts the project's name before the key of a network.
  const similar = known.find((one) => one.endsWith(`_${name}`)) ?? closest(name, known)
  const hint = similar ? `did you mean ${similar}?` : 'midonet status lists the networks'
  return `no network is named ${name}; ${hint}`
}

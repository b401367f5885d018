/** The API handlers behind `midonet policy suggest` and `reset`. */
import { ApiError } from '../../api/error.ts'
import type { ObservationSource } from '../../api/policy.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import { closest } from '../../text/typing.ts'
import { hostNamer } from '../../topology/host-name.ts'
import { dnsProxyAddress } from '../../topology/policy/list.ts'
import { contains } from '../../values/lookup.ts'
import { type CoverageDependencies, coverageReader } from './coverage.ts'
import type { Observation } from './observation.ts'
import { observationsMax } from './observations.ts'
import { suggestProject } from './project.ts'
import { type ListPlanner, suggestionOf } from './suggest.ts'

/** The dependencies of the handlers. */
export interface ObservationDependencies extends CoverageDependencies {
  /** Updates `names` from Docker. */
  readonly refreshNames: () => Promise<void>
  /** Reads the denials, and returns the function that plans the lists in some observations. */
  readonly readPlanner: (
    isAll: boolean,
  ) => Promise<(observations: readonly Observation[]) => ListPlanner>
}

/** Creates the handlers. */
export function observationHandlers(
  dependencies: ObservationDependencies,
  cover = coverageReader(dependencies),
): ObservationSource {
  const { observer, refreshNames, readPlanner } = dependencies
  const { observations } = observer
  // Each waits for a silent host, and both waits in a row would exceed the time limit of the response.
  const read = async (name: string, kind: 'network' | 'project', isAll: boolean) => {
    const [coverage, plannerOf] = await Promise.all([cover(name, kind, isAll), readPlanner(isAll)])
    return { ...coverage, plan: plannerOf(coverage.observations) }
  }
  const suggest = async (network: string, isAll = false) => {
    const { observations: found, missing, around, plan } = await read(network, 'network', isAll)
    if (found[0] !== undefined) return suggestionOf(found[0], around(network), plan)
    await refreshNames()
    const absent = missing.map(({ message }) => message).join(' ')
    throw new ApiError(
      'NOT_FOUND',
      absent === ''
        ? describeMissing(dependencies, network)
        : `no host that has answered has observed ${network}. ${absent}`,
    )
  }
  return {
    suggest,
    async suggestProject(project, isAll = false) {
      const { observations: found, around, plan } = await read(project, 'project', isAll)
      if (found.some((observation) => observation.servicesOf(project).length === 0))
        throw new ApiError(
          'NOT_FOUND',
          `${project} is a network, and no project of that name uses it`,
        )
      const where = isAll ? 'any host' : 'this host'
      if (found.length === 0)
        throw new ApiError('NOT_FOUND', `project ${project} has not been observed on ${where}`)
      return suggestProject(project, found, around, plan)
    },
    async reset(network, project) {
      // This rejects a network without an observation.
      if (project !== undefined || !observations.isUnread(network)) await suggest(network)
      observer.reset(network, project)
    },
    async observed(project, isAll = false) {
      const namesOf = (listed: readonly Observation[]) => listed.map(({ network }) => network)
      if (project === undefined) return namesOf(observations.list())
      const networks = namesOf((await cover(project, 'project', isAll)).observations)
      return networks.includes(project) ? [] : networks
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
    .filter((endpoint) => contains(bridges, reader.get('network', endpoint.network)?.bridge))
    .map(({ host }) => host)
  if (hosts.includes(hostId))
    return observer.isWaiting(name)
      ? `the agent has not recorded the containers on ${name} yet; try again`
      : `network ${name} is not recorded, because ${observationsMax} others are; end observe mode on one of them`
  if (hosts.length > 0)
    return (
      `no container on ${name} has been observed on this host; add --all, or run the command on ` +
      [...new Set(hosts.map(hostNamer(reader)))].join(', ')
    )
  return (
    `no container on ${name} has run in observe mode; run midonet observe in the folder of its project, or ` +
    `give each container the label ${policyOptionNames.observe}=true and the DNS server ${dnsProxyAddress}`
  )
}

/** Explains what to do about a name that no network has. */
function describeOtherName(dependencies: ObservationDependencies, name: string): string {
  const { reader, observer, names, selector } = dependencies
  const observed = observer.observations.list().map(({ network }) => network)
  const existing = reader.list('network').flatMap(({ id }) => names.get(id) ?? [])
  const selection = selector.find(name)
  const attached = new Set(selection?.endpoints.map(({ network }) => names.get(network)))
  const own = [...new Set(existing)].filter((network) => attached.has(network)).sort()
  const [first] = own
  if (selection !== undefined && first !== undefined)
    return selection.kind === 'project' && !own.some((network) => observed.includes(network))
      ? describeMissing(dependencies, first)
      : `${name} is a ${selection.kind}; specify a network: ${own.join(', ')}`
  const known = [...observed, ...existing]
  // Compose puts the project's name before the key of a network.
  const similar = known.find((network) => network.endsWith(`_${name}`)) ?? closest(name, known)
  const hint = similar ? `did you mean ${similar}?` : 'midonet status lists the networks'
  return `no network is named ${name}; ${hint}`
}

/** The API handlers behind `midonet policy`. */
import { ApiError } from '../api/error.ts'
import type { PolicySource } from '../api/policy.ts'
import { hostNamer } from '../diagnostics/inspect/inventory.ts'
import type { Names } from '../text/names.ts'
import { policyOptionNames } from '../text/option-names.ts'
import { closest } from '../text/typing.ts'
import { dnsProxyAddress } from '../topology/policy/list.ts'
import type { Observation } from './observe/observation.ts'
import { observationsMax } from './observe/observations.ts'
import type { Observer } from './observe/observer.ts'
import { suggestionOf } from './observe/suggest.ts'
import { listPolicies, type ShowWorld } from './show.ts'

/** The parts of a started agent that the handlers read. */
export interface PolicyParts extends Omit<ShowWorld, 'names'> {
  readonly observer: Observer
}

/** Creates the handlers. Each one waits until the agent has started. */
export function policyHandlers(
  started: () => Promise<PolicyParts>,
  currentNames: () => Promise<Names>,
): PolicySource {
  const find = async (network: string): Promise<readonly [PolicyParts, Observation]> => {
    const parts = await started()
    await parts.observer.update()
    const observation = parts.observer.observations.get(network)
    if (observation !== undefined) return [parts, observation]
    throw new ApiError('NOT_FOUND', describeMissing(parts, await currentNames(), network))
  }
  return {
    show: async (name) => listPolicies({ ...(await started()), names: await currentNames() }, name),
    async suggest(network) {
      const [{ reader, hostId, observer }, observation] = await find(network)
      return suggestionOf(observation, {
        host: hostNamer(reader)(hostId),
        hasOtherHosts: reader.list('host').length > 1,
        isWaiting: observer.isWaiting(network),
      })
    },
    async reset(network) {
      const [{ observer }] = await find(network)
      observer.reset(network)
    },
    observed: async () => (await started()).observer.observations.list().map((one) => one.network),
  }
}

/** Explains why a network has no observation. */
function describeMissing({ reader, hostId, observer }: PolicyParts, names: Names, name: string) {
  const networks = reader.list('network')
  const bridges = networks.flatMap(({ id, bridge }) => (names.get(id) === name ? bridge : []))
  if (bridges.length === 0) {
    const observed = observer.observations.list().map(({ network }) => network)
    const known = [...observed, ...networks.flatMap(({ id }) => names.get(id) ?? [])]
    // Compose puts the project's name before the key of a network.
    const similar = known.find((one) => one.endsWith(`_${name}`)) ?? closest(name, known)
    const hint = similar ? `did you mean ${similar}?` : 'midonet status lists the networks'
    return `no network is named ${name}; ${hint}`
  }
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
    `no container on ${name} has run in observe mode; set the option ${policyOptionNames.observe}=true on the ` +
    `network, add "dns: ${dnsProxyAddress}" to each service, and recreate them`
  )
}

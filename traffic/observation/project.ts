/** The labels that allow what the services of one project were seen to do on all their networks. */

import type { LabelledService, PolicyNote, ProjectSuggestion } from '../../api/policy.ts'
import {
  containerOptionNames,
  policyOptionNames,
  unfilteredLabel,
} from '../../names/option-names.ts'
import { compare } from '../../text/order.ts'
import { groupBy } from '../../topology/group-by.ts'
import { dnsProxyAddress, dnsProxyAddress6 } from '../../topology/policy/list.ts'
import type { Observation, ServiceRecord } from './observation.ts'
import { fileOf, mayBeJob, type ServiceSettings } from './settings.ts'
import {
  type Circumstances,
  hasGaps,
  type ListPlanner,
  latestSettings,
  suggestionOf,
  suggestService,
} from './suggest.ts'

const jobNote = {
  code: 'compose-job',
  message: 'If your file has it under "jobs:", move this block there.',
}

/** The record of a service on one network. */
interface Part {
  readonly observation: Observation
  readonly record: ServiceRecord
}

/** Returns the suggestion for a project from the observations that have its services. */
export function suggestProject(
  project: string,
  observations: readonly Observation[],
  around: (network: string) => Circumstances,
  plan: ListPlanner,
): ProjectSuggestion {
  const networks = observations.map((observation) =>
    suggestionOf(observation, around(observation.network), plan, project),
  )
  const parts = observations.flatMap((observation) =>
    observation.servicesOf(project).map((record) => ({ observation, record })),
  )
  const services = [...groupBy(parts, ({ record }) => record.name)]
    .map(([name, own]) => labelService(name, own, plan))
    .sort((a, b) => compare(a.name, b.name))
  const isComplete = networks.every((network) => network.isComplete) && !services.some(hasGaps)
  const settings = latestSettings(parts.map(({ record }) => record))
  const file = settings && fileOf(settings)
  const source = { ...(file && { file }), ...(settings?.isOfSwarm && { isStack: true as const }) }
  return { project, isComplete, ...source, networks, services }
}

function labelService(name: string, parts: readonly Part[], plan: ListPlanner): LabelledService {
  const records = parts.map(({ record }) => record)
  const proxy = [dnsProxyAddress, dnsProxyAddress6].find((address) =>
    parts.some(({ observation }) => observation.dns === address),
  )
  const { driverOpts, notes, ...service } = suggestService(
    name,
    records,
    plan(name, records),
    proxy,
  )
  const settings = latestSettings(records)
  const observed = parts.map(({ observation }) => observation.network)
  return {
    ...service,
    // The label also takes precedence over the option of a network, which may be external.
    labels: { ...driverOpts, [policyOptionNames.observe]: 'false' },
    notes: [
      ...(settings ? findObstacles(settings, observed) : []),
      ...notes,
      ...(settings && mayBeJob(settings) ? [jobNote] : []),
    ],
  }
}

/** Describes what keeps the labels from allowing exactly the service's traffic. */
export function* findObstacles(
  { networks, hasGroupsLabel }: ServiceSettings,
  observed: readonly string[],
): Generator<PolicyNote> {
  if (hasGroupsLabel)
    yield {
      code: 'groups-label',
      message: `Remove the label ${containerOptionNames.securityGroups}, because lists cannot be combined with it.`,
    }
  const others = networks.flatMap(({ name, isMidonet }) => (isMidonet ? [] : name))
  for (const { name, isMidonet, options } of networks) {
    if (!isMidonet) {
      yield {
        code: 'other-driver',
        message:
          `With these lists, the service does not start on network ${name}. Give it "driver: midonet" and ` +
          `observe again, or leave it open with the label "${unfilteredLabel}: ${others.join(' ')}".`,
      }
      continue
    }
    for (const key of options)
      yield {
        code: 'endpoint-option',
        message: `Remove ${key} from the service's driver_opts on network ${name}, because no label overrides it.`,
      }
    if (!observed.includes(name))
      yield {
        code: 'unobserved-network',
        message:
          `The lists also apply on network ${name}, where the service was not observed. ` +
          `Observe it again with the label ${policyOptionNames.observe}=true.`,
      }
  }
}

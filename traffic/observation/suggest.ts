/** The lists that allow an observation, with notes on everything that the user should check. */

import type { PolicyNote, SuggestedService, Suggestion } from '../../api/policy.ts'
import { policyOptionNames } from '../../names/option-names.ts'
import { compare } from '../../text/order.ts'
import { groupBy } from '../../topology/group-by.ts'
import { formatList } from '../../topology/policy/list.ts'
import {
  type Loss,
  type Observation,
  limits as recordLimits,
  type ServiceRecord,
} from './observation.ts'
import { canOverride, type ServiceSettings } from './settings.ts'

/** The circumstances of a suggestion that the observation does not have. */
export interface Circumstances {
  readonly host: string
  /** Whether the cluster has hosts that were not asked, and the names of those on which the services run. */
  readonly hasOtherHosts: boolean
  readonly elsewhere?: readonly string[]
  /** If all hosts were asked, those that have a record, and a note for each that should have one. */
  readonly hosts?: readonly string[]
  readonly missing?: readonly PolicyNote[]
  /** Whether connections are still in the datapath's backlog, or wait for the names of their containers. */
  readonly isWaiting: boolean
}

const lossTexts: Readonly<Record<Loss, string>> = {
  overload: 'Containers on this host opened connections faster than the agent could record them.',
  'no-sensor': 'The kernel cannot run or attach eBPF programs, so connections were not recorded.',
  'agent-killed': 'The agent did not shut down normally, so its last records may be missing.',
  unnamed: 'Docker did not report the name of a container, so its connections are missing.',
  'network-full': `The record is limited to ${recordLimits.services} services and ${recordLimits.perNetwork} entries.`,
}

/** Returns the lists that allow the records of a service on one network, or on all of its networks. */
export type ListPlanner = (
  name: string,
  records: readonly ServiceRecord[],
  network?: string,
) => Pick<SuggestedService, 'ingress' | 'egress' | 'notes'>

/** Returns the suggestion for an observation, or for a project's part of it. */
export function suggestionOf(
  observation: Observation,
  around: Circumstances,
  plan: ListPlanner,
  project?: string,
): Suggestion {
  const { network, dns } = observation
  const records =
    project === undefined ? [...observation.services.values()] : observation.servicesOf(project)
  const services = [...groupBy(records, ({ name }) => name)]
    .map(([name, same]) => suggestService(name, same, plan(name, same, network), dns))
    .sort((a, b) => compare(a.name, b.name))
  const projects = [...new Set(records.flatMap((record) => record.project || []))].sort()
  const shared = `Compose accepts only the services of one project. Run the command for each of: ${projects.join(' ')}`
  const header = describeObservation(observation, around)
  return {
    ...header,
    isComplete: header.isComplete && !services.some(hasGaps),
    notes: [...header.notes, ...noteIf(projects.length > 1, 'shared-network', shared)],
    services,
  }
}

/** Returns the extent of an observation, and its losses. */
export function describeObservation(
  observation: Observation,
  around: Circumstances,
): Omit<Suggestion, 'services'> {
  const { network, networkKey, dns, firstMs, lastMs, observedMs } = observation
  const { hosts, missing = [], elsewhere = [] } = around
  const losses = [
    ...missing,
    ...[...observation.losses].map((code) => ({ code, message: lossTexts[code] })),
    ...noteIf(
      around.isWaiting,
      'waiting',
      'The latest connections are not recorded yet. Try again.',
    ),
  ]
  const scope = `This covers only the containers on ${around.host}. Add --all to cover all hosts.`
  const others = `Further containers run on ${elsewhere.join(', ')}, and only --all includes their traffic.`
  return {
    network,
    networkKey,
    host: around.host,
    ...(hosts !== undefined && { hosts }),
    first: new Date(firstMs).toISOString(),
    last: new Date(lastMs).toISOString(),
    observedSeconds: Math.round(observedMs / 1000),
    isComplete: losses.length === 0,
    ...(dns !== undefined && { dns }),
    notes: [
      ...losses,
      ...noteIf(around.hasOtherHosts, 'one-host', scope),
      ...noteIf(elsewhere.length > 0, 'runs-elsewhere', others),
    ],
  }
}

/** Completes the lists of a service. `proxy` is the DNS server that they require, if any. */
export function suggestService(
  name: string,
  records: readonly ServiceRecord[],
  { ingress, egress, notes: remarks }: ReturnType<ListPlanner>,
  proxy: string | undefined,
): SuggestedService {
  const settings = latestSettings(records)
  const dns = proxy === undefined ? [] : [proxy, ...(settings?.dnsServers ?? [])]
  // Compose appends the servers of an override to those of the service.
  const overridesDns = dns.length > 1 && settings !== undefined && canOverride(settings)
  const order = `Write "dns: [${dns.join(', ')}]" in the service's own file, unless it has that order already.`
  const notes = [...remarks, ...noteIf(dns.length > 1 && !overridesDns, 'dns-order', order)]
  return {
    name,
    ingress,
    egress,
    driverOpts: {
      [policyOptionNames.ingress]: formatList(ingress),
      [policyOptionNames.egress]: formatList(egress),
    },
    dns,
    overridesDns,
    notes: [...new Map(notes.map((note) => [note.message, note])).values()],
  }
}

/** Returns the settings of the newest container of some records. */
export function latestSettings(records: readonly ServiceRecord[]): ServiceSettings | undefined {
  // A container gains its networks one by one, so a record may have only the first ones.
  return records
    .flatMap(({ settings }) => settings ?? [])
    .sort((a, b) => b.createdMs - a.createdMs || b.networks.length - a.networks.length)[0]
}

/** Returns whether the lists of a service may lack traffic that it needs. */
export function hasGaps({ notes }: Pick<SuggestedService, 'notes'>): boolean {
  return notes.some(({ code }) =>
    ['full', 'shared-address', 'other-dns-server', 'unobserved-network'].includes(code),
  )
}

function noteIf(applies: boolean, code: string, message: string): readonly PolicyNote[] {
  return applies ? [{ code, message }] : []
}

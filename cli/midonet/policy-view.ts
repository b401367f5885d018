/** The output of `midonet policy show`. */

import type { EntryInForce, PolicyInForce } from '../../api/policy.ts'
import { policyOptionNames, unfilteredLabel } from '../../names/option-names.ts'
import type { ShownEntry, ShownPolicy } from '../../policy/show.ts'
import { joinLines } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import { groupBy } from '../../topology/group-by.ts'
import { directions, parseEntry } from '../../topology/policy/entry.ts'
import { checksAll, currentMeaning } from '../../topology/policy/name-check.ts'

const limits = {
  /** The number of matches that a row shows. */
  matches: 4,
} as const

const modeTexts = {
  enforce: 'enforced',
  observe: 'observe mode, nothing is denied',
  none: 'no policy',
  closed: 'closed, because no list can apply there',
  unfiltered: `open on purpose, by the label ${unfilteredLabel}`,
} as const

/** Formats policies as one section for each container and network. `name` is the filter. */
export function formatPolicies(policies: readonly ShownPolicy[], name?: string): string {
  if (policies.length === 0)
    return name === undefined
      ? `no container has a policy; give one the label ${policyOptionNames.ingress} or ${policyOptionNames.egress}`
      : joinLines([`network ${name} has no containers`])
  const hasHosts = policies.some(({ host }) => host !== policies[0]?.host)
  const sections = policies.map((policy) => {
    const { container, network, host, mode } = policy
    const [first = [], ...rest] = directions.flatMap((direction) => {
      const list = policy[direction]
      if (list === undefined) return [[direction, '(no list)', 'everything']]
      const stored = (policy.storedLists?.[direction] ?? [])
        .map((listName) => `@${listName}`)
        .join(' ')
      if (list.length === 0) return [[direction, 'none', `nothing${stored && ` (from ${stored})`}`]]
      return list.map((entry, at) => [
        at === 0 ? direction : '',
        entry.entry,
        `${matchesText(entry, host)}${checkText(entry)}${sourceText(entry)}`,
      ])
    })
    const state = modeTexts[mode === 'none' ? (policy.interface ?? mode) : mode]
    const title = `${container} on ${network}${hasHosts ? `, host ${host}` : ''}: ${state}`
    const rows = mode === 'none' ? [] : table(first, rest)
    const warnings = (policy.warnings ?? []).map(({ message }) => `warning: ${message}`)
    const notes = policy.isHostDefault ? ["the egress list is the host's default"] : []
    return joinLines([
      title,
      ...[...rows, ...notes, ...amendmentTexts(policy), ...warnings].map((row) => `  ${row}`),
    ])
  })
  return sections.join('\n\n')
}

function amendmentTexts({ unlabelled = {} }: ShownPolicy): readonly string[] {
  return directions.flatMap((direction) => {
    const entries = unlabelled[direction]
    if (entries === undefined) return []
    return entries.length === 0
      ? `the ${direction} list is narrower than the container's label`
      : `the container's ${direction} label lacks ${entries.join(' ')}`
  })
}

function checkText({ entry, checkedPorts }: EntryInForce): string {
  if (checkedPorts === undefined) return ''
  const isWhole = checksAll(parseEntry(entry, 'egress'), currentMeaning)
  return `, by TLS server name${isWhole ? '' : ` on port ${checkedPorts.first}`}`
}

function sourceText({ storedList, from }: EntryInForce): string {
  const parts = [storedList && `from @${storedList}`, from && `listed on ${from}`].filter(Boolean)
  return parts.length === 0 ? '' : ` (${parts.join(', ')})`
}

function matchesText(listed: ShownEntry, host: string): string {
  const { entry, kind, project, matches, matchCount = 0 } = listed
  const ofProject = project === undefined ? '' : ` of project ${project}`
  if (kind === 'any') return 'all addresses'
  if (kind === 'internet') return 'public addresses'
  if (kind === 'local-containers') return "this host's containers, through a published port"
  if (kind === 'cidr') return entry.match(/\/\d/) ? 'this subnet' : 'this address'
  if (matches === undefined) return `known only on host ${host}`
  if (matchCount === 0)
    return kind === 'dns' ? 'no address yet' : `no running container${ofProject} has this name`
  const shown = matches.slice(0, limits.matches).map(({ address, name }) => {
    const isNamed = name !== undefined && (kind !== 'dns' || entry.startsWith('*'))
    return isNamed ? `${address} (${name})` : address
  })
  const more = matchCount > shown.length ? ` and ${matchCount - shown.length} more` : ''
  return `${shown.join(', ')}${more}`
}

/** Combines the replicas of a service that have the same lists. */
export function withoutReplicas(policies: readonly PolicyInForce[]): readonly PolicyInForce[] {
  const groups = groupBy(policies, ({ container, ...rest }) =>
    JSON.stringify([rest.service ?? container, rest]),
  )
  return [...groups.values()].flatMap(([first, ...others]) => {
    if (first === undefined || others.length === 0) return first ?? []
    const service = [first.project, first.service].filter(Boolean).join('-')
    return { ...first, container: `${service} (${others.length + 1} replicas)` }
  })
}

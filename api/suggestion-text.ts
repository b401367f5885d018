/** The Compose files that `midonet policy suggest` prints, and that the console shows. */

import { policyOptionNames } from '../names/option-names.ts'
import { duration } from '../text/duration.ts'
import { joinLines } from '../text/escape.ts'
import type { ProjectSuggestion, SuggestedService, Suggestion } from './policy.ts'

type Service = Omit<SuggestedService, 'driverOpts'>

/** A longer list gets one line for each entry. */
const listLengthMax = 80

/** The notes that ask for a change which the printed file cannot make. */
const changeCodes = [
  'endpoint-option',
  'groups-label',
  'dns-order',
  'unobserved-network',
  'other-driver',
]

/** Formats the labels of a project. */
export function formatProject(suggestion: ProjectSuggestion): string {
  const { networks, services, isComplete } = suggestion
  return joinLines([
    ...headerOf(networks, isComplete),
    ...stepsOf(suggestion),
    'services:',
    ...services.flatMap((service) => [
      ...startOf(service),
      '    labels:',
      ...mappingOf(service.labels, 6),
    ]),
  ])
}

/** No label has the `version` of a stack's file. */
function stepsOf({ project, file, isStack }: ProjectSuggestion): readonly string[] {
  if (isStack)
    return [
      '# Review the lists. To enforce them, save this text as policy.yaml, and run:',
      `#   docker stack deploy -c YOUR_FILE -c policy.yaml ${project}`,
      '# Both files must have the same version line, or none.',
      'version: "3.8"',
    ]
  return [
    `# Review the lists. To enforce them, run: midonet enforce -p ${project}`,
    `# Or merge this text into ${file ?? 'your Compose file'},`,
    '# and run: docker compose up -d',
  ]
}

/** Formats the lists of one network as endpoint options, because a label would also apply on the other networks. */
export function formatSuggestion(suggestion: Suggestion): string {
  const { services, networkKey, isComplete } = suggestion
  return joinLines([
    ...headerOf([suggestion], isComplete),
    '# Review the lists. To enforce them on this network, merge them into the Compose file,',
    `# and remove ${policyOptionNames.observe}. These options need Compose 2.27.1 or later.`,
    '# For labels that cover all networks, run: midonet policy suggest PROJECT',
    services.length === 0 ? 'services: {}' : 'services:',
    ...services.flatMap((service) => [
      ...startOf(service),
      '    networks:',
      `      ${scalar(networkKey)}:`,
      '        driver_opts:',
      ...mappingOf(service.driverOpts, 10),
    ]),
  ])
}

/** Returns what the user must see even if the file is redirected. */
export function warningsOf(suggestion: ProjectSuggestion | Suggestion): readonly string[] {
  const { services, isComplete } = suggestion
  const ofHosts = ('project' in suggestion ? suggestion.networks : [suggestion])
    .flatMap(({ notes }) => notes)
    .filter(({ code }) => code === 'runs-elsewhere' || code === 'host-missing')
  return [
    ...new Set(ofHosts.map(({ message }) => message)),
    ...services.flatMap(({ name, notes }) =>
      notes
        .filter(({ code }) => changeCodes.includes(code))
        .map(({ message }) => `service ${name}: ${message}`),
    ),
    ...(isComplete ? [] : ['the suggestion may be incomplete; its comments give the reason']),
  ]
}

function headerOf(networks: readonly Suggestion[], isComplete: boolean): readonly string[] {
  const time = (iso: string) => iso.slice(0, 19).replace('T', ' ')
  return [
    ...networks.flatMap(({ network, host, hosts, first, last, observedSeconds }) => [
      `# Network ${network} on ${hosts?.join(', ') ?? `host ${host}`}, observed for ${duration(observedSeconds)}`,
      `# between ${time(first)} and ${time(last)} UTC.`,
    ]),
    isComplete ? '# No records were lost.' : '# WARNING: Some traffic may be missing.',
    ...new Set(networks.flatMap(({ notes }) => notes.map(({ message }) => `# ${message}`))),
  ]
}

function startOf({ name, notes, dns, overridesDns }: Service): readonly string[] {
  const servers = dns
    .map((server) => (/^\d+(\.\d+){3}$/.test(server) ? server : quoted(server)))
    .join(', ')
  const value = dns.length === 1 ? servers : `${overridesDns ? '!override ' : ''}[${servers}]`
  return [
    `  ${scalar(name)}:`,
    ...notes.map(({ message }) => `    # ${message}`),
    ...(dns.length === 0 ? [] : [`    dns: ${value}`]),
  ]
}

function mappingOf(values: Readonly<Record<string, string>>, indent: number): readonly string[] {
  return Object.entries(values)
    .flatMap(([key, list]) =>
      list.length <= listLengthMax
        ? `${key}: ${scalar(list)}`
        : [`${key}: >-`, ...list.split(' ').map((entry) => `  ${entry}`)],
    )
    .map((line) => `${' '.repeat(indent)}${line}`)
}

/** Quotes a text unless both YAML 1.1 and 1.2 read it as that string. */
export function scalar(text: string): string {
  const isPlain = /^[a-z][\w.:@/ -]*$/i.test(text) && !/:( |$)/.test(text)
  const isKeyword = /^(y|n|yes|no|on|off|true|false|null|e\d+)$/i.test(text)
  return isPlain && !isKeyword ? text : quoted(text)
}

/** Compose would replace `$NAME` with a variable. */
function quoted(text: string): string {
  return JSON.stringify(text).replaceAll('$', () => '$$')
}

/** The lists that allow an observation, with notes on everything that the user should check. */
import type { PolicyNote, SuggestedService, Suggestion } from '../../api/policy.ts'
import { policyOptionNames } from '../../text/option-names.ts'
import { groupBy } from '../../topology/group-by.ts'
import {
  type Direction,
  formatEntry,
  type Peer,
  type PolicyEntry,
  parseEntry,
} from '../../topology/policy/entry.ts'
import { formatList, limits as listLimits } from '../../topology/policy/list.ts'
import {
  type Loss,
  type Mark,
  type Observation,
  limits as recordLimits,
  type ServiceRecord,
} from './observation.ts'

const limits = {
  /** The number of names below one domain for which a note shows the wildcard. */
  siblings: 3,
  /** The number of entries that a note quotes. */
  quoted: 4,
} as const

/** The circumstances of a suggestion that the observation does not have. */
export interface Circumstances {
  readonly host: string
  readonly hasOtherHosts: boolean
  /** Whether connections still wait for the names of their containers. */
  readonly isWaiting: boolean
}

const lossTexts: Readonly<Record<Loss, string>> = {
  overload: 'Containers on this host opened connections faster than the agent could record them.',
  'no-sensor': 'The kernel cannot run eBPF programs, so no connections were recorded.',
  'agent-killed': 'The agent did not shut down normally, so its last records may be missing.',
  unnamed: 'Docker did not report the name of a container, so its connections are missing.',
  'network-full': `The record is limited to ${recordLimits.services} services and ${recordLimits.perNetwork} entries.`,
}

const markTexts: Readonly<Record<Mark, string>> = {
  full: 'Some entries are missing, because a list would be too long. Use subnets, port ranges or wildcards.',
  'lacks-alias':
    'A container of "docker compose run" was observed. Lists match it by this name only with --use-aliases.',
  'several-projects':
    'Several projects have a service of this name on the network. These lists combine the traffic of all of them.',
  'unlisted-name':
    'It used a DNS name that a list cannot have, such as one without a dot. That lookup will be denied.',
  'shared-address':
    'It connected to an address with too many names, so some lack their ports. Check the entries with /icmp.',
}

const { compare } = new Intl.Collator('en', { numeric: true })
/** The order of the entries. If a list is too long, the last ones are left out. */
const order: readonly Peer['kind'][] = ['any', 'internet', 'host', 'container', 'dns', 'cidr']

/** Returns the suggestion for an observation. */
export function suggestionOf(observation: Observation, around: Circumstances): Suggestion {
  const { network, networkKey, dns, firstMs, lastMs, observedMs } = observation
  const services = [...observation.services]
    .map(([name, record]) => suggestService(name, record))
    .sort((a, b) => compare(a.name, b.name))
  const losses = [
    ...[...observation.losses].map((code) => ({ code, message: lossTexts[code] })),
    ...noteIf(around.isWaiting, 'waiting', 'Docker has not reported some names yet. Try again.'),
  ]
  const isGap = ({ code }: PolicyNote) => code === 'full' || code === 'shared-address'
  const hasGaps = services.some(({ notes }) => notes.some(isGap))
  const scope = `This covers only the containers on ${around.host}. Run the command on each host and combine the lists.`
  return {
    network,
    networkKey,
    host: around.host,
    first: new Date(firstMs).toISOString(),
    last: new Date(lastMs).toISOString(),
    observedSeconds: Math.round(observedMs / 1000),
    isComplete: losses.length === 0 && !hasGaps,
    ...(dns !== undefined && { dns }),
    notes: [...losses, ...noteIf(around.hasOtherHosts, 'one-host', scope)],
    services,
  }
}

function suggestService(name: string, record: ServiceRecord): SuggestedService {
  const clients = sorted(record.ingress, 'ingress')
  // An entry without `/tls` covers the same one with it.
  const servers = sorted(record.egress, 'egress').filter(
    ({ isTls, ...plain }) => !isTls || !record.egress.has(formatEntry(plain)),
  )
  const lookups = onlyLookedUp(record.lookups, servers)
  const wanted = { ingress: withoutCovered(clients), egress: [...servers, ...lookups] }
  const ingress = fitting(wanted.ingress)
  const egress = fitting(wanted.egress)
  const isCut = ingress.length < wanted.ingress.length || egress.length < wanted.egress.length
  const marks = new Set<Mark>([...record.marks, ...(isCut ? (['full'] as const) : [])])
  const lists = { ingress: ingress.map(formatEntry), egress: egress.map(formatEntry) }
  const quoting = (code: string, text: string, entries: readonly PolicyEntry[]) =>
    noteIf(entries.length > 0, code, `${text}: ${quote(entries)}`)
  const of = (list: readonly PolicyEntry[], ...kinds: readonly Peer['kind'][]) =>
    list.filter(({ peer }) => kinds.includes(peer.kind))
  const opened = of(ingress, 'cidr', 'host').map((one) => ({
    ...one,
    peer: { kind: 'any' } as const,
  }))
  return {
    name,
    ...lists,
    driverOpts: {
      [policyOptionNames.ingress]: formatList(lists.ingress),
      [policyOptionNames.egress]: formatList(lists.egress),
    },
    notes: [
      ...[...marks].map((code) => ({ code, message: markTexts[code] })),
      ...quoting(
        'client-address',
        'To allow all clients instead of only the observed ones',
        opened,
      ),
      ...quoting(
        'many-clients',
        `More than ${recordLimits.clients} client addresses were merged`,
        of(ingress, 'any', 'internet'),
      ),
      ...quoting('server-address', 'No DNS name is known for these addresses', of(egress, 'cidr')),
      ...quoting(
        'lookup-only',
        'Looked up but not connected to; /icmp allows only the lookup and ping',
        lookups.filter((one) => egress.includes(one)),
      ),
      ...quoting(
        'other-protocol',
        'A protocol other than TCP, UDP, SCTP and ICMP needs an entry that allows all protocols',
        [...ingress, ...egress].filter(({ protocol }) => protocol === undefined),
      ),
      ...quoting('wildcard', 'A wildcard would also allow similar names', wildcardsFor(servers)),
    ],
  }
}

function noteIf(applies: boolean, code: string, message: string): readonly PolicyNote[] {
  return applies ? [{ code, message }] : []
}

function quote(entries: readonly PolicyEntry[]): string {
  const texts = [...new Set(entries.map(formatEntry))]
  const more = texts.length > limits.quoted ? ` and ${texts.length - limits.quoted} more` : ''
  return `${texts.slice(0, limits.quoted).join(' ')}${more}`
}

function sorted(texts: ReadonlySet<string>, direction: Direction): readonly PolicyEntry[] {
  return [...texts]
    .sort(compare)
    .map((text) => parseEntry(text, direction))
    .sort((a, b) => order.indexOf(a.peer.kind) - order.indexOf(b.peer.kind))
}

/** Removes the clients of the ports that are open to `any`. */
function withoutCovered(entries: readonly PolicyEntry[]): readonly PolicyEntry[] {
  const texts = new Set(entries.map(formatEntry))
  return entries.filter(
    (one) => one.peer.kind === 'any' || !texts.has(formatEntry({ ...one, peer: { kind: 'any' } })),
  )
}

/** Returns the narrowest entries for the names that were looked up without a connection, such as for SRV records. */
function onlyLookedUp(
  lookups: ReadonlySet<string>,
  servers: readonly PolicyEntry[],
): readonly PolicyEntry[] {
  const connected = new Set(servers.flatMap(({ peer }) => (peer.kind === 'dns' ? peer.name : [])))
  return [...lookups]
    .filter((name) => !connected.has(name))
    .sort(compare)
    .map((name) => ({ peer: { kind: 'dns', name }, protocol: 'icmp', ports: undefined }))
}

function wildcardsFor(servers: readonly PolicyEntry[]): readonly PolicyEntry[] {
  const wildcards = servers.flatMap((one): PolicyEntry[] => {
    const domain = one.peer.kind === 'dns' && /^[^.]+\.(.+\..+)$/.exec(one.peer.name)?.[1]
    return domain ? [{ ...one, peer: { kind: 'dns', name: `*.${domain}` } }] : []
  })
  return [...groupBy(wildcards, formatEntry).values()].flatMap((same) =>
    same.length >= limits.siblings ? same.slice(0, 1) : [],
  )
}

/** Returns the first entries, as many as an option can have. */
function fitting(entries: readonly PolicyEntry[]): readonly PolicyEntry[] {
  let length = -1
  return entries.slice(0, listLimits.entries).filter((one) => {
    length += formatEntry(one).length + 1
    return length <= listLimits.characters
  })
}

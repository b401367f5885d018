/** The record of one run of a container, from its first network to the loss of its last. */
import type { ReportLine, RunReport } from '../../api/report.ts'
import type { Service } from '../../driver/container/record.ts'
import { parseEntry } from '../../topology/policy/entry.ts'
import { fieldsOf } from '../../values/fields.ts'
import { isListable } from '../entries.ts'

/** The number of lines of a run for each verdict, counted separately for lookups and for traffic. */
export const linesMax = 256

/** The number of addresses and ports of a run whose connections and hellos differ in number. */
const unbalancedMax = 1_024

const lossTexts = {
  'agent-down': 'the agent was not running during a part of the run',
  overload: 'the container sent to new destinations faster than the agent could record them',
  'too-many': 'the container used more destinations or names than the record lists individually',
  'no-sensor': "this host's kernel cannot record allowed connections",
  'agent-failed': 'the agent failed to handle a part of the traffic; see its log',
} as const

/** A reason for which traffic may be missing. */
export type Loss = keyof typeof lossTexts

const verdicts: readonly ReportLine['verdict'][] = ['allowed', 'observed', 'denied']
const units: readonly ReportLine['unit'][] = ['connections', 'packets', 'lookups']

/** A run. Times are Unix times in milliseconds. */
export class Run {
  /** Identifies the container's network namespace, which is new at each start, or else a job with its services. */
  readonly key: string
  readonly startedMs: number
  endedMs: number | undefined
  /** Whether the traffic up to the end has been read. */
  isFinal = false
  name = ''
  container = ''
  service: Service | undefined
  search: readonly string[] = []
  /** The id of the first network. */
  readonly network: string
  readonly losses = new Set<Loss>()
  readonly #lines = new Map<string, ReportLine>()
  readonly #sizes = new Map<string, number>()
  /** The checked connections to each destination that have no hello. It is negative while the hellos are ahead. */
  readonly #unbalanced = new Map<string, { count: number; line: ReportLine | undefined }>()

  constructor(key: string, network: string, startedMs: number) {
    this.key = key
    this.network = network
    this.startedMs = startedMs
  }

  /** Restores the result of `toJSON`. Returns undefined if it is malformed. */
  static from(value: unknown): Run | undefined {
    const {
      key,
      network,
      name,
      container,
      service,
      startedMs,
      endedMs,
      isFinal,
      losses,
      lines,
      search,
    } = fieldsOf(value)
    const isValid =
      isText(key) &&
      isText(network) &&
      isText(name) &&
      isText(container) &&
      isTime(startedMs) &&
      isTime(endedMs ?? 0) &&
      isListOf(losses, isText) &&
      isListOf(lines, isLine)
    if (!isValid) return undefined
    const run = new Run(key, network, startedMs)
    Object.assign(run, {
      name,
      container,
      service: isService(service) ? service : undefined,
      endedMs: endedMs ?? undefined,
      isFinal: isFinal === true,
      search: isListOf(search, isText) ? search : [],
    })
    // A later version may know further reasons.
    for (const loss of losses) run.losses.add(isLoss(loss) ? loss : 'agent-failed')
    for (const line of lines) run.add(line)
    return run
  }

  toJSON(): object {
    return { ...this, losses: [...this.losses], lines: this.#allLines() }
  }

  /** Adds to the count of a line. Returns whether the line is new. */
  add(line: ReportLine): boolean {
    const { verdict, unit, destination, entries } = line
    const key = keyOf(line)
    const before = this.#lines.get(key)
    const group = `${verdict} ${unit === 'lookups'}`
    const size = this.#sizes.get(group) ?? 0
    if (destination === '') this.losses.add('too-many')
    else if (before === undefined && size >= linesMax)
      return this.add({ verdict, unit, destination: '', count: line.count, entries: [] })
    else if (before === undefined) this.#sizes.set(group, size + 1)
    const merged = [...new Set([...(before?.entries ?? []), ...entries])]
    if (merged.length > entriesMax) this.losses.add('too-many')
    const count = (before?.count ?? 0) + line.count
    this.#lines.set(key, { ...before, ...line, count, entries: merged.slice(0, entriesMax) })
    return before === undefined
  }

  /** Counts checked connections to the destination `key`. `line` has those for which no hello is added. */
  addOpened(key: string, line: ReportLine): void {
    this.#balance(key, line.count, line)
  }

  /** Counts the connections to the destination `key` that have the line of their hello. */
  addHellos(key: string, count: number): void {
    this.#balance(key, -count, this.#unbalanced.get(key)?.line)
  }

  #balance(key: string, change: number, line: ReportLine | undefined): void {
    const count = (this.#unbalanced.get(key)?.count ?? 0) + change
    this.#unbalanced.delete(key)
    if (count === 0) return
    if (this.#unbalanced.size < unbalancedMax) this.#unbalanced.set(key, { count, line })
    else this.losses.add('too-many')
  }

  /** Includes the connections without a hello, unless a loss may be the reason for that. */
  #allLines(): ReportLine[] {
    const lines = new Map(this.#lines)
    for (const { count, line } of this.losses.size === 0 ? this.#unbalanced.values() : []) {
      if (line === undefined || count < 0) continue
      const before = lines.get(keyOf(line))
      const entries = [...new Set([...(before?.entries ?? []), ...line.entries])]
      lines.set(keyOf(line), { ...line, entries, count: (before?.count ?? 0) + count })
    }
    return [...lines.values()]
  }

  report(): RunReport {
    const rank = ({ verdict, destination }: ReportLine) =>
      2 * verdicts.indexOf(verdict) + Number(destination === '')
    const lines = this.#allLines()
      .map(withDnsNames)
      .sort(
        (a, b) =>
          rank(a) - rank(b) || a.destination.localeCompare(b.destination, 'en', { numeric: true }),
      )
    return {
      container: this.name,
      id: this.container,
      started: new Date(this.startedMs).toISOString(),
      ...(this.endedMs !== undefined && { ended: new Date(this.endedMs).toISOString() }),
      hasDenials: lines.some(({ verdict }) => verdict === 'denied'),
      isComplete: this.losses.size === 0,
      notes: [...this.losses].map((code) => ({ code, message: lossTexts[code] })),
      lines,
      ...(this.search.length > 0 && { searchDomains: this.search }),
    }
  }
}

/** The number of entries of a line. The DNS proxy remembers as many names of an address. */
const entriesMax = 16

function keyOf({ verdict, unit, destination, serverName, service }: ReportLine): string {
  return JSON.stringify([verdict, unit, destination, serverName, service])
}

/** The names come from the entries, which the runs of all releases have. */
function withDnsNames(line: ReportLine): ReportLine {
  if (line.serverName === 'seen') return line
  const peers = line.entries.flatMap((entry) =>
    isListable(entry, 'egress') ? parseEntry(entry, 'egress').peer : [],
  )
  const dnsNames = [...new Set(peers.flatMap((peer) => (peer.kind === 'dns' ? peer.name : [])))]
  return dnsNames.length === 0 ? line : { ...line, dnsNames }
}

function isText(value: unknown): value is string {
  return typeof value === 'string'
}

function isTime(value: unknown): value is number {
  return typeof value === 'number' && new Date(value).getTime() >= 0
}

function isLoss(code: string): code is Loss {
  return Object.hasOwn(lossTexts, code)
}

function isService(value: unknown): boolean {
  const { name, project } = fieldsOf(value)
  return isText(name) && isText(project ?? '')
}

function isListOf<Item>(value: unknown, isItem: (item: unknown) => item is Item): value is Item[] {
  return Array.isArray(value) && value.every(isItem)
}

function isLine(value: unknown): value is ReportLine {
  const { verdict, unit, destination, count, entries } = fieldsOf(value)
  const isCounted =
    verdicts.some((known) => known === verdict) &&
    units.some((known) => known === unit) &&
    Number.isFinite(count)
  return isCounted && isText(destination) && isListOf(entries, isText)
}

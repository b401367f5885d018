/** The output of `midonet flows`: a table, or a stream of lines with `--follow`. */

import { setTimeout as sleep } from 'node:timers/promises'
import {
  decisionText,
  destinationText,
  gapText,
  gapTexts,
  isNamedByLookup,
  namesOf,
} from '../../api/inspect-text.ts'
import type { FlowContainer, FlowGap } from '../../api/inspect-view.ts'
import { escapeControls } from '../../text/escape.ts'
import { parseSince } from '../../text/since.ts'
import { table } from '../../text/table.ts'
import type { FlowLine } from '../../traffic/history/history.ts'
import { connectionOf } from '../../traffic/history/list.ts'
import type { Client } from '../client.ts'
import { CommandError } from './error.ts'
import { abbreviate, printText } from './terminal.ts'

/** The response of `GET /flows`. */
export interface FlowsResponse {
  /** The flows, most recent first. */
  readonly flows: readonly (FlowLine & { readonly host?: string })[]
  readonly isCut: boolean
  readonly gaps?: readonly FlowGap[]
  readonly notes?: readonly string[]
}

const followMs = 1_000
/** The lines of other hosts pass through the store, so they are read less often, and only the recent ones. */
const followAll = { everyMs: 3_000, since: '2m' } as const
/** The number of counters that `--follow` remembers for connections that are not listed at the moment. */
const seenMax = 20_000

const lookupLegend = '? marks a name that is known only from a lookup of the address.'

/** Adds the number of merged peers to the name of a side, if it has no address. */
function withPeers(name: string, address: string, { peers }: FlowLine): string {
  return peers === undefined || address !== '' ? name : `${name} (~${Number(peers.toPrecision(2))})`
}

/** The filter options of the command. */
export interface FlowFilterOptions {
  readonly all?: boolean
  readonly denied?: boolean
  readonly dropped?: boolean
  readonly name?: string | undefined
  readonly from?: string
  readonly to?: string
  readonly port?: string
  readonly since?: string
}

/** Returns the API path for a filter. @throws SinceError */
export function pathOf({
  all,
  denied,
  dropped,
  name,
  from,
  to,
  port,
  since,
}: FlowFilterOptions): string {
  const query = new URLSearchParams({
    ...((denied ?? dropped) === true && { dropped: 'true' }),
    ...(all === true && { all: 'true' }),
    ...(name !== undefined && { name }),
    ...(from !== undefined && { from }),
    ...(to !== undefined && { to }),
    ...(port !== undefined && readPort(port)),
    ...(since !== undefined && { since: new Date(parseSince(since, Date.now())).toISOString() }),
  })
  return `/flows?${query}`
}

function readPort(text: string): Readonly<Record<string, string>> {
  const [port = '', protocol, ...rest] = text.toLowerCase().split('/')
  if (
    Number.isNaN(Number(port)) ||
    rest.length > 0 ||
    !['tcp', 'udp', 'sctp'].includes(protocol ?? 'tcp')
  )
    throw new CommandError(`invalid --port ${text}; use a number, such as 5432 or 53/udp`)
  return { port, ...(protocol !== undefined && { protocol }) }
}

/** Requests the flows from the agent. */
export async function readFlows(client: Client, path: string): Promise<FlowsResponse> {
  return (await client.call('GET', path)) as FlowsResponse
}

/**
 * Formats the flows as a table. `isFiltered` selects the message for an empty list. With the `width` of a terminal, the
 * newest line is the last, so that it stays in view.
 */
export function formatFlows(
  { flows, isCut, gaps = isCut ? [{ code: 'overload' }] : [] }: FlowsResponse,
  isFiltered: boolean,
  width?: number,
): string {
  const none = isFiltered ? 'no traffic matches the filter' : 'no traffic yet'
  const hostColumn = flows.some(({ host }) => host !== undefined) ? ['HOST'] : []
  const hostsOf = hostLabeler(flows, width === undefined)
  const lines =
    flows.length === 0
      ? [none]
      : width === undefined
        ? table(
            [...hostColumn, 'LAST (UTC)', 'FROM', 'TO', 'PORT', 'PACKETS', 'VERDICT'],
            flows.map((flow) => [
              ...(flow.host ? [flow.host] : []),
              ...cellsOf(flow, hostsOf(flow)),
            ]),
          )
        : table(
            ['UTC', 'FROM', 'TO', 'PORT', 'VERDICT'],
            flows.toReversed().map((flow) => briefCellsOf(flow, hostsOf(flow), width)),
          )
  const legend = width !== undefined && flows.some(isNamedByLookup) ? [lookupLegend] : []
  return [...lines, ...legend, ...gapTexts(gaps).map(escapeControls)].join('\n')
}

/**
 * Prints each flow that is new or has new packets, until the process is terminated. With `since`, it first
 * prints the flows that the agent has recorded.
 */
export async function followFlows(
  client: Client,
  filter: FlowFilterOptions,
  { isJson, width }: { readonly isJson: boolean; readonly width?: number | undefined },
): Promise<void> {
  let seen = new Map<string, number>()
  let missing: readonly string[] = []
  let path = pathOf(filter)
  for (let isQuiet = filter.since === undefined; ; isQuiet = false) {
    const { flows, gaps = [] } = await readFlows(client, path)
    // The next request gets the lines that are still waiting.
    const lasting = gaps.filter(({ code }) => code !== 'waiting')
    for (const gap of lasting) {
      const isPast = isQuiet && gap.last !== undefined
      if (!isPast && !missing.includes(keyOfGap(gap))) console.error(escapeControls(gapText(gap)))
    }
    missing = lasting.map(keyOfGap)
    const current = new Map(seen.size < seenMax ? seen : [])
    const hostsOf = hostLabeler(flows, false)
    for (const flow of flows.toReversed()) {
      const name = [flow.host, connectionOf(flow), flow.verdict, flow.cause].join('\n')
      const before = seen.get(name) ?? 0
      current.set(name, flow.packets)
      if (isQuiet || flow.packets === before) continue
      // A packet counter restarts after the connection has left the history.
      const line = {
        ...flow,
        packets: flow.packets > before ? flow.packets - before : flow.packets,
      }
      const cells =
        width === undefined
          ? cellsOf(line, hostsOf(flow))
          : briefCellsOf(line, hostsOf(flow), width)
      if (isJson) console.log(JSON.stringify(line))
      else printText(cells.map(escapeControls).join('  '), { wide: width === undefined })
    }
    seen = current
    await sleep(filter.all ? followAll.everyMs : followMs)
    if (filter.all) path = pathOf({ ...filter, since: followAll.since })
  }
}

/** The end of a gap moves while it lasts. */
function keyOfGap({ last, ...gap }: FlowGap): string {
  return JSON.stringify(gap)
}

/** The texts that follow the names of the two ends, such as ` on h2`. */
type HostLabels = Readonly<Record<'from' | 'to', string>>

/**
 * Returns a function that names the host of a container if another host has one of the same name, as with replicas.
 * Beside a column with the host of the record, it also names each host that differs from that.
 */
function hostLabeler(flows: FlowsResponse['flows'], hasColumn: boolean) {
  const hosts = new Map<string, Set<string>>()
  const add = (name: string, { host }: Partial<FlowContainer> = {}) =>
    host && hosts.set(name, (hosts.get(name) ?? new Set<string>()).add(host))
  for (const { from, fromContainer, to, toContainer } of flows) {
    add(from, fromContainer)
    add(to, toContainer)
  }
  return (flow: FlowsResponse['flows'][number]): HostLabels => {
    const labelOf = (name: string, { host }: Partial<FlowContainer> = {}) => {
      const isRemote = hasColumn && host !== (flow.host ?? host)
      return host && (isRemote || (hosts.get(name)?.size ?? 0) > 1) ? ` on ${host}` : ''
    }
    return { from: labelOf(flow.from, flow.fromContainer), to: labelOf(flow.to, flow.toContainer) }
  }
}

function cellsOf(flow: FlowLine, hosts: HostLabels = { from: '', to: '' }): readonly string[] {
  const { last, from, src, dst, protocol, port, packets } = flow
  return [
    last.slice(0, 10) === new Date().toISOString().slice(0, 10)
      ? last.slice(11, 19)
      : last.slice(0, 16).replace('T', ' '),
    withPeers(from, src, flow) + hosts.from,
    withPeers(destinationText(flow), dst, flow) + hosts.to,
    port === 0
      ? protocol || '-'
      : `${protocol} ${port}${(src || dst).includes(':') ? ' (IPv6)' : ''}`,
    String(packets),
    decisionText(flow),
  ]
}

/** Omits the counter, the address behind a DNS name, and the entries that have allowed a connection. */
function briefCellsOf(flow: FlowLine, hosts: HostLabels, width: number): readonly string[] {
  const [time = '', from = '', , port = ''] = cellsOf(flow)
  const most = Math.max(12, Math.floor((width - 46) / 2))
  return [
    time.length > 8 ? time.slice(5) : time,
    abbreviate(from, most) + hosts.from,
    briefDestination(flow, most + 4) + hosts.to,
    port.replace(' (IPv6)', ' v6'),
    decisionText({ ...flow, allowedBy: undefined }),
  ]
}

function briefDestination(flow: FlowLine, most: number): string {
  const [name = withPeers(flow.to, flow.dst, flow), ...others] = namesOf(flow)
  const marks = `${isNamedByLookup(flow) ? '?' : ''}${others.length > 0 ? ` +${others.length}` : ''}`
  return `${abbreviate(name, most - marks.length)}${marks}`
}

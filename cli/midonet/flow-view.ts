/** The output of `midonet flows`: a table, or a stream of lines with `--follow`. */
import { setTimeout as sleep } from 'node:timers/promises'
import { decisionText, destinationText } from '../../api/inspect-text.ts'
import type { FlowLine } from '../../diagnostics/flows/history.ts'
import { connectionOf } from '../../diagnostics/flows/list.ts'
import { escapeControls } from '../../text/escape.ts'
import { parseSince } from '../../text/since.ts'
import { table } from '../../text/table.ts'
import type { Client } from '../client.ts'

/** The response of `GET /flows`. */
export interface FlowsResponse {
  /** The flows, most recent first. */
  readonly flows: readonly FlowLine[]
  /** True if allowed connections may be missing. */
  readonly isCut: boolean
}

const followMs = 1_000
/** The number of counters that `--follow` remembers for connections that are not listed at the moment. */
const seenMax = 20_000

const incompleteNote =
  'Some allowed connections are missing: they were too many, or the kernel cannot run eBPF programs.'

/** The filter options of the command. */
export interface FlowFilterOptions {
  readonly dropped?: boolean
  readonly from?: string
  readonly to?: string
  readonly port?: string
  readonly since?: string
}

/** Returns the API path for a filter. @throws SinceError */
export function pathOf({ dropped, from, to, port, since }: FlowFilterOptions): string {
  const query = new URLSearchParams({
    ...(dropped === true && { dropped: 'true' }),
    ...(from !== undefined && { from }),
    ...(to !== undefined && { to }),
    ...(port !== undefined && { port }),
    ...(since !== undefined && { since: new Date(parseSince(since, Date.now())).toISOString() }),
  })
  return `/flows?${query}`
}

/** Requests the flows from the agent. */
export async function readFlows(client: Client, path: string): Promise<FlowsResponse> {
  return (await client.call('GET', path)) as FlowsResponse
}

/** Formats the flows as a table. `isFiltered` selects the message for an empty list. */
export function formatFlows({ flows, isCut }: FlowsResponse, isFiltered: boolean): string {
  const none = isFiltered ? 'no traffic matches the filter' : 'no traffic yet'
  const header = ['LAST (UTC)', 'FROM', 'TO', 'PORT', 'PACKETS', 'VERDICT']
  const lines = flows.length === 0 ? [none] : table(header, flows.map(cellsOf))
  return [...lines, ...(isCut ? [incompleteNote] : [])].join('\n')
}

/**
 * Prints each flow that is new or has new packets, until the process is terminated. With `hasBacklog`, it first
 * prints the flows that the agent has recorded.
 */
export async function followFlows(
  client: Client,
  path: string,
  { isJson, hasBacklog }: { readonly isJson: boolean; readonly hasBacklog: boolean },
): Promise<void> {
  let seen = new Map<string, number>()
  for (let isQuiet = !hasBacklog; ; isQuiet = false) {
    const { flows } = await readFlows(client, path)
    const current = new Map(seen.size < seenMax ? seen : [])
    for (const flow of flows.toReversed()) {
      const name = [connectionOf(flow), flow.verdict, flow.cause].join('\n')
      const before = seen.get(name) ?? 0
      current.set(name, flow.packets)
      if (isQuiet || flow.packets === before) continue
      // A packet counter restarts after the connection has left the history.
      const line = {
        ...flow,
        packets: flow.packets > before ? flow.packets - before : flow.packets,
      }
      console.log(isJson ? JSON.stringify(line) : cellsOf(line).map(escapeControls).join('  '))
    }
    seen = current
    await sleep(followMs)
  }
}

function cellsOf(flow: FlowLine): readonly string[] {
  const { last, from, src, protocol, port, packets } = flow
  return [
    last.slice(0, 10) === new Date().toISOString().slice(0, 10)
      ? last.slice(11, 19)
      : last.slice(0, 16).replace('T', ' '),
    from,
    destinationText(flow),
    port === 0 ? protocol || '-' : `${protocol} ${port}${src.includes(':') ? ' (IPv6)' : ''}`,
    String(packets),
    decisionText(flow),
  ]
}

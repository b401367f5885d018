/** The output of `midonet flows`: a table, or a stream of lines with `--follow`. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { FlowLine } from '../../agent/flows/list.ts'
import { table } from '../../agent/status/status.ts'
import type { Client } from '../client.ts'

/** The response of `GET /flows`. */
export interface FlowsResponse {
  /** The flows, most recent first. */
  readonly flows: readonly FlowLine[]
  /** True if the list of allowed flows is truncated. */
  readonly isCut: boolean
}

const followMs = 1_000

/** The table's label for each value of the JSON field `verdict`. */
const verdictLabels: Readonly<Record<FlowLine['verdict'], string>> = {
  passed: 'allowed',
  refused: 'denied',
  observed: 'would be denied',
}

/** The filter options of the command. */
export interface FlowFilterOptions {
  readonly dropped?: boolean
  readonly from?: string
  readonly to?: string
  readonly port?: string
}

/** Returns the API path for a filter. */
export function pathOf({ dropped, from, to, port }: FlowFilterOptions): string {
  const query = new URLSearchParams({
    ...(dropped === true && { dropped: 'true' }),
    ...(from !== undefined && { from }),
    ...(to !== undefined && { to }),
    ...(port !== undefined && { port }),
  })
  return `/flows?${query}`
}

/** Requests the flows from the agent. */
export async function readFlows(client: Client, path: string): Promise<FlowsResponse> {
  return (await client.call('GET', path)) as FlowsResponse
}

/** Formats the flows as a table. `isFiltered` selects the message for an empty list. */
export function formatFlows({ flows, isCut }: FlowsResponse, isFiltered: boolean): string {
  if (flows.length === 0) return isFiltered ? 'no traffic matches the filter' : 'no traffic yet'
  const lines = table(
    ['LAST (UTC)', 'FROM', 'TO', 'PORT', 'PACKETS', 'VERDICT'],
    flows.map(cellsOf),
  )
  return [...lines, ...(isCut ? ['… list truncated: this host has too many flows'] : [])].join('\n')
}

/** Prints each flow that is new or has new packets, until the process is terminated. */
export async function followFlows(client: Client, path: string, isJson: boolean): Promise<void> {
  const seen = new Map<string, number>()
  for (let isFirst = true; ; isFirst = false) {
    const { flows } = await readFlows(client, path)
    for (const flow of flows.toReversed()) {
      const name = [flow.from, flow.to, flow.protocol, flow.port, flow.cause].join('\n')
      const before = seen.get(name) ?? 0
      seen.set(name, flow.packets)
      if (isFirst || flow.packets === before) continue
      // A packet counter restarts when the datapath flow is evicted and installed again.
      const packets = flow.packets > before ? flow.packets - before : flow.packets
      const line = { ...flow, packets }
      console.log(isJson ? JSON.stringify(line) : cellsOf(line).join('  '))
    }
    await sleep(followMs)
  }
}

function cellsOf(flow: FlowLine): readonly string[] {
  const { last, from, to, protocol, port, packets, verdict, cause } = flow
  const what = verdictLabels[verdict]
  return [
    last.slice(0, 10) === new Date().toISOString().slice(0, 10)
      ? last.slice(11, 19)
      : last.slice(0, 16).replace('T', ' '),
    from,
    to,
    port === 0 ? protocol || '-' : `${protocol} ${port}`,
    String(packets),
    cause === '' ? what : `${what}: ${cause}`,
  ]
}

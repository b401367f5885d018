/** `midonet flows` as it is printed: a table, or what comes, line by line. */
import { setTimeout as sleep } from 'node:timers/promises'
import type { FlowLine } from '../../agent/flows/list.ts'
import { table } from '../../agent/status/status.ts'
import type { Client } from '../client.ts'

/** What the agent answers. */
export interface FlowsAnswer {
  /** The latest first. */
  readonly flows: readonly FlowLine[]
  /** Of what passes, not all was looked at. */
  readonly isCut: boolean
}

const followMs = 1_000

/** The command's options that choose. */
export interface FlowWishes {
  readonly dropped?: boolean
  readonly from?: string
  readonly to?: string
  readonly port?: string
}

/** The resource of the agent that answers. */
export function pathOf({ dropped, from, to, port }: FlowWishes): string {
  const query = new URLSearchParams({
    ...(dropped === true && { dropped: 'true' }),
    ...(from !== undefined && { from }),
    ...(to !== undefined && { to }),
    ...(port !== undefined && { port }),
  })
  return `/flows?${query}`
}

export async function readFlows(client: Client, path: string): Promise<FlowsAnswer> {
  // The agent's own answer, of the same version.
  return (await client.call('GET', path)) as FlowsAnswer
}

export function formatFlows({ flows, isCut }: FlowsAnswer): string {
  if (flows.length === 0) return 'no such traffic was seen'
  const lines = table(['LAST (UTC)', 'FROM', 'TO', 'PORT', 'PACKETS', ''], flows.map(cellsOf))
  return [...lines, ...(isCut ? ['… and more: this host has too many flows to list'] : [])].join(
    '\n',
  )
}

/** Prints what is new or goes on, until the program is ended. */
export async function followFlows(client: Client, path: string, isJson: boolean): Promise<void> {
  const seen = new Map<string, number>()
  for (let isFirst = true; ; isFirst = false) {
    const { flows } = await readFlows(client, path)
    for (const flow of flows.toReversed()) {
      const name = [flow.from, flow.to, flow.protocol, flow.port, flow.cause].join('\n')
      const before = seen.get(name) ?? 0
      seen.set(name, flow.packets)
      if (isFirst || flow.packets === before) continue
      // The flows of the datapath come and go, and begin to count anew.
      const packets = flow.packets > before ? flow.packets - before : flow.packets
      const line = { ...flow, packets }
      console.log(isJson ? JSON.stringify(line) : cellsOf(line).join('  '))
    }
    await sleep(followMs)
  }
}

function cellsOf(flow: FlowLine): readonly string[] {
  const { last, from, to, protocol, port, packets, verdict, cause } = flow
  const what = verdict === 'observed' ? 'would be refused' : verdict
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

/** The command `midonet events`. */

import { setTimeout as sleep } from 'node:timers/promises'
import type { Command } from 'commander'
import { type EventsResponse, formatEvent } from '../../diagnostics/events/event.ts'
import { escapeLines } from '../../text/escape.ts'
import { parseSince } from '../../text/since.ts'
import type { Client } from '../client.ts'
import { type AgentOptions, agentCommand, withAgent } from './agent-command.ts'
import { printNote, resolveName } from './resolve.ts'
import { compactWidth, printText, type WideOption, withWide } from './terminal.ts'

interface EventsOptions extends AgentOptions, WideOption {
  readonly since?: string
  readonly type?: string
  readonly follow?: boolean
  readonly json?: boolean
}

const followMs = 250

/** Adds the command to `program`. */
export function addEventsCommand(program: Command): void {
  withWide(agentCommand('events', program))
    .description('List recent changes, problems and repairs, oldest first')
    .argument(
      '[name]',
      'Show only the events of this container, service, project, network, chain or address',
    )
    .option('--since <time>', 'Show events since a duration (10m, 1h30m) or a time (ISO 8601)')
    .option('--type <type>', 'Filter by type, such as container, network, rule, host or problem')
    .option('-f, --follow', 'Keep printing new events; without --since, print only those')
    .addHelpText('after', '\nExample:\n  midonet events --since 1h web')
    .action((name: string | undefined, options: EventsOptions) =>
      withAgent(options, (client) => printEvents(client, name, options)),
    )
}

async function printEvents(client: Client, name: string | undefined, options: EventsOptions) {
  const { since, type, follow = false, json = false } = options
  const query = new URLSearchParams({
    ...(name !== undefined && { name }),
    ...(type !== undefined && { type }),
    ...(since !== undefined && { since: new Date(parseSince(since, Date.now())).toISOString() }),
  })
  const read = async () => (await client.call('GET', `/events?${query}`)) as EventsResponse
  if (follow && since === undefined) query.set('after', String((await read()).last))
  let printedNote: string | undefined
  let isRead = true
  process.stdout.on('error', () => {
    isRead = false
  })
  while (isRead) {
    const { events, last, isCut, note } = await read()
    if (note !== undefined && note !== printedNote) printNote(note)
    printedNote = note ?? printedNote
    if (isCut) console.error('midonet: earlier events have been discarded from the history')
    const lines = events.map((event) => (json ? JSON.stringify(event) : formatEvent(event)))
    const isBrief = !json && compactWidth(options) !== undefined
    if (isBrief && lines.length > 0) printText(lines.map(withShortTime).join('\n'))
    else if (lines.length > 0) console.log(lines.join('\n'))
    else if (!follow) {
      const isName = name !== undefined && !/[.:]/.test(name)
      const unknown = isName ? (await resolveName(client, name)).unknown : undefined
      const none = query.size > 0 ? 'no events match the filter' : 'no events yet'
      console.error(
        unknown === undefined || process.stderr.isTTY !== true
          ? none
          : escapeLines(`${none}: ${unknown}`),
      )
    }
    if (!follow) return
    query.set('after', String(last))
    await sleep(followMs)
  }
}

function withShortTime(line: string): string {
  return line.replace(/^\d{4}-(\d\d-\d\d)T(\d\d:\d\d:\d\d)\S* /, '$1 $2  ')
}

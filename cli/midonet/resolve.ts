/** The agent's resolution of a name, for the commands that select containers themselves. */
import type { Selected } from '../../api/inspect-view.ts'
import { escapeLines } from '../../text/escape.ts'
import type { Client } from '../client.ts'
import { CliError } from '../error.ts'

interface Resolution {
  readonly kind?: Selected['kind']
  readonly containers: readonly string[]
  readonly note?: string
  readonly unknown?: string
}

/** Returns the containers that a name stands for, or the agent's message if it is unknown. @throws CliError */
export async function resolveName(client: Pick<Client, 'call'>, name: string): Promise<Resolution> {
  try {
    return (await client.call('GET', `/resolve?${new URLSearchParams({ name })}`)) as Selected
  } catch (error) {
    if (!(error instanceof CliError) || error.cause !== 'NOT_FOUND') throw error
    return { containers: [], unknown: error.message }
  }
}

/** Prints the remark of the agent about a name that matches services of several projects, if there is one. */
export function printNote(note: string | undefined): void {
  if (note !== undefined) console.error(`midonet: ${escapeLines(note)}`)
}

/** The options and the connection that all commands which query an agent share. */

import type { Command } from 'commander'
import type { StatusQuery } from '../../api/diagnostics.ts'
import type { Status } from '../../diagnostics/status/status.ts'
import { agentSocket } from '../agent-socket.ts'
import { Client } from '../client.ts'

/** A response that the agent has formatted. */
export interface TextResponse {
  readonly text: string
}

/** The options that select an agent. Without `server`, the local agent is used. */
export interface AgentOptions {
  readonly server?: string
  readonly tokenFile?: string
  readonly caFile?: string
}

/** Defines a command that queries the local agent or a remote one. */
export function agentCommand(name: string, parent: Command): Command {
  return parent
    .command(name)
    .option('--json', 'Print JSON')
    .option('--server <url>', 'Connect to a remote agent at https://HOST:PORT')
    .option('--token-file <file>', 'Read the API token for --server from this file')
    .option('--ca-file <file>', "Read the server's CA certificate from this file")
}

/** Runs `work` with a connection to the selected agent. */
export async function withAgent<T>(
  options: AgentOptions,
  work: (client: Client) => Promise<T>,
): Promise<T> {
  const client = new Client({ socketPath: agentSocket(), ...options })
  try {
    return await work(client)
  } finally {
    client.close()
  }
}

/** Prints the output of `--json`. */
export function printJson(value: unknown): void {
  console.log(JSON.stringify(value, null, 2))
}

/** Requests the agent's status. A check can take a few seconds. */
export async function readStatus(client: Client, query: StatusQuery = {}): Promise<Status> {
  const { check = false, local = false } = query
  const status = (await client.call('GET', `/status?check=${check}&local=${local}`)) as Status
  if (status.ready) await client.checkAgent()
  return status
}

/** Requests the status without the lists of other hosts, which are long in a large cluster. */
export function readLocalStatus(client: Client): Promise<Status> {
  return readStatus(client, { local: true })
}

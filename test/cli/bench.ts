/** A CLI session connected to a test agent, and a runner for scripts with expected output. */
import { readFileSync } from 'node:fs'
import type { ExecutionContext } from 'ava'
import { Client } from '../../cli/client.ts'
import { CliError } from '../../cli/error.ts'
import { type SessionSettings, ShellSession } from '../../cli/shell/session.ts'
import type { Store } from '../../topology/store/store.ts'
import { startAgent } from '../driver/agent.ts'

export interface Typist {
  readonly session: ShellSession
  /** Returns the output of a line, or `error STATUS: MESSAGE`. */
  run(line: string): Promise<string>
}

export interface Bench extends Typist {
  readonly store: Store
  readonly client: Client
}

export async function open(t: ExecutionContext, aliases = true): Promise<Bench> {
  const { apiSocketPath: socketPath, store } = await startAgent(t)
  const client = new Client({ socketPath })
  t.teardown(() => client.close())
  return { store, client, ...openSession(client, aliases) }
}

/** Opens a session with a running agent. */
export function openSession(
  client: Client,
  aliases = true,
  settings: Partial<SessionSettings> = {},
): Typist {
  const session = new ShellSession({ client, aliases, json: false, ...settings })
  const run = async (line: string) => {
    try {
      return (await session.run(line)).lines.join('\n')
    } catch (error) {
      if (error instanceof CliError) return `error ${error.status}: ${error.message}`
      throw error
    }
  }
  return { session, run }
}

/** Reads a script from this directory. */
export function readScript(name: string): string {
  const file = new URL(`../../../test/cli/${name}.txt`, import.meta.url)
  return readFileSync(file, 'utf8').replaceAll(/^#.*\n/gm, '')
}

/** Runs a script in which each `> command` line is followed by its expected output. */
export async function check(t: ExecutionContext, bench: Typist, script: string): Promise<void> {
  const blocks = script
    .trim()
    .split(/^\s*> /m)
    .slice(1)
  for (const block of blocks) {
    const [command = '', ...expected] = block.split('\n').map((line) => line.trim())
    const printed = plain(await bench.run(command))
    t.is(printed, expected.filter(Boolean).join('\n'), command)
  }
}

/** Replaces the values that differ between hosts and runs. */
function plain(printed: string): string {
  return printed
    .replaceAll(/mac 02(:[0-9a-f]{2}){5}/g, 'mac M')
    .replaceAll(/^(host host\d+) name \S+ alive \S+.*$/gm, '$1 name H alive A')
}

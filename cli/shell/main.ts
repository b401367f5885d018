/**
 * `midonet cli` and `midonet-cli`: the topology shell, which is compatible with Midokura's midonet-cli.
 * Scripts call it often, so it loads as few modules as possible.
 */

import { homedir } from 'node:os'
import { createInterface } from 'node:readline'
import { parseArgs } from 'node:util'
import { escapeControls, escapeLines } from '../../text/escape.ts'
import { errorMessage } from '../../values/error.ts'
import { agentSocket } from '../agent-socket.ts'
import { Client, type ClientSettings } from '../client.ts'
import { CliError } from '../error.ts'
import { complete } from './complete.ts'
import { overview } from './help.ts'
import { readScript } from './paste.ts'
import { ShellSession } from './session.ts'

const usage = `Usage: midonet cli [options] [-e COMMAND]…
       midonet cli [options] apply FILE [--dry-run]

Create, list and change routers, bridges, ports and rules.

Without -e, commands are read from standard input, one per line. On a terminal,
the shell offers history and Tab completion. "apply" creates or updates the
objects of FILE in one transaction, keeps all others, and is safe to repeat.

Options:
  -e, --eval COMMAND     Run a command and exit (repeatable)
  -A, --no-aliases       Print ids instead of aliases (default without a TTY)
      --aliases          Print aliases such as router0:port2 in scripts and -e
      --names            Print the names of referenced objects (default on a TTY)
      --json             Print JSON
      --dry-run          Validate and show the changes that apply would make
      --server URL       Connect to a remote agent at https://HOST:PORT
      --token-file FILE  Read the API token for --server from this file
      --ca-file FILE     Read the server's CA certificate from this file
  -h, --help             Show help

${overview.join('\n')}

The exit status is 0 on success, 1 if a request fails or an object is not found,
and 2 for a syntax error. A script stops at the first error and reports its line
number. The commands before that line remain applied.
`

const options = {
  eval: { type: 'string', short: 'e', multiple: true },
  'no-aliases': { type: 'boolean', short: 'A' },
  aliases: { type: 'boolean' },
  names: { type: 'boolean' },
  json: { type: 'boolean' },
  'dry-run': { type: 'boolean' },
  server: { type: 'string' },
  'token-file': { type: 'string' },
  'ca-file': { type: 'string' },
  help: { type: 'boolean', short: 'h' },
} as const

/** Runs the command with these arguments and returns the exit status. */
export async function runCli(args: readonly string[]): Promise<number> {
  // A reader such as `head` may stop early. The remaining commands still run, without output.
  process.stdout.on('error', (error: NodeJS.ErrnoException) => {
    if (error.code !== 'EPIPE') throw error
  })
  try {
    // As in kubectl, -f may precede the file.
    const words = args.filter(
      (word, at) => word !== '-f' || args[at - 1] !== 'apply' || args.includes('-e'),
    )
    const { values, positionals } = parseArgs({ args: words, options, allowPositionals: true })
    if (values.help === true) {
      process.stdout.write(usage)
      return 0
    }
    if (values.eval === undefined && positionals[0] === 'apply')
      return await apply(values, positionals.slice(1))
    if (values['dry-run'] === true)
      throw new CliError('SYNTAX', '--dry-run is only valid with apply; nothing was run')
    // Positional arguments continue the last command, so that `-e router list` works without quotes.
    const commands = [...(values.eval ?? [])]
    const last = commands.pop()
    if (last !== undefined) commands.push([last, ...positionals].join(' '))
    else if (positionals.length > 0) commands.push(positionals.join(' '))
    const isTerminal = process.stdin.isTTY === true && commands.length === 0
    const isStyleChosen = [values.aliases, values['no-aliases'], values.json].includes(true)
    const client = new Client(settingsOf(values))
    const session = new ShellSession({
      client,
      json: values.json === true,
      aliases: values['no-aliases'] !== true && (values.aliases === true || isTerminal),
      names: values.names ?? (process.stdout.isTTY === true && !isStyleChosen),
      report,
    })
    try {
      if (commands.length > 0) return await runAll(session, commands)
      return isTerminal ? await runInteractive(session, client) : await runScript(session)
    } finally {
      client.close()
    }
  } catch (error) {
    return fail(error)
  }
}

/** The options that select an agent. */
interface AgentOptions {
  readonly server?: string | undefined
  readonly 'token-file'?: string | undefined
  readonly 'ca-file'?: string | undefined
}

async function apply(
  values: AgentOptions & { readonly json?: boolean; readonly 'dry-run'?: boolean },
  [file, ...others]: readonly string[],
): Promise<number> {
  if (file === undefined || others.length > 0)
    throw new CliError('SYNTAX', 'apply requires one file name, or - for standard input')
  const { applyFile } = await import('./apply.js')
  const dryRun = values['dry-run'] === true
  const changes = await applyFile(settingsOf(values), { file, dryRun, report })
  if (values.json === true) await print([JSON.stringify({ changes, applied: !dryRun })])
  else await print(changes.length > 0 ? changes : ['no changes'])
  return 0
}

function settingsOf(values: AgentOptions): ClientSettings {
  return {
    socketPath: agentSocket(),
    server: values.server,
    tokenFile: values['token-file'],
    caFile: values['ca-file'],
  }
}

async function runAll(session: ShellSession, commands: Iterable<string>): Promise<number> {
  for (const command of commands) {
    const { lines, ended } = await session.run(command)
    await print(lines)
    if (ended) return 0
  }
  return 0
}

async function runScript(session: ShellSession): Promise<number> {
  for await (const { number, text } of readScript(process.stdin))
    try {
      const { lines, ended } = await session.run(text)
      await print(lines)
      if (ended) return 0
    } catch (error) {
      return fail(error, `line ${number}: `)
    }
  return 0
}

function report(message: string): void {
  process.stderr.write(`${escapeControls(message)}\n`)
}

/** Prints lines and waits for a slow reader. */
function print(lines: readonly string[]): Promise<void> {
  if (lines.length === 0) return Promise.resolve()
  return new Promise((resolve) => {
    process.stdout.write(`${escapeLines(lines.join('\n'))}\n`, () => resolve())
  })
}

const historyMax = 1000

async function runInteractive(session: ShellSession, client: Client): Promise<number> {
  const { loadHistory, saveHistory } = await import('./history.js')
  const file = `${homedir()}/.midonet_history`
  const terminal = createInterface({
    input: process.stdin,
    output: process.stdout,
    prompt: 'midonet> ',
    history: loadHistory(file, historyMax),
    historySize: historyMax,
    removeHistoryDuplicates: true,
    completer: (line: string, done: (error: null, result: [string[], string]) => void) => {
      complete(session, client, line).then(
        ([candidates, part]) => done(null, [[...candidates], part]),
        () => done(null, [[], line]),
      )
    },
  })
  terminal.on('history', (lines: string[]) => saveHistory(file, lines))
  terminal.on('SIGINT', () => {
    process.stdout.write('\n')
    // As in a shell, Ctrl-C discards the current line and does not end the session.
    terminal.write(null, { ctrl: true, name: 'e' })
    terminal.write(null, { ctrl: true, name: 'u' })
    terminal.prompt()
  })
  terminal.prompt()
  for await (const line of terminal) {
    try {
      const { lines, ended } = await session.run(line)
      await print(lines)
      if (ended) break
    } catch (error) {
      fail(error)
    }
    terminal.prompt()
  }
  terminal.close()
  return 0
}

function fail(error: unknown, where = ''): number {
  if (error instanceof CliError) {
    process.stderr.write(`${where}${escapeLines(error.message)}\n`)
    return error.status
  }
  process.stderr.write(`${where}${escapeLines(errorMessage(error))}\n`)
  return error instanceof TypeError && 'code' in error ? 2 : 1
}

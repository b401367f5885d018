/** The subcommands of `midonet`, except for `midonet cli`. They start the agent or query a running agent. */

import { Command } from 'commander'
import { version } from '../../core/version.ts'
import { escapeLines } from '../../text/escape.ts'
import { errorMessage } from '../../values/error.ts'
import { arrangeHelp } from './help.ts'
import type { LoadAgent } from './system-commands.ts'

type AddCommands = (program: Command, loadAgent: LoadAgent) => void

/** The modules, each with the commands that need no other. Loading all takes longer than most commands run. */
const modules: readonly (readonly [commands: string, load: () => Promise<AddCommands>])[] = [
  ['observe enforce allow', async () => (await import('./compose/commands.js')).addComposeCommands],
  ['status doctor repair', async () => (await import('./status-commands.js')).addStatusCommands],
  ['ps inspect', async () => (await import('./inspect-commands.js')).addInspectCommands],
  ['flows trace', async () => (await import('./traffic-commands.js')).addTrafficCommands],
  ['network', async () => (await import('./network-commands.js')).addNetworkCommands],
  ['group', async () => (await import('./object-commands.js')).addGroupCommands],
  ['policy', async () => (await import('./policy-commands.js')).addPolicyCommands],
  ['policy', async () => (await import('./report-command.js')).addReportCommand],
  ['run', async () => (await import('./run/command.js')).addRunCommand],
  ['events', async () => (await import('./events-command.js')).addEventsCommand],
  ['capture', async () => (await import('./capture-command.js')).addCaptureCommand],
  ['host', async () => (await import('./host-commands.js')).addHostCommands],
  ['cluster', async () => (await import('./cluster-commands.js')).addClusterCommands],
  ['backup restore store', async () => (await import('./store-commands.js')).addStoreCommands],
  ['', async () => (await import('./system-commands.js')).addSystemCommands],
]

/** Returns a program that has the command `name`, or by default all commands. */
export async function loadProgram(
  name?: string,
  loadAgent: LoadAgent = async () => {},
): Promise<Command> {
  const program = new Command('midonet')
    .description('See and control what your containers can reach.')
    .version(version, '-V, --version', 'Show the client version')
    .helpOption('-h, --help', 'Show help')
    .commandsGroup('Advanced:')
    .helpCommand('help [command]', 'Show help for a command')
  const needed = modules.filter(([commands]) => name && commands.split(' ').includes(name))
  for (const [, load] of needed.length > 0 ? needed : modules) (await load())(program, loadAgent)
  arrangeHelp(program)
  return program
}

/** Runs the command in `process.argv` and returns the exit status. */
export async function runCommand(loadAgent: LoadAgent): Promise<number> {
  const program = await loadProgram(process.argv[2], loadAgent)
  try {
    await program.parseAsync()
    return Number(process.exitCode ?? 0)
  } catch (error) {
    console.error(`midonet: ${escapeLines(errorMessage(error))}`)
    return 1
  }
}

/** The groups of `midonet --help`, and the commands as data for the manual and the man page. */
import type { Command, Option } from 'commander'
import { contains } from '../../values/lookup.ts'

const groups: Readonly<Record<string, readonly string[]>> = {
  'Lock down a Compose application:': ['observe', 'enforce', 'allow'],
  'Everyday commands:': ['status', 'ps', 'flows', 'trace', 'inspect', 'console'],
  'Policies and networks:': ['run', 'policy', 'network', 'group'],
  'Troubleshooting:': ['doctor', 'events', 'capture', 'repair'],
  'Hosts and backups:': ['cluster', 'host', 'backup', 'restore', 'agent'],
  'Advanced:': ['cli', 'ctl', 'dpctl', 'store', 'completion', 'version'],
}

/** The options that the manual describes once. */
const sharedFlags = ['--json', '--wide', '--server', '--token-file', '--ca-file']

/** Sorts the commands into their groups. The lists of commands omit the aliases. */
export function arrangeHelp(program: Command): void {
  const order = Object.values(groups).flat()
  for (const command of program.commands) {
    const [title] = Object.entries(groups).find(([, names]) => names.includes(command.name())) ?? []
    if (title !== undefined) command.helpGroup(title)
  }
  // Commander has no setting for the order, and lists the commands as they are in this array.
  ;(program.commands as Command[]).sort((a, b) => order.indexOf(a.name()) - order.indexOf(b.name()))
  const configure = (command: Command) => {
    command.configureHelp({ subcommandTerm: (subcommand) => subcommand.name() })
    command.configureOutput({
      outputError: (text, write) => write(text.replace(/^error: /, 'midonet: ')),
    })
    if (command.commands.length > 0) command.showHelpAfterError('Add --help to list the commands.')
    command.commands.forEach(configure)
  }
  configure(program)
}

/** An argument or option with its meaning. */
export type Term = readonly [term: string, description: string]

/** A command that has no subcommands. */
export interface CommandEntry {
  readonly group: string
  /** The words after `midonet`, with the arguments. */
  readonly usage: string
  readonly description: string
  readonly terms: readonly Term[]
}

const termOf = ({ flags, description, defaultValue }: Option): Term => [
  flags,
  typeof defaultValue === 'string' ? `${description} (default: ${defaultValue})` : description,
]

/** Returns all commands in the order of the help, and the options that many of them share. */
export function describeCommands(program: Command) {
  const shared = new Map<string, Term>()
  const visit = (command: Command, words: readonly string[], group: string): CommandEntry[] => {
    if (command.commands.length > 0)
      return command.commands.flatMap((command) =>
        visit(command, [...words, command.name()], group || command.helpGroup()),
      )
    const options = command.options.filter(({ hidden }) => !hidden)
    const isShared = ({ long }: Option) => contains(sharedFlags, long)
    for (const option of options.filter(isShared)) shared.set(option.flags, termOf(option))
    const usage = [...words, command.usage().replace('[options]', '').trim()].join(' ').trim()
    const terms = [
      ...command.registeredArguments.map(
        (argument): Term => [argument.name(), argument.description],
      ),
      ...options.filter((option) => !isShared(option)).map(termOf),
    ]
    return [{ group: group.replace(/:$/, ''), usage, description: command.description(), terms }]
  }
  return { commands: visit(program, [], ''), shared: [...shared.values()] }
}

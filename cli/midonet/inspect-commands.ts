/** The commands `midonet ps` and `midonet inspect`. */

import { type Command, Option } from 'commander'
import { type ContainerSummary, type Inspected, inspectedTypes } from '../../api/inspect-view.ts'
import type { Client } from '../client.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { formatContainers, formatInspected } from './inspect-view.ts'
import { printNote, resolveName } from './resolve.ts'
import { compactWidth, printText, type WideOption, withWide } from './terminal.ts'

interface PsOptions extends AgentOptions, WideOption {
  readonly all?: boolean
  readonly json?: boolean
}

/** The options of `midonet inspect`. */
export interface InspectOptions extends AgentOptions, WideOption {
  readonly type?: string
  readonly host?: string
  readonly json?: boolean
}

/** Adds the commands to `program`. */
export function addInspectCommands(program: Command): void {
  withWide(agentCommand('ps', program))
    .alias('ports')
    .description('List containers with their addresses, ports and policies')
    .argument('[names...]', 'List only these containers, services, projects or networks')
    .option('-a, --all', 'List the containers of all hosts')
    .action(async (names: readonly string[], options: PsOptions) => {
      const isAll = options.all === true
      const all = (await withAgent(options, (client) =>
        client.call('GET', `/containers?all=${isAll}`),
      )) as readonly ContainerSummary[]
      const containers =
        names.length === 0
          ? all
          : await withAgent(options, (client) => select(client, all, names, isAll))
      if (options.json === true) printJson(containers)
      else
        printText(
          formatContainers(containers, isAll, compactWidth(options) !== undefined).join('\n'),
          options,
        )
    })

  withWide(agentCommand('inspect', program))
    .description('Show a container, network, group or load balancer in detail')
    .argument('<name>', 'A name, an address, or an id prefix')
    .addOption(new Option('--type <type>', 'Select the type of object').choices(inspectedTypes))
    .option('--host <host>', 'Select the container on this host')
    .addHelpText('after', '\nExamples:\n  midonet inspect db\n  midonet inspect --type group db')
    .action(printInspected)
}

/** Prints the description of an object. */
export async function printInspected(name: string, options: InspectOptions): Promise<void> {
  const { type, host } = options
  const query = new URLSearchParams({
    name,
    ...(type !== undefined && { type }),
    ...(host !== undefined && { host }),
  })
  const inspected = (await withAgent(options, (client) =>
    client.call('GET', `/inspect?${query}`),
  )) as Inspected
  if (options.json === true) printJson(inspected)
  else
    printText(formatInspected(inspected, Date.now(), compactWidth(options) !== undefined), options)
}

/** Returns the containers that the names stand for. @throws CommandError if a name is unknown */
async function select(
  client: Client,
  all: readonly ContainerSummary[],
  names: readonly string[],
  isAll: boolean,
) {
  const known = all.map(({ name }) => name)
  const selected = new Set(names)
  for (const name of names.filter((name) => !known.includes(name))) {
    const { containers, note, unknown } = await resolveName(client, name)
    printNote(note)
    for (const container of containers) selected.add(container)
    if (containers.some((container) => known.includes(container))) continue
    const where = isAll ? '' : ' on this host'
    throw new CommandError(
      unknown ??
        `no container${where} is named ${name} or belongs to it; midonet ps --all lists all containers`,
    )
  }
  return all.filter(({ name }) => selected.has(name))
}

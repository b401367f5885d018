/** The commands `midonet ps` and `midonet inspect`. */
import { type Command, Option } from 'commander'
import { type ContainerSummary, type Inspected, inspectedTypes } from '../../api/inspect-view.ts'
import { closest } from '../../text/typing.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { formatContainers, formatInspected } from './inspect-view.ts'

interface PsOptions extends AgentOptions {
  readonly all?: boolean
  readonly json?: boolean
}

interface InspectOptions extends AgentOptions {
  readonly type?: string
  readonly host?: string
  readonly json?: boolean
}

/** Adds the commands to `program`. */
export function addInspectCommands(program: Command): void {
  agentCommand('ps', program)
    .alias('ports')
    .description('List containers with their addresses, published ports and security groups')
    .argument('[names...]', 'List only these containers')
    .option('-a, --all', 'List the containers of all hosts')
    .action(async (names: readonly string[], options: PsOptions) => {
      const isAll = options.all === true
      const all = (await withAgent(options, (client) =>
        client.call('GET', `/containers?all=${isAll}`),
      )) as readonly ContainerSummary[]
      const containers = names.length === 0 ? all : select(all, names, isAll)
      if (options.json === true) printJson(containers)
      else console.log(formatContainers(containers, isAll).join('\n'))
    })

  agentCommand('inspect', program)
    .description('Show a container, network, security group or load balancer in detail')
    .argument('<name>', 'A name, an address, or an id prefix')
    .addOption(new Option('--type <type>', 'Select the type of object').choices(inspectedTypes))
    .option('--host <host>', 'Select the container on this host')
    .addHelpText('after', '\nExamples:\n  midonet inspect db\n  midonet inspect --type group db')
    .action(async (name: string, options: InspectOptions) => {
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
      else console.log(formatInspected(inspected))
    })
}

/** Returns the containers with the given names. @throws CommandError if a name is unknown */
function select(all: readonly ContainerSummary[], names: readonly string[], isAll: boolean) {
  const known = all.map(({ name }) => name)
  const unknown = names.find((name) => !known.includes(name))
  if (unknown === undefined) return all.filter(({ name }) => names.includes(name))
  const similar = closest(unknown, known)
  const where = isAll ? '' : ' on this host'
  const hint = similar ? `did you mean ${similar}?` : 'midonet ps --all lists all containers'
  throw new CommandError(`no container${where} is named ${unknown}; ${hint}`)
}

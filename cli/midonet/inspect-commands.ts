/** The commands `midonet ps` and `midonet inspect`. */
import { type Command, Option } from 'commander'
import { type ContainerSummary, type Inspected, inspectedTypes } from '../../api/inspect-view.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { formatContainers, formatInspected } from './inspect-view.ts'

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
    .option('-a, --all', 'List the containers of all hosts')
    .action(async (options: AgentOptions & { readonly all?: boolean; readonly json?: boolean }) => {
      const isAll = options.all === true
      const containers = (await withAgent(options, (client) =>
        client.call('GET', `/containers?all=${isAll}`),
      )) as readonly ContainerSummary[]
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

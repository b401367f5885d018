/** The verbs `ls` and `inspect` of networks and security groups, and `midonet group rm`. */
import type { Command } from 'commander'
import type { InspectedObjects } from '../../api/inspect.ts'
import { escapeControls } from '../../text/escape.ts'
import { table } from '../../text/table.ts'
import type { Client } from '../client.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { type InspectOptions, printInspected } from './inspect-commands.ts'
import { printText, withWide } from './terminal.ts'

const nouns = { network: 'network', group: 'security group' } as const

const readObjects = async (client: Client) =>
  (await client.call('GET', '/inspect/objects')) as InspectedObjects

function format(
  type: keyof typeof nouns,
  { networks, groups }: InspectedObjects,
): readonly string[] {
  const listed = (all: readonly string[]) => all.join(', ') || '-'
  if (type === 'network')
    return table(
      ['NETWORK', 'SUBNETS', 'EGRESS', 'CONTAINERS'],
      networks.map((network) => [
        network.name,
        listed(network.subnets),
        listed(network.egress),
        String(network.containers),
      ]),
    )
  return table(
    ['GROUP', 'RULES', 'MEMBERS'],
    groups.map(({ name, inbound, outbound, members }) => [
      name,
      String(inbound.rules.length + (outbound?.rules.length ?? 0)),
      listed(members.map((member) => member.name)),
    ]),
  )
}

/** Adds `ls` and `inspect` to the command of a noun. */
export function addListCommands(parent: Command, type: keyof typeof nouns): void {
  withWide(agentCommand('ls', parent))
    .alias('list')
    .description(`List the ${nouns[type]}s of all hosts`)
    .action(async (options: InspectOptions) => {
      const objects = await withAgent(options, readObjects)
      if (options.json === true) printJson(objects[`${type}s`])
      else printText(format(type, objects).join('\n'), options)
    })
  withWide(agentCommand('inspect', parent))
    .description(`Show a ${nouns[type]} in detail`)
    .argument('<name>', `The name of the ${nouns[type]}`)
    .action((name: string, options: InspectOptions) => printInspected(name, { ...options, type }))
}

/** Adds `midonet group`. */
export function addGroupCommands(program: Command): void {
  const group = program.command('group').description('List, inspect and delete security groups')
  addListCommands(group, 'group')
  agentCommand('rm', group)
    .description('Delete a security group without members, with its rules')
    .argument('<name>', 'The name of the security group')
    .action(async (name: string, options: AgentOptions & { readonly json?: boolean }) => {
      await withAgent(options, (client) => removeGroup(client, name))
      if (options.json === true) printJson({ name })
      else console.log(escapeControls(`deleted the security group ${name}`))
    })
}

async function removeGroup(client: Client, name: string): Promise<void> {
  const found = (await readObjects(client)).groups.find((group) => group.name === name)
  if (found === undefined)
    throw new CommandError(`no security group is named ${name}; midonet group ls lists them`)
  const members = found.members.slice(0, 10).map((member) => member.name)
  if (members.length > 0)
    throw new CommandError(`security group ${name} has members; first stop ${members.join(', ')}`)
  const chains = [found.inbound, found.outbound].flatMap((chain) => chain?.id ?? [])
  await client.transact(chains.map((id) => ({ op: 'delete', kind: 'chain', id, cascade: true })))
}

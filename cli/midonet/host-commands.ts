/** `midonet host`: the listing, removal and readmission of the hosts of a cluster. */

import type { Command } from 'commander'
import type { Eviction } from '../../cluster/hosts/commands.ts'
import type { HostRemoval } from '../../cluster/hosts/removal.ts'
import { escapeControls } from '../../text/escape.ts'
import { fieldsOf } from '../../values/fields.ts'
import type { Client } from '../client.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { formatHosts, type HostObjects, hostRows } from './host-list.ts'
import { printText, type WideOption, withWide } from './terminal.ts'

type Options = AgentOptions & WideOption & { readonly json?: boolean; readonly force?: boolean }

const hostArgument = 'Name or id of the host'

/** Adds the commands. */
export function addHostCommands(program: Command): void {
  const host = program.command('host').description('Manage the hosts of the cluster')

  withWide(agentCommand('ls', host))
    .alias('list')
    .description('List hosts with their agent state, port count and tunnel zones')
    .action(async (options: Options) => {
      const hosts = await withAgent(options, readHosts)
      if (options.json === true) printJson(hostRows(hosts))
      else printText(formatHosts(hosts), options)
    })

  agentCommand('rm', host)
    .alias('remove')
    .description('Remove a host that will not return, and release its addresses and names')
    .argument('<host>', hostArgument)
    .option(
      '--force',
      'Remove the host although its agent is running, which disconnects its containers',
    )
    .action(async (text: string, options: Options) => {
      const body = { host: text, force: options.force }
      const result = await withAgent(options, (client) =>
        client.call('POST', '/hosts/remove', body),
      )
      if (options.json === true) return printJson(result)
      const { id, name, endpoints, networks } = result as HostRemoval
      const parts = `${counted(endpoints, 'endpoint')} and ${counted(networks, 'network')}`
      console.log(`removed host ${escapeControls(name)} (${id}) with ${parts}`)
      const { revokedTokens = [], needsRotation } = result as Partial<Eviction>
      for (const token of revokedTokens)
        console.log(`revoked the token ${token}, which that host knew`)
      if (needsRotation === true)
        console.log(
          "That host may have the key of the cluster's certificate authority. To lock out its disk and all copies " +
            'of it, run midonet cluster rotate on a voter.',
        )
    })

  agentCommand('admit', host)
    .description('Allow a removed host to register again')
    .argument('<host>', hostArgument)
    .action(async (text: string, options: Options) => {
      const body = { host: text }
      const result = await withAgent(options, (client) => client.call('POST', '/hosts/admit', body))
      if (options.json === true) return printJson(result)
      const { id, name } = result as Pick<HostRemoval, 'id' | 'name'>
      console.log(
        `host ${escapeControls(name)} (${id}) may register again; create its networks and containers again`,
      )
    })

  agentCommand('rotate-key', host)
    .description("Replace this host's WireGuard key, which can pause its traffic for a few seconds")
    .action(async (options: AgentOptions & { readonly json?: boolean }) => {
      const rotate = (client: Client) => client.call('POST', '/host-key/rotate', {})
      const result = await withAgent(options, rotate)
      if (options.json === true) printJson(result)
      else console.log(`The new public key is ${fieldsOf(result).publicKey}`)
    })
}

function counted(count: number, noun: string): string {
  return `${count} ${noun}${count === 1 ? '' : 's'}`
}

/** Reads the topology objects for `midonet host list`. */
async function readHosts(client: Client): Promise<HostObjects> {
  const [hosts, zones, members, bindings, alive] = await Promise.all([
    client.objects('host'),
    client.objects('tunnelZone'),
    client.objects('zoneMember'),
    client.objects('binding'),
    client.objects('hostAlive'),
  ])
  return { hosts, zones, members, bindings, alive: new Set(alive.map(({ id }) => id)) }
}

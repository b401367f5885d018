/** The commands `midonet trace` and `midonet flows`. */
import type { Command } from 'commander'
import type { Client } from '../client.ts'
import {
  type AgentOptions,
  agentCommand,
  printJson,
  type TextResponse,
  withAgent,
} from './agent-command.ts'
import { CommandError } from './error.ts'
import { followFlows, formatFlows, pathOf, readFlows } from './flow-view.ts'

interface TraceOptions extends AgentOptions {
  readonly in?: string
  readonly packet?: string
  readonly list?: boolean
  readonly show?: string
  readonly json?: boolean
}

interface FlowsOptions extends AgentOptions {
  readonly dropped?: boolean
  readonly from?: string
  readonly to?: string
  readonly port?: string
  readonly follow?: boolean
  readonly json?: boolean
}

function requestTrace(
  client: Client,
  { in: port, packet, list, show }: TraceOptions,
  from: string | undefined,
  to: string | undefined,
): Promise<TextResponse> {
  const isByOption = [port, packet, list, show].some((option) => option !== undefined)
  if (from !== undefined && to !== undefined && !isByOption)
    return client.call('POST', '/path', { from, to }) as Promise<TextResponse>
  if (from !== undefined)
    throw new CommandError(
      'specify both FROM and TO, and do not combine them with --in, --list or --show',
    )
  const given = [list === true, show !== undefined, port !== undefined || packet !== undefined]
  const hasPacket = port !== undefined && packet !== undefined
  if (given.filter(Boolean).length !== 1 || (given[2] === true && !hasPacket))
    throw new CommandError('specify FROM and TO, --in with --packet, --list, or --show REQUEST')
  const [method, path] =
    list === true
      ? (['GET', '/traces'] as const)
      : show !== undefined
        ? (['GET', `/traces/${encodeURIComponent(show)}`] as const)
        : (['POST', '/trace'] as const)
  const body = method === 'POST' ? { port, packet } : undefined
  return client.call(method, path, body) as Promise<TextResponse>
}

/** Adds the commands to `program`. */
export function addTrafficCommands(program: Command): void {
  agentCommand('trace', program)
    .description('Check whether a source can reach a destination, and show the path')
    .argument('[from]', 'Source: a container, port id, interface or IP address')
    .argument(
      '[to]',
      'Destination: like the source, or a service or published port (web:80, dns:53/udp, :8080)',
    )
    .option(
      '--in <port>',
      'Trace a packet that enters at this port (id, id prefix, interface or container)',
    )
    .option(
      '--packet <packet>',
      "Specify that packet: 'icmp A -> B', 'tcp A:PORT -> B:PORT', an Open vSwitch flow key, or hex",
    )
    .option('--list', 'List trace requests and the number of packets that each still captures')
    .option('--show <request>', 'Show the packets captured by a trace request (id or name)')
    .addHelpText('after', '\nExample:\n  midonet trace web db:5432')
    .action(async (from: string | undefined, to: string | undefined, options: TraceOptions) => {
      const response = await withAgent(options, (client) => requestTrace(client, options, from, to))
      if (options.json === true) printJson(response)
      else console.log(response.text)
    })

  agentCommand('flows', program)
    .description('List allowed and denied traffic on this host')
    .option('--dropped', 'Show only denied traffic')
    .option('--from <source>', 'Filter by source container, service or address')
    .option('--to <destination>', 'Filter by destination container, service or address')
    .option('--port <port>', 'Filter by destination port')
    .option('-f, --follow', 'Keep printing new flows')
    .action(async (options: FlowsOptions) => {
      const path = pathOf(options)
      await withAgent(options, async (client) => {
        if (options.follow === true) await followFlows(client, path, options.json === true)
        else {
          const response = await readFlows(client, path)
          if (options.json === true) printJson(response)
          else console.log(formatFlows(response, path !== pathOf({})))
        }
      })
    })
}

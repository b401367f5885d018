/** The commands `midonet trace` and `midonet flows`. */

import { type Command, Option } from 'commander'
import type { PathResult, PathView } from '../../api/console-view.ts'
import { escapeLines } from '../../text/escape.ts'
import type { Client } from '../client.ts'
import {
  type AgentOptions,
  agentCommand,
  printJson,
  type TextResponse,
  withAgent,
} from './agent-command.ts'
import { CommandError } from './error.ts'
import { type FlowFilterOptions, followFlows, formatFlows, pathOf, readFlows } from './flow-view.ts'
import { printNote, resolveName } from './resolve.ts'
import { compactWidth, printText, type WideOption, withWide } from './terminal.ts'

interface TraceOptions extends AgentOptions {
  readonly in?: string
  readonly packet?: string
  readonly list?: boolean
  readonly show?: string
  readonly exitCode?: boolean
  readonly verbose?: boolean
  readonly json?: boolean
}

interface FlowsOptions extends AgentOptions, FlowFilterOptions, WideOption {
  readonly follow?: boolean
  readonly json?: boolean
}

function requestTrace(
  client: Client,
  { in: port, packet, list, show, exitCode }: TraceOptions,
  from: string | undefined,
  to: string | undefined,
): Promise<TextResponse> {
  const isByOption = [port, packet, list, show].some((option) => option !== undefined)
  if (from !== undefined && to !== undefined && !isByOption)
    return client.call('POST', '/path', { from, to }) as Promise<TextResponse>
  if (from !== undefined && isByOption)
    throw new CommandError('do not combine FROM and TO with --in, --packet, --list or --show')
  if (from !== undefined)
    throw new CommandError(`the destination is missing; example: midonet trace ${from} db:5432`)
  if (exitCode === true) throw new CommandError('--exit-code requires FROM and TO')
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

/** Status 1 remains that of an error, such as an unknown name. */
const exitCodes: Readonly<Record<PathResult, number>> = {
  reachable: 0,
  unreachable: 2,
  intermittent: 2,
  unknown: 3,
}

/** Adds the commands to `program`. */
export function addTrafficCommands(program: Command): void {
  agentCommand('trace', program)
    .description('Check whether a source can reach a destination')
    .argument('[from]', 'Source: a container, IP address, port id, interface, host or outside')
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
    .option(
      '--exit-code',
      'Exit with status 2 if the connection fails, and 3 if a part of its path was not checked',
    )
    .option('-v, --verbose', 'Show each step of the path, as in a pipe')
    .option('--list', 'List trace requests and the number of packets that each still captures')
    .option('--show <request>', 'Show the packets captured by a trace request (id or name)')
    .addHelpText(
      'after',
      '\nExamples:\n  midonet trace web db:5432\n  midonet trace web outside:443\n' +
        '  midonet trace web example.com:443\n  midonet trace outside :8080',
    )
    .action(async (from: string | undefined, to: string | undefined, options: TraceOptions) => {
      const response = await withAgent(options, (client) => requestTrace(client, options, from, to))
      if (options.json === true) printJson(response)
      else {
        const isBrief =
          from !== undefined && options.verbose !== true && compactWidth() !== undefined
        printText(isBrief ? verdictOf(response.text) : response.text, { wide: true })
      }
      if (options.exitCode === true)
        process.exitCode = exitCodes[(response as TextResponse & PathView).result]
    })

  addFlowsCommand(program)
}

/** The steps follow the verdict and its notes after an empty line. */
function verdictOf(text: string): string {
  const [verdict = '', ...steps] = text.split('\n\n')
  return steps.length === 0 ? verdict : `${verdict}\nAdd --verbose to see each step.`
}

function addFlowsCommand(program: Command): void {
  withWide(agentCommand('flows', program))
    .description('List the allowed and denied connections of this host')
    .argument('[name]', 'Show only the traffic of this container, service, project or network')
    .option('-a, --all', 'Show the connections of all hosts')
    .option('--denied', 'Show only denied traffic')
    .addOption(new Option('--dropped').hideHelp())
    .option('--from <source>', 'Filter by source: a name, an address or a subnet')
    .option('--to <destination>', 'Filter by destination, which can also be a DNS name')
    .option('--port <port>', 'Filter by destination port, such as 5432 or 53/udp')
    .option(
      '--since <time>',
      'Show only connections that were active since a time (10m, 2026-01-31T08:00:00Z)',
    )
    .option('-f, --follow', 'Keep printing new flows')
    .action((name: string | undefined, options: FlowsOptions) =>
      withAgent(options, (client) => listFlows(client, { ...options, name })),
    )
}

async function listFlows(client: Client, options: FlowsOptions): Promise<void> {
  const path = pathOf(options)
  const width = compactWidth(options)
  const response = await readFlows(client, path)
  for (const note of response.notes ?? []) printNote(note)
  // The history also has removed containers, so a name is unknown only if nothing matches.
  if (response.flows.length === 0)
    for (const name of [options.name, options.from, options.to]) {
      if (name === undefined || /[.:]|^(host|outside)$/.test(name)) continue
      const { unknown } = await resolveName(client, name)
      if (unknown !== undefined) console.error(`midonet: ${escapeLines(unknown)}`)
    }
  const isJson = options.json === true
  if (options.follow === true) await followFlows(client, options, { isJson, width })
  else if (isJson) printJson(response)
  else
    printText(formatFlows(response, path !== pathOf({ all: options.all === true }), width), options)
}

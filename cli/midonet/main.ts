/** The subcommands of `midonet`, except for `midonet cli`. They start the agent or query a running agent. */

import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { Command } from 'commander'
import { formatStatus, type Status } from '../../agent/status/status.ts'
import { version } from '../../agent/version.ts'
import { dpctlCommands } from '../../api/dpctl-command.ts'
import { errorMessage } from '../../text/error.ts'
import { agentSocket } from '../agent-socket.ts'
import { Client } from '../client.ts'
import { complete, completionScript, shells } from './completion.ts'
import { CommandError } from './error.ts'
import { followFlows, formatFlows, pathOf, readFlows } from './flow-view.ts'
import { formatHosts, type HostObjects, hostRows } from './host-list.ts'
import { formatBrief } from './status-brief.ts'

interface TextResponse {
  readonly text: string
}

/** The options that select an agent. Without `server`, the local agent is used. */
interface AgentOptions {
  readonly server?: string
  readonly tokenFile?: string
  readonly caFile?: string
}

interface StatusOptions extends AgentOptions {
  readonly all?: boolean
  readonly verbose?: boolean
  readonly json?: boolean
  readonly ready?: boolean
}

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

/** Loads the agent, which is large and only needed by `midonet agent`. */
export type LoadAgent = () => Promise<{
  readonly clean: () => Promise<void>
  readonly runAgent: () => Promise<void>
}>

let loadAgent: LoadAgent | undefined
/** The settings module loads slowly, so only the commands that need it load it. */
const loadSettings = () => import('../../agent/settings.js')
const agentSettings = process.argv.slice(2, 4).includes('agent') ? await loadSettings() : undefined

const program = new Command('midonet')
  .description('Run and inspect MidoNet, a virtual network driver for Docker.')
  .version(version, '-V, --version', 'Show the client version')
  .helpOption('-h, --help', 'Show help')
  .helpCommand('help [command]', 'Show help for a command')
/** Defines a command that queries the local agent or a remote one. */
function agentCommand(name: string, parent: Command = program): Command {
  return parent
    .command(name)
    .option('--json', 'Print JSON')
    .option('--server <url>', 'Connect to a remote agent at https://HOST:PORT')
    .option('--token-file <file>', 'Read the API token for --server from this file')
    .option('--ca-file <file>', "Read the server's CA certificate from this file")
}

async function withAgent<T>(
  options: AgentOptions,
  work: (client: Client) => Promise<T>,
): Promise<T> {
  const client = new Client({ socketPath: agentSocket(), ...options })
  try {
    return await work(client)
  } finally {
    client.close()
  }
}

function printJson(value: unknown): void {
  console.log(JSON.stringify(value, null, 2))
}

program
  .command('agent')
  .description('Run the agent in the foreground')
  .option('--clean', "Remove the agent's interfaces, programs and firewall rules, then exit")
  .option('--datapath <kind>', 'Select the datapath: ebpf, ovs, auto or keep (MIDONET_DATAPATH)')
  .addHelpText('after', () => {
    const rows = (agentSettings?.describeSettings() ?? []).map(
      ([name, meaning, value]) => `  ${name}\n      ${meaning} (${value})`,
    )
    const title = 'Settings (environment or /etc/midonet/midonet.json), with their defaults:'
    return `\n${title}\n${rows.join('\n')}`
  })
  .action(async (options: { clean?: boolean; datapath?: string }) => {
    if (options.datapath !== undefined) process.env.MIDONET_DATAPATH = options.datapath
    assert(loadAgent, 'runCommand was called')
    const { clean, runAgent } = await loadAgent()
    await (options.clean === true ? clean() : runAgent())
  })

agentCommand('status')
  .description('Show problems, networks and containers')
  .option('--all', 'Show the containers of all hosts, and do not truncate lists')
  .option('--verbose', 'Also show ids, interfaces, uplinks, versions and counters')
  .option('--ready', 'Print nothing, and exit with status 0 if the agent is ready for Docker')
  .action(async (options: StatusOptions) => {
    const status = await withAgent(options, readStatus)
    if (options.ready === true) {
      if (!status.ready)
        throw new CommandError(`the agent is not ready: ${status.problems.join('; ')}`)
      return
    }
    if (options.json === true) printJson(status)
    else if (options.verbose === true) console.log(formatStatus(status))
    else console.log(formatBrief(status, options.all))
  })

agentCommand('trace')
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

agentCommand('flows')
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

agentCommand('console')
  .description('Open the web console and print its URL')
  .option('--port <port>', 'Listen on this local port (default: any free port)')
  .option('--no-open', 'Do not start a browser')
  .action(async (options: AgentOptions & { port?: string; open: boolean; json?: boolean }) => {
    const open = (client: Client) => client.call('POST', '/console', { port: options.port })
    const url = options.server ?? String(Object(await withAgent(options, open)).url)
    if (options.json === true) return printJson({ url })
    console.log(url)
    const { port } = new URL(url)
    if (options.open && (process.env.DISPLAY ?? process.env.WAYLAND_DISPLAY))
      spawn('xdg-open', [url], { stdio: 'ignore', detached: true })
        .on('error', () => console.error('midonet: cannot run xdg-open; open the URL in a browser'))
        .unref()
    else if (options.server === undefined)
      console.error(
        `To connect from another computer, forward the port: ssh -L ${port}:127.0.0.1:${port} HOST`,
      )
  })

agentCommand('doctor')
  .description('Check the kernel, Docker, store, tunnels and connectivity')
  .action(async (options: AgentOptions & { readonly json?: boolean }) => {
    const { runChecks, formatFindings } = await import('./doctor.js')
    const findings = await withAgent(options, (client) =>
      runChecks(client, { isHere: options.server === undefined }),
    )
    if (options.json === true) printJson(findings)
    else console.log(formatFindings(findings))
    if (findings.some(({ state }) => state === 'problem')) process.exitCode = 1
  })

agentCommand('repair')
  .description('Confirm a large cleanup that the agent has paused')
  .option(
    '--confirm [source]',
    'Allow the deletions for SOURCE (see midonet status), or all deletions',
  )
  .action(async (options: AgentOptions & { confirm?: string | true; json?: boolean }) => {
    const { confirm } = options
    if (confirm === undefined)
      throw new CommandError(
        'review the paused deletions in midonet status, then specify --confirm [SOURCE]',
      )
    const body = confirm === true ? {} : { source: confirm }
    const response = await withAgent(options, (client) => client.call('POST', '/repair', body))
    if (options.json === true) printJson(response)
    else console.log((response as TextResponse).text)
  })

agentCommand('dpctl')
  .description('Inspect or change datapath flows and ports in Open vSwitch notation')
  .argument('<command>', dpctlCommands.join(', '))
  .argument(
    '[words...]',
    'Arguments (add-flow FLOW ACTIONS, del-flow FLOW, add-meter METER, add-if NAME[,type=vxlan])',
  )
  .action(async (command: string, words: string[], options: AgentOptions & { json?: boolean }) => {
    const response = await withAgent(options, (client) =>
      client.call('POST', '/dpctl', { command, words }),
    )
    const { text } = response as TextResponse
    if (options.json === true) printJson({ lines: text === '' ? [] : text.split('\n') })
    else if (text !== '') console.log(text)
  })

program
  .command('cli')
  .description('Create, list and change routers, bridges, ports and rules')
  .helpOption(false)

agentCommand('ctl')
  .description('Bind a host interface to a virtual port, or unbind it')
  .option('--bind-port <port...>', 'Bind INTERFACE to PORT (arguments: PORT INTERFACE)')
  .option('--unbind-port <port>', 'Unbind the interface from PORT')
  .action(
    async (
      options: AgentOptions & { bindPort?: string[]; unbindPort?: string; readonly json?: boolean },
    ) => {
      const { bindPort, unbindPort } = options
      if ((bindPort === undefined) === (unbindPort === undefined))
        throw new CommandError('specify either --bind-port PORT INTERFACE or --unbind-port PORT')
      const results = await withAgent(options, async (client) =>
        client.transact([
          unbindPort === undefined
            ? await binding(client, bindPort)
            : { op: 'delete', kind: 'binding', id: unbindPort },
        ]),
      )
      if (options.json === true) printJson(results)
    },
  )

const host = program.command('host').description('Inspect the hosts of the cluster')

agentCommand('list', host)
  .description('List hosts with their agent state, port count and tunnel zones')
  .action(async (options: AgentOptions & { readonly json?: boolean }) => {
    const hosts = await withAgent(options, readHosts)
    if (options.json === true) printJson(hostRows(hosts))
    else console.log(formatHosts(hosts))
  })

const store = program.command('store').description('Export or import the topology')

store
  .command('export')
  .description('Write the topology to a file')
  .argument('<file>', 'Output file, created with mode 0600 because it contains secrets')
  .action(async (file: string) => {
    const { exportTopology, writeTopology } = await import('./store.js')
    const settings = (await loadSettings()).readSettings(process.env)
    writeTopology(file, await exportTopology(settings, topologyOf(settings.store)))
  })

store
  .command('import')
  .description('Copy a topology from a file or a store into an empty store')
  .argument('<source>', 'Source: an export file, leveldb:DIR or etcd://…')
  .requiredOption(
    '--to <url>',
    'Import into this store: etcd://h1:2379,h2:2379,h3:2379 or leveldb:DIR',
  )
  .action(async (source: string, { to }: { to: string }) => {
    const { importTopology } = await import('./store.js')
    const settings = (await loadSettings()).readSettings(process.env)
    const count = await importTopology(settings, source, to, topologyOf(source))
    console.log(`imported ${count} objects; set MIDONET_STORE=${to} and restart the agent`)
  })

agentCommand('version')
  .description('Show the client and agent versions')
  .action(async (options: AgentOptions & { readonly json?: boolean }) => {
    const running = await withAgent(options, readStatus).then(
      (status) => status.version,
      () => undefined,
    )
    if (options.json === true) printJson({ version, agent: running ?? null })
    else console.log(`midonet ${version}, agent ${running ?? 'not running'}`)
  })

program
  .command('completion')
  .description('Print a shell completion script')
  .addHelpText('after', '\nExample:\n  source <(midonet completion bash)')
  .argument('<shell>', shells.join(', '))
  .argument('[words...]', 'Words to complete (used by the script)')
  .action(async (shell: string, words: string[]) => {
    if (shell !== 'words') console.log(completionScript(shell))
    else console.log((await withAgent({}, (client) => complete(program, words, client))).join('\n'))
  })

async function readStatus(client: Client): Promise<Status> {
  return (await client.call('GET', '/status')) as Status
}

/** Reads the topology objects for `midonet host list`. */
async function readHosts(client: Client): Promise<HostObjects> {
  const list = (kind: string) => client.list(kind)
  const [hosts, zones, members, bindings, alive] = await Promise.all(
    ['host', 'tunnelZone', 'zoneMember', 'binding', 'hostAlive'].map(list),
  )
  const known = { hosts, zones, members, bindings } as unknown as Omit<HostObjects, 'alive'>
  return { ...known, alive: new Set(alive?.map(({ id }) => id)) }
}

/** Returns a function that exports the store at `url` through the agent, which must have that store open. */
function topologyOf(url: string): () => Promise<string> {
  return () =>
    withAgent({}, async (client) => {
      const status = await readStatus(client)
      if (status.store.url !== url)
        throw new CommandError(`the store ${url} is locked by another process; stop that process`)
      return ((await client.call('GET', '/topology')) as TextResponse).text
    })
}

async function binding(client: Client, words: readonly string[] = []) {
  const [port, name, ...rest] = words
  if (port === undefined || name === undefined || rest.length > 0)
    throw new CommandError('--bind-port requires two arguments: PORT INTERFACE')
  const { host } = await readStatus(client)
  const value = { id: port, host: host.id, interface: name }
  return { op: 'create', kind: 'binding', id: port, value } as const
}

/** Runs the command in `process.argv` and returns the exit status. */
export async function runCommand(agent: LoadAgent): Promise<number> {
  loadAgent = agent
  try {
    await program.parseAsync()
    return Number(process.exitCode ?? 0)
  } catch (error) {
    console.error(`midonet: ${errorMessage(error)}`)
    return 1
  }
}

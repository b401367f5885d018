/** The `midonet` command but for `midonet cli`: starts the agent, or asks a running one. */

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
import { formatHosts, type HostsKnown, hostRows } from './host-list.ts'
import { formatBrief } from './status-brief.ts'

interface TraceAnswer {
  readonly text: string
}

/** Whose agent is asked; this host's without `server`. */
interface Where {
  readonly server?: string
  readonly tokenFile?: string
  readonly caFile?: string
}

interface StatusOptions extends Where {
  readonly all?: boolean
  readonly verbose?: boolean
  readonly json?: boolean
  readonly ready?: boolean
}

interface TraceOptions extends Where {
  readonly in?: string
  readonly packet?: string
  readonly list?: boolean
  readonly show?: string
  readonly json?: boolean
}

interface FlowsOptions extends Where {
  readonly dropped?: boolean
  readonly from?: string
  readonly to?: string
  readonly port?: string
  readonly follow?: boolean
  readonly json?: boolean
}

function askTrace(
  client: Client,
  { in: port, packet, list, show }: TraceOptions,
  from: string | undefined,
  to: string | undefined,
): Promise<TraceAnswer> {
  const isByOption = [port, packet, list, show].some((option) => option !== undefined)
  if (from !== undefined && to !== undefined && !isByOption)
    return client.call('POST', '/path', { from, to }) as Promise<TraceAnswer>
  if (from !== undefined) throw new CommandError('give FROM and TO, or options, not both')
  const given = [list === true, show !== undefined, port !== undefined || packet !== undefined]
  const isWhole = port !== undefined && packet !== undefined
  if (given.filter(Boolean).length !== 1 || (given[2] === true && !isWhole))
    throw new CommandError('give FROM and TO, or --in and --packet, or --list, or --show REQUEST')
  const [method, path] =
    list === true
      ? (['GET', '/traces'] as const)
      : show !== undefined
        ? (['GET', `/traces/${encodeURIComponent(show)}`] as const)
        : (['POST', '/trace'] as const)
  const body = method === 'POST' ? { port, packet } : undefined
  return client.call(method, path, body) as Promise<TraceAnswer>
}

/** Loads what runs an agent: much, and needed by one command only. */
export type LoadAgent = () => Promise<{
  readonly clean: () => Promise<void>
  readonly runAgent: () => Promise<void>
}>

let loadAgent: LoadAgent | undefined
/** Slow to load, and needed by few: `trace` is to answer at once. */
const loadSettings = () => import('../../agent/settings.js')
const agentSettings = process.argv.slice(2, 4).includes('agent') ? await loadSettings() : undefined

const program = new Command('midonet')
  .description('Network virtualization for containers.')
  .version(version)

/** A command that asks an agent: of this host, or of another one. */
function asking(name: string, parent: Command = program): Command {
  return parent
    .command(name)
    .option('--json', 'as JSON')
    .option('--server <url>', "another host's agent: https://HOST:PORT")
    .option('--token-file <file>', 'holds the token for --server')
    .option('--ca-file <file>', 'holds the authority of its certificate')
}

async function withAgent<T>(where: Where, work: (client: Client) => Promise<T>): Promise<T> {
  const client = new Client({ socketPath: agentSocket(), ...where })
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
  .description('run the agent of this host in the foreground')
  .option('--clean', 'remove what the agent made in the kernel, then exit')
  .option('--datapath <kind>', 'what forwards packets: ebpf, ovs, auto or keep (MIDONET_DATAPATH)')
  .addHelpText('after', () => {
    const rows = (agentSettings?.describeSettings() ?? []).map(
      ([name, meaning, value]) => `  ${name}\n      ${meaning} (${value})`,
    )
    return `\nSettings (environment, or /etc/midonet/midonet.json):\n${rows.join('\n')}`
  })
  .action(async (options: { clean?: boolean; datapath?: string }) => {
    if (options.datapath !== undefined) process.env.MIDONET_DATAPATH = options.datapath
    assert(loadAgent, 'runCommand was called')
    const { clean, runAgent } = await loadAgent()
    await (options.clean === true ? clean() : runAgent())
  })

asking('status')
  .description('what the agent of this host knows, does and has repaired')
  .option('--all', 'of all hosts, however many lines it takes')
  .option('--verbose', 'with ids, interfaces, uplinks, versions and counters')
  .option('--ready', 'print nothing; exit 0 when the agent is ready for Docker')
  .action(async (options: StatusOptions) => {
    const status = await withAgent(options, askStatus)
    if (options.ready === true) {
      if (!status.ready)
        throw new CommandError(`the agent is not ready: ${status.problems.join('; ')}`)
      return
    }
    if (options.json === true) printJson(status)
    else if (options.verbose === true) console.log(formatStatus(status))
    else console.log(formatBrief(status, options.all))
  })

asking('trace')
  .description('whether one end reaches another, and why not; or what becomes of a packet')
  .argument('[from]', 'a container, a port, its interface or its address; an address outside')
  .argument(
    '[to]',
    'likewise, a service or a published port, and a port if you like: web:80, dns:53/udp, :8080',
  )
  .option(
    '--in <port>',
    'port the packet comes in by: its id, the start of it, its interface, or its container',
  )
  .option(
    '--packet <packet>',
    "'icmp A -> B', 'tcp A:port -> B:port', a flow key in Open vSwitch's notation, or a frame in hex",
  )
  .option('--list', 'trace requests, and how many packets they still want')
  .option('--show <request>', 'what the packets of a trace request did: its id or name')
  .addHelpText('after', '\nExample: midonet trace web db:5432')
  .action(async (from: string | undefined, to: string | undefined, options: TraceOptions) => {
    const answer = await withAgent(options, (client) => askTrace(client, options, from, to))
    if (options.json === true) printJson(answer)
    else console.log(answer.text)
  })

asking('flows')
  .description('who talks to whom on this host, and who was refused by what')
  .option('--dropped', 'only what was refused, of the last days')
  .option('--from <end>', 'a container, a service or an address')
  .option('--to <end>', 'likewise')
  .option('--port <port>', 'the port that was asked for')
  .option('-f, --follow', 'goes on, with what comes')
  .action(async (options: FlowsOptions) => {
    const path = pathOf(options)
    await withAgent(options, async (client) => {
      if (options.follow === true) await followFlows(client, path, options.json === true)
      else {
        const answer = await readFlows(client, path)
        if (options.json === true) printJson(answer)
        else console.log(formatFlows(answer))
      }
    })
  })

asking('console')
  .description('prints and opens the address of the console, for a browser')
  .option('--port <port>', 'of the loopback; a free one without')
  .option('--no-open', 'start no browser')
  .action(async (options: Where & { port?: string; open: boolean; json?: boolean }) => {
    const ask = (client: Client) => client.call('POST', '/console', { port: options.port })
    const url = options.server ?? String(Object(await withAgent(options, ask)).url)
    if (options.json === true) return printJson({ url })
    console.log(url)
    const { port } = new URL(url)
    if (options.open && (process.env.DISPLAY ?? process.env.WAYLAND_DISPLAY))
      spawn('xdg-open', [url], { stdio: 'ignore', detached: true })
        .on('error', () =>
          console.error('midonet: there is no xdg-open; open the address yourself'),
        )
        .unref()
    else if (options.server === undefined)
      console.error(`From another machine, first: ssh -L ${port}:127.0.0.1:${port} HOST`)
  })

asking('doctor')
  .description('tries what containers need: kernel, Docker, store, tunnels, a stream between two')
  .action(async (options: Where & { readonly json?: boolean }) => {
    const { examine, formatFindings } = await import('./doctor.js')
    const findings = await withAgent(options, (client) =>
      examine(client, { isHere: options.server === undefined }),
    )
    if (options.json === true) printJson(findings)
    else console.log(formatFindings(findings))
    if (findings.some(({ state }) => state === 'problem')) process.exitCode = 1
  })

asking('repair')
  .description('lets the agent remove what it holds back because so much is gone at once')
  .option('--confirm [source]', 'what `midonet status` names, or all: it is gone for good')
  .action(async (options: Where & { confirm?: string | true; json?: boolean }) => {
    const { confirm } = options
    if (confirm === undefined)
      throw new CommandError('look at midonet status, then give --confirm SOURCE, or --confirm')
    const body = confirm === true ? {} : { source: confirm }
    const answer = await withAgent(options, (client) => client.call('POST', '/repair', body))
    if (options.json === true) printJson(answer)
    else console.log((answer as TraceAnswer).text)
  })

asking('dpctl')
  .description('the flows and ports of this host, in the notation of Open vSwitch')
  .argument('<command>', dpctlCommands.join(', '))
  .argument(
    '[words...]',
    'add-flow: FLOW ACTIONS; del-flow: FLOW; add-meter: METER; add-if: NAME[,type=vxlan]',
  )
  .action(async (command: string, words: string[], options: Where & { json?: boolean }) => {
    const answer = await withAgent(options, (client) =>
      client.call('POST', '/dpctl', { command, words }),
    )
    const { text } = answer as TraceAnswer
    if (options.json === true) printJson({ lines: text === '' ? [] : text.split('\n') })
    else if (text !== '') console.log(text)
  })

program
  .command('cli')
  .description('the topology in words: lists, makes and changes routers, bridges, ports, chains …')
  .helpOption(false)

asking('ctl')
  .description('binds an interface of this host to a port of the topology')
  .option('--bind-port <port...>', 'PORT INTERFACE: the port (its id) and what becomes it')
  .option('--unbind-port <port>', 'gives the interface of the port back')
  .action(
    async (
      options: Where & { bindPort?: string[]; unbindPort?: string; readonly json?: boolean },
    ) => {
      const { bindPort, unbindPort } = options
      if ((bindPort === undefined) === (unbindPort === undefined))
        throw new CommandError('ctl needs --bind-port PORT INTERFACE, or --unbind-port PORT')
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

const host = program.command('host').description('the hosts that share the topology')

asking('list', host)
  .description('each host: whether its agent runs, how many ports it has, its tunnel zones')
  .action(async (options: Where & { readonly json?: boolean }) => {
    const hosts = await withAgent(options, askHosts)
    if (options.json === true) printJson(hostRows(hosts))
    else console.log(formatHosts(hosts))
  })

const store = program.command('store').description('a topology to a file, or to another store')

store
  .command('export')
  .description('write the topology of the store to a file')
  .argument('<file>', 'a new file, for its owner only')
  .action(async (file: string) => {
    const { exportTopology, writeTopology } = await import('./store.js')
    const settings = (await loadSettings()).readSettings(process.env)
    writeTopology(file, await exportTopology(settings, topologyOf(settings.store)))
  })

store
  .command('import')
  .description('write the topology of a file or a store into an empty store')
  .argument('<source>', 'a file of `store export`, leveldb:DIR or etcd://…')
  .requiredOption('--to <url>', 'the store: etcd://h1:2379,h2:2379,h3:2379 or leveldb:DIR')
  .action(async (source: string, { to }: { to: string }) => {
    const { importTopology } = await import('./store.js')
    const settings = (await loadSettings()).readSettings(process.env)
    const count = await importTopology(settings, source, to, topologyOf(source))
    console.log(`${count} objects; set MIDONET_STORE=${to} and start the agent again`)
  })

asking('version')
  .description('of this command, and of the agent that runs')
  .action(async (options: Where & { readonly json?: boolean }) => {
    const running = await withAgent(options, askStatus).then(
      (status) => status.version,
      () => undefined,
    )
    if (options.json === true) printJson({ version, agent: running ?? null })
    else console.log(`midonet ${version}, agent ${running ?? 'not running'}`)
  })

program
  .command('completion')
  .description('what a shell needs to complete these commands: source <(midonet completion bash)')
  .argument('<shell>', shells.join(', '))
  .argument('[words...]', 'what is typed so far, for the shell itself')
  .action(async (shell: string, words: string[]) => {
    if (shell !== 'words') console.log(completionScript(shell))
    else console.log((await withAgent({}, (client) => complete(program, words, client))).join('\n'))
  })

async function askStatus(client: Client): Promise<Status> {
  // The agent's own answer, of the same version.
  return (await client.call('GET', '/status')) as Status
}

/** Objects as the agent gives them. */
async function askHosts(client: Client): Promise<HostsKnown> {
  const list = (kind: string) => client.list(kind)
  const [hosts, zones, members, bindings, alive] = await Promise.all(
    ['host', 'tunnelZone', 'zoneMember', 'binding', 'hostAlive'].map(list),
  )
  const known = { hosts, zones, members, bindings } as unknown as Omit<HostsKnown, 'alive'>
  return { ...known, alive: new Set(alive?.map(({ id }) => id)) }
}

/** From the agent that has the store open, if it is that one. */
function topologyOf(url: string): () => Promise<string> {
  return () =>
    withAgent({}, async (client) => {
      const status = await askStatus(client)
      if (status.store.url !== url)
        throw new CommandError(`another process has ${url} open; stop it first`)
      return ((await client.call('GET', '/topology')) as TraceAnswer).text
    })
}

async function binding(client: Client, words: readonly string[] = []) {
  const [port, name, ...rest] = words
  if (port === undefined || name === undefined || rest.length > 0)
    throw new CommandError('ctl --bind-port needs PORT and INTERFACE')
  const { host } = await askStatus(client)
  const value = { id: port, host: host.id, interface: name }
  return { op: 'create', kind: 'binding', id: port, value } as const
}

/** Runs the command of `process.argv`; resolves with the exit status. */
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

/** The commands `agent`, `console`, `dpctl`, `cli`, `ctl`, `version` and `completion`. */

import { spawn } from 'node:child_process'
import type { Command } from 'commander'
import { dpctlCommands } from '../../api/dpctl-command.ts'
import { version } from '../../core/version.ts'
import { escapeLines } from '../../text/escape.ts'
import { errorMessage, hasCode } from '../../values/error.ts'
import { fieldsOf } from '../../values/fields.ts'
import type { Client } from '../client.ts'
import { CliError } from '../error.ts'
import {
  type AgentOptions,
  agentCommand,
  printJson,
  readLocalStatus,
  type TextResponse,
  withAgent,
} from './agent-command.ts'
import { complete, completionScript, shells } from './completion.ts'
import { CommandError } from './error.ts'

/** Starts the agent's program, which is large and reads `--clean` itself. */
export type LoadAgent = () => Promise<unknown>

/** The settings module loads slowly, so only the commands that need it load it. */
const agentSettings = process.argv.slice(2, 4).includes('agent')
  ? await import('../../core/settings.js')
  : undefined

/** Adds the commands to `program`. */
export function addSystemCommands(program: Command, loadAgent: LoadAgent): void {
  addAgentCommand(program, loadAgent)
  addConsoleCommand(program)
  addPortCommands(program)
  addClientCommands(program)
}

function addAgentCommand(program: Command, loadAgent: LoadAgent): void {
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
    .action(async (options: { datapath?: string }) => {
      if (options.datapath !== undefined) process.env.MIDONET_DATAPATH = options.datapath
      await loadAgent()
    })
}

function addConsoleCommand(program: Command): void {
  agentCommand('console', program)
    .description('Open the web console and print its URL')
    .option('--port <port>', 'Listen on this local port (default: any free port)')
    .option('--no-open', 'Do not start a browser')
    .action(async (options: AgentOptions & { port?: string; open: boolean; json?: boolean }) => {
      const open = (client: Client) => client.call('POST', '/console', { port: options.port })
      const url = options.server ?? String(fieldsOf(await withAgent(options, open)).url)
      if (options.json === true) return printJson({ url })
      console.log(url)
      const { port } = new URL(url)
      if (options.open && (process.env.DISPLAY ?? process.env.WAYLAND_DISPLAY))
        spawn('xdg-open', [url], { stdio: 'ignore', detached: true })
          .on('error', () =>
            console.error('midonet: cannot run xdg-open; open the URL in a browser'),
          )
          .unref()
      else if (options.server === undefined)
        console.error(
          `To connect from another computer, forward the port:\n  ssh -L ${port}:127.0.0.1:${port} HOST`,
        )
    })
}

function addPortCommands(program: Command): void {
  agentCommand('dpctl', program)
    .description('Inspect or change the flows and ports of the datapath')
    .argument('<command>', dpctlCommands.join(', '))
    .argument(
      '[words...]',
      'Arguments (add-flow FLOW ACTIONS, del-flow FLOW, add-meter METER, add-if NAME[,type=vxlan])',
    )
    .action(
      async (command: string, words: string[], options: AgentOptions & { json?: boolean }) => {
        const response = await withAgent(options, (client) =>
          client.call('POST', '/dpctl', { command, words }),
        )
        const { text } = response as TextResponse
        if (options.json === true) printJson({ lines: text === '' ? [] : text.split('\n') })
        else if (text !== '') console.log(text)
      },
    )

  program
    .command('cli')
    .description('Create, list and change routers, bridges, ports and rules')
    .helpOption(false)

  agentCommand('ctl', program)
    .description('Bind a host interface to a virtual port, or unbind it')
    .option('--bind-port <port...>', 'Bind INTERFACE to PORT (arguments: PORT INTERFACE)')
    .option('--unbind-port <port>', 'Unbind the interface from PORT')
    .action(
      async (
        options: AgentOptions & {
          bindPort?: string[]
          unbindPort?: string
          readonly json?: boolean
        },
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
}

function addClientCommands(program: Command): void {
  agentCommand('version', program)
    .description('Show the client and agent versions')
    .action(async (options: AgentOptions & { readonly json?: boolean }) => {
      // This command also works with an agent that is too old for the others.
      const running = await withAgent(options, (client) =>
        client.call('GET', '/status?local=true'),
      ).then(
        (status) => fieldsOf(status).version,
        (error) => {
          // The exit status stays 0, because scripts ask for the client's version.
          const isStopped =
            error instanceof CliError && hasCode(error.cause, 'ENOENT', 'ECONNREFUSED')
          if (!isStopped) console.error(`midonet: ${escapeLines(errorMessage(error))}`)
          return undefined
        },
      )
      if (options.json === true) printJson({ version, agent: running ?? null })
      else
        console.log(
          `midonet ${version}, agent ${running ?? (options.server === undefined ? 'not running' : 'not reached')}`,
        )
    })

  program
    .command('completion')
    .description('Print a shell completion script')
    .addHelpText('after', '\nExample:\n  source <(midonet completion bash)')
    .argument('<shell>', shells.join(', '))
    .argument('[words...]', 'Words to complete (used by the script)')
    .action(async (shell: string, words: string[]) => {
      if (shell !== 'words') console.log(completionScript(shell))
      else
        console.log((await withAgent({}, (client) => complete(program, words, client))).join('\n'))
    })
}

async function binding(client: Client, words: readonly string[] = []) {
  const [port, name, ...rest] = words
  if (port === undefined || name === undefined || rest.length > 0)
    throw new CommandError('--bind-port requires two arguments: PORT INTERFACE')
  const { host } = await readLocalStatus(client)
  const value = { id: port, host: host.id, interface: name }
  return { op: 'create', kind: 'binding', id: port, value } as const
}

/** The commands `midonet status`, `midonet doctor` and `midonet repair`. */

import type { Command } from 'commander'
import { formatStatus } from '../../diagnostics/status/status.ts'
import {
  type AgentOptions,
  agentCommand,
  printJson,
  readStatus,
  type TextResponse,
  withAgent,
} from './agent-command.ts'
import { CommandError } from './error.ts'
import { formatBrief } from './status-brief.ts'
import { printText } from './terminal.ts'

interface StatusOptions extends AgentOptions {
  readonly all?: boolean
  readonly verbose?: boolean
  readonly json?: boolean
  readonly ready?: boolean
}

/** Adds the commands to `program`. */
export function addStatusCommands(program: Command): void {
  agentCommand('status', program)
    .description('Show problems, networks, containers and load balancers')
    .option('-a, --all', 'Show the containers of all hosts, and do not shorten lists on a terminal')
    .option('--verbose', 'Also show ids, interfaces, uplinks, versions and counters')
    .option('--ready', 'Print nothing, and exit with status 0 if the agent is ready for Docker')
    .allowExcessArguments()
    .action(async (options: StatusOptions, { args: [name] }: Command) => {
      if (name !== undefined)
        throw new CommandError(
          `status takes no name; to see one container or network, run: midonet inspect ${name}`,
        )
      const local = !(options.all || options.verbose || options.json)
      const check = options.ready !== true
      const status = await withAgent(options, (client) => readStatus(client, { check, local }))
      if (options.ready === true) {
        if (!status.ready)
          throw new CommandError(`the agent is not ready: ${status.problems.join('; ')}`)
        return
      }
      if (options.json === true) printJson(status)
      else if (options.verbose === true) console.log(formatStatus(status))
      else {
        const isAll = options.all === true
        printText(formatBrief(status, { isAll, isShort: !isAll && process.stdout.isTTY }), {
          wide: isAll,
        })
      }
    })

  agentCommand('doctor', program)
    .description('Check the kernel, Docker, store, tunnels and connectivity')
    .action(async (options: AgentOptions & { readonly json?: boolean }) => {
      const { runChecks, formatFindings } = await import('./doctor.js')
      const findings = await withAgent(options, (client) =>
        runChecks(client, { isHere: options.server === undefined }),
      )
      if (options.json === true) printJson(findings)
      else printText(formatFindings(findings))
      if (findings.some(({ state }) => state === 'problem')) process.exitCode = 1
    })

  agentCommand('repair', program)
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
}

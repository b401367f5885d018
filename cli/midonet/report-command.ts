/** The command `midonet policy report`. */
import assert from 'node:assert/strict'
import type { Command } from 'commander'
import type { RunReport } from '../../api/report.ts'
import { escapeLines } from '../../text/escape.ts'
import { errorMessage } from '../../values/error.ts'
import { type AgentOptions, agentCommand, printJson, withAgent } from './agent-command.ts'
import { CommandError } from './error.ts'
import { formatListFile, formatReport, statusOf } from './report-view.ts'

/** The other commands fail with 1, which here means a denial. */
const failureStatus = 2

interface ReportOptions extends AgentOptions {
  readonly json?: boolean
  readonly list?: boolean
}

/** Adds the command to the `policy` command of `program`. */
export function addReportCommand(program: Command): void {
  const policy = program.commands.find((command) => command.name() === 'policy')
  assert(policy, 'the policy command was added')
  agentCommand('report', policy)
    .description('List what the latest run of a container reached and was denied')
    .argument(
      '<container>',
      'The name, ID or service of a container with a policy, which need not exist any more',
    )
    .option('--list', 'Print the entries that allow what the container reached, as a list file')
    .addHelpText(
      'after',
      '\nExit status:\n  0  nothing was denied\n  1  something was denied\n  2  the command failed\n' +
        '  3  no denial was recorded, but the record is incomplete',
    )
    .exitOverride(({ exitCode }) => process.exit(exitCode === 0 ? 0 : failureStatus))
    .action(async (container: string, options: ReportOptions) => {
      try {
        process.exitCode = await printReport(container, options)
      } catch (error) {
        console.error(`midonet: ${escapeLines(errorMessage(error))}`)
        process.exitCode = failureStatus
      }
    })
}

async function printReport(container: string, options: ReportOptions): Promise<number> {
  if (options.json === true && options.list === true)
    throw new CommandError('--json and --list select different formats; use one of them')
  const report = (await withAgent(options, (client) =>
    client.call('GET', `/policy/report?${new URLSearchParams({ container })}`),
  )) as RunReport
  if (options.json === true) printJson(report)
  else if (options.list === true) process.stdout.write(formatListFile(report))
  else console.log(formatReport(report))
  return statusOf(report)
}

/** The command `midonet run`, which runs a container on a network of its own that denies what is not allowed. */
import type { Command } from 'commander'
import { reportedElsewhere } from '../../../values/error.ts'
import { withAgent } from '../agent-command.ts'
import { CommandError } from '../error.ts'
import { readInvocation } from './invocation.ts'
import { Job } from './job.ts'
import { failureStatus, type RunOptions, warn } from './options.ts'

const helpText = `
Examples:
  midonet run --allow packages.example.com:443 -- -v "$PWD:/src" -w /src node:22 npm ci
  midonet run --observe --save-list npm.list -- -v "$PWD:/src" -w /src node:22 npm ci
  midonet run --allow-file npm.list --service 'db=-e POSTGRES_PASSWORD=test postgres:17' -- node:22 npm test

The exit status is that of the container, or 125 if the job cannot be run or its report is lost. With
--fail-on-denied, a job that succeeded exits with 1 after a denial, and with 3 if its record is incomplete.`

const collect = (value: string, earlier: readonly string[] = []) => [...earlier, value]

/** Adds the command to `program`. */
export function addRunCommand(program: Command): void {
  program
    .command('run')
    .description('Run a container that reaches only what you allow')
    .usage('[options] -- <docker-run-arguments...>')
    .argument(
      '[arguments...]',
      'The arguments of docker run: its options, the image and the command',
    )
    .option(
      '--allow <entry>',
      'Allow an egress entry, such as example.com:443 or @LIST (repeatable)',
      collect,
    )
    .option(
      '--allow-file <file>',
      'Allow the entries of this file; !ENTRY marks an expected denial (repeatable)',
      collect,
    )
    .option(
      '--service <name=arguments>',
      'First run a container with these arguments of docker run, which the job reaches by that name (up to four)',
      collect,
    )
    .option('--observe', 'Deny nothing, and print the --allow options for what the job used')
    .option('--report <file>', 'Write the report to this file as JSON')
    .option(
      '--save-list <file>',
      'Write the entries for what the job used to this file, one on each line',
    )
    .option('--fail-on-denied', 'Fail if a connection or lookup was denied unexpectedly')
    .addHelpText('after', helpText)
    .showHelpAfterError(
      '(put the arguments of docker run after --, as in: midonet run -- -it busybox)',
    )
    .exitOverride(({ exitCode }) => process.exit(exitCode === 0 ? 0 : failureStatus))
    .action(async (words: readonly string[], options: RunOptions) => {
      process.exitCode = await run(words, options).catch((error) => {
        warn(error)
        return failureStatus
      })
    })
}

async function run(words: readonly string[], options: RunOptions): Promise<number> {
  const { allow = [], observe: observes = false } = options
  // Without the separator, an option of the job's command could be taken for one of this command.
  if (words.length > 0 && process.argv.at(-words.length - 1) !== '--')
    throw new CommandError(
      'put -- before the arguments of docker run, as in: midonet run -- busybox true',
    )
  const job = new Job()
  const invocation = await readInvocation(job.id, words, options)
  await withAgent({}, (client) => client.checkAgent())
  const { name, allowed: entries, ports, services } = invocation
  try {
    const request = { allow, observes, name, entries, ports, hasServices: services.length > 0 }
    const load = () => import('./container.js')
    // The rest of the command loads while the agent creates the network. Before, it would delay the request.
    const started = await job.start(request, () => void load().catch(reportedElsewhere))
    const { runContainer } = await load()
    return await runContainer(job, started, invocation)
  } finally {
    job.close()
  }
}

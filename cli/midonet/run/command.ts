/** The command `midonet run`, which runs a container on a network of its own that denies what is not allowed. */
import { Command } from 'commander'
import { CommandError } from '../error.ts'
import { parseDockerOptions } from './arguments.ts'
import { selectedSocket } from './engine.ts'
import { Job } from './job.ts'
import { failureStatus, type RunOptions, warn } from './options.ts'
import { checkOptions } from './refusals.ts'

const helpText = `
Examples:
  midonet run --allow packages.example.com:443/tls -- -v "$PWD:/src" -w /src node:22 npm ci
  midonet run --observe --save-list npm.list -- -v "$PWD:/src" -w /src node:22 npm ci

The exit status is that of the container, or 125 if the job cannot be run or its report is lost. With
--fail-on-denied, a job that succeeded exits with 1 after a denial, and with 3 if its record is incomplete.`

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
      'Allow an egress entry, such as example.com:443/tls or @LIST (repeatable)',
      (entry: string, earlier: readonly string[] = []) => [...earlier, entry],
    )
    .option('--observe', 'Deny nothing, and print the --allow options for what the job used')
    .option('--report <file>', 'Write the report to this file as JSON')
    .option(
      '--save-list <file>',
      'Write the entries for what the job used to this file, one on each line',
    )
    .option('--fail-on-denied', 'Fail if a connection or lookup was denied')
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

/** Runs the command in `process.argv` without loading the other commands, and returns the exit status. */
export async function runAlone(): Promise<number> {
  const program = new Command('midonet').helpOption('-h, --help', 'Show help')
  addRunCommand(program)
  await program.parseAsync()
  return Number(process.exitCode ?? 0)
}

async function run(words: readonly string[], options: RunOptions): Promise<number> {
  const { allow = [], observe: observes = false } = options
  // Without the separator, an option of the job's command could be taken for one of this command.
  if (words.length > 0 && process.argv.at(-words.length - 1) !== '--')
    throw new CommandError(
      'put -- before the arguments of docker run, as in: midonet run -- busybox true',
    )
  if (observes && options.failOnDenied === true)
    throw new CommandError(
      '--observe denies nothing, so --fail-on-denied would never fail; use one of them',
    )
  const dockerOptions = parseDockerOptions(words)
  checkOptions(dockerOptions)
  const socket = selectedSocket()
  const job = new Job()
  try {
    // The rest of the command loads while the agent creates the network.
    const [started, { runContainer }] = await Promise.all([
      job.start({ allow, observes }),
      import('./container.js'),
    ])
    return await runContainer(job, started, { options, words, dockerOptions, socket })
  } finally {
    job.close()
  }
}

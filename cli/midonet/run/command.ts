/** The command `midonet run`, which runs a container on a network of its own that denies what is not allowed. */
import { Command } from 'commander'
import type { EndedJob, StartedJob } from '../../../api/job.ts'
import { errorMessage } from '../../../text/error.ts'
import { escapeLines } from '../../../text/escape.ts'
import { jobLabel, jobNetworkName } from '../../../text/job.ts'
import { CommandError } from '../error.ts'
import { formatAllowOptions, formatListFile, formatTraffic, statusOf } from '../report-view.ts'
import { type DockerOption, parseDockerOptions } from './arguments.ts'
import { runDocker } from './client.ts'
import { defaultSocket, inspect, localEngineAdvice, selectedSocket } from './engine.ts'
import { Job } from './job.ts'
import { checkMounts, usualControlPaths } from './mounts.ts'
import { OutputFile } from './output-file.ts'
import { checkOptions } from './refusals.ts'

/** Docker's exit status for a failure that is not the container's. */
const failureStatus = 125

interface RunOptions {
  readonly allow?: readonly string[]
  readonly observe?: boolean
  readonly report?: string
  readonly saveList?: string
  readonly failOnDenied?: boolean
}

interface Outputs {
  readonly report: OutputFile | undefined
  readonly list: OutputFile | undefined
}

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
    .description('Run a container that can reach only what you allow, and report its traffic')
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
    const started = await job.start({ allow, observes })
    let outputs: Outputs
    let status: number
    try {
      await checkHost(dockerOptions, socket, started)
      outputs = openOutputs(options)
      const sandbox = [
        '--rm',
        '--network',
        jobNetworkName(job.id),
        '--dns',
        started.dns,
        '--cap-drop',
        'NET_RAW',
      ]
      status = await runDocker(['run', ...sandbox, '--label', `${jobLabel}=${job.id}`, ...words])
    } catch (error) {
      await job.end(started).catch(warn)
      throw error
    }
    return await finish(job.end(started), status, options, outputs)
  } finally {
    job.close()
  }
}

async function checkHost(
  options: readonly DockerOption[],
  socket: string,
  started: StartedJob,
): Promise<void> {
  // The agent may have been set to another engine than the default one.
  const isSame =
    socket === defaultSocket &&
    started.controlPaths.some((path) => /^(\/var)?\/run\/docker\.sock$/.test(path))
  if (!isSame && (await inspect(socket, 'networks', started.network)) === undefined)
    throw new CommandError(
      `docker uses the engine at ${socket}, which is not the agent's; ${localEngineAdvice}`,
    )
  await checkMounts(options, {
    controlPaths: [socket, ...started.controlPaths, ...usualControlPaths],
    volumeOptions: async (name) =>
      Object(await inspect(socket, 'volumes', name)).Options ?? undefined,
  })
}

function openOutputs({ report, saveList }: RunOptions): Outputs {
  if (report !== undefined && report === saveList)
    throw new CommandError('--report and --save-list name the same file; choose two paths')
  return {
    report: report === undefined ? undefined : new OutputFile('--report', report),
    list: saveList === undefined ? undefined : new OutputFile('--save-list', saveList),
  }
}

/** Prints and stores the report, and returns the exit status. The failure of the job itself takes precedence. */
async function finish(
  ending: Promise<EndedJob>,
  status: number,
  options: RunOptions,
  outputs: Outputs,
): Promise<number> {
  try {
    const { report, cleanupFailure } = await ending
    if (cleanupFailure !== undefined) warn(`the agent will remove the job later: ${cleanupFailure}`)
    // Docker has already explained why the container did not start.
    if (report === undefined && status !== 0) return status
    if (report === undefined)
      throw new CommandError('the agent has no record of the job; check its log')
    const suggestion = options.observe === true ? formatAllowOptions(report) : []
    console.error([...formatTraffic(report), ...suggestion].join('\n'))
    outputs.report?.write(`${JSON.stringify(report, null, 2)}\n`)
    outputs.list?.write(formatListFile(report))
    return status || (options.failOnDenied === true ? statusOf(report) : 0)
  } catch (error) {
    warn(`the report of the job is lost: ${errorMessage(error)}`)
    const isNeeded = options.failOnDenied ?? options.observe ?? outputs.report ?? outputs.list
    return status || (isNeeded === undefined ? 0 : failureStatus)
  }
}

function warn(error: unknown): void {
  console.error(`midonet: ${escapeLines(errorMessage(error))}`)
}

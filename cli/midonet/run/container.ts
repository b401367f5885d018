/** The run of a job's container on its network, and the report at its end. */
import type { EndedJob, StartedJob } from '../../../api/job.ts'
import { errorMessage } from '../../../text/error.ts'
import { jobLabel, jobNetworkName } from '../../../text/job.ts'
import { CommandError } from '../error.ts'
import { formatAllowOptions, formatListFile, formatTraffic, statusOf } from '../report-view.ts'
import type { DockerOption } from './arguments.ts'
import { runDocker } from './client.ts'
import { defaultSocket, inspect, localEngineAdvice } from './engine.ts'
import type { Job } from './job.ts'
import { checkMounts, usualControlPaths } from './mounts.ts'
import { failureStatus, type RunOptions, warn } from './options.ts'
import { OutputFile } from './output-file.ts'

/** The checked command line. */
export interface Invocation {
  readonly options: RunOptions
  /** The arguments of `docker run`, and the options among them. */
  readonly words: readonly string[]
  readonly dockerOptions: readonly DockerOption[]
  /** The socket of the engine that Docker's client selects. */
  readonly socket: string
}

interface Outputs {
  readonly report: OutputFile | undefined
  readonly list: OutputFile | undefined
}

/** Runs the container, ends the job, and returns the exit status. @throws CommandError */
export async function runContainer(
  job: Job,
  started: StartedJob,
  { options, words, dockerOptions, socket }: Invocation,
): Promise<number> {
  const sandbox = [
    '--rm',
    '--network',
    jobNetworkName(job.id),
    '--dns',
    started.dns,
    '--cap-drop',
    'NET_RAW',
  ]
  let outputs: Outputs
  let status: number
  try {
    await checkHost(dockerOptions, socket, started)
    outputs = openOutputs(options)
    status = await runDocker(['run', ...sandbox, '--label', `${jobLabel}=${job.id}`, ...words])
  } catch (error) {
    await job.end(started).catch(warn)
    throw error
  }
  return finish(job.end(started), status, options, outputs)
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

/** The run of a job's containers on its network, and the report at its end. */
import type { EndedJob, StartedJob } from '../../../api/job.ts'
import {
  hostAlias,
  jobAlias,
  jobLabel,
  jobNetworkName,
  jobServiceLabel,
} from '../../../names/job.ts'
import { errorMessage } from '../../../values/error.ts'
import { CommandError } from '../error.ts'
import { formatAllowOptions, formatListFile, formatTraffic, statusOf } from '../report-view.ts'
import { type DockerArguments, valuesOf } from './arguments.ts'
import { runDocker } from './client.ts'
import { checkExpected, formatDenial, isExpected, withExpected } from './denials.ts'
import { defaultSocket, inspect, localEngineAdvice } from './engine.ts'
import type { Invocation } from './invocation.ts'
import type { Job } from './job.ts'
import { checkMounts, usualControlPaths } from './mounts.ts'
import { failureStatus, type RunOptions, warn } from './options.ts'
import { OutputFile } from './output-file.ts'
import { findProxies, warnOfProxies } from './proxy.ts'
import { off } from './refusals.ts'
import { Service } from './service.ts'

interface Outputs {
  readonly report: OutputFile | undefined
  readonly list: OutputFile | undefined
}

/** Runs the containers, ends the job, and returns the exit status. @throws CommandError */
export async function runContainer(
  job: Job,
  started: StartedJob,
  invocation: Invocation,
): Promise<number> {
  const { options, name, own, services, socket, expected } = invocation
  const { entries, warnings } = started
  let outputs: Outputs
  try {
    await checkHost(invocation, started)
    checkExpected(expected, entries)
    outputs = openOutputs(options)
  } catch (error) {
    await job.end(started).catch(warn)
    throw error
  }
  for (const text of warnings) warn(`warning: ${text}`)
  // The job need not wait for the inspection of its images.
  const finding = findProxies(socket, [own, ...services]).then((found) => {
    warnOfProxies(found, entries)
    return found
  })
  if (valuesOf(own, 'name').length === 0) warn(`the job is named ${name}`)
  const status = await runAll(job, started, invocation).catch((error) => {
    warn(error)
    return failureStatus
  })
  const proxies = await finding
  const ending = job.end(started).then(({ report, cleanupFailure }) => {
    // Observe mode or a later entry may have let the job use its proxy.
    const passed = report?.lines.filter(({ verdict }) => verdict !== 'denied') ?? []
    warnOfProxies(
      proxies,
      passed.flatMap((line) => line.entries),
    )
    return { report: report && withExpected(report, expected), cleanupFailure }
  })
  return finish(ending, status, options, outputs)
}

/** Starts the services in their order, and then runs the job's own container. @throws CommandError */
async function runAll(job: Job, started: StartedJob, invocation: Invocation): Promise<number> {
  const { name, own, services, socket, expected } = invocation
  // A notice would damage the screen of a program that has the terminal.
  const hasTerminal = !off.test(valuesOf(own, 'tty').at(-1) ?? 'false') && process.stderr.isTTY
  if (!hasTerminal)
    job.onEvent = ({ denied }) => isExpected(denied, expected) || warn(formatDenial(name, denied))
  const running: Service[] = []
  try {
    for (const given of services) {
      const container = `${name}-${given.name}`
      const service = new Service(given.name, wordsOf(job, started, container, given, given.name))
      running.push(service)
      await service.ready(socket, container, job.id)
    }
    const status = await runDocker(wordsOf(job, started, name, own))
    // After a detach, the cursor is behind the prompt of the job.
    if (hasTerminal) console.error()
    return status
  } finally {
    job.onEvent = undefined
    for (const service of running) service.close()
  }
}

/** Returns the arguments of Docker's client for a container. */
function wordsOf(
  { id }: Job,
  { dns, gateway }: StartedJob,
  container: string,
  given: DockerArguments,
  service = '',
): readonly string[] {
  const namesHost = valuesOf(given, 'add-host').some((text) => text.split(/[:=]/)[0] === hostAlias)
  return [
    ...['run', '--rm', '--name', container, '--dns', dns, '--cap-drop', 'NET_RAW'],
    ...['--network', jobNetworkName(id), '--network-alias', service || jobAlias],
    // The empty label replaces that of an image.
    ...['--label', `${jobLabel}=${id}`, '--label', `${jobServiceLabel}=${service}`],
    // The list may get an entry for the host later.
    ...(namesHost ? [] : ['--add-host', `${hostAlias}:${gateway}`]),
    ...given.words,
  ]
}

async function checkHost(
  { own, services, socket }: Invocation,
  started: StartedJob,
): Promise<void> {
  const options = [own, ...services].flatMap((container) => container.options)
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
    volumeOptions: async (name) => (await inspect(socket, 'volumes', name))?.Options ?? undefined,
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
    // Only services have run. Their denials may explain the failure, but are no result of the job.
    if (report.id === '' && status !== 0 && options.service !== undefined) {
      console.error(formatTraffic(report).join('\n'))
      return status
    }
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

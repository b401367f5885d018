/** The command line of `midonet run`, with the checks that need neither Docker nor the agent. */
import { statSync } from 'node:fs'
import { jobAlias } from '../../../names/job.ts'
import type { JobFile } from '../../../topology/policy/list-file.ts'
import { errorMessage } from '../../../values/error.ts'
import { contains } from '../../../values/lookup.ts'
import { CommandError } from '../error.ts'
import { type DockerArguments, parseDockerArguments, valuesOf } from './arguments.ts'
import { selectedSocket } from './engine.ts'
import { type RunOptions, warn } from './options.ts'
import { checkOptions, loopbackPort } from './refusals.ts'

/** A job's subnet has five addresses for containers. */
const servicesMax = 4
const serviceUsage = "--service 'NAME=[DOCKER_OPTIONS] IMAGE [COMMAND]'"

/** A value of `--service`. */
export interface ServiceArguments extends DockerArguments {
  readonly name: string
}

/** The checked command line. */
export interface Invocation extends JobFile {
  readonly options: RunOptions
  /** The name of the job and of its own container. */
  readonly name: string
  readonly own: DockerArguments
  readonly services: readonly ServiceArguments[]
  /** The published ports of all containers, as they see them. */
  readonly ports: readonly string[]
  /** The socket of the engine that Docker's client selects. */
  readonly socket: string
}

/** Checks the command line, and reads its files. @throws CommandError */
export async function readInvocation(
  id: string,
  words: readonly string[],
  options: RunOptions,
): Promise<Invocation> {
  if (options.observe === true && options.failOnDenied === true)
    throw new CommandError(
      '--observe denies nothing, so --fail-on-denied would never fail; use one of them',
    )
  const own = parseDockerArguments(words)
  checkOptions(own.options)
  const services = await parseServices(options.service ?? [])
  const ports = [own, ...services]
    .flatMap((container) => valuesOf(container, 'publish'))
    .flatMap((value) => loopbackPort.exec(value)?.[1] ?? [])
  const name = valuesOf(own, 'name').at(-1)?.replace(/^\//, '') || `job-${id.slice(0, 8)}`
  return {
    options,
    name,
    own,
    services,
    ports,
    socket: selectedSocket(),
    ...(await readFiles(options)),
  }
}

/** Parses and checks the values of `--service`. @throws CommandError */
export async function parseServices(
  values: readonly string[],
): Promise<readonly ServiceArguments[]> {
  if (values.length === 0) return []
  if (values.length > servicesMax)
    throw new CommandError(
      `a job can have at most ${servicesMax} services; combine some in one image`,
    )
  const { splitAsShell } = await import('./shell-words.js')
  const taken = new Set([jobAlias, 'host', 'localhost'])
  return values.map((value) => {
    const [, name, rest = ''] = /^([a-z][a-z0-9_-]{0,31})=(.*)$/s.exec(value) ?? []
    // The value may contain a password.
    if (name === undefined)
      throw new CommandError(
        `a service starts with a name of up to 32 lower-case letters, digits and - _; write: ${serviceUsage}`,
      )
    try {
      if (taken.has(name)) throw new CommandError('the name is already in use; choose another')
      taken.add(name)
      const parsed = parseDockerArguments(splitAsShell(rest), serviceUsage)
      checkOptions(parsed.options)
      if (valuesOf(parsed, 'name').length === 0) return { ...parsed, name }
      throw new CommandError(`its container is named JOB-${name}; remove --name`)
    } catch (error) {
      throw new CommandError(`--service ${name}: ${errorMessage(error)}`)
    }
  })
}

async function readFiles({
  allow = [],
  allowFile = [],
  report,
  saveList,
}: RunOptions): Promise<JobFile> {
  for (const value of allow)
    if (/^\.{0,2}\//.test(value))
      throw new CommandError(`--allow takes entries; to read a file, write --allow-file ${value}`)
    else if (identityOf(value) !== undefined)
      warn(`warning: --allow takes ${value} as an entry; to read that file, use --allow-file`)
  if (allowFile.length === 0) return { allowed: [], expected: [] }
  const outputs = [report, saveList].flatMap((path) => identityOf(path ?? '') ?? [])
  const lost = allowFile.find((path) => contains(outputs, identityOf(path)))
  if (lost !== undefined)
    throw new CommandError(`the output would replace the list ${lost}; write it to another file`)
  const [{ readListFile }, { parseJobFile }] = await Promise.all([
    import('../list-file.js'),
    import('../../../topology/policy/list-file.js'),
  ])
  const files = await Promise.all(allowFile.map((path) => readListFile(path, parseJobFile)))
  return {
    allowed: files.flatMap(({ allowed }) => allowed),
    expected: files.flatMap(({ expected }) => expected),
  }
}

/** Identifies a regular file. */
function identityOf(path: string): string | undefined {
  try {
    const stats = statSync(path)
    return stats.isFile() ? `${stats.dev} ${stats.ino}` : undefined
  } catch {
    // The text may be no path at all. Whoever opens it reports the error.
    return undefined
  }
}

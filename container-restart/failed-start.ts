/**
 * The trace that a failed start leaves in Docker, and the meaning of the restart policy for it. Docker sends no event
 * for such a start. It keeps the message in `State.Error` until the container next runs, so a container with that
 * message has not run since Docker or a user tried to start it. `docker stop` of such a container leaves no trace.
 */

import { temporaryMark } from '../driver/error.ts'
import { fieldsOf } from '../values/fields.ts'

const limits = { reasonLength: 300 } as const

/** The exit code with which Docker replaces 0 when a start fails. */
const startFailedCode = 128

/** The name of the managed plugin's socket, which does not depend on the name of the driver. */
const managedSocket = 'midonet'

/** A container whose last start has failed. */
export interface FailedStart {
  readonly id: string
  readonly name: string
  /** The time of the last successful start, which distinguishes two failures of one container. */
  readonly startedAt: string
  readonly reason: string
  /** `owner` means that the container whose network namespace it uses was not running. */
  readonly cause: 'temporary' | 'permanent' | 'owner' | 'foreign'
  /** The id of the container whose network namespace it uses. */
  readonly owner: string | undefined
  readonly policy: string
  /** Whether Docker is still handling the failure, or will try again itself. */
  readonly isRestarting: boolean
  readonly exitCode: number
}

function textOf(field: unknown): string {
  return typeof field === 'string' ? field : ''
}

/** Reads the output of `docker inspect`. Returns undefined if no start has failed, or Swarm replaces the container. */
export function readFailedStart(
  id: string,
  description: unknown,
  driver: string,
): FailedStart | undefined {
  const { Name, Config, HostConfig, State } = fieldsOf(description)
  const { Status, Error: message, ExitCode, StartedAt } = fieldsOf(State)
  const { NetworkMode, RestartPolicy } = fieldsOf(HostConfig)
  const error = textOf(message)
  if (!error || !['created', 'exited', 'restarting'].includes(textOf(Status))) return undefined
  if ('com.docker.swarm.task.id' in fieldsOf(fieldsOf(Config).Labels)) return undefined
  return {
    id,
    name: textOf(Name).replace(/^\//, '') || id,
    startedAt: textOf(StartedAt),
    reason: reasonOf(error, driver),
    cause: causeOf(error, driver),
    owner: /^container:(.+)/.exec(textOf(NetworkMode))?.[1],
    policy: textOf(fieldsOf(RestartPolicy).Name) || 'no',
    isRestarting: Status === 'restarting',
    exitCode: typeof ExitCode === 'number' ? ExitCode : 0,
  }
}

/**
 * Returns whether Docker has found this driver missing or unresponsive. Its HTTP client names the socket only in some
 * errors. Another error of that client counts too, unless its method belongs to another kind of plugin.
 */
function isAbsence(error: string, driver: string): boolean {
  const missing = /plugin "?(\S+?)"? (not found|found but disabled)/.exec(error)?.[1]
  if (missing !== undefined) return missing.includes(driver)
  if (!/Post "?http:\/\/|dial unix /.test(error)) return false
  const socket = /(?:\/|%2F)([\w.-]+)\.sock\b/.exec(error)?.[1]
  if (socket !== undefined) return socket === driver || socket === managedSocket
  return /\/(Plugin|NetworkDriver|IpamDriver)\./.test(error)
}

function causeOf(error: string, driver: string): FailedStart['cause'] {
  if (isAbsence(error, driver)) return 'temporary'
  if (/cannot join network .*(non running|is restarting)/i.test(error)) return 'owner'
  if (!/\bmidonet(:| is) |\b(Network|Ipam)Driver\.\w+: |\bremote: /.test(error)) return 'foreign'
  return error.includes(temporaryMark) ? 'temporary' : 'permanent'
}

/** Omits Docker's prefixes, and the advice that the agent follows itself. */
function reasonOf(error: string, driver: string): string {
  if (isAbsence(error, driver)) return 'the agent did not respond'
  if (error.includes('the store is unreachable')) return 'the store was unreachable'
  return error
    .replace(/^.*?\bmidonet: /s, '')
    .replace(new RegExp(`; ${temporaryMark}[a-z ]*$`), '')
    .slice(0, limits.reasonLength)
}

/**
 * Returns whether the restart policy wants the container to run, so that Docker would start it at its own next start.
 * An earlier `docker stop` does not count, because Docker or the user has tried to start the container since.
 */
export function isWanted({ policy, startedAt, exitCode }: FailedStart): boolean {
  // Docker applies a policy only to a container that has run. The user has seen `docker run` fail.
  if (!(Date.parse(startedAt) > 0)) return false
  if (policy === 'on-failure') return exitCode !== 0 && exitCode !== startFailedCode
  return policy === 'always' || policy === 'unless-stopped'
}

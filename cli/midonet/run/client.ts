/** The user's own `docker` command, which gets the standard streams and the signals of this process. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { constants } from 'node:os'
import { errorMessage, hasCode } from '../../../values/error.ts'
import { CommandError } from '../error.ts'

const forwarded: readonly NodeJS.Signals[] = [
  'SIGHUP',
  'SIGINT',
  'SIGQUIT',
  'SIGTERM',
  'SIGUSR1',
  'SIGUSR2',
  'SIGALRM',
  'SIGTSTP',
  'SIGCONT',
  'SIGWINCH',
]

/** Returns the error for a client that cannot start. */
export function clientFailure(error: unknown): CommandError {
  const reason = hasCode(error, 'ENOENT') ? 'it is not on the PATH' : errorMessage(error)
  return new CommandError(`cannot run docker: ${reason}; install Docker's client`)
}

/** Runs the client, and returns its exit status as a shell would. @throws CommandError if it cannot start */
export async function runDocker(words: readonly string[]): Promise<number> {
  // In the same process group, the client would get each signal of the terminal twice.
  const child = spawn('docker', words, { stdio: 'inherit', detached: true })
  const forward = (signal: NodeJS.Signals) => child.kill(signal)
  for (const signal of forwarded) process.on(signal, forward)
  try {
    const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals]
    return code ?? 128 + constants.signals[signal]
  } catch (error) {
    throw clientFailure(error)
  } finally {
    for (const signal of forwarded) process.off(signal, forward)
  }
}

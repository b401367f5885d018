/**
 * Runs the commands whose output a test examines. Node.js truncates long output, and a dump of flows or
 * connections grows with the speed of the machine.
 */
import { execFile, spawnSync } from 'node:child_process'
import { setMaxListeners } from 'node:events'

export const outputSizeMax = 64 * 1024 * 1024

export interface Result {
  /** The exit status, or 255 if the command did not start or was killed. `stderr` then says why. */
  readonly code: number
  readonly stdout: string
  readonly stderr: string
}

export interface CommandOptions {
  readonly env?: NodeJS.ProcessEnv
  readonly timeout?: number
}

/** A command printed more than `outputSizeMax`. A test must not take truncated output for the whole. */
export class OutputError extends Error {
  override readonly name = 'OutputError'
  readonly code = 'OUTPUT'

  constructor(command: string, args: readonly string[]) {
    super(`${[command, ...args].join(' ')} printed more than ${outputSizeMax} bytes`)
  }
}

/** Runs a command. Without `input`, its standard input stays open. @throws OutputError */
export function runCommand(
  command: string,
  args: readonly string[],
  {
    input,
    ...options
  }: CommandOptions & { readonly input?: string; readonly signal?: AbortSignal } = {},
): Promise<Result> {
  return new Promise((resolve, reject) => {
    const bounded = { ...options, maxBuffer: outputSizeMax }
    const child = execFile(command, args, bounded, (error, stdout, stderr) => {
      if (error === null) resolve({ code: 0, stdout, stderr })
      else if (error.code === 'ERR_CHILD_PROCESS_STDIO_MAXBUFFER')
        reject(new OutputError(command, args))
      else if (typeof error.code === 'number') resolve({ code: error.code, stdout, stderr })
      else {
        const reason = options.signal?.reason ?? error.signal ?? error.code
        resolve(withoutStatus(command, reason, stdout, stderr))
      }
    })
    if (input !== undefined) child.stdin?.end(input === '' ? undefined : input)
  })
}

/**
 * Runs a command once for each list of arguments, all at the same time. They slow each other down, so the
 * timeout starts again whenever one of them ends. @throws OutputError
 */
export function runConcurrently(
  command: string,
  argumentLists: readonly (readonly string[])[],
  { timeout, ...options }: CommandOptions & { readonly timeout: number },
): Promise<Result[]> {
  const stalled = new AbortController()
  setMaxListeners(argumentLists.length, stalled.signal)
  const reason = `a timeout: none of the concurrent commands ended for ${timeout} ms`
  const timer = setTimeout(() => stalled.abort(reason), timeout)
  const results = argumentLists.map((args) =>
    runCommand(command, args, { ...options, input: '', signal: stalled.signal }).finally(() =>
      timer.refresh(),
    ),
  )
  return Promise.allSettled(results).then(() => {
    clearTimeout(timer)
    return Promise.all(results)
  })
}

/** Runs a command with empty standard input, and blocks until it ends. @throws OutputError */
export function runCommandSync(
  command: string,
  args: readonly string[],
  options: CommandOptions = {},
): Result {
  const bounded = { ...options, maxBuffer: outputSizeMax, encoding: 'utf8' } as const
  const { status, signal, error, stdout, stderr } = spawnSync(command, args, bounded)
  const failure: NodeJS.ErrnoException | undefined = error
  if (failure?.code === 'ENOBUFS') throw new OutputError(command, args)
  if (status !== null) return { code: status, stdout, stderr }
  return withoutStatus(command, signal ?? failure?.code, stdout ?? '', stderr ?? '')
}

function withoutStatus(command: string, reason: unknown, stdout: string, stderr: string): Result {
  return { code: 255, stdout, stderr: `${stderr}${command} ended with ${reason}\n` }
}

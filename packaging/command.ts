/** Helpers that run external commands without a shell, and run packaging modules as programs. */
import { spawnSync } from 'node:child_process'
import { pathToFileURL } from 'node:url'
import { PackagingError } from './error.ts'

/** Options of `run`. */
export interface CommandOptions {
  readonly cwd?: string
  readonly env?: Readonly<Record<string, string>>
  /** Appended to the error message if the command fails. */
  readonly remedy?: string
}

/** Runs a command and returns its output. @throws PackagingError code `COMMAND` or `MISSING` */
export function run(
  command: string,
  args: readonly string[],
  { cwd, env = {}, remedy }: CommandOptions = {},
): string {
  const { status, error, stdout, stderr } = spawnSync(command, args, {
    ...(cwd !== undefined && { cwd }),
    env: { ...process.env, LC_ALL: 'C', ...env },
    encoding: 'utf8',
    maxBuffer: 64 * 1024 * 1024,
    stdio: ['ignore', 'pipe', 'pipe'],
  })
  if (error !== undefined)
    throw new PackagingError(
      'MISSING',
      `${command} cannot be run: ${error.message}; install it${remedy ? `\n${remedy}` : ''}`,
    )
  if (status === 0) return stdout
  const reason = [...stderr.trim().split('\n').slice(-5), ...(remedy ? [remedy] : [])].join('\n')
  throw new PackagingError('COMMAND', `${command} ${args.slice(0, 3).join(' ')} failed:\n${reason}`)
}

/** Runs `main` with the command-line arguments if the module at `url` is the entry point. */
export async function runAsProgram(
  url: string,
  main: (words: readonly string[]) => void | Promise<void>,
): Promise<void> {
  if (url !== pathToFileURL(process.argv[1] ?? '').href) return
  // The modes of the files that tools write end up in archives.
  process.umask(0o022)
  try {
    await main(process.argv.slice(2))
  } catch (error) {
    if (!(error instanceof PackagingError)) throw error
    console.error(`midonet: ${error.message}`)
    process.exitCode = 1
  }
}

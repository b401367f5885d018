/** Commands that the packaging runs, without a shell; and its own modules as commands. */
import { spawnSync } from 'node:child_process'
import { pathToFileURL } from 'node:url'
import { PackagingError } from './error.ts'

export interface CommandOptions {
  readonly cwd?: string
  readonly env?: Readonly<Record<string, string>>
  /** Said when it fails. */
  readonly remedy?: string
}

/** Runs a command and gives its output. @throws PackagingError code `COMMAND` or `MISSING` */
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
    throw new PackagingError('MISSING', `${command} cannot be run: ${error.message}; install it`)
  if (status === 0) return stdout
  const reason = [...stderr.trim().split('\n').slice(-5), ...(remedy ? [remedy] : [])].join('\n')
  throw new PackagingError('COMMAND', `${command} ${args.slice(0, 3).join(' ')} failed:\n${reason}`)
}

/** Runs `main` with the arguments, if the module at `url` is what was started. */
export async function runAsProgram(
  url: string,
  main: (words: readonly string[]) => void | Promise<void>,
): Promise<void> {
  if (url !== pathToFileURL(process.argv[1] ?? '').href) return
  // Modes of what tools write end up in archives.
  process.umask(0o022)
  try {
    await main(process.argv.slice(2))
  } catch (error) {
    if (!(error instanceof PackagingError)) throw error
    console.error(`midonet: ${error.message}`)
    process.exitCode = 1
  }
}

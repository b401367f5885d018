/** The gateway's access to host commands and kernel settings. */

import { execFile, spawn } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { settingFile } from '../../datapath/linux/sysctl.ts'
import { digestTable } from '../../datapath/linux/xtables.ts'
import { hasCode } from '../../values/error.ts'
import { GatewayError } from '../error.ts'

/** The time and output limits of commands. */
export const limits = {
  commandMs: 10_000,
  outputSizeMax: 16 * 1024 * 1024,
  /** The limit on the stderr of a daemon that fails to start. `stderrDrainMs` is the wait for it after the exit. */
  stderrSizeMax: 65_536,
  stderrDrainMs: 500,
} as const

const systemPath = '/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin'

/** The exit status and output of a command. */
export interface CommandResult {
  /** The exit status, or undefined if the command does not exist on this host. */
  readonly code: number | undefined
  /** The signal that ended the command, if one did. `code` is then 1, and `stderr` starts with a description. */
  readonly signal?: string
  readonly stdout: string
  readonly stderr: string
}

/** Runs a command without a shell, with `input` on its standard input. Never rejects. */
export type Run = (
  command: string,
  args: readonly string[],
  input?: string,
) => Promise<CommandResult>

/** The kernel settings under /proc/sys. Reading a missing setting returns undefined. */
export interface KernelSettings {
  read(path: string): string | undefined
  write(path: string, value: string): void
  /** Returns the legacy iptables tables that the kernel lists in a file such as `ip_tables_names`. */
  tables(file: string): readonly string[]
  /** Returns a text that changes with the rules and policies of the legacy tables of both families. */
  digestLegacyTables(): string
}

/** Runs a command on this host, and kills it after a timeout. */
export const runCommand: Run = (command, args, input) =>
  new Promise((resolve) => {
    const child = execFile(
      command,
      [...args],
      { timeout: limits.commandMs, maxBuffer: limits.outputSizeMax, env: commandEnvironment() },
      (error, stdout, stderr) => {
        if (error === null) resolve({ code: 0, stdout, stderr })
        else if (error.code === 'ENOENT') resolve({ code: undefined, stdout, stderr })
        else if (error.signal) {
          const cause = error.killed
            ? `did not finish within ${limits.commandMs / 1000} s`
            : `was terminated by ${error.signal}`
          resolve({
            code: 1,
            signal: error.signal,
            stdout,
            stderr: `${command} ${cause}\n${stderr}`,
          })
        } else {
          const code = typeof error.code === 'number' ? error.code : 1
          resolve({ code, stdout, stderr: stderr === '' ? error.message : stderr })
        }
      },
    )
    // A command may exit without reading its input. Only its exit status matters.
    child.stdin?.on('error', () => undefined)
    child.stdin?.end(input ?? '')
  })

/**
 * What nft and iptables say if a table or a feature does not exist, or if iptables cannot express a table of nft. The
 * last form is that of iptables on a kernel without nftables.
 */
const absent =
  /No such file or directory|does not exist|No chain\/target|not supported|is incompatible|generation id: Invalid/

/**
 * Runs a command for which "does not exist" is an answer, whether that is the command or a table.
 * @throws GatewayError for every other failure
 */
export async function runToResult(
  run: Run,
  command: string,
  args: readonly string[],
): Promise<CommandResult> {
  const result = await run(command, args)
  const { code, signal, stderr } = result
  if (code === undefined || code === 0 || (signal === undefined && absent.test(stderr)))
    return result
  throw new GatewayError(
    'COMMAND_FAILED',
    `${command} ${args.join(' ')} failed: ${stderr.trim().slice(0, 200)}; egress and published ports may not work`,
  )
}

/**
 * Starts a program that daemonizes itself. Resolves when the foreground process exits, even if the daemon
 * holds the output open. The output is used only on failure. Never rejects.
 */
export const startDaemon: Run = (command, args) =>
  new Promise((resolve) => {
    const child = spawn(command, [...args], {
      stdio: ['ignore', 'ignore', 'pipe'],
      timeout: limits.commandMs,
      env: commandEnvironment(),
    })
    let stderr = ''
    child.stderr.setEncoding('utf8').on('data', (text: string) => {
      stderr = (stderr + text).slice(0, limits.stderrSizeMax)
    })
    const end = (code: number | undefined) => {
      child.stderr.destroy()
      resolve({ code, stdout: '', stderr })
    }
    child.once('error', (error) => {
      stderr = error.message
      end(hasCode(error, 'ENOENT') ? undefined : 1)
    })
    child.once('exit', (code, signal) => {
      if (signal !== null) stderr = `${command} was terminated by ${signal}\n${stderr}`
      if (code === 0) end(0)
      else setTimeout(() => end(code ?? 1), limits.stderrDrainMs)
    })
    child.once('close', (code) => end(code ?? 1))
  })

/** Puts the system directories first in PATH. npm prepends the commands of packages, and one is named nft. */
function commandEnvironment(): NodeJS.ProcessEnv {
  return { ...process.env, PATH: `${systemPath}:${process.env.PATH ?? ''}`, LC_ALL: 'C' }
}

/** The errors for a file that this kernel or this user namespace does not provide. */
const unavailable = ['ENOENT', 'ENODEV', 'EACCES', 'EPERM']

/** The kernel settings of this process's network namespace. */
export const kernelSettings: KernelSettings = {
  read(path) {
    try {
      return readFileSync(settingFile(path), 'utf8').trim()
    } catch (error) {
      if (hasCode(error, ...unavailable)) return undefined
      throw error
    }
  },
  write(path, value) {
    writeFileSync(settingFile(path), value)
  },
  tables(file) {
    try {
      return readFileSync(`/proc/self/net/${file}`, 'utf8').trim().split('\n')
    } catch (error) {
      if (hasCode(error, ...unavailable)) return []
      throw error
    }
  },
  digestLegacyTables() {
    const digests = (family: 4 | 6, file: string) =>
      this.tables(file).map((name) => name && `${name} ${digestTable(family, name)}`)
    return [digests(4, 'ip_tables_names'), digests(6, 'ip6_tables_names')].join(';')
  },
}

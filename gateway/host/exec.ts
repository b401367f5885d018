/** The gateway's access to host commands and kernel settings. */
import { execFile, spawn } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { settingFile } from '../../datapath/linux/sysctl.ts'

export const limits = {
  commandMs: 10_000,
  outputSizeMax: 16 * 1024 * 1024,
  /** Of what a daemon says that does not start, and how long after its end it may be on its way. */
  saidSizeMax: 65_536,
  lastWordsMs: 500,
} as const

const systemPath = '/usr/local/sbin:/usr/sbin:/usr/bin:/sbin:/bin'

export interface CommandResult {
  /** The exit status; undefined when the command does not exist on this host. */
  readonly code: number | undefined
  readonly stdout: string
  readonly stderr: string
}

/** Runs a command without a shell, `input` on its standard input. Never rejects. */
export type Run = (
  command: string,
  args: readonly string[],
  input?: string,
) => Promise<CommandResult>

/** Kernel settings below /proc/sys. Reading one that is not there gives undefined. */
export interface Settings {
  read(path: string): string | undefined
  write(path: string, value: string): void
  /** Tables of iptables' older kind in the kernel, of the file `ip_tables_names` or its like. */
  tables(file: string): readonly string[]
}

/** Commands of this host, ended when they take too long. */
export const runCommand: Run = (command, args, input) =>
  new Promise((resolve) => {
    const child = execFile(
      command,
      [...args],
      { timeout: limits.commandMs, maxBuffer: limits.outputSizeMax, env: commandEnvironment() },
      (error, stdout, stderr) => {
        if (error === null) resolve({ code: 0, stdout, stderr })
        else if (error.code === 'ENOENT') resolve({ code: undefined, stdout, stderr })
        else {
          const code = typeof error.code === 'number' ? error.code : 1
          resolve({ code, stdout, stderr: stderr === '' ? error.message : stderr })
        }
      },
    )
    // A command that ends before it has read its input is judged by its status.
    child.stdin?.on('error', () => undefined)
    child.stdin?.end(input ?? '')
  })

/**
 * Starts a program that puts itself into the background: done when the command has ended, whoever
 * keeps its output open. What it says is only read when it fails. Never rejects.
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
      stderr = (stderr + text).slice(0, limits.saidSizeMax)
    })
    const end = (code: number | undefined) => {
      child.stderr.destroy()
      resolve({ code, stdout: '', stderr })
    }
    child.once('error', (error) => {
      stderr = error.message
      end('code' in error && error.code === 'ENOENT' ? undefined : 1)
    })
    child.once('exit', (code) => {
      if (code === 0) end(0)
      else setTimeout(() => end(code ?? 1), limits.lastWordsMs)
    })
    child.once('close', (code) => end(code ?? 1))
  })

/** The system's commands before all others: npm puts packages' commands first, one is named nft. */
function commandEnvironment(): NodeJS.ProcessEnv {
  return { ...process.env, PATH: `${systemPath}:${process.env.PATH ?? ''}`, LC_ALL: 'C' }
}

/** The kernel's own settings, of the network namespace this process is in. */
export const kernelSettings: Settings = {
  read(path) {
    try {
      return readFileSync(settingFile(path), 'utf8').trim()
    } catch {
      return undefined
    }
  },
  write(path, value) {
    writeFileSync(settingFile(path), value)
  },
  tables(file) {
    try {
      return readFileSync(`/proc/self/net/${file}`, 'utf8').trim().split('\n')
    } catch {
      return []
    }
  },
}

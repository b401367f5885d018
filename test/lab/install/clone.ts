/** A fresh clone of the working tree. */
import { execFileSync } from 'node:child_process'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { project } from '../../../packaging/project.ts'

/** Runs a command without the variables that npm passes to its children. */
export function run(cwd: string, command: string, ...args: readonly string[]): string {
  const env = Object.fromEntries(
    Object.entries(process.env).filter(([name]) => !/^npm_/i.test(name)),
  )
  return execFileSync(command, args, { cwd, env, encoding: 'utf8', stdio: ['ignore', 'pipe', 2] })
}

/** Creates a repository at `to` with one commit of the current working tree. */
export function cloneTree(to: string): void {
  const files = run(project, 'git', 'ls-files', '-z', '--cached', '--others', '--exclude-standard')
  for (const name of files.split('\0').filter((name) => name !== ''))
    cpSync(join(project, name), join(to, name), { preserveTimestamps: true })
  run(to, 'git', 'init', '--quiet')
  run(to, 'git', 'config', 'user.name', 'test')
  run(to, 'git', 'config', 'user.email', 'test@localhost')
  run(to, 'git', 'add', '--all')
  run(to, 'git', 'commit', '--quiet', '--message', 'as it is')
}

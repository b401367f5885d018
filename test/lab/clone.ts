/** The working tree as somebody else gets it. */
import { execFileSync } from 'node:child_process'
import { cpSync } from 'node:fs'
import { join } from 'node:path'
import { project } from '../../packaging/project.ts'

/** Runs a command as from a shell: npm tells its children how it was called itself. */
export function run(cwd: string, command: string, ...args: readonly string[]): string {
  const env = Object.fromEntries(
    Object.entries(process.env).filter(([name]) => !/^npm_/i.test(name)),
  )
  return execFileSync(command, args, { cwd, env, encoding: 'utf8', stdio: ['ignore', 'pipe', 2] })
}

/** Makes a repository at `to` with one commit: the tree as it is now. */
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

/** The linters and type checkers. The build checks TypeScript's types before the runner starts. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { run } from '../../packaging/command.ts'
import { built, project } from '../../packaging/project.ts'
import type { Command } from './isolation.ts'
import type { Outcome } from './tap.ts'

const python = [
  'openstack',
  'test/openstack',
  'test/lab/programs/ping.py',
  'test/lab/programs/changed-pages.py',
]

/** Debian's programs by path, because other versions in PATH have other rules. */
export const linters = {
  biome: () => ['node_modules/.bin/biome', ['ci', '--colors=off', '--error-on-warnings', '.']],
  flake8: () => ['/usr/bin/flake8', ['--max-line-length=100', ...python]],
  mypy: () => [
    '/usr/bin/mypy',
    [`--cache-dir=${join(built, 'mypy')}`, '--config-file=openstack/pyproject.toml', ...python],
  ],
  // The scripts use these forms on purpose: a loop over words, `a && b || c`, and `$` in single quotes.
  shellcheck: () => ['/usr/bin/shellcheck', ['--exclude=SC2013,SC2015,SC2016', ...shellScripts()]],
} satisfies Record<string, () => Command>

export type Linter = keyof typeof linters

export async function lint(name: Linter): Promise<Outcome> {
  const [program, args] = linters[name]()
  const child = spawn(program, args, { cwd: project, stdio: ['ignore', 'pipe', 'pipe'] })
  const [stdout, stderr, [status]] = await Promise.all([
    text(child.stdout),
    text(child.stderr),
    once(child, 'exit'),
  ])
  return status === 0
    ? { passed: [name], failures: [] }
    : { passed: [], failures: [`FAILED in ${name}\n${stdout}${stderr}`] }
}

/** Scripts are recognized by their first line, because most have no extension. */
function shellScripts(): readonly string[] {
  return run('git', ['ls-files', '-z', '--cached', '--others', '--exclude-standard'], {
    cwd: project,
  })
    .split('\0')
    .filter((file) => statSync(join(project, file), { throwIfNoEntry: false })?.isFile())
    .filter((file) => /^#!.*\b(ba)?sh\b/.test(readFileSync(join(project, file), 'latin1')))
}

/**
 * `npm run release VERSION`: checks that this commit has passed the release gate, writes the version and the
 * changelog's date, commits and tags, and builds all packages into build/release. At an existing tag it only
 * rebuilds, reproducibly. It publishes nothing.
 */
import { spawnSync } from 'node:child_process'
import { createHash } from 'node:crypto'
import { mkdirSync, readdirSync, readFileSync, renameSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { buildUniversal } from './build.ts'
import { run, runAsProgram } from './command.ts'
import { readComponents } from './components.ts'
import { buildDeb } from './deb.ts'
import { PackagingError } from './error.ts'
import { buildOpenStack } from './openstack.ts'
import { about, built, project } from './project.ts'
import { describeParts } from './sbom.ts'
import { targets } from './target.ts'

const git = (...words: readonly string[]) => run('git', words, { cwd: project }).trim()
const unreleased = /^## .*unreleased$/im

function release([version = '', ...rest]: readonly string[]): void {
  if (!/^(0|[1-9]\d*)(\.(0|[1-9]\d*)){2}$/.test(version) || rest.length > 0)
    throw new PackagingError('INVALID', 'expected a version, as in: npm run release 1.2.3')
  if (git('status', '--porcelain') !== '')
    throw new PackagingError('INVALID', 'the working tree has changes; commit them first')
  const tag = `v${version}`
  if (git('tag', '--list', tag) === '') commitVersion(version, tag)
  else if (git('rev-parse', `${tag}^{commit}`) !== git('rev-parse', 'HEAD'))
    throw new PackagingError(
      'INVALID',
      `${tag} points to another commit; check it out, or use a later version`,
    )
  process.env.SOURCE_DATE_EPOCH = git('log', '-1', '--format=%ct')
  console.log(buildAll(join(built, 'release')))
}

function commitVersion(version: string, tag: string): void {
  if (version.localeCompare(about().version, 'en', { numeric: true }) < 0)
    throw new PackagingError(
      'INVALID',
      `the version is already ${about().version}; use a later one`,
    )
  if (!unreleased.test(readFileSync(join(project, 'CHANGELOG.md'), 'utf8')))
    throw new PackagingError(
      'INVALID',
      'CHANGELOG.md has no section "## Unreleased"; describe the changes there',
    )
  requirePasses()
  // Fails before anything is written if Git has no committer identity.
  git('var', 'GIT_COMMITTER_IDENT')
  replace('CHANGELOG.md', unreleased, `## ${version} — ${new Date().toISOString().slice(0, 10)}`)
  replace('openstack/pyproject.toml', /^version = .*/m, `version = "${version}"`)
  run('npm', ['version', version, '--no-git-tag-version', '--allow-same-version'], { cwd: project })
  git('commit', '--all', '--message', `release: ${version}`)
  git('tag', '--annotate', '--message', version, tag)
}

/** The test runner has the list of jobs and their results. It prints what is missing. */
function requirePasses(): void {
  const check = [join(built, 'test/run.js'), 'gate', '--check']
  if (spawnSync(process.execPath, check, { stdio: ['ignore', 2, 2] }).status !== 0)
    throw new PackagingError(
      'INVALID',
      'this commit has not passed the gate; run the commands above',
    )
}

function replace(file: string, pattern: RegExp, text: string): void {
  writeFileSync(
    join(project, file),
    readFileSync(join(project, file), 'utf8').replace(pattern, text),
  )
}

/** Builds all packages and returns their checksums. */
function buildAll(to: string): string {
  const { version } = about()
  // Stale output of deleted source files must not be packed. `npm pack` rebuilds everything.
  for (const name of readdirSync(built))
    if (name !== 'plugin-work') rmSync(join(built, name), { recursive: true })
  mkdirSync(to)
  run('npm', ['pack', '--ignore-scripts=false', '--pack-destination', to], { cwd: project })
  for (const target of targets) buildDeb(target, to, { isRelease: true })
  const plugin = buildUniversal()
  renameSync(plugin.archive, join(to, `midonet-plugin-${version}.tar`))
  buildOpenStack(to)
  writeFileSync(
    join(to, `midonet-${version}.cdx.json`),
    describeParts(
      targets.flatMap((target) => readComponents(join(plugin.folder, 'rootfs'), target)),
    ),
  )
  const sumOf = (name: string) =>
    createHash('sha256')
      .update(readFileSync(join(to, name)))
      .digest('hex')
  const sums = readdirSync(to)
    .sort()
    .map((name) => `${sumOf(name)}  ${name}`)
    .join('\n')
  writeFileSync(join(to, 'SHA256SUMS'), `${sums}\n`)
  return sums
}

await runAsProgram(import.meta.url, release)

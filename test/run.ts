/**
 * The test runner behind `npm test`, `npm run test:unit` and `npm run test:long`. It downloads what the
 * jobs need, runs each job once, and counts all tests in its last line.
 */
import { spawnSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { runAsProgram } from '../packaging/command.ts'
import { PackagingError } from '../packaging/error.ts'
import { built, project } from '../packaging/project.ts'
import { recordPass, revokePass } from '../packaging/test-passes.ts'
import type { Download } from './downloads/catalog.ts'
import { fetchDownloads } from './downloads/fetch.ts'
import { runBatch } from './runner/batch.ts'
import { nameOf } from './runner/job.ts'
import { isUnit } from './runner/plan.ts'
import { type Batch, longShards, type Request, readRequest } from './runner/request.ts'
import type { Outcome } from './runner/tap.ts'

/** A run with one of these variables is not the run that a release requires. */
const overrides = /^(RUNS|SOAK_SECONDS|REWRITE|MIDONET_(\w+_ROOT|TEST_\w+))$/

async function main(words: readonly string[]): Promise<void> {
  const request = readRequest(words)
  const { mode, action, batches } = request
  if (action === 'list') return batches.forEach(list)
  const downloads = batches.flatMap(downloadsOf)
  if (downloads.includes('packages') && process.getuid?.() !== 0)
    throw new PackagingError(
      'INVALID',
      'system tests create namespaces and need root; use sudo, or run npm run test:unit',
    )
  const commit = cleanCommit()
  fetchDownloads(downloads)
  if (action === 'fetch') return
  const outcomes: Outcome[] = []
  for (const batch of batches) outcomes.push(await runShard(batch, request, commit))
  const failures = outcomes.flatMap((outcome) => outcome.failures)
  for (const report of failures) console.log(`\n${report}\n`)
  if (mode === 'default' && batches[0]?.isWhole)
    console.log(`Not part of this run (npm run test:long SHARD): ${longShards.join(', ')}.`)
  const line = `${outcomes.flatMap(({ passed }) => passed).length} passed, ${failures.length} failed`
  writeFileSync(join(built, 'test-count'), `${line}\n`)
  console.log(line)
  process.exitCode = failures.length === 0 ? 0 : 1
}

function list({ shard, jobs, linters }: Batch): void {
  for (const name of linters) console.log(`${shard}\t${name}`)
  for (const job of jobs) console.log(`${shard}\t${nameOf(job)}\t${job.files.join(' ')}`)
}

function downloadsOf({ jobs, linters }: Batch): readonly Download[] {
  const ofJobs = jobs.flatMap(({ files, needs = [], guest }): readonly Download[] => {
    if (files.every(isUnit)) return []
    return [
      'packages',
      ...needs,
      ...(guest === undefined ? [] : [`linux-${guest.kernel}` as const]),
    ]
  })
  // npm installs biome.
  return linters.some((name) => name !== 'biome') ? ['linters', ...ofJobs] : ofJobs
}

async function runShard(batch: Batch, request: Request, commit?: string): Promise<Outcome> {
  const { shard, isWhole } = batch
  const env = environmentOf(request)
  console.log(
    `Running ${isWhole ? 'the' : 'part of the'} shard ${shard}${env.SEED ? ` with SEED=${env.SEED}` : ''}.`,
  )
  const startMs = performance.now()
  const outcome = await runBatch(batch, request, env)
  console.log(`The jobs took ${((performance.now() - startMs) / 60_000).toFixed(1)} minutes.`)
  if (!isWhole) return outcome
  const override = Object.keys(process.env).find((name) => overrides.test(name))
  if (override !== undefined) console.log(`The result is not recorded, because ${override} is set.`)
  else if (commit === undefined || commit !== cleanCommit())
    console.log('The result is not recorded, because the working tree is not a clean commit.')
  else if (outcome.failures.length > 0) revokePass(shard, commit)
  else {
    recordPass(shard, commit)
    console.log(`Recorded a pass of the shard ${shard} at ${commit.slice(0, 7)}.`)
  }
  return outcome
}

function environmentOf({ mode }: Request): Readonly<Record<string, string>> {
  const { SEED, RUNS = '0.1' } = process.env
  if (mode === 'long') return { MIDONET_LONG: '1', SEED: SEED ?? String(randomInt(2 ** 31)) }
  return {
    MIDONET_LONG: '0',
    ...(SEED !== undefined && { SEED }),
    ...(mode === 'unit' && { RUNS }),
  }
}

/** The commit of the working tree; undefined if the tree has changes or is no repository. */
function cleanCommit(): string | undefined {
  const git = (...words: string[]) => spawnSync('git', words, { cwd: project, encoding: 'utf8' })
  const changes = git('status', '--porcelain')
  const head = git('rev-parse', 'HEAD')
  return head.status === 0 && changes.stdout === '' ? head.stdout.trim() : undefined
}

await runAsProgram(import.meta.url, main)

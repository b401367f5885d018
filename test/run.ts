/**
 * The test runner behind `npm test` and the scripts `test:unit`, `test:long`, `test:gate` and `test:search`. It downloads
 * what the jobs need, runs them, and counts all tests in its last line.
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { runAsProgram } from '../packaging/command.ts'
import { PackagingError } from '../packaging/error.ts'
import { built } from '../packaging/project.ts'
import { fetchDownloads } from './downloads/fetch.ts'
import { type Batch, type BatchOptions, filterBatches, runBatch } from './runner/batch.ts'
import { addCommittedDuration, durationsOf, saveMeasuredDuration } from './runner/durations.ts'
import { addFind, type Find, jobOfFind } from './runner/finds.ts'
import { cleanInstall, Gate, recorderOf } from './runner/gate.ts'
import { gateShards, nameOf } from './runner/job.ts'
import { downloadsOf, fetchFor } from './runner/needs.ts'
import { type Request, readRequest, requirementsOf, wholeShard } from './runner/request.ts'
import { search } from './runner/search.ts'
import { merge, type Outcome } from './runner/tap.ts'

const gate = new Gate()

async function main(words: readonly string[]): Promise<void> {
  const request = readRequest(words)
  const { mode, action, isWhole, deviation } = request
  if (action === 'check') {
    process.exitCode = reportGate() ? 0 : 1
    return
  }
  const batches = mode === 'gate' ? resumeGate(request) : request.batches
  if (action === 'list') return batches.forEach(list)
  if ([...downloadsOf(batches).values()].flat().includes('packages') && process.getuid?.() !== 0)
    throw new PackagingError(
      'INVALID',
      'system tests create namespaces and need root; use sudo, or run npm run test:unit',
    )
  // The commit is that of the build, so it is read before the downloads, which can take long.
  const record = deviation === undefined ? recorderOf(gate) : undefined
  const { ready, failures: notRun } = fetchFor(batches, fetchDownloads)
  if (action === 'fetch' && notRun.length === 0) return
  if (deviation !== undefined && mode !== 'unit')
    console.log(`Results are not recorded, because ${deviation}.`)
  const outcomes: Outcome[] = [{ passed: [], failures: notRun }]
  for (const batch of action === 'fetch' ? [] : ready)
    outcomes.push(await (mode === 'search' ? runSearch : runShard)(batch, request, record))
  const { passed, failures } = merge(outcomes)
  if (mode === 'default' && isWhole && process.env.npm_command === 'install-ci-test')
    record?.(cleanInstall, failures.length === 0)
  for (const report of failures) console.log(`\n${report}\n`)
  if (mode === 'gate') reportGate()
  if (mode === 'default' && isWhole)
    console.log(`Not part of this run (npm run test:gate): ${gateShards.slice(1).join(', ')}.`)
  const line = `${passed.length} passed, ${failures.length} failed`
  writeFileSync(join(built, 'test-count'), `${line}\n`)
  console.log(line)
  process.exitCode = failures.length === 0 ? 0 : 1
}

function list({ shard, jobs, linters }: Batch): void {
  for (const name of linters) console.log(`${shard}\t${name}`)
  for (const job of jobs) console.log(`${shard}\t${nameOf(job)}\t${job.files.join(' ')}`)
}

/** Returns the jobs that the gate must still run, and first starts a candidate if there is none. */
function resumeGate({ action, batches, isWhole }: Request): readonly Batch[] {
  if (action !== 'list' && action !== 'fetch') {
    if (gate.cleanCommit() === undefined)
      throw new PackagingError('INVALID', 'the gate tests only commits; commit your changes first')
    const candidate = (action === 'restart' ? undefined : gate.candidate()) ?? gate.start()
    console.log(`The candidate is ${candidate.slice(0, 7)}.`)
    if (action === 'again') gate.requireAgain(requirementsOf(batches).map(({ id }) => id))
  }
  const missing = gate.missing(requirementsOf(batches))
  if (missing.length === 0 && !isWhole && action === 'run')
    console.log('These jobs have passed. After a fix, --again runs them once more.')
  return filterBatches(batches, (id) => missing.includes(id))
}

/** Prints what a release of HEAD still needs, and returns true if that is nothing. */
function reportGate(): boolean {
  const missing = gate.missing(requirementsOf(gateShards.map(wholeShard)))
  const names = [...missing.slice(0, 10), ...(missing.length > 10 ? ['…'] : [])].join(', ')
  const needs = [
    gate.cleanCommit() === undefined && 'The working tree has changes; commit them first.',
    missing.length > 0 &&
      `Jobs without a pass: ${missing.length} (${names}); run: npm run test:gate`,
    !gate.hasCleanInstall() && 'This commit has no pass of a clean installation; run: npm cit',
  ].filter((need) => need !== false)
  console.log(needs.join('\n') || 'This commit has passed the gate.')
  return needs.length === 0
}

async function runShard(
  batch: Batch,
  { env, action }: Request,
  record?: (id: string, isPass: boolean) => void,
): Promise<Outcome> {
  const { shard } = batch
  console.log(`Running jobs of the shard ${shard}.`)
  const onEnd: BatchOptions['onEnd'] = (name, { failures }, seconds) => {
    if (record === undefined) return
    record(`${shard}/${name}`, failures.length === 0)
    if (failures.length === 0) saveMeasuredDuration(shard, name, seconds)
  }
  const startMs = performance.now()
  const options = { env, durations: durationsOf(shard), isAlone: action === 'alone', onEnd }
  const outcome = await runBatch(batch, options)
  console.log(`The jobs took ${((performance.now() - startMs) / 60_000).toFixed(1)} minutes.`)
  return outcome
}

function runSearch(batch: Batch, { minutes }: Request): Promise<Outcome> {
  const durations = durationsOf('search')
  const onFind = (find: Find) => {
    const name = nameOf(jobOfFind(find, batch.jobs))
    addFind(find)
    addCommittedDuration('soaks', name, durations[find.job] ?? 0)
    console.log(`Added to test/runner/finds.json. To repeat it, run: npm run test:long ${name}`)
  }
  return search(batch, { minutes, durations, onFind })
}

await runAsProgram(import.meta.url, main)

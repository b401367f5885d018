/** Runs of sample jobs: their variables, their failures, their downloads and the search. */
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import test from 'ava'
import { PackagingError } from '../../packaging/error.ts'
import { built } from '../../packaging/project.ts'
import { type Batch, namesOf, runBatch } from './batch.ts'
import { addFind, jobOfFind, readFinds } from './finds.ts'
import { type Job, nameOf } from './job.ts'
import { fetchFor } from './needs.ts'
import { search } from './search.ts'

const folder = `samples/batch-${process.pid}`

function writeSample(name: string, text: string): string {
  const file = join(built, 'test', folder, name)
  mkdirSync(dirname(file), { recursive: true })
  writeFileSync(file, text)
  return file
}

/** A job of the search with one test, whose title is the JavaScript expression `title`. */
function sample(name: string, title: string, isPassing: boolean): Job {
  const text = `import test from 'ava'\ntest(${title}, (t) => t.true(${isPassing}))`
  writeSample(`${name}.test.js`, text)
  return { name: `sample-${name}`, files: [`${folder}/${name}`], shards: ['search'] }
}

const batchOf = (...jobs: Job[]): Batch => ({ shard: 'search', jobs, linters: [] })

test('a job inherits no variable that the allowlist lacks', async (t) => {
  process.env.SHORTEN_THE_TEST = '1'
  t.teardown(() => void delete process.env.SHORTEN_THE_TEST)
  const job = sample('variables', 'Object.keys(process.env).join()', true)
  const { passed } = await runBatch(batchOf(job), { env: { RUNS: '2' }, durations: {} })
  const names = passed.join().split(',')
  t.false(names.includes('SHORTEN_THE_TEST'))
  for (const name of ['PATH', 'RUNS', 'MIDONET_FULL_SIZE']) t.true(names.includes(name), name)
})

test('a job that fails or cannot start does not stop the others', async (t) => {
  const good = sample('good', "'good'", true)
  const jobs = [
    { ...good, name: 'sample-broken', env: { BAD: '\0' } },
    sample('bad', "'bad'", false),
  ]
  const ended: Record<string, number> = {}
  const outcome = await runBatch(batchOf(...jobs, good), {
    env: {},
    durations: {},
    onEnd: (name, { failures }) => void Object.assign(ended, { [name]: failures.length }),
  })
  t.deepEqual(ended, { 'sample-broken': 1, 'sample-bad': 1, 'sample-good': 0 })
  t.like(outcome, { passed: ['good'], failures: { length: 2 } })
})

test('a failed download leaves out only the jobs that need it', (t) => {
  const fetched: string[] = []
  const batch = batchOf(
    { files: ['system/one'], shards: [], needs: ['docker-sid', 'linters'] },
    { files: ['system/two'], shards: [], needs: ['plugin'] },
  )
  const { ready, failures } = fetchFor([batch], (names) => {
    fetched.push(...names)
    if (names.includes('docker-sid')) throw new PackagingError('COMMAND', 'no network')
  })
  t.deepEqual(fetched, ['packages', 'linters', 'docker-sid', 'plugin'])
  t.deepEqual(ready.flatMap(namesOf), ['two'])
  t.deepEqual(failures, ['NOT RUN: search/one, because the download of docker-sid failed'])
})

test('a find of the search becomes a job of the gate with the same seed and size', async (t) => {
  const title = "process.env.SEED + ' ' + process.env.MIDONET_FULL_SIZE"
  const batch = batchOf(sample('find', title, false), sample('slow', "'slow'", true))
  const file = writeSample('finds.json', '[]')
  const found = await search(batch, {
    minutes: 10,
    durations: { 'sample-find': 1, 'sample-slow': 601 },
    onFind: (find) => addFind(find, file),
  })
  const [job, ...others] = readFinds(file).map((find) => jobOfFind(find, batch.jobs))
  t.deepEqual([found.passed, others], [[], []])
  if (job === undefined) return t.fail('the search has saved no find')
  const [, drawn] = /not ok 1 - (\d+) 1$/m.exec(found.failures.join()) ?? []
  t.deepEqual([nameOf(job), job.shards], [`sample-find@seed-${drawn}`, ['soaks']])
  const repeated = await runBatch({ ...batchOf(job), shard: 'soaks' }, { env: {}, durations: {} })
  t.regex(repeated.failures.join(), new RegExp(`not ok 1 - ${drawn} 1$`, 'm'))
})

test('the search ends at its time limit, and rejects a limit that is too short', async (t) => {
  const batch = batchOf(sample('quiet', 'process.env.SEED', true))
  const options = { minutes: 1, onFind: () => t.fail('no job has failed') }
  const { passed } = await search(batch, { ...options, durations: { 'sample-quiet': 58 } })
  t.not(passed.length, 0)
  t.deepEqual(passed, [...new Set(passed)])
  await t.throwsAsync(search(batch, { ...options, durations: { 'sample-quiet': 61 } }), {
    message: /no job ends within 1 minutes; raise --minutes/,
  })
})

test('a find whose job no longer exists is an error', (t) => {
  t.throws(() => jobOfFind({ job: 'renamed', seed: 7 }, []), { message: /correct the entry/ })
})

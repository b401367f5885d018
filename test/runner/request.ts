/** The runner's command line, and the jobs that it selects. */
import { parseArgs } from 'node:util'
import { PackagingError } from '../../packaging/error.ts'
import { type Shard, shards } from '../../packaging/test-passes.ts'
import { type Job, nameOf } from './job.ts'
import { type Linter, linters } from './lint.ts'
import { isUnit, plan } from './plan.ts'

/** Jobs that run together. */
export interface Batch {
  readonly shard: Shard
  readonly jobs: readonly Job[]
  readonly linters: readonly Linter[]
  /** Only the whole shard counts as a pass for a release. */
  readonly isWhole: boolean
}

export interface Request {
  readonly mode: 'unit' | 'default' | 'long'
  readonly action: 'run' | 'alone' | 'fetch' | 'list'
  readonly batches: readonly Batch[]
}

export const longShards = shards.filter((shard) => shard !== 'default')

const usage = `usage: npm test -- [OPTION] [JOB…]
       npm run test:unit -- [OPTION] [JOB…]
       npm run test:long -- [OPTION] [SHARD | JOB]…
shards: ${longShards.join(', ')}
options:
  --list           print the jobs
  --fetch          only download what the jobs need
  --match=PATTERN  run only the tests with such a title; * matches any text
  --alone          run the jobs, then each of their tests alone`

/** @throws PackagingError */
export function readRequest(words: readonly string[]): Request {
  const { values, positionals } = parse(words)
  const [mode, ...names] = positionals
  if (mode !== 'unit' && mode !== 'default' && mode !== 'long')
    throw new PackagingError('INVALID', usage)
  const [action = 'run', ...more] = (['list', 'fetch', 'alone'] as const).filter(
    (flag) => values[flag],
  )
  if (more.length > 0)
    throw new PackagingError('INVALID', `--${action} and --${more[0]} exclude each other; give one`)
  const { match } = values
  if (match !== undefined && names.length === 0)
    throw new PackagingError(
      'INVALID',
      '--match needs the job that has the test; --list prints them',
    )
  const all = (mode === 'long' ? longShards : (['default'] as const)).map((shard) =>
    wholeShard(shard, mode),
  )
  const batches = names.length === 0 ? all : select(all, names)
  if (match === undefined) return { mode, action, batches }
  const matching = (batch: Batch): Batch => ({
    ...batch,
    jobs: batch.jobs.map((job) => ({ ...job, match })),
    isWhole: false,
  })
  return { mode, action, batches: batches.map(matching) }
}

function parse(args: readonly string[]) {
  const options = {
    list: { type: 'boolean' },
    fetch: { type: 'boolean' },
    alone: { type: 'boolean' },
    match: { type: 'string', multiple: true },
  } as const
  try {
    return parseArgs({ args: [...args], options, allowPositionals: true })
  } catch {
    throw new PackagingError('INVALID', usage)
  }
}

function wholeShard(shard: Shard, mode: Request['mode']): Batch {
  const jobs = plan.filter((job) => job.shards.includes(shard))
  if (mode === 'unit')
    return {
      shard,
      jobs: jobs.filter((job) => job.files.every(isUnit)),
      linters: ['biome'],
      isWhole: false,
    }
  return {
    shard,
    jobs,
    linters: mode === 'long' ? [] : (Object.keys(linters) as Linter[]),
    isWhole: true,
  }
}

/** A name selects a shard, or else a job with its variants, or else the jobs that contain a file. */
function select(all: readonly Batch[], names: readonly string[]): readonly Batch[] {
  const jobs = all.flatMap((batch) => batch.jobs)
  const jobNames = names.filter((name) => !all.some(({ shard }) => shard === name))
  const chosen = jobNames.flatMap((name) => {
    const exact = jobs.filter((job) => nameOf(job) === name)
    const variants = jobs.filter((job) => nameOf(job).startsWith(`${name}@`))
    const containing = jobs.filter((job) =>
      job.files.some((file) => `/${file}`.endsWith(`/${name}`)),
    )
    const found = [exact, variants, containing].find((some) => some.length > 0)
    if (found !== undefined) return found
    if (all.some((batch) => batch.linters.some((linter) => linter === name))) return []
    throw new PackagingError(
      'INVALID',
      `this run has no shard or job "${name}"; --list prints them\n${usage}`,
    )
  })
  const partOf = (batch: Batch): Batch => ({
    shard: batch.shard,
    jobs: batch.jobs.filter((job) => chosen.includes(job)),
    linters: batch.linters.filter((linter) => names.includes(linter)),
    isWhole: false,
  })
  return all
    .map((batch) => (names.includes(batch.shard) ? batch : partOf(batch)))
    .filter((batch) => batch.jobs.length + batch.linters.length > 0)
}

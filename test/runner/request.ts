/** The runner's command line, and the jobs that it selects. */
import { parseArgs } from 'node:util'
import { PackagingError } from '../../packaging/error.ts'
import { type Batch, filterBatches } from './batch.ts'
import { developerVariables, type Environment } from './environment.ts'
import type { Requirement } from './gate.ts'
import { gateShards, nameOf, type Shard, shards } from './job.ts'
import { type Linter, linters } from './lint.ts'
import { isUnit, plan } from './plan.ts'

export const longShards = shards.filter((shard) => shard !== 'default')

const options = {
  list: { type: 'boolean' },
  fetch: { type: 'boolean' },
  alone: { type: 'boolean' },
  check: { type: 'boolean' },
  again: { type: 'boolean' },
  restart: { type: 'boolean' },
  match: { type: 'string', multiple: true },
  minutes: { type: 'string' },
} as const

const actions = ['list', 'fetch', 'alone', 'check', 'again', 'restart'] as const
const ofRuns = ['list', 'fetch', 'alone', 'match']

/** The shards from which each command selects, and its options. */
const modes = {
  unit: { shards: ['default'], options: ofRuns },
  default: { shards: ['default'], options: ofRuns },
  long: { shards: longShards, options: ofRuns },
  gate: { shards: gateShards, options: ['list', 'fetch', 'check', 'again', 'restart'] },
  search: { shards: ['search'], options: ['list', 'fetch', 'minutes'] },
} satisfies Record<string, { shards: readonly Shard[]; options: readonly string[] }>

type Mode = keyof typeof modes

export interface Request {
  readonly mode: Mode
  readonly action: 'run' | (typeof actions)[number]
  readonly batches: readonly Batch[]
  /** Whether the command line names no shard or job. */
  readonly isWhole: boolean
  /** The variables that the developer has set. */
  readonly env: Environment
  /** The reason why the jobs differ from those of the plan, so that their results must not be recorded. */
  readonly deviation: string | undefined
  /** The time limit of the search. */
  readonly minutes: number
}

const usage = `usage: npm test -- [OPTION] [JOB…]
       npm run test:unit -- [OPTION] [JOB…]
       npm run test:long -- [OPTION] [SHARD | JOB | SHARD/JOB]…
       npm run test:gate -- [--check | --again | --restart] [SHARD | JOB | SHARD/JOB]…
       npm run test:search -- [--minutes=N] [JOB…]
shards: ${longShards.join(', ')}
options:
  --list           print the jobs; for the gate, those that lack a pass
  --fetch          only download what the jobs need
  --match=PATTERN  run only the tests with such a title; * matches any text
  --alone          run the jobs, then each of their tests alone
  --check          report whether this commit can be released
  --again          require a new pass of the named jobs, after a fix that changes their behavior
  --restart        make this commit the candidate, so that no earlier pass counts
  --minutes=N      limit the search to this time (default 60)`

const invalid = (message: string) => new PackagingError('INVALID', message)

/** @throws PackagingError */
export function readRequest(words: readonly string[], variables = process.env): Request {
  const { values, positionals } = parse(words)
  const [mode, ...names] = positionals
  if (!isMode(mode)) throw invalid(usage)
  const foreign = Object.keys(values).find((name) => !modes[mode].options.includes(name))
  if (foreign !== undefined) throw invalid(`this command has no option --${foreign}\n${usage}`)
  const [action = 'run', ...more] = actions.filter((flag) => values[flag])
  if (more.length > 0) throw invalid(`--${action} and --${more[0]} exclude each other; give one`)
  const { match } = values
  const isWhole = names.length === 0
  if (isWhole && match !== undefined)
    throw invalid('--match needs the job that has the test; --list prints them')
  if (isWhole && action === 'again')
    throw invalid('--again needs the shards or jobs of the changed behavior; name them')
  if (!isWhole && action === 'check') throw invalid('--check covers all jobs; name none')
  const minutes = Number(values.minutes ?? 60)
  if (!(minutes > 0 && Number.isFinite(minutes)))
    throw invalid(`--minutes=${values.minutes} is not a positive number; use one, such as 60`)
  const env = developerVariables(variables)
  const [variable] = Object.keys(env)
  const isFixed = (mode === 'gate' || mode === 'search') && !['list', 'check'].includes(action)
  if (isFixed && variable !== undefined)
    throw invalid(`${variable} changes the jobs of the ${mode}; unset it, or use npm run test:long`)
  const batches = select(mode, names).map((batch) =>
    match === undefined ? batch : { ...batch, jobs: batch.jobs.map((job) => ({ ...job, match })) },
  )
  const deviation = [
    variable !== undefined && `${variable} is set`,
    match !== undefined && '--match selects tests',
    action === 'alone' && '--alone repeats tests',
    mode === 'unit' && 'test:unit tries fewer random cases',
  ].find((reason) => reason !== false)
  const runs = mode === 'unit' && { RUNS: '0.1' }
  return { mode, action, batches, isWhole, env: { ...runs, ...env }, deviation, minutes }
}

function isMode(word = ''): word is Mode {
  return Object.hasOwn(modes, word)
}

function parse(args: readonly string[]) {
  try {
    return parseArgs({ args: [...args], options, allowPositionals: true })
  } catch {
    throw invalid(usage)
  }
}

export function wholeShard(shard: Shard): Batch {
  return {
    shard,
    jobs: plan.filter((job) => job.shards.includes(shard)),
    linters: shard === 'default' ? (Object.keys(linters) as Linter[]) : [],
  }
}

export function requirementsOf(batches: readonly Batch[]): readonly Requirement[] {
  return batches.flatMap(({ shard, jobs, linters }) => [
    ...linters.map((name) => ({ id: `${shard}/${name}`, paths: [] })),
    ...jobs.map((job) => ({
      id: `${shard}/${nameOf(job)}`,
      paths: job.files.map((file) => `test/${file}.test.ts`),
    })),
  ])
}

function select(mode: Mode, names: readonly string[]): readonly Batch[] {
  const { jobs } = wholeShard('default')
  const units = jobs.filter(({ files }) => files.every(isUnit))
  const all: readonly Batch[] =
    mode === 'unit'
      ? [{ shard: 'default', jobs: units, linters: ['biome'] }]
      : modes[mode].shards.map(wholeShard)
  // The full sizes take far longer, so a command selects them only if the gate has no such job.
  const ofGate = all.filter(({ shard }) => gateShards.some((name) => name === shard))
  if (names.length === 0) return ofGate.length > 0 ? ofGate : all
  const ids = names.flatMap((name) => {
    const [prefix, ...rest] = name.split('/')
    const named = all.filter(({ shard }) => shard === prefix)
    const found =
      named.length > 0
        ? find(rest.length > 0 ? rest.join('/') : undefined, named)
        : (find(name, ofGate) ?? find(name, all))
    if (found !== undefined) return found.map(({ id }) => id)
    throw invalid(`this run has no shard or job "${name}"; --list prints them\n${usage}`)
  })
  return filterBatches(all, (id) => ids.includes(id))
}

/** A name selects a job, or else its variants, or else the jobs that contain a file. Without a name, all are selected. */
function find(
  name: string | undefined,
  batches: readonly Batch[],
): readonly Requirement[] | undefined {
  const all = requirementsOf(batches)
  if (name === undefined) return all
  const withoutShard = (id: string) => id.slice(id.indexOf('/') + 1)
  return [
    all.filter(({ id }) => withoutShard(id) === name),
    all.filter(({ id }) => withoutShard(id).startsWith(`${name}@`)),
    all.filter(({ paths }) => paths.some((path) => path.endsWith(`/${name}.test.ts`))),
  ].find((some) => some.length > 0)
}

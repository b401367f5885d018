/** Runs the jobs of one shard side by side and prints a line for each. No job is ever retried. */
import { availableParallelism } from 'node:os'
import { join, relative } from 'node:path'
import { built, project } from '../../packaging/project.ts'
import { errorMessage } from '../../values/error.ts'
import type { Seconds } from './durations.ts'
import { type Environment, effortOf } from './environment.ts'
import { execute } from './execute.ts'
import { type Job, nameOf, type Shard } from './job.ts'
import { type Linter, lint } from './lint.ts'
import { isUnit } from './plan.ts'
import { runSideBySide } from './side-by-side.ts'
import { merge, type Outcome, withoutFile } from './tap.ts'

/** Jobs that run together. */
export interface Batch {
  readonly shard: Shard
  readonly jobs: readonly Job[]
  readonly linters: readonly Linter[]
}

export interface BatchOptions {
  /** Added to the environment of each job. */
  readonly env: Environment
  readonly durations: Seconds
  /** Whether each test runs once more, without the others. */
  readonly isAlone?: boolean
  /** Leaves a job out if it returns false when the job's turn has come. */
  readonly mayStart?: (name: string) => boolean
  /** Receives the outcome of each job as soon as it has ended. */
  readonly onEnd?: (name: string, outcome: Outcome, seconds: number) => void
}

interface Task {
  readonly name: string
  /** The processors of its guest or its soak, or 0. */
  readonly reserved: number
  readonly run: () => Promise<Outcome>
}

export function namesOf({ linters, jobs }: Batch): readonly string[] {
  return [...linters, ...jobs.map(nameOf)]
}

/** The batches with only the jobs and linters for whose `SHARD/NAME` the function returns true. */
export function filterBatches(
  batches: readonly Batch[],
  isKept: (id: string) => boolean,
): readonly Batch[] {
  return batches
    .map(({ shard, jobs, linters }) => ({
      shard,
      jobs: jobs.filter((job) => isKept(`${shard}/${nameOf(job)}`)),
      linters: linters.filter((name) => isKept(`${shard}/${name}`)),
    }))
    .filter((batch) => namesOf(batch).length > 0)
}

/** The outcome of all jobs together. */
export async function runBatch(batch: Batch, options: BatchOptions): Promise<Outcome> {
  const env = { ...effortOf(batch.shard), ...options.env }
  const logOf = (name: string) => join(built, 'test-logs', batch.shard, `${name}.log`)
  const taskOf = (job: Job, name = nameOf(job)): Task => ({
    name,
    reserved:
      job.guest === undefined ? (job.processors ?? 0) : Math.min(2, job.guest.processors ?? 1),
    async run() {
      const { passed, failures } = await execute(job, env, logOf(name))
      const heading = `FAILED in ${name} (whole output: ${relative(project, logOf(name))})`
      return { passed, failures: failures.map((report) => `${heading}\n${report}`) }
    },
  })
  // A job without a figure may be long, so it starts early.
  const secondsOf = ({ name }: Task) => options.durations[name] ?? Number.MAX_SAFE_INTEGER
  const tasks = [
    ...batch.linters.map((name): Task => ({ name, reserved: 0, run: () => lint(name) })),
    ...batch.jobs.map((job) => taskOf(job)).sort((a, b) => secondsOf(b) - secondsOf(a)),
  ]
  // Unit tests are short and cannot disturb each other, so they need no idle processor.
  const areUnits = batch.shard === 'default' && batch.jobs.every(({ files }) => files.every(isUnit))
  const least = (areUnits ? 2 : 1) * availableParallelism()
  const outcomes = await runTasks(tasks, least, options)
  if (!options.isAlone) return merge([...outcomes.values()])
  const singles = batch.jobs.flatMap((job) =>
    (outcomes.get(nameOf(job))?.passed ?? []).map((title, at) =>
      taskOf({ ...job, match: [withoutFile(title)] }, `${nameOf(job)}.${at + 1}`),
    ),
  )
  return merge([...outcomes.values(), ...(await runTasks(singles, least, {})).values()])
}

async function runTasks(
  tasks: readonly Task[],
  least: number,
  { mayStart, onEnd }: Pick<BatchOptions, 'mayStart' | 'onEnd'>,
): Promise<ReadonlyMap<string, Outcome>> {
  const outcomes = new Map<string, Outcome>()
  const timed = async ({ name, run }: Task): Promise<void> => {
    if (mayStart?.(name) === false) return
    const startMs = performance.now()
    // A job that cannot even start must not end the others.
    const outcome = await run().catch(
      (error): Outcome => ({ passed: [], failures: [`FAILED in ${name}\n${errorMessage(error)}`] }),
    )
    const seconds = Math.round((performance.now() - startMs) / 1000)
    outcomes.set(name, outcome)
    onEnd?.(name, outcome, seconds)
    const { passed, failures } = outcome
    const result = failures.length === 0 ? 'ok' : 'FAILED'
    const tests = `${passed.length} of ${passed.length + failures.length} tests`
    console.log(`[${outcomes.size}/${tasks.length}] ${result} ${name}: ${tests}, ${seconds} s`)
  }
  await runSideBySide(
    tasks.map((task) => ({ reserved: task.reserved, run: () => timed(task) })),
    least,
    Number(process.env.JOBS) || undefined,
  )
  return outcomes
}

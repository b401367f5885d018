/** Runs the jobs of one shard side by side and prints a line for each. No job is ever retried. */
import { availableParallelism } from 'node:os'
import { join, relative } from 'node:path'
import { built, project } from '../../packaging/project.ts'
import { durationsOf, saveDurations } from './durations.ts'
import { execute } from './execute.ts'
import { type Job, nameOf } from './job.ts'
import { lint } from './lint.ts'
import type { Batch, Request } from './request.ts'
import { runSideBySide } from './side-by-side.ts'
import { type Outcome, withoutFile } from './tap.ts'

interface Task {
  readonly name: string
  /** The processors of its guest or its soak, or 0. */
  readonly reserved: number
  readonly run: () => Promise<Outcome>
}

/** The outcome of all jobs together. `env` is added to the environment of each. */
export async function runBatch(
  batch: Batch,
  { mode, action }: Request,
  env: Readonly<Record<string, string>>,
): Promise<Outcome> {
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
  const known = durationsOf(batch.shard)
  // A job without a figure may be long, so it starts early.
  const secondsOf = ({ name }: Task) => known[name] ?? Number.MAX_SAFE_INTEGER
  const tasks = [
    ...batch.linters.map((name): Task => ({ name, reserved: 0, run: () => lint(name) })),
    ...batch.jobs.map((job) => taskOf(job)).sort((a, b) => secondsOf(b) - secondsOf(a)),
  ]
  // Unit tests are short and cannot disturb each other, so they need no idle processor.
  const least = (mode === 'unit' ? 2 : 1) * availableParallelism()
  const { outcomes, seconds } = await runTasks(tasks, least)
  if (batch.isWhole) saveDurations(batch.shard, seconds)
  const all = [...outcomes.values()]
  if (action === 'alone') {
    const singles = batch.jobs.flatMap((job) =>
      (outcomes.get(nameOf(job))?.passed ?? []).map((title, at) =>
        taskOf({ ...job, match: [withoutFile(title)] }, `${nameOf(job)}.${at + 1}`),
      ),
    )
    all.push(...(await runTasks(singles, least)).outcomes.values())
  }
  return {
    passed: all.flatMap((outcome) => outcome.passed),
    failures: all.flatMap((outcome) => outcome.failures),
  }
}

async function runTasks(
  tasks: readonly Task[],
  least: number,
): Promise<{ outcomes: ReadonlyMap<string, Outcome>; seconds: ReadonlyMap<string, number> }> {
  const outcomes = new Map<string, Outcome>()
  const seconds = new Map<string, number>()
  const timed = async ({ name, run }: Task): Promise<void> => {
    const startMs = performance.now()
    const outcome = await run()
    outcomes.set(name, outcome)
    seconds.set(name, Math.round((performance.now() - startMs) / 1000))
    const { passed, failures } = outcome
    const result = failures.length === 0 ? 'ok' : 'FAILED'
    const tests = `${passed.length} of ${passed.length + failures.length} tests`
    console.log(
      `[${outcomes.size}/${tasks.length}] ${result} ${name}: ${tests}, ${seconds.get(name)} s`,
    )
  }
  await runSideBySide(
    tasks.map((task) => ({ reserved: task.reserved, run: () => timed(task) })),
    least,
    Number(process.env.JOBS) || undefined,
  )
  return { outcomes, seconds }
}

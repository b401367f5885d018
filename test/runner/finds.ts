/** The failures that the search has found. The gate repeats each of them with its seed. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { PackagingError } from '../../packaging/error.ts'
import { project } from '../../packaging/project.ts'
import { fullSize } from './environment.ts'
import { type Job, nameOf } from './job.ts'

export interface Find {
  /** The name of a job of the shard `search`. */
  readonly job: string
  readonly seed: number
}

const committed = join(project, 'test/runner/finds.json')

export function readFinds(file = committed): readonly Find[] {
  return JSON.parse(readFileSync(file, 'utf8'))
}

export function addFind(find: Find, file = committed): void {
  writeFileSync(file, `${JSON.stringify([...readFinds(file), find], undefined, 2)}\n`)
}

/** The job of the gate that repeats a find. It keeps the full size, because a shorter run need not reach the failure. */
export function jobOfFind({ job: name, seed }: Find, jobs: readonly Job[]): Job {
  const job = jobs.find((job) => job.shards.includes('search') && nameOf(job) === name)
  if (job === undefined || !Number.isSafeInteger(seed))
    throw new PackagingError(
      'INVALID',
      `test/runner/finds.json: "${name}" with the seed ${seed} is not a job of the shard search with an integer seed; correct the entry`,
    )
  return {
    ...job,
    variant: [job.variant, `seed-${seed}`].filter(Boolean).join('@'),
    shards: ['soaks'],
    env: { ...fullSize, ...job.env, SEED: String(seed) },
  }
}

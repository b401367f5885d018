/** The search: rounds of the random tests, each round with a new seed, until a time limit. */
import { randomInt } from 'node:crypto'
import { PackagingError } from '../../packaging/error.ts'
import { type Batch, type BatchOptions, namesOf, runBatch } from './batch.ts'
import type { Find } from './finds.ts'
import { nameOf } from './job.ts'
import { merge, type Outcome } from './tap.ts'

export interface SearchOptions extends Pick<BatchOptions, 'durations'> {
  readonly minutes: number
  /** Receives each failure as soon as its job has ended. */
  readonly onFind: (find: Find) => void
}

/** A job starts only if its recorded duration fits into the remaining time. @throws PackagingError if none does */
export async function search(
  batch: Batch,
  { minutes, durations, onFind }: SearchOptions,
): Promise<Outcome> {
  const endMs = performance.now() + minutes * 60_000
  const fits = (name: string) => performance.now() + 1000 * (durations[name] ?? 0) <= endMs
  const tooLong = namesOf(batch).filter((name) => !fits(name))
  if (tooLong.length === batch.jobs.length)
    throw new PackagingError('INVALID', `no job ends within ${minutes} minutes; raise --minutes`)
  if (tooLong.length > 0) console.log(`These jobs need more time: ${tooLong.join(', ')}.`)
  // A job that has failed could report the same fault with each seed.
  const failed = new Set<string>()
  const outcomes: Outcome[] = []
  for (;;) {
    const jobs = batch.jobs.filter((job) => fits(nameOf(job)) && !failed.has(nameOf(job)))
    if (jobs.length === 0) return merge(outcomes)
    const seed = randomInt(2 ** 31)
    console.log(`Searching with SEED=${seed}.`)
    const onEnd: BatchOptions['onEnd'] = (job, { failures }) => {
      if (failures.length === 0) return
      failed.add(job)
      onFind({ job, seed })
    }
    const options = { env: { SEED: String(seed) }, durations, mayStart: fits, onEnd }
    outcomes.push(await runBatch({ ...batch, jobs }, options))
  }
}

/** The downloads of the jobs of a run. */
import { PackagingError } from '../../packaging/error.ts'
import type { Download } from '../downloads/catalog.ts'
import { packageSets } from '../downloads/packages.ts'
import { type Batch, filterBatches } from './batch.ts'
import { type Job, nameOf } from './job.ts'
import type { Linter } from './lint.ts'
import { isUnit } from './plan.ts'

function downloadsOfJob({ files, needs = [], guest }: Job): readonly Download[] {
  if (files.every(isUnit)) return []
  return ['packages', ...needs, ...(guest === undefined ? [] : [`linux-${guest.kernel}` as const])]
}

/** npm installs biome. */
function downloadsOfLinter(name: Linter): readonly Download[] {
  return name === 'biome' ? [] : ['linters']
}

/** The downloads by `SHARD/NAME`. */
export function downloadsOf(batches: readonly Batch[]): ReadonlyMap<string, readonly Download[]> {
  return new Map(
    batches.flatMap(({ shard, jobs, linters }) => [
      ...linters.map((name) => [`${shard}/${name}`, downloadsOfLinter(name)] as const),
      ...jobs.map((job) => [`${shard}/${nameOf(job)}`, downloadsOfJob(job)] as const),
    ]),
  )
}

/** Fetches each download. Returns the jobs that have all of theirs, and a failure for each other job. */
export function fetchFor(
  batches: readonly Batch[],
  fetch: (names: readonly Download[]) => void,
): { readonly ready: readonly Batch[]; readonly failures: readonly string[] } {
  const downloads = downloadsOf(batches)
  const failed = new Set<Download>()
  // The other downloads use programs of the packages.
  const names = [...new Set([...downloads.values()].flat())].sort(
    (a, b) => Number(b in packageSets) - Number(a in packageSets),
  )
  for (const name of names)
    try {
      fetch([name])
    } catch (error) {
      if (!(error instanceof PackagingError)) throw error
      failed.add(name)
    }
  const lacking = (id: string) => downloads.get(id)?.filter((name) => failed.has(name)) ?? []
  return {
    ready: filterBatches(batches, (id) => lacking(id).length === 0),
    failures: [...downloads.keys()]
      .filter((id) => lacking(id).length > 0)
      .map((id) => `NOT RUN: ${id}, because the download of ${lacking(id).join(', ')} failed`),
  }
}

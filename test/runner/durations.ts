/**
 * Measured durations of jobs, in seconds. The runner starts the longest first. A run writes the figure of each job that
 * passes to `build/test-durations.json`; copy that over `test/runner/durations.json` to update them.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { built, project } from '../../packaging/project.ts'
import type { Shard } from './job.ts'

export type Seconds = Readonly<Record<string, number>>

const committed = join(project, 'test/runner/durations.json')
const measured = join(built, 'test-durations.json')

function read(file: string): Partial<Record<Shard, Seconds>> {
  return JSON.parse(readFileSync(file, 'utf8'))
}

/** The committed durations of a shard's jobs, by name. */
export function durationsOf(shard: Shard): Seconds {
  return read(committed)[shard] ?? {}
}

function save(file: string, shard: Shard, name: string, seconds: number): void {
  const all = read(existsSync(file) ? file : committed)
  const entries = Object.entries({ ...all[shard], [name]: seconds })
  all[shard] = Object.fromEntries(entries.sort(([a], [b]) => a.localeCompare(b, 'en')))
  writeFileSync(file, `${JSON.stringify(all, undefined, 2)}\n`)
}

export function saveMeasuredDuration(shard: Shard, name: string, seconds: number): void {
  save(measured, shard, name, seconds)
}

export function addCommittedDuration(shard: Shard, name: string, seconds: number): void {
  save(committed, shard, name, seconds)
}

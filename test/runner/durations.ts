/**
 * Measured durations of jobs, in seconds. The runner starts the longest first. A whole shard writes its
 * figures to `build/test-durations.json`; copy that over `test/runner/durations.json` to update them.
 */
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { built, project } from '../../packaging/project.ts'
import type { Shard } from '../../packaging/test-passes.ts'

type Seconds = Readonly<Record<string, number>>

const committed = join(project, 'test/runner/durations.json')
const measured = join(built, 'test-durations.json')

function read(file: string): Partial<Record<Shard, Seconds>> {
  return JSON.parse(readFileSync(file, 'utf8'))
}

/** The committed durations of a shard's jobs, by name. */
export function durationsOf(shard: Shard): Seconds {
  return read(committed)[shard] ?? {}
}

export function saveDurations(shard: Shard, seconds: ReadonlyMap<string, number>): void {
  const sorted = Object.fromEntries([...seconds].sort(([a], [b]) => a.localeCompare(b, 'en')))
  const all = { ...read(existsSync(measured) ? measured : committed), [shard]: sorted }
  writeFileSync(measured, `${JSON.stringify(all, undefined, 2)}\n`)
}
